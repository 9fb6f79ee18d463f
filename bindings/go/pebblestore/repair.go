package pebblestore

import (
	"encoding/binary"
	"errors"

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

// repair replaces a corrupt block with an empty block, once range deletions hide all its pairs. A compaction reads even
// the pairs that it drops, so the block would otherwise stop the compactions permanently.
func repair(db *database, f *fault) error {
	keys := f.keys(db)
	if !f.isRepairable || f.length < emptyBlockBytesMin || !isCorrupt(f.err) {
		return nil
	}

	// A scan that succeeds has not needed the block, so the block's content cannot matter to any later read.
	if !isStillCorrupt(db, f.block) || db.scan(db, keys, raftyard.Forward, visitAll) != nil {
		return nil
	}

	// The deleted pairs must not become visible again after a power failure, or to an older query or cursor.
	if err := db.sync(); err != nil {
		return err
	}
	db.queries.Lock()
	_ = db.tables.faults.report(f.block, f.err)
	db.queries.Unlock()

	file, err := db.disk.OpenReadWrite(f.table)
	if err != nil {
		return err
	}

	_, err = file.WriteAt(emptyBlock(f.length), f.offset)
	return errors.Join(err, file.Sync(), file.Close())
}

// isStillCorrupt is false after a repair, and if only an earlier read has returned wrong bytes.
func isStillCorrupt(db *database, b block) bool {
	file, err := db.disk.Open(b.table)
	if err != nil {
		return false
	}
	defer file.Close()

	data := make([]byte, b.length)
	_, err = file.ReadAt(data, b.offset)
	return err == nil && !isIntact(data)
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
