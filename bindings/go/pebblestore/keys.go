package pebblestore

import (
	"bytes"

	"github.com/cockroachdb/pebble"

	"raftyard"
)

// The first byte of a stored key separates the application's pairs from Raftyard's records.
const (
	dataPrefix byte = iota
	recordPrefix
	endPrefix
)

// A span is a range of stored keys. It excludes its end.
type span struct{ start, end []byte }

var (
	allKeys    = span{[]byte{dataPrefix}, []byte{endPrefix}}
	allRecords = span{[]byte{recordPrefix}, []byte{endPrefix}}
)

func dataSpan(keys raftyard.Range) span {
	if keys.End == nil {
		return span{storedKey(dataPrefix, keys.Start), allRecords.start}
	}
	return span{storedKey(dataPrefix, keys.Start), storedKey(dataPrefix, keys.End)}
}

func tableSpan(table pebble.TableInfo) span {
	if table.Largest.IsExclusiveSentinel() {
		return span{table.Smallest.UserKey, table.Largest.UserKey}
	}
	return span{table.Smallest.UserKey, successor(table.Largest.UserKey)}
}

func (s span) isEmpty() bool {
	return !less(s.start, s.end)
}

func (s span) covers(other span) bool {
	return !less(other.start, s.start) && !less(s.end, other.end)
}

func (s span) overlaps(other span) bool {
	return !s.intersection(other).isEmpty()
}

func (s span) intersection(other span) span {
	if less(s.start, other.start) {
		s.start = other.start
	}
	if less(other.end, s.end) {
		s.end = other.end
	}
	return s
}

// hull returns the smallest span that covers both spans.
func (s span) hull(other span) span {
	if s.isEmpty() {
		return other
	}

	if less(other.start, s.start) {
		s.start = other.start
	}
	if less(s.end, other.end) {
		s.end = other.end
	}
	return s
}

func (s span) options() *pebble.IterOptions {
	return &pebble.IterOptions{LowerBound: s.start, UpperBound: s.end}
}

// subtract returns the parts of the spans that are outside removed. It does not change its argument.
func subtract(spans []span, removed span) (rest []span) {
	if removed.isEmpty() {
		return spans
	}

	for _, s := range spans {
		for _, side := range []span{{s.start, removed.start}, {removed.end, s.end}} {
			if part := s.intersection(side); !part.isEmpty() {
				rest = append(rest, part)
			}
		}
	}
	return rest
}

func storedKey(prefix byte, key []byte) []byte {
	return append([]byte{prefix}, key...)
}

func userKey(stored []byte) []byte {
	return stored[1:len(stored):len(stored)]
}

// successor returns the lowest key after key.
func successor(key []byte) []byte {
	return append(bytes.Clone(key), 0)
}

func less(a, b []byte) bool {
	return bytes.Compare(a, b) < 0
}
