package raftyard_test

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"raftyard"
)

type sortingStore struct{ *mapStore }

func (s sortingStore) ScanPairs(keys raftyard.Range, direction raftyard.Direction, visit func(_, _ []byte) bool) error {
	data := s.within(keys)
	sorted := slices.Sorted(maps.Keys(data))
	if direction == raftyard.Backward {
		slices.Reverse(sorted)
	}

	for _, key := range sorted {
		if !visit([]byte(key), []byte(data[key])) {
			break
		}
	}
	return nil
}

func TestScansAndDeletionsCrossPartitions(t *testing.T) {
	t.Parallel()
	config := configs(t, 1)[0]
	config.InitialSplits = [][]byte{[]byte("h"), []byte("p")}
	cluster := startCluster(t, config, sortingStore{newMapStore()})
	for _, key := range []string{"a", "b", "c", "x", "y"} {
		must(cluster.ProposeExactlyOnce(ctx, []byte(key), []byte(strings.ToUpper(key))))
	}

	scan := func(keys raftyard.Range, direction raftyard.Direction, limit int) (text string) {
		scanner := cluster.Scan(ctx, keys, direction, limit)
		for scanner.Next() {
			text += string(scanner.Key()) + string(scanner.Value())
		}
		check(scanner.Err())
		return text
	}

	var all raftyard.Range
	equal(t, scan(all, raftyard.Forward, raftyard.NoLimit), "aAbBcCxXyY")
	equal(t, scan(raftyard.Range{End: []byte("y")}, raftyard.Backward, 3), "xXcCbB")
	equal(t, scan(raftyard.Range{End: []byte{}}, raftyard.Forward, raftyard.NoLimit), "")
	equal(t, scan(all, raftyard.Forward, 0), "")
	equal(t, *must(cluster.ScanPage(ctx, all, raftyard.Forward, 9)).Rest, raftyard.Range{Start: []byte("h")})

	for direction, rest := range map[raftyard.Direction]string{raftyard.Forward: "bBcC", raftyard.Backward: "xXcC"} {
		scanner := cluster.Scan(ctx, all, direction, raftyard.NoLimit)
		scanner.Next()
		equal(t, scan(*scanner.Rest(), direction, 2), rest)
	}

	check(cluster.DeleteRange(ctx, raftyard.Range{Start: []byte("b"), End: []byte("y")}))
	equal(t, scan(all, raftyard.Forward, raftyard.NoLimit), "aAyY")
}

func TestAFailedScanReportsItsErrorAndItsRest(t *testing.T) {
	t.Parallel()
	storeWithoutScans := struct{ raftyard.PartitionStore }{newMapStore()}
	cluster := startCluster(t, configs(t, 1)[0], storeWithoutScans)
	keys := raftyard.PrefixRange([]byte("a"))

	scanner := cluster.Scan(ctx, keys, raftyard.Forward, raftyard.NoLimit)
	equal(t, scanner.Next(), false)
	failsWith(t, scanner.Err(), raftyard.ErrUnsupported, "scan_pairs")
	equal(t, *scanner.Rest(), keys)

	failsWith(t, errorOf(cluster.ScanPage(ctx, keys, 2, 1)), raftyard.ErrInvalidArgument, "direction")
}
