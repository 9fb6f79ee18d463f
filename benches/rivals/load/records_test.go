package load

import (
	"bytes"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
)

// mapStore passes each value that is read through distort. It rejects its first write as backpressure.
type mapStore struct {
	values  sync.Map
	distort func(value []byte) []byte
	writes  atomic.Uint64
}

func (s *mapStore) Write(_ int, records []byte) error {
	if s.writes.Add(1) == 1 {
		return ErrBusy
	}

	for record := range slices.Chunk(records, RecordBytes) {
		s.values.Store(string(record[:KeyBytes]), record[KeyBytes:])
	}
	return nil
}

func (s *mapStore) Get(_ int, key []byte) ([]byte, error) {
	found, _ := s.values.Load(string(key))
	value, _ := found.([]byte)
	return s.distort(bytes.Clone(value)), nil
}

func (*mapStore) Applied() (int, error) { return 0, nil }

func TestOnlyWrongValuesAreCounted(t *testing.T) {
	const reads = 1000
	foreign := withNewValue(make([]byte, KeyBytes))[KeyBytes:]

	cases := map[string]struct {
		distort func([]byte) []byte
		wrong   uint64
	}{
		"intact":      {func(value []byte) []byte { return value }, 0},
		"missing":     {func([]byte) []byte { return nil }, reads},
		"truncated":   {func(value []byte) []byte { return value[1:] }, reads},
		"flipped bit": {func(value []byte) []byte { value[7] ^= 1; return value }, reads},
		"another key": {func([]byte) []byte { return foreign }, reads},
	}
	for name, each := range cases {
		work, err := newWorkload(&mapStore{distort: each.distort}, Options{Groups: 3, Records: 500})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := work.preload(); err != nil {
			t.Fatal(err)
		}

		for range reads {
			if err := work.runOnRecord(true); err != nil {
				t.Fatal(err)
			}
		}
		if wrong := work.wrongReads.Load(); wrong != each.wrong {
			t.Errorf("%s: %d reads were counted as wrong instead of %d", name, wrong, each.wrong)
		}
	}
}
