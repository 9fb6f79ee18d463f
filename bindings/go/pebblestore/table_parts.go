package pebblestore

import (
	"bytes"
	"math/bits"
	"slices"
	"strconv"

	"github.com/cockroachdb/pebble"

	"raftyard"
)

const (
	// Pebble appends a sequence number to each key, and the store adds its prefix.
	keyOverheadBytes = 8 + 1

	// Up to 2^probeBits short scans find the share of live data in the tables. No further scan starts once they have
	// read probedShareMax of the tables.
	probeBits      = 4
	probeBytes     = 8 << 10
	probedShareMax = 0.003
)

// A tablePart is the part of a table that lies in some span. Its figures include overwritten and deleted pairs.
type tablePart struct {
	table pebble.FileNum
	keys  span
	// bytes is the uncompressed size.
	bytes, pairs float64
}

// listTableParts reads only the properties and the indexes of the tables.
func listTableParts(db *database, keys span) (parts []tablePart, err error) {
	filter := pebble.WithKeyRangeFilter(keys.start, keys.end)
	levels, err := db.SSTables(filter, pebble.WithProperties(), pebble.WithApproximateSpanBytes())
	if err != nil {
		return nil, classify(err)
	}

	for _, table := range slices.Concat(levels...) {
		properties := table.Properties
		diskBytes, err := strconv.ParseFloat(properties.UserProperties["approximate-span-bytes"], 64)
		if err != nil {
			return nil, err
		}

		share := min(diskBytes/float64(max(properties.DataSize, 1)), 1)
		size := float64(properties.RawKeySize+properties.RawValueSize) - keyOverheadBytes*float64(properties.NumEntries)
		parts = append(parts, tablePart{
			table: table.FileNum,
			keys:  tableSpan(table.TableInfo).intersection(keys),
			bytes: share * max(size, 0),
			pairs: share * float64(properties.NumEntries-properties.NumDeletions),
		})
	}
	return parts, nil
}

func (p tablePart) isDeletedBy(deleted deletedRange) bool {
	return p.table <= deleted.lastTable && deleted.keys.covers(p.keys)
}

// liveBytes estimates the size of the parts without the pairs that other tables have overwritten or deleted.
func liveBytes(db *database, parts []tablePart) (float64, error) {
	var total float64
	for _, part := range parts {
		total += part.bytes
	}
	if total < exactBytesMax {
		return total, nil
	}

	slices.SortFunc(parts, func(a, b tablePart) int { return bytes.Compare(a.keys.start, b.keys.start) })

	var shares, readBytes float64
	var probes uint8
	for ; probes < 1<<probeBits && readBytes < total*probedShareMax; probes++ {
		// Reversed bits spread any number of probes evenly.
		position := float64(bits.Reverse8(probes))/256 + 0.5/(1<<probeBits)
		share, read, err := probe(db, partAt(parts, position*total).keys)
		if err != nil {
			return 0, err
		}

		shares += share
		readBytes += float64(read)
	}
	return total * shares / float64(probes), nil
}

func partAt(parts []tablePart, offset float64) tablePart {
	for len(parts) > 1 && offset >= parts[0].bytes {
		offset -= parts[0].bytes
		parts = parts[1:]
	}
	return parts[0]
}

// probe reads the start of a span from the tables, and returns the share of the bytes that are live.
func probe(db *database, keys span) (liveShare float64, readBytes uint64, err error) {
	options := keys.options()
	options.OnlyReadGuaranteedDurable = true
	pairs := db.newCursor(db, options, raftyard.Forward)

	// The iterator passes the old versions of a key only when it leaves that key, so the last key does not count.
	var live, last uint64
	for pairs.advance() {
		size := uint64(len(pairs.key) + len(pairs.value))
		if live >= probeBytes {
			last = size
			break
		}
		live += size
	}

	stats := pairs.stats()
	passed := max(stats.KeyBytes+stats.ValueBytes, live+last, 1) - last
	return float64(live) / float64(passed), stats.BlockBytes, pairs.close()
}
