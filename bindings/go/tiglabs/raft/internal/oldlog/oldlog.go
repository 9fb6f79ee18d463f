// Package oldlog reads and writes the log directories of tiglabs/raft. Reading never changes a directory.
//
// All numbers are big-endian. The file META has the term, the commit index and the vote, and then the index and the
// term of the last truncated entry. The other files are segments, which consist of records.
package oldlog

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
)

const (
	// MetaName is the file with a log's State.
	MetaName = "META"

	hardStateBytes = 24
	metaBytes      = 40
)

// A segment is named after its sequence number and a lower bound of its first index.
var segmentName = regexp.MustCompile(`^[0-9a-f]{16}-([0-9a-f]{16})\.log$`)

// Position identifies an entry, and with it all earlier entries.
type Position struct{ Index, Term uint64 }

// IsAfter reports whether a log that ends at p is more up to date than a log that ends at other.
func (p Position) IsAfter(other Position) bool {
	return p.Term > other.Term || p.Term == other.Term && p.Index > other.Index
}

// State is the content of META, without the vote.
type State struct {
	Term, Commit uint64
	// Base is the position before the first entry.
	Base Position
}

// Segments returns the paths of the log files in dir, from the oldest to the newest.
func Segments(dir string) (paths []string, err error) {
	files, err := os.ReadDir(dir)
	for _, file := range files {
		if IsSegment(file.Name()) {
			paths = append(paths, filepath.Join(dir, file.Name()))
		}
	}
	return paths, err
}

// IsSegment reports whether a file has the name of a log file.
func IsSegment(name string) bool { return segmentName.MatchString(name) }

// Open verifies every entry of a directory. A directory without segments has an empty log.
func Open(dir string) (*Log, error) {
	log := &Log{}
	paths, err := Segments(dir)
	if err != nil || len(paths) == 0 {
		return log, err
	}
	if log.State, err = readState(dir); err != nil {
		return nil, err
	}

	for i, path := range paths {
		isLast := i == len(paths)-1
		if !isLast && firstIndexOf(paths[i+1]) <= log.Base.Index+1 {
			continue
		}

		// A process that exits during a write leaves an incomplete record, which it has not acknowledged.
		err := log.scan(path)
		isTorn := isLast && errors.Is(err, errIncomplete) && log.Last().Index >= log.Commit
		if err != nil && !isTorn {
			return nil, err
		}
	}

	if last := log.Last().Index; last < log.Commit {
		return nil, fmt.Errorf("it ends at index %d, but index %d was committed", last, log.Commit)
	}
	log.Commit = max(log.Commit, log.Base.Index)
	log.Term = max(log.Term, log.Last().Term)
	return log, nil
}

func readState(dir string) (State, error) {
	data, err := os.ReadFile(filepath.Join(dir, MetaName))
	if err != nil {
		return State{}, err
	}
	if size := len(data); size != 0 && size != hardStateBytes && size < metaBytes {
		return State{}, fmt.Errorf("%s is incomplete", MetaName)
	}

	data = append(data, make([]byte, metaBytes)...)
	number := func(i int) uint64 { return binary.BigEndian.Uint64(data[8*i:]) }
	return State{Term: number(0), Commit: number(1), Base: Position{number(3), number(4)}}, nil
}

func firstIndexOf(path string) uint64 {
	digits := segmentName.FindStringSubmatch(filepath.Base(path))[1]
	index, _ := strconv.ParseUint(digits, 16, 64) // The pattern admits only valid numbers.
	return index
}

// scan appends the entries of a file to the log.
func (l *Log) scan(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()

	input := bufio.NewReader(file)
	for offset := int64(0); ; {
		entry, err := readEntry(input)
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return fmt.Errorf("%s, offset %d: %w", filepath.Base(path), offset, err)
		}

		if entry.Index > l.Base.Index {
			if expected := l.Last().Index + 1; entry.Index != expected {
				return fmt.Errorf("entry %d is missing", expected)
			}
			l.add(path, offset, entry)
		}
		offset += recordBytes(entry)
	}
}
