package pebblestore

import (
	"errors"
	"hash/crc32"

	"github.com/cockroachdb/pebble"

	"raftyard"
)

// A View is a consistent view of one partition. Use it from one goroutine at a time, and only until your function
// returns. An error of any method fails the request, even if your function ignores that error.
type View struct {
	db   *database
	keys raftyard.Range
	// A query has a snapshot, and a command has a batch.
	snapshot *pebble.Snapshot
	batch    *batch
	// isUnchecked cuts ranges to the partition and lets the function ignore a rejection, as on the replicas that have
	// already applied the command.
	isUnchecked bool

	keyBuffer []byte
	// failure depends on this node, whereas every replica gets the rejection.
	failure, rejection error
	// unfinishedCalls counts the calls to Pebble in progress. It stays above 0 if Pebble panics.
	unfinishedCalls int
}

// Get returns a copy of the key's value, or nil if the key does not exist. An empty value is not nil.
// It returns [ErrOutsidePartition] if the key is not in the request's range.
func (v *View) Get(key []byte) (value []byte, err error) {
	if !v.keys.Contains(key) {
		return nil, v.reject(ErrOutsidePartition)
	}

	isMissing := false
	err = v.access(func() error {
		stored, borrowed, err := v.reader().Get(v.stored(key))
		if isMissing = errors.Is(err, pebble.ErrNotFound); isMissing {
			return nil
		} else if err != nil {
			return err
		}

		value = append([]byte{}, stored...)
		return borrowed.Close()
	})

	if isMissing {
		return nil, nil
	}
	return value, err
}

// Scan visits the pairs in keys, until visit returns false. The key and the value are read-only, and are valid during
// that call. In a command, visit may write, but the running scan does not see those writes.
//
// It returns [ErrOutsidePartition] if it starts outside the request's range, or reaches the boundary of that range
// before the end of keys.
func (v *View) Scan(keys raftyard.Range, direction raftyard.Direction, visit func(key, value []byte) bool) error {
	startsOutside, endsOutside := v.overhang(keys)
	if direction != raftyard.Forward {
		startsOutside, endsOutside = endsOutside, startsOutside
	}
	if startsOutside {
		return v.reject(ErrOutsidePartition)
	}

	wantsMore := true
	err := v.access(func() error {
		return v.db.scan(v.reader(), v.confine(keys), direction, func(key, value []byte) bool {
			// A panic of visit is the application's.
			v.unfinishedCalls--
			wantsMore = visit(key, value)
			v.unfinishedCalls++
			return wantsMore
		})
	})

	if err == nil && wantsMore && endsOutside {
		return v.reject(ErrOutsidePartition)
	}
	return err
}

// run calls the application. After a failure of the storage, the application has seen other data than on the other
// replicas, so that failure replaces its response, its error or its panic. So does a rejection.
func (v *View) run(function func() ([]byte, error)) (response []byte, err error) {
	defer func() {
		if v.failure != nil || v.rejection != nil {
			_ = recover()
		}

		if v.failure != nil {
			response, err = nil, v.failure
		} else if v.rejection != nil && !isLocalFailure(err) {
			response, err = nil, v.rejection
		}
	}()

	response, err = function()
	if v.failure == nil && v.unfinishedCalls > 0 {
		v.failure = errors.Join(errors.New("the database has panicked"), err)
	}
	return response, err
}

// access calls Pebble, and returns the first failure of the request.
func (v *View) access(call func() error) error {
	v.unfinishedCalls++
	err := call()
	v.unfinishedCalls--

	if v.failure == nil {
		v.failure = classify(err)
	}
	return v.failure
}

func (v *View) reject(err error) error {
	if v.rejection == nil && !v.isUnchecked {
		v.rejection = err
		if errors.Is(err, ErrOutsidePartition) {
			v.rejection = errBeyondPartition
		}
	}
	return err
}

// overhang reports on which sides a range has keys outside the partition.
func (v *View) overhang(keys raftyard.Range) (below, above bool) {
	if v.isUnchecked || keys.End != nil && !less(keys.Start, keys.End) {
		return false, false
	}
	return less(keys.Start, v.keys.Start), v.keys.End != nil && (keys.End == nil || less(v.keys.End, keys.End))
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
	isFull    bool
	// The hashes of the latest write are separate, so that a command with a single write allocates nothing.
	lastWrite     hashedWrite
	earlierWrites []hashedWrite
}

type hashedWrite struct {
	key  uint32
	hash uint64
}

// Put stores a copy of the pair. It returns [ErrOutsidePartition] or [ErrTooLarge] for an invalid pair, and
// [raftyard.ErrStorePartitionFull] while the partition is full.
func (t *Transaction) Put(key, value []byte) error {
	if !t.keys.Contains(key) {
		return t.reject(ErrOutsidePartition)
	}
	if len(key)+len(value) > PairBytesMax {
		return t.reject(ErrTooLarge)
	}
	if t.isFull {
		return t.reject(errPartitionFull)
	}

	return t.write(key, func() error { return t.batch.changes.Set(t.stored(key), value, nil) })
}

// Delete deletes a key if it exists. It returns [ErrOutsidePartition] if the key is not in the request's range.
func (t *Transaction) Delete(key []byte) error {
	if !t.keys.Contains(key) {
		return t.reject(ErrOutsidePartition)
	}
	return t.write(key, func() error { return t.batch.delete(t.partition, t.stored(key)) })
}

// DeleteRange deletes the pairs in keys, and is quick for any number of pairs. It returns [ErrOutsidePartition] unless
// the request's range covers keys.
func (t *Transaction) DeleteRange(keys raftyard.Range) error {
	if below, above := t.overhang(keys); below || above {
		return t.reject(ErrOutsidePartition)
	}

	// The entries of the batch depend on this node's tables, so the hash covers the bounds instead.
	confined := t.confine(keys)
	start := crc32.Checksum(confined.start, castagnoli)
	t.addToHash(crc32.Update(start, castagnoli, confined.end), start)

	return t.access(func() error { return t.batch.deleteRange(t.partition, confined) })
}

// write hashes the one entry that add appends to the batch. That entry has the format of Pebble's log.
func (t *Transaction) write(key []byte, add func() error) error {
	start := t.batch.changes.Len()
	if err := t.access(add); err != nil {
		return err
	}

	entry := t.batch.changes.Repr()[start:]
	t.addToHash(crc32.Checksum(key, castagnoli), crc32.Checksum(entry, castagnoli))
	return nil
}

func (t *Transaction) addToHash(key, entry uint32) {
	if t.lastWrite.hash != 0 {
		t.earlierWrites = append(t.earlierWrites, t.lastWrite)
	}

	product := (uint64(key)<<32 | uint64(entry)) * 0x9e3779b97f4a7c15
	t.lastWrite = hashedWrite{key, product ^ product>>32 | 1}
}

// hash is a sum over the last write to each key, because a command may write its keys in the random order of a map.
func (t *Transaction) hash() (sum uint64) {
	if len(t.earlierWrites) == 0 {
		return t.lastWrite.hash
	}

	latest := make(map[uint32]uint64, len(t.earlierWrites))
	for _, write := range append(t.earlierWrites, t.lastWrite) {
		latest[write.key] = write.hash
	}

	for _, hash := range latest {
		sum += hash
	}
	return sum
}
