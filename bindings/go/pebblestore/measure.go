package pebblestore

import (
	"bytes"
	"errors"
	"math"
	"slices"
	"sort"

	"github.com/cockroachdb/pebble"

	"raftyard"
)

const (
	// A range is counted exactly if its estimate is below this size.
	exactBytesMax = 1 << 20
	// A histogram keeps a key whenever its size has grown by this fraction.
	histogramResolution = 64
	// Maximum number of attempts to capture the memtables and the tables between two flushes.
	captureAttemptsMax = 3

	// The search for the middle ends at this share of the size, or after this many bytes that the keys do not share.
	middlePrecision   = 0.03
	middleKeyBytesMax = 256
)

// measure adds the pairs in the memtables to an estimate for the tables.
func measure(db *database, keys span, deleted []deletedRange) (size uint64, middle []byte, err error) {
	if err := db.flushIngestions(keys); err != nil {
		return 0, nil, err
	}
	if keys, err = trim(db, keys); err != nil || keys.isEmpty() {
		return 0, nil, err
	}

	e, err := newEstimate(db, keys, deleted)
	if err != nil {
		return 0, nil, err
	}

	if e.total() < exactBytesMax {
		exact, err := count(db.newCursor(db, keys.options(), raftyard.Forward))
		return exact.total, exact.middle(), err
	}

	middle, err = e.middle()
	return uint64(e.total()), middle, err
}

// trim returns the span from the first to the last live key, which excludes deleted data at both ends.
func trim(db *database, keys span) (span, error) {
	first, err := db.firstKey(keys, raftyard.Forward)
	if first == nil || err != nil {
		return span{}, err
	}

	last, err := db.firstKey(keys, raftyard.Backward)
	return span{first, successor(last)}, err
}

// A histogram has some keys of a scan, in ascending order.
type histogram struct {
	samples []sample
	total   uint64
}

type sample struct {
	key         []byte
	bytesBefore uint64
}

// count closes the cursor. The histogram never has the first key, at which no split is possible.
func count(pairs *cursor) (histogram, error) {
	var h histogram
	var sampledAt uint64

	for pairs.advance() {
		after := h.total + pairs.pairBytes()
		if h.total > 0 && after-sampledAt > after/histogramResolution {
			h.samples = append(h.samples, sample{bytes.Clone(pairs.key), h.total})
			sampledAt = h.total
		}
		h.total = after
	}
	return h, pairs.close()
}

func (h histogram) bytesBefore(key []byte) uint64 {
	index := sort.Search(len(h.samples), func(i int) bool { return !less(h.samples[i].key, key) })
	if index == len(h.samples) {
		return h.total
	}
	return h.samples[index].bytesBefore
}

func (h histogram) middle() (key []byte) {
	best := math.Inf(1)
	for _, s := range h.samples {
		if distance := math.Abs(float64(s.bytesBefore) - float64(h.total)/2); distance < best {
			best = distance
			key = userKey(s.key)
		}
	}
	return key
}

// An estimate describes a span that starts and ends with a live key.
type estimate struct {
	db        *database
	keys      span
	memtables histogram
	// tableBytes is the uncompressed size of the live pairs in the tables.
	tableBytes float64
	diskBytes  uint64
	// err is set if shareBefore has failed.
	err error
}

func newEstimate(db *database, keys span, deleted []deletedRange) (*estimate, error) {
	recent, parts, err := captureLevels(db, keys)
	if err != nil {
		return nil, err
	}

	e := &estimate{db: db, keys: keys}
	if e.memtables, err = count(recent); err != nil {
		return nil, err
	}
	if e.diskBytes, err = db.diskBytes(keys); err != nil {
		return nil, err
	}

	parts = slices.DeleteFunc(parts, func(part tablePart) bool { return slices.ContainsFunc(deleted, part.isDeletedBy) })
	e.tableBytes, err = liveBytes(db, parts)
	return e, err
}

// captureLevels returns a cursor for the memtables, and the tables of the same moment. It repeats the capture if a
// flush has ended meanwhile, because the flushed pairs would count twice.
func captureLevels(db *database, keys span) (*cursor, []tablePart, error) {
	options := keys.options()
	options.TableFilter = func(map[string]string) bool { return false }

	for attempt := 1; ; attempt++ {
		before, _ := db.SSTables(pebble.WithKeyRangeFilter(keys.start, keys.end))
		recent := db.newCursor(db, options, raftyard.Forward)
		parts, err := listTableParts(db, keys)
		if err == nil && (len(parts) == len(slices.Concat(before...)) || attempt == captureAttemptsMax) {
			return recent, parts, nil
		}

		if err := errors.Join(err, recent.close()); err != nil {
			return nil, nil, err
		}
	}
}

func (e *estimate) total() float64 {
	return float64(e.memtables.total) + e.tableBytes
}

func (e *estimate) shareBefore(key []byte) float64 {
	if !less(e.keys.start, key) {
		return 0
	}
	if !less(key, e.keys.end) {
		return 1
	}

	diskBytes, err := e.db.diskBytes(span{e.keys.start, key})
	if err != nil {
		e.err = err
	}

	inTables := e.tableBytes * float64(diskBytes) / float64(max(e.diskBytes, 1))
	return (inTables + float64(e.memtables.bytesBefore(key))) / e.total()
}

// middle returns an existing key other than the first key, or nil if the span has only one key.
func (e *estimate) middle() ([]byte, error) {
	last := e.keys.end[:len(e.keys.end)-1]
	candidates := span{successor(e.keys.start), e.keys.end}

	from := e.bisect()
	if less(last, from) {
		from = last
	}

	key, err := e.db.firstKey(candidates.intersection(span{from, e.keys.end}), raftyard.Forward)
	if key == nil {
		return nil, err
	}
	return userKey(key), errors.Join(err, e.err)
}

// bisect finds a key near the middle, one byte at a time. It reads only the indexes of the tables.
func (e *estimate) bisect() []byte {
	shared := 0
	for shared < len(e.keys.start) && e.keys.start[shared] == e.keys.end[shared] {
		shared++
	}

	key := bytes.Clone(e.keys.start[:shared])
	for e.shareBefore(key) < 0.5-middlePrecision && len(key) < shared+middleKeyBytesMax && e.err == nil {
		next := sort.Search(math.MaxUint8, func(b int) bool { return e.shareBefore(append(key, byte(b+1))) > 0.5 })
		key = append(key, byte(next))
	}
	return key
}
