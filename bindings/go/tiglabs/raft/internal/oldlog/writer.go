package oldlog

import (
	"encoding/binary"
	"fmt"

	"raftyard/tiglabs/raft/proto"
)

// Writer encodes a log as the files of a directory. It holds one segment in memory.
type Writer struct {
	store        func(name string, data []byte) error
	segmentBytes int
	base         Position
	// sequence and first name the current segment, and next is the index of its next entry.
	sequence, first, next uint64
	records, index        []byte
}

// NewWriter starts a log after base. It passes each complete file to store.
func NewWriter(base Position, segmentBytes int, store func(name string, data []byte) error) *Writer {
	first := base.Index + 1
	return &Writer{store: store, segmentBytes: segmentBytes, base: base, sequence: 1, first: first, next: first}
}

// Append adds the log's next entry.
func (w *Writer) Append(entry proto.Entry) error {
	if entry.Index != w.next {
		return fmt.Errorf("entry %d is missing", w.next)
	}
	if len(w.records) >= w.segmentBytes {
		if err := w.rotate(); err != nil {
			return err
		}
	}

	w.index = appendNumbers(w.index, entry.Index, entry.Term)
	w.index = binary.BigEndian.AppendUint32(w.index, uint32(len(w.records)))
	w.records = AppendEntry(w.records, entry)
	w.next++
	return nil
}

// Finish stores the last segment and META. The replica must not have voted in the term.
func (w *Writer) Finish(term, commit uint64) error {
	if err := w.storeSegment(); err != nil {
		return err
	}
	return w.store(MetaName, appendNumbers(nil, term, commit, 0, w.base.Index, w.base.Term))
}

func (w *Writer) rotate() error {
	count := binary.BigEndian.AppendUint32(nil, uint32(w.next-w.first))
	footer := appendNumbers(nil, uint64(len(w.records)), footerMagic)
	w.records = appendRecord(w.records, indexRecord, append(count, w.index...))
	w.records = appendRecord(w.records, footerRecord, footer)
	if err := w.storeSegment(); err != nil {
		return err
	}

	w.sequence++
	w.first = w.next
	w.records = nil
	w.index = nil
	return nil
}

func (w *Writer) storeSegment() error {
	return w.store(fmt.Sprintf("%016x-%016x.log", w.sequence, w.first), w.records)
}
