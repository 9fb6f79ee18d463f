package raftyard

// #include "bridge.h"
import "C"

import (
	"bufio"
	"errors"
	"io"
	"os"
	"runtime"
	"unsafe"
)

// Maximum size of a chunk that is read from a Source.
const chunkBytesMax = 256 << 10

// A Source is a snapshot of your data at one moment. Later commands and restores must not affect it. Set either Reader
// or Files. Both may return [ErrDeclined] if their data is not ready, and are then called again.
type Source struct {
	// Reader has the bytes of the snapshot. If it is an io.Closer, it is closed at the end, and an error from Close fails
	// the snapshot. Only io.EOF itself ends the snapshot, so wrap the errors of your database, which may be io.EOF too.
	Reader io.Reader
	// Files returns a directory whose files are the snapshot. They must not change, and may be hard links. RAFTYARD DELETES
	// THE DIRECTORY afterwards. To create a large snapshot in parts, return more, and use distinct file names in all parts.
	// An abandoned transfer may never call Files, so Close must delete any directory that Files has not returned.
	Files func() (dir string, more bool, err error)
	// Header has up to 32 KiB for the Restore method of a [Store].
	Header []byte
	// OnAccepted, if set, receives the Reply of a store's [Sink] on another node, before the snapshot is read.
	OnAccepted func(reply []byte)
	// Close, if set, is the last call. It may come before the end of the snapshot.
	Close func()
}

// A Sink receives a snapshot, and must not change the live data before Finish. Set Finish, and either Writer or Staging.
// To receive the snapshot as an io.Reader, use [Spool].
type Sink struct {
	// Writer receives the bytes of a source's Reader. It must not keep the slices, and is neither flushed nor closed.
	Writer io.Writer
	// Staging receives the Files of a source.
	Staging *Staging
	// Reusable lists local files that never change. The sender skips Files with the same content, except for an [Engine].
	Reusable []string
	// Reply has up to 32 KiB for the source's OnAccepted. It is ignored with Staging.
	Reply []byte
	// Finish replaces the live data with the snapshot in one atomic step. Only an [Engine] must also fsync it.
	Finish func(*Install) error
	// Close, if set, is the last call, and also follows Finish. Without Finish, it must discard what was written.
	Close func()
}

// Install is what a [Sink] stores together with the data of a snapshot.
type Install struct {
	// Position is what a group must store and report from now on.
	Position Position
	// Membership has a group's members at that position.
	Membership *Membership
	// Replaced has the keys that a [PartitionStore] must delete first. They include the range of the snapshot.
	Replaced Range
	// Records must be written by a [PartitionStore].
	Records []Record
	// Dir has the fsynced files of a sink with Staging. Move or link them, because the directory is deleted after Finish.
	Dir string
}

// Spool returns a sink that collects a snapshot in an unlinked file in dir, or in os.TempDir if dir is empty. Once the
// snapshot is complete, finish reads it and replaces the live data.
func Spool(dir string, finish func(io.Reader, *Install) error) (Sink, error) {
	file, err := os.CreateTemp(dir, "raftyard-snapshot-")
	if err != nil {
		return Sink{}, err
	}
	if err := os.Remove(file.Name()); err != nil {
		return Sink{}, errors.Join(err, file.Close())
	}
	read := func(install *Install) error {
		if _, err := file.Seek(0, io.SeekStart); err != nil {
			return err
		}
		return finish(bufio.NewReader(file), install)
	}
	return Sink{Writer: file, Finish: read, Close: func() { _ = file.Close() }}, nil
}

// Staging is a directory in which the files of snapshots arrive. Any goroutine can use it, and it needs no closing.
type Staging struct {
	// The cleanup is on a separate value, so that a copy of the struct stays valid.
	handle **C.raftyard_staging
}

// NewStaging creates a directory on the filesystem of your database, and deletes the transfers that a crash has left in it.
func NewStaging(dir string) (*Staging, error) {
	handle := new(*C.raftyard_staging)
	if err := check(func() C.raftyard_code { return C.raftyard_staging_new(cString(dir), handle) }, dir); err != nil {
		return nil, err
	}
	runtime.AddCleanup(handle, func(staging *C.raftyard_staging) { C.raftyard_staging_free(staging) }, *handle)
	return &Staging{handle}, nil
}

