// Package oldlog reads a log directory that tiglabs/raft has written, and never changes it.
//
// All numbers are big-endian. The file META has the term, the commit index and the vote, and then the index and the
// term of the last truncated entry. A segment is a sequence of records: a type byte, a 64-bit size, the data and a
// masked CRC-32C. The data of an entry is a type byte, the term, the index and the payload.
package oldlog

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math/bits"
	"os"
	"path/filepath"
	"regexp"

	"raftyard/tiglabs/raft/proto"
)

const (
	recordHeaderBytes = 9
	entryHeaderBytes  = 17
	entryRecord       = 1
	crcMask           = 0xa282ead8
	remedy            = "run the old version without writes until all replicas report the same Index and Commit"
)

var segmentName = regexp.MustCompile(`^[0-9a-f]{16}-[0-9a-f]{16}\.log$`)

// Segments returns the paths of the log files in dir, from the oldest to the newest.
func Segments(dir string) (paths []string, err error) {
	files, err := os.ReadDir(dir)
	for _, file := range files {
		if segmentName.MatchString(file.Name()) {
			paths = append(paths, filepath.Join(dir, file.Name()))
		}
	}
	return paths, err
}

// Read visits the non-empty entries after applied, and returns the position at which a new log must continue. That
// position excludes empty entries at the end, because elections add them while the nodes stop one after another.
func Read(dir string, applied uint64, visit func(proto.Entry) error) (index, term uint64, err error) {
	meta, err := os.ReadFile(filepath.Join(dir, "META"))
	if err != nil {
		return 0, 0, err
	}
	meta = append(meta, make([]byte, 40)...)
	commit, truncated := binary.BigEndian.Uint64(meta[8:]), binary.BigEndian.Uint64(meta[24:])
	index, term = truncated, binary.BigEndian.Uint64(meta[32:])
	if applied < truncated {
		return 0, 0, fmt.Errorf("it starts after index %d, but Applied is %d; pass the data's index", truncated, applied)
	}
	last := truncated
	err = scan(dir, func(entry proto.Entry) error {
		if entry.Index <= truncated {
			return nil
		}
		switch last++; {
		case entry.Index != last:
			return fmt.Errorf("entry %d is missing; replace this replica", last)
		case len(entry.Data) == 0:
			return nil
		case entry.Index > max(commit, applied):
			return fmt.Errorf("entry %d is not known to be committed; %s", entry.Index, remedy)
		}
		if index, term = entry.Index, entry.Term; index <= applied {
			return nil
		}
		return visit(entry)
	})
	if err == nil && last < max(commit, applied) {
		err = fmt.Errorf("it ends at index %d, but Applied is %d and Commit is %d; %s", last, applied, commit, remedy)
	}
	return index, term, err
}

func scan(dir string, visit func(proto.Entry) error) error {
	paths, err := Segments(dir)
	if err != nil {
		return err
	}
	for _, path := range paths {
		data, err := os.ReadFile(path)
		for err == nil && len(data) > 0 {
			record, rest, ok := cutRecord(data)
			if !ok || data[0] == entryRecord && len(record) < entryHeaderBytes {
				return fmt.Errorf("%s has a corrupt record; %s", filepath.Base(path), remedy)
			}
			if data[0] == entryRecord {
				term, index := binary.BigEndian.Uint64(record[1:]), binary.BigEndian.Uint64(record[9:])
				kind := proto.EntryType(record[0])
				err = visit(proto.Entry{Type: kind, Term: term, Index: index, Data: record[entryHeaderBytes:]})
			}
			data = rest
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func cutRecord(data []byte) (record, rest []byte, ok bool) {
	available := len(data) - recordHeaderBytes - crc32.Size
	if available < 0 || binary.BigEndian.Uint64(data[1:]) > uint64(available) {
		return nil, nil, false
	}
	end := recordHeaderBytes + binary.BigEndian.Uint64(data[1:])
	record = data[recordHeaderBytes:end]
	sum := bits.RotateLeft32(binary.BigEndian.Uint32(data[end:])-crcMask, 15)
	return record, data[end+crc32.Size:], sum == crc32.Checksum(record, crc32.MakeTable(crc32.Castagnoli))
}
