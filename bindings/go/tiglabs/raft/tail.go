//go:build cgo && linux

package raft

import (
	"bufio"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"os"
	"path/filepath"
	"sync"
)

// tailFile stores the committed entries between the application's durable state and the start of the log. That gap
// arises when the library installs a snapshot or adopts data at a later index than the application has stored.
//
// The file has a frameStart with the index before the gap, the entries, and a frameEnd with the gap's last index.
// If the gap follows a snapshot without blocks, the data of the frameStart is the peers as JSON.
type tailFile struct {
	path string
	mu   sync.Mutex
}

// withTerm returns an envelope for a tail file, in which an export finds the entry's term. The term replaces the
// sequence number, and the proposer's number becomes 0, so releases that do not expect a term ignore it.
func withTerm(envelope []byte, term uint64) []byte {
	data := make([]byte, max(len(envelope), envelopeBytes))
	copy(data, envelope)
	stamp(data, 0, term)
	return data
}

// termOf reverses withTerm. It returns the fallback for an envelope without a term.
func termOf(envelope []byte, fallback uint64) uint64 {
	if op, err := decode(envelope); err == nil && op.nonce == 0 && op.sequence != 0 {
		return op.sequence
	}
	return fallback
}

type openTail struct {
	file        *os.File
	frames      frameReader
	after, last uint64
	peers       []byte
}

// write replaces the file with the entries of produce, which returns the gap's last index.
func (t *tailFile) write(after uint64, peers []byte, produce func(entryVisitor) (uint64, error)) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return replaceFile(t.path, func(output *bufio.Writer) error {
		output.Write(frame{frameStart, after, peers}.appendTo(nil))
		last, err := produce(func(index uint64, data []byte) error {
			_, err := output.Write(frame{frameEntry, index, data}.appendTo(output.AvailableBuffer()))
			return err
		})
		output.Write(frame{kind: frameEnd, index: last}.appendTo(nil))
		return err
	})
}

// open returns nil unless the gap contains the entry after index.
func (t *tailFile) open(index uint64) (*openTail, error) {
	tail, err := t.read()
	if tail != nil && (index < tail.after || index >= tail.last) {
		tail.close()
		return nil, nil
	}
	return tail, err
}

func (t *tailFile) read() (*openTail, error) {
	file, err := os.Open(t.path)
	if err != nil {
		return nil, ignoreMissing(err)
	}
	_, seekErr := file.Seek(-frameHeaderBytes-crc32.Size, io.SeekEnd)
	end, endErr := newFrameReader(file).next(frameEnd)
	frames := newFrameReader(io.NewSectionReader(file, 0, math.MaxInt64))
	start, startErr := frames.next(frameStart)
	for _, err := range []error{startErr, seekErr, endErr} {
		if err != nil {
			file.Close()
			return nil, fmt.Errorf("%s: %w", t.path, err)
		}
	}
	return &openTail{file, frames, start.index, end.index, start.data}, nil
}

func (t *tailFile) removeUpTo(index uint64) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	tail, err := t.read()
	if tail == nil {
		return err
	}
	if tail.close(); index < tail.last {
		return nil
	}
	return t.remove()
}

func (t *tailFile) remove() error {
	if err := os.Remove(t.path); err != nil {
		return ignoreMissing(err)
	}
	return syncDir(filepath.Dir(t.path))
}

func (t *openTail) close() { t.file.Close() }
