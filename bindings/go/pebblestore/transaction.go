package pebblestore

import (
	"errors"

	"github.com/cockroachdb/pebble"

	"raftyard"
)

// A View is a consistent view of one partition. Use it from one goroutine at a time, and only until your function
// returns. A failure of the storage fails the request, even if your function ignores the error.
type View struct {
	db   *database
	keys raftyard.Range
	// A query has a snapshot, and a command has a batch.
	snapshot *pebble.Snapshot
	batch    *batch

	keyBuffer []byte
	failure   error
}

// Get returns a copy of the key's value, or nil if the key does not exist. An empty value is not nil.
// It returns [ErrOutsidePartition] if the key is not in the request's range.
func (v *View) Get(key []byte) ([]byte, error) {
	if !v.keys.Contains(key) {
		return nil, ErrOutsidePartition
	}

	value, borrowed, err := v.reader().Get(v.stored(key))
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, nil
	} else if err != nil {
		return nil, v.check(err)
	}

	value = append([]byte{}, value...)
	return value, v.check(borrowed.Close())
}

// Scan visits the pairs that are both in keys and in the request's range, until visit returns false. The key and the
// value are read-only, and are valid during that call. In a command, visit may write, but the running scan does not see
// those writes.
func (v *View) Scan(keys raftyard.Range, direction raftyard.Direction, visit func(key, value []byte) bool) error {
	return v.check(v.db.scan(v.reader(), v.confine(keys), direction, visit))
}

// run calls the application. After a failure of the storage, the application has seen other data than on the other
// replicas, so that failure replaces its response, its error or its panic.
func (v *View) run(function func() ([]byte, error)) (response []byte, err error) {
	defer func() {
		if v.failure != nil {
			_ = recover()
			response = nil
			err = v.failure
		}
	}()
	return function()
}

func (v *View) check(err error) error {
	if v.failure == nil {
		v.failure = classify(err)
	}
	return v.failure
}

func (v *View) reader() pebble.Reader {
	if v.batch == nil {
		return v.snapshot
	}
	return v.batch.indexed()
}

func (v *View) confine(keys raftyard.Range) span {
	return dataSpan(keys).intersection(dataSpan(v.keys))
}

// stored returns a stored key that is valid until the next call.
func (v *View) stored(key []byte) []byte {
	v.keyBuffer = append(append(v.keyBuffer[:0], dataPrefix), key...)
	return v.keyBuffer
}

// A Transaction has the atomic writes of a command. Its reads see those writes, and the writes of all earlier commands.
type Transaction struct {
	View
	partition uint64
}

// Put stores a copy of the pair. It returns [ErrOutsidePartition] or [ErrTooLarge] for an invalid pair.
func (t *Transaction) Put(key, value []byte) error {
	if !t.keys.Contains(key) {
		return ErrOutsidePartition
	}
	if len(key)+len(value) > PairBytesMax {
		return ErrTooLarge
	}
	return t.check(t.batch.changes.Set(t.stored(key), value, nil))
}

// Delete deletes a key if it exists. It returns [ErrOutsidePartition] if the key is not in the request's range.
func (t *Transaction) Delete(key []byte) error {
	if !t.keys.Contains(key) {
		return ErrOutsidePartition
	}
	return t.check(t.batch.delete(t.partition, t.stored(key)))
}

// DeleteRange deletes the pairs that are both in keys and in the request's range. It is quick for any number of pairs.
func (t *Transaction) DeleteRange(keys raftyard.Range) error {
	return t.check(t.batch.deleteRange(t.partition, t.confine(keys)))
}
