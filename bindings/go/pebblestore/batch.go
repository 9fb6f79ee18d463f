package pebblestore

import (
	"bytes"
	"errors"

	"github.com/cockroachdb/pebble"

	"raftyard"
)

// A range within these limits is deleted pair by pair. After each range deletion, Pebble's next read sorts all range
// deletions of the memtable again, so many of them take quadratic time.
const (
	tinyRangePairsMax = 128
	tinyRangeBytesMax = 256 << 10
)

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
	return tx.run(func() ([]byte, error) { return b.store.options.Apply(command, tx) })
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

// listTinyRange does not count an unreadable range as tiny, because a range deletion needs no read.
func (b *batch) listTinyRange(keys span) (found [][]byte, isTiny bool) {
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
