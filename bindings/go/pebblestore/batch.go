package pebblestore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"runtime/debug"

	"github.com/cockroachdb/pebble"

	"raftyard"
)

// A range within these limits is deleted pair by pair. After each range deletion, Pebble's next read sorts all range
// deletions of the memtable again, so many of them take quadratic time.
const (
	tinyRangePairsMax = 128
	tinyRangeBytesMax = 256 << 10
)

// batchCountOffset locates the number of entries in the header of Pebble's batch, which is part of its log format.
const batchCountOffset = 8

var _ raftyard.WritesHasher = (*batch)(nil)
var _ raftyard.WritesSizer = (*batch)(nil)

type batch struct {
	store       *Store
	changes     *pebble.Batch
	transaction Transaction
	garbage     garbage
}

func newBatch(store *Store) *batch {
	b := &batch{store: store, changes: store.db.NewBatch()}
	b.transaction.View = View{db: store.db, batch: b}
	return b
}

func (b *batch) Apply(command raftyard.Request) ([]byte, error) {
	tx := &b.transaction
	tx.keys = command.Range
	tx.partition = command.Partition.Group
	tx.isUnchecked = command.Unchecked
	tx.isFull = command.Full
	tx.rejection = nil
	tx.lastWrite, tx.earlierWrites = hashedWrite{}, tx.earlierWrites[:0]

	if command.Unchecked {
		return tx.run(func() ([]byte, error) { return b.store.options.Apply(command, tx) })
	}

	start := b.savepoint()
	response, err := tx.run(func() ([]byte, error) { return b.applyWithoutPanic(command) })
	if err == nil || tx.failure != nil || isLocalFailure(err) {
		return response, err
	}

	if err := b.rollBack(start); err != nil {
		return nil, err
	}
	if errors.Is(err, raftyard.ErrStorePartitionFull) {
		return nil, err
	}
	return nil, fmt.Errorf("%w: %w", raftyard.ErrStoreBadCommand, err)
}

func (b *batch) applyWithoutPanic(command raftyard.Request) (response []byte, err error) {
	defer func() {
		value := recover()
		if value == nil {
			return
		}

		cause, isError := value.(error)
		if !isError {
			cause = fmt.Errorf("%v", value)
		}
		err = fmt.Errorf("panic: %w", inspectable(cause))
		b.store.panicWarning.log("a command has panicked", fmt.Errorf("%w\n%s", err, debug.Stack()))
	}()

	response, err = b.store.options.Apply(command, &b.transaction)
	if err != nil {
		err = inspectable(err)
	}
	return response, err
}

func (b *batch) WritesHash() uint64 {
	return b.transaction.hash()
}

func (b *batch) WrittenBytes() int {
	return b.changes.Len()
}

// A savepoint is the size of a batch before a command.
type savepoint struct {
	bytes, deletedRanges int
	count                uint32
}

func (b *batch) savepoint() savepoint {
	return savepoint{bytes: b.changes.Len(), deletedRanges: len(b.garbage.ranges), count: b.changes.Count()}
}

// rollBack copies the earlier commands to a new batch, because Pebble cannot shorten an indexed batch.
func (b *batch) rollBack(to savepoint) error {
	if b.changes.Count() == to.count {
		return nil
	}

	kept := bytes.Clone(b.changes.Repr()[:to.bytes])
	binary.LittleEndian.PutUint32(kept[batchCountOffset:], to.count)
	b.garbage.ranges = b.garbage.ranges[:to.deletedRanges]

	old := b.changes
	b.changes = b.store.db.NewBatch()
	return errors.Join(b.changes.SetRepr(kept), old.Close())
}

func (b *batch) Clear(keys raftyard.Range) error {
	return b.deleteRange(unknownPartition, dataSpan(keys))
}

// Commit needs no fsync. After a crash, the records tell Raftyard which commands it must replay from its own log.
func (b *batch) Commit(records []raftyard.Record) (err error) {
	for _, record := range records {
		if key := storedKey(recordPrefix, record.Key); record.Deleted {
			err = b.changes.Delete(key, nil)
		} else {
			err = b.changes.Set(key, record.Value, nil)
		}
		if err != nil {
			return err
		}
	}

	if err := b.changes.Commit(pebble.NoSync); err != nil {
		return classify(err)
	}

	for _, deleted := range b.garbage.ranges {
		b.store.db.tables.faults.noteCleared(deleted.keys)
	}

	b.store.reclaimer.add(b.garbage)
	if len(b.garbage.ranges) > 0 {
		b.store.maintainer.requestRepair()
	}
	return nil
}

func (b *batch) Close() error {
	return b.changes.Close()
}

// indexed returns a reader that sees the batch. The index is built on demand, so that blind writes do not pay for it.
func (b *batch) indexed() pebble.Reader {
	if plain := b.changes; !plain.Indexed() {
		b.changes = b.store.db.NewIndexedBatch()
		if err := errors.Join(b.changes.Apply(plain, nil), plain.Close()); err != nil {
			panic("Pebble cannot read its own batch: " + err.Error())
		}
	}
	return b.changes
}

func (b *batch) delete(partition uint64, key []byte) error {
	next := successor(key)
	b.garbage.addScattered(partition, scattered{keys: span{next[:len(key)], next}, pairs: 1})
	return b.changes.Delete(key, nil)
}

func (b *batch) deleteRange(partition uint64, keys span) error {
	found, isTiny := b.listTinyRange(keys)
	if !isTiny {
		b.garbage.ranges = append(b.garbage.ranges, b.store.reclaimer.beforeDeleting(partition, keys))
		return b.changes.DeleteRange(keys.start, keys.end, nil)
	}

	for _, key := range found {
		if err := b.delete(partition, key); err != nil {
			return err
		}
	}
	return nil
}

// listTinyRange does not count a damaged range as tiny, because only a range deletion lets reads skip a block.
func (b *batch) listTinyRange(keys span) (found [][]byte, isTiny bool) {
	if b.store.db.tables.faults.damageIn(keys) != nil {
		return nil, false
	}

	pairs := b.store.db.newCursor(b.indexed(), keys.options(), raftyard.Forward)
	defer pairs.close()

	var foundBytes uint64
	for {
		hasPair := pairs.advance()

		// The pairs under a range deletion must not count, or every later deletion of these keys would add another.
		stats := pairs.stats()
		if stats.PointCount > stats.PointsCoveredByRangeTombstones+tinyRangePairsMax || foundBytes > tinyRangeBytesMax {
			return nil, false
		}

		if !hasPair {
			return found, pairs.close() == nil
		}
		found = append(found, bytes.Clone(pairs.key))
		foundBytes += pairs.pairBytes()
	}
}
