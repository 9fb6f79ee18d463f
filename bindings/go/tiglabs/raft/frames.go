//go:build cgo && linux

package raft

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
)

// Snapshots and tail files consist of frames. A frame has a kind, a 64-bit index, a 64-bit size, the data, and the
// CRC-32 (IEEE) of all these bytes. Numbers are big-endian.
const (
	// frameStart has the index of the application's snapshot. In a transfer, its data is the peers as JSON.
	frameStart byte = iota + 1
	frameEntry
	frameBlock
	// frameEnd ends a list of entries or blocks.
	frameEnd
	// frameAbort ends a transfer whose snapshot the sender cannot read.
	frameAbort

	frameHeaderBytes = 17
)

var errFrame = errors.New("a snapshot or a tail file is corrupt, or is from a newer version; replace this replica")

type frame struct {
	kind  byte
	index uint64
	data  []byte
}

func (f frame) appendTo(buffer []byte) []byte {
	start := len(buffer)
	buffer = binary.BigEndian.AppendUint64(append(buffer, f.kind), f.index)
	buffer = append(binary.BigEndian.AppendUint64(buffer, uint64(len(f.data))), f.data...)
	return binary.BigEndian.AppendUint32(buffer, crc32.ChecksumIEEE(buffer[start:]))
}

type frameReader struct{ input *bufio.Reader }

func newFrameReader(input io.Reader) frameReader {
	return frameReader{bufio.NewReaderSize(input, 64*KB)}
}

// next returns a frame of the given kind. It returns io.EOF only for a frameEnd.
func (r frameReader) next(kind byte) (frame, error) {
	raw, err := r.extend(nil, frameHeaderBytes)
	if err == nil {
		raw, err = r.extend(raw, min(binary.BigEndian.Uint64(raw[9:]), math.MaxInt64)+crc32.Size)
	}
	if err != nil {
		return frame{}, fmt.Errorf("%w (%v)", errFrame, err)
	}
	end := len(raw) - crc32.Size
	if crc32.ChecksumIEEE(raw[:end]) != binary.BigEndian.Uint32(raw[end:]) || raw[0] != kind && raw[0] != frameEnd {
		return frame{}, errFrame
	}
	if raw[0] != kind {
		err = io.EOF
	}
	return frame{raw[0], binary.BigEndian.Uint64(raw[1:]), raw[frameHeaderBytes:end]}, err
}

// extend allocates in steps, because the size is not verified yet.
func (r frameReader) extend(buffer []byte, size uint64) (_ []byte, err error) {
	for ; size > 0 && err == nil; size -= min(size, MB) {
		start := len(buffer)
		buffer = append(buffer, make([]byte, min(size, MB))...)
		_, err = io.ReadFull(r.input, buffer[start:])
	}
	return buffer, err
}

type entryVisitor = func(index uint64, data []byte) error

func (r frameReader) eachEntry(visit entryVisitor) error {
	for {
		entry, err := r.next(frameEntry)
		if err == io.EOF {
			return nil
		}
		if err == nil {
			err = visit(entry.index, entry.data)
		}
		if err != nil {
			return err
		}
	}
}
