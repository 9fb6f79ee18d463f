package pebblestore

import (
	"encoding/binary"
	"slices"

	"raftyard"
)

const (
	snappyCompression = 1
	// This tag starts a Snappy literal whose length follows in four bytes.
	snappyLongLiteral      = 63 << 2
	snappyLongLiteralBytes = 5
	// An empty block has at least one restart offset, and the number of those offsets.
	restartBytes       = 4
	emptyBlockBytesMin = binary.MaxVarintLen32 + snappyLongLiteralBytes + 2*restartBytes + blockTrailerBytes
)

// review repairs a corrupt block if no read needs it, and otherwise decides whether the store reports it.
func review(db *database, f *fault) error {
	if !isCorrupt(f.err) {
		return nil
	}

	err := repair(db, f)
	db.tables.faults.setConfirmed(f, needsReplacement(db, f))
	return err
}

// needsReplacement reports whether the block still stops compactions, and has data that nothing has deleted.
func needsReplacement(db *database, f *fault) bool {
	found := f.locate(db)
	if f.isEmptied.Load() || found.kind == unknownBlock {
		return false
	}

	// A compaction reads no filter, so it replaces a corrupt filter without help.
	uncleared := db.tables.faults.narrow(f, found)
	if found.kind == filterBlock || !isStillCorrupt(db, f.block) {
		return false
	}

	// The keys may have been cleared before the first failure.
	isUnreadable := func(keys span) bool { return isCorrupt(db.scan(db, keys, raftyard.Forward, visitAll)) }
	return found.kind == essentialBlock || slices.ContainsFunc(uncleared, isUnreadable)
}

// repair substitutes an empty block for a corrupt block, once range deletions hide all its pairs. A compaction reads
// even the pairs that it drops, so the block would otherwise stop the compactions permanently. The file stays as it is,
// because a write next to a bad sector would have to read that sector.
func repair(db *database, f *fault) error {
	found := f.locate(db)
	if found.kind != dataBlock || f.length < emptyBlockBytesMin || f.isEmptied.Load() {
		return nil
	}
	if !isStillCorrupt(db, f.block) || !isHidden(db, f, found.keys) {
		return nil
	}

	// The deleted pairs must not become visible again after a power failure, or to an older query or cursor.
	if err := db.sync(); err != nil {
		return err
	}
	db.queries.Lock()
	_ = db.tables.faults.report(f.block, f.err)
	db.queries.Unlock()

	f.isEmptied.Store(true)
	return nil
}

// isHidden reports whether a scan of its keys succeeds without the block. Its content then matters to no later read.
func isHidden(db *database, f *fault, keys span) bool {
	if db.scan(db, keys, raftyard.Forward, visitAll) != nil {
		return false
	}

	// That scan may have found the block in the cache, or may have had luck with a bad sector. Pebble can evict a
	// single block only together with all others.
	f.isFenced.Store(true)
	defer f.isFenced.Store(false)

	cache := db.settings.Cache
	release := cache.Reserve(int(cache.MaxSize()))
	defer release()

	return db.scan(db, keys, raftyard.Forward, visitAll) == nil
}

// isStillCorrupt is false if only an earlier read has failed.
func isStillCorrupt(db *database, b block) bool {
	file, err := db.disk.Open(b.table)
	if err != nil {
		return isCorrupt(classifyRead(err))
	}
	defer file.Close()

	data := make([]byte, b.length)
	if _, err := file.ReadAt(data, b.offset); err != nil {
		return isCorrupt(classifyRead(err))
	}
	return !isIntact(data)
}

// emptyBlock returns a data block that has only restart offsets. Their size is a multiple of four, so the block is
// stored as one Snappy literal, and a padded varint in Snappy's header makes up the exact length.
func emptyBlock(length int) []byte {
	available := length - snappyLongLiteralBytes - blockTrailerBytes
	contentBytes := (available - binary.MaxVarintLen32) / restartBytes * restartBytes

	data := binary.AppendUvarint(nil, uint64(contentBytes))
	for len(data) < available-contentBytes {
		data[len(data)-1] |= 0x80
		data = append(data, 0)
	}

	data = append(data, snappyLongLiteral)
	data = binary.LittleEndian.AppendUint32(data, uint32(contentBytes-1))

	restarts := contentBytes/restartBytes - 1
	data = append(data, make([]byte, restarts*restartBytes)...)
	data = binary.LittleEndian.AppendUint32(data, uint32(restarts))

	data = append(data, snappyCompression)
	return binary.LittleEndian.AppendUint32(data, blockChecksum(data))
}
