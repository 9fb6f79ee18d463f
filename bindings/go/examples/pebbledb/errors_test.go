package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble"

	"raftyard"
)

const (
	tableCount   = 4
	keysPerTable = 12
)

func TestADamagedTableIsReportedAndNeverEndsTheData(t *testing.T) {
	damages := map[string]func(table []byte, offset int) []byte{
		"flip":     func(table []byte, offset int) []byte { table[offset] ^= 1; return table },
		"truncate": func(table []byte, offset int) []byte { return table[:offset] },
	}
	reads := map[string]func(*store) (string, error){"snapshot": readSnapshot, "scan": readScan, "get": readEachKey}

	dir := t.TempDir()
	writeTables(dir)

	// outcome damages a table before or after Pebble has read its index.
	outcome := func(read func(*store) (string, error), isWarm bool, damage func()) (string, error) {
		cache := pebble.NewCache(0)
		defer cache.Unref()
		s := must(openStore(dir, &pebble.Options{ReadOnly: true, Cache: cache, Logger: quiet{pebble.DefaultLogger}}))
		defer s.db.Close()

		if isWarm {
			must(readScan(s))
		}
		damage()
		return read(s)
	}

	for readName, read := range reads {
		want := must(outcome(read, false, func() {}))

		for _, path := range must(filepath.Glob(filepath.Join(dir, "*.sst"))) {
			intact := must(os.ReadFile(path))

			for name, damage := range damages {
				for offset := 0; offset < len(intact); offset += 151 {
					damaged := damage(must(os.ReadFile(path)), offset)
					got, err := outcome(read, offset%2 == 0, func() { check(os.WriteFile(path, damaged, 0o600)) })
					check(os.WriteFile(path, intact, 0o600))

					if !errors.Is(err, raftyard.ErrStoreCorrupt) && (err != nil || got != want) {
						t.Errorf("%s after %s at %d of %s: %d of %d bytes, and the error %v",
							readName, name, offset, filepath.Base(path), len(got), len(want), err)
					}
				}
			}
		}
	}
}

func TestABadQueryAndAFullDiskHaveTheirKinds(t *testing.T) {
	if _, err := new(store).Read(raftyard.Request{Data: []byte("?")}); !errors.Is(err, raftyard.ErrStoreBadQuery) {
		t.Errorf("a bad query has returned %v", err)
	}
	if err := classify(&os.PathError{Err: syscall.ENOSPC}); !errors.Is(err, raftyard.ErrStoreNoSpace) {
		t.Errorf("a full disk has returned %v", err)
	}
}

type quiet struct{ pebble.Logger }

func (quiet) Infof(string, ...any) {}

// writeTables writes adjacent tables with several blocks each, and a last table that overwrites some of their keys.
func writeTables(dir string) {
	levels := []pebble.LevelOptions{{BlockSize: 256, Compression: pebble.NoCompression}}
	s := must(openStore(dir, &pebble.Options{DisableAutomaticCompactions: true, Levels: levels}))

	for table := 0; table < tableCount; table++ {
		for i := 0; i < keysPerTable; i++ {
			key := table*keysPerTable + i
			if table == tableCount-1 {
				key = i * table
			}
			appendAll(s, nil, fmt.Sprintf("%03d=%s", key, strings.Repeat("v", 50)))
		}

		// Pebble takes other paths in a table that has a range deletion, or that extends beyond the iterator's bounds.
		if table >= tableCount-2 {
			check(s.db.DeleteRange([]byte("\x00030a"), []byte("\x00030b"), pebble.NoSync))
			appendAll(s, []raftyard.Record{record("position")})
		}
		check(s.db.Flush())
	}
	check(s.db.Close())
}

func readSnapshot(s *store) (string, error) {
	source, err := s.Snapshot(raftyard.Range{})
	if err != nil {
		return "", err
	}
	defer source.Reader.(io.Closer).Close()

	data, err := io.ReadAll(source.Reader)
	return string(data), err
}

func readScan(s *store) (string, error) {
	data, err := s.scan(raftyard.Range{}, tableCount*keysPerTable)
	return string(data), err
}

func readEachKey(s *store) (string, error) {
	var all []byte
	for key := 0; key < tableCount*keysPerTable; key++ {
		pair, err := s.Read(raftyard.Request{Key: fmt.Appendf(nil, "%03d", key)})
		if err != nil {
			return "", err
		}
		all = append(all, pair...)
	}
	return string(all), nil
}
