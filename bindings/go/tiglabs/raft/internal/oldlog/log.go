package oldlog

import (
	"bufio"
	"fmt"
	"io"
	"math"
	"os"
	"slices"

	"raftyard/tiglabs/raft/proto"
)

// spanBytesMax limits the data that a read must skip to reach an entry.
const spanBytesMax = 256 << 10

// Log locates the entries of a directory. It is immutable, and keeps no file open.
type Log struct {
	State
	spans []span
}

// span is a sequence of entries that have one term, and are adjacent in one file.
type span struct {
	path              string
	offset            int64
	first, last, term uint64
}

// Last returns the position of the last entry, or the base.
func (l *Log) Last() Position { return l.At(math.MaxUint64) }

// At returns the position of the last entry up to index, or the base.
func (l *Log) At(index uint64) Position {
	for _, s := range slices.Backward(l.spans) {
		if s.first <= index {
			return Position{min(index, s.last), s.term}
		}
	}
	return l.Base
}

// Contains reports whether the position is that of an entry or of the base.
func (l *Log) Contains(position Position) bool { return l.At(position.Index) == position }

// TermEnds returns the last position of each term that ends at index or later.
func (l *Log) TermEnds(index uint64) (ends []Position) {
	end := l.Base
	for _, s := range l.spans {
		if s.term != end.Term && end.Index >= index {
			ends = append(ends, end)
		}
		end = Position{s.last, s.term}
	}
	return append(ends, end)
}

// LastShared returns the last index at which this log matches a log with the given TermEnds. It returns false if no
// such index is known from this log's base onwards.
func (l *Log) LastShared(ends []Position) (index uint64, ok bool) {
	for _, own := range l.TermEnds(0) {
		for _, other := range ends {
			// Up to the end of a term, both logs are prefixes of the log of that term's leader.
			if own.Term == other.Term && other.Index >= l.Base.Index {
				index = min(own.Index, other.Index)
				ok = true
			}
		}
	}
	return index, ok
}

// Overlay returns a log in which the records of a file replace the entries from the file's first index onwards.
func (l *Log) Overlay(path string) (*Log, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	first, err := readEntry(file)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}

	result := &Log{State: l.State}
	for _, s := range l.spans {
		if s.first < first.Index {
			s.last = min(s.last, first.Index-1)
			result.spans = append(result.spans, s)
		}
	}
	return result, result.scan(path)
}

// Each visits those entries of the log that follow the index after, up to and including last.
func (l *Log) Each(after, last uint64, visit func(proto.Entry) error) error {
	for _, s := range l.spans {
		if s.last > after && s.first <= last {
			if err := s.each(after, min(last, s.last), visit); err != nil {
				return err
			}
		}
	}
	return nil
}

func (l *Log) add(path string, offset int64, entry proto.Entry) {
	if len(l.spans) > 0 {
		s := &l.spans[len(l.spans)-1]
		if s.path == path && s.term == entry.Term && offset+recordBytes(entry)-s.offset <= spanBytesMax {
			s.last = entry.Index
			return
		}
	}
	l.spans = append(l.spans, span{path, offset, entry.Index, entry.Index, entry.Term})
}

func (s span) each(after, last uint64, visit func(proto.Entry) error) error {
	file, err := os.Open(s.path)
	if err != nil {
		return err
	}
	defer file.Close()

	input := bufio.NewReader(io.NewSectionReader(file, s.offset, math.MaxInt64-s.offset))
	for index := s.first; index <= last; index++ {
		entry, err := readEntry(input)
		if err != nil {
			return fmt.Errorf("%s, entry %d: %v", s.path, index, err)
		}
		if entry.Index != index || entry.Term != s.term {
			return fmt.Errorf("%s has changed, and no longer has entry %d", s.path, index)
		}

		if index > after {
			if err := visit(entry); err != nil {
				return err
			}
		}
	}
	return nil
}