func (s *Staging) receive(output *C.raftyard_output, reusable []string) error {
	defer runtime.KeepAlive(s.handle)
	var pinner runtime.Pinner
	defer pinner.Unpin()
	paths := cStrings(reusable, &pinner)
	return check(func() C.raftyard_code {
		return C.raftyard_output_receive_files(output, *s.handle, unsafe.SliceData(paths), cLen(paths))
	}, reusable...)
}

type sourceCallee struct {
	Source
	chunk    []byte
	hasEnded bool
}

func (c call) returnSource(source Source, err error) error {
	if err != nil {
		return err
	}
	C.bridge_fill_source((*C.raftyard_source)(c.args.out), register(&sourceCallee{Source: source}, c.callSettings))
	if (source.Reader == nil) == (source.Files == nil) {
		return errors.New("the Source is invalid; set either Reader or Files")
	}
	return c.returnBytes(source.Header, nil)
}

func (s *sourceCallee) handle(c call) error {
	switch c.args.op {
	case C.OP_NEXT:
		if s.Files == nil {
			return c.returnBytes(s.read(int(min(max(c.args.count, 1), chunkBytesMax))))
		}
		if s.hasEnded {
			return nil
		}
		dir, more, err := s.Files()
		if err != nil {
			return err
		}
		s.hasEnded = !more
		return check(func() C.raftyard_code { return C.raftyard_output_send_files(c.args.output, cString(dir)) }, dir)
	case C.OP_ACCEPTED:
		if s.OnAccepted != nil {
			s.OnAccepted(c.bytes())
		}
	case C.OP_FREE:
		if s.Close != nil {
			defer s.Close()
		}
		return s.closeReader()
	}
	return nil
}

func (s *sourceCallee) closeReader() error {
	closer, ok := s.Reader.(io.Closer)
	if !ok {
		return nil
	}

	s.Reader = nil
	if err := closer.Close(); !errors.Is(err, os.ErrClosed) && !errors.Is(err, ErrDeclined) {
		return err
	}
	return nil
}

// A source's buffer grows from this size. A backup reads thousands of snapshots, most of which may be small.
const firstChunkBytes = 16 << 10

// read returns an empty chunk only at the end. With io.ReadFull, a reader's own io.ErrUnexpectedEOF would look like the
// end of a complete snapshot.
func (s *sourceCallee) read(size int) ([]byte, error) {
	filled := 0
	for filled < size && !s.hasEnded {
		if filled == len(s.chunk) {
			added := min(max(filled, firstChunkBytes), size-filled)
			s.chunk = append(s.chunk, make([]byte, added)...)
		}

		count, err := s.Reader.Read(s.chunk[filled:min(size, len(s.chunk))])
		filled += count
		if err == io.EOF {
			s.hasEnded = true

			// Some iterators report a failed read only when they are closed.
			if err := s.closeReader(); err != nil {
				return nil, err
			}
		} else if err != nil && !errors.Is(err, ErrDeclined) {
			return nil, err
		} else if count == 0 {
			break
		}
	}
	if filled == 0 && !s.hasEnded {
		return nil, ErrDeclined
	}
	return s.chunk[:filled], nil
}

type sinkCallee struct{ Sink }

func (c call) returnSink(sink Sink, err error) error {
	if err != nil {
		return err
	}
	C.bridge_fill_sink((*C.raftyard_sink)(c.args.out), register(&sinkCallee{sink}, c.callSettings))
	if sink.Finish == nil || (sink.Writer == nil) == (sink.Staging == nil) {
		return errors.New("the Sink is invalid; set Finish, and either Writer or Staging")
	}
	if sink.Staging != nil {
		return sink.Staging.receive(c.args.output, sink.Reusable)
	}
	return c.returnBytes(sink.Reply, nil)
}

func (s *sinkCallee) handle(c call) error {
	switch c.args.op {
	case C.OP_WRITE:
		return c.writeChunk(s.Writer)
	case C.OP_FINISH:
		i := (*C.raftyard_install)(c.args.in)
		return s.Finish(&Install{
			Position: goPosition(i.position), Membership: goMembership(i.membership), Dir: C.GoString(i.directory),
			Replaced: goRange(&i.replaced, &arena{}), Records: goList(i.records, i.record_count, goRecord),
		})
	case C.OP_FREE:
		if s.Close != nil {
			s.Close()
		}
	}
	return nil
}

func (c call) writeChunk(writer io.Writer) error {
	chunk := borrow(*(*C.raftyard_bytes)(c.args.in))

	count, err := writer.Write(chunk)
	if err == nil && count < len(chunk) {
		return io.ErrShortWrite
	}
	return err
}
