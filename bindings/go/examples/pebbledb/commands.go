package main

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble"

	"raftyard"
)

// A command is one of these bytes, followed by a value.
const (
	commandPut    = 'p'
	commandAppend = 'a'
	commandDelete = 'd'
)

const (
	keyBytesMax   = 4096
	valueBytesMax = 2 << 20
	// A scan returns about this many bytes per query.
	scanBytesMax = 1 << 20
)

// Apply responds with nothing, or with the reason why the command is invalid. An error would stop every replica.
func (b batch) Apply(command raftyard.Request) ([]byte, error) {
	if len(command.Key) > keyBytesMax {
		return fmt.Appendf(nil, "a key can have at most %d bytes", keyBytesMax), nil
	}
	if len(command.Data) == 0 {
		return []byte("the command is empty"), nil
	}
	key, value := storedKey(dataPrefix, command.Key), command.Data[1:]
	switch command.Data[0] {
	case commandPut:
	case commandAppend:
		old, _, err := get(b.changes, key)
		if err != nil {
			return nil, err
		}
		value = append(old, value...)
	case commandDelete:
		return nil, b.changes.Delete(key, nil)
	default:
		return []byte("the command is unknown"), nil
	}
	if len(value) > valueBytesMax {
		return fmt.Appendf(nil, "a value can have at most %d bytes", valueBytesMax), nil
	}
	return nil, b.changes.Set(key, value, nil)
}

// Read responds with encoded pairs. An empty query gets the pair of its key. A query of four bytes scans for that many
// pairs, and gets one more pair with the key at which the scan continues. That key is empty after the last partition.
func (s *store) Read(query raftyard.Request) ([]byte, error) {
	switch len(query.Data) {
	case 0:
		value, found, err := get(s.db, storedKey(dataPrefix, query.Key))
		if !found {
			return nil, err
		}
		return appendPair(nil, query.Key, value), err
	case 4:
		return s.scan(raftyard.Range{Start: query.Key, End: query.Range.End}, binary.BigEndian.Uint32(query.Data))
	}
	return nil, fmt.Errorf("%w: it must be empty or have four bytes", raftyard.ErrStoreBadQuery)
}

func (s *store) scan(keys raftyard.Range, count uint32) (response []byte, err error) {
	next := keys.End
	err = s.each(dataPrefix, keys, func(key, value []byte) bool {
		if count == 0 || len(response) >= scanBytesMax {
			next = bytes.Clone(key)
			return false
		}
		response, count = appendPair(response, key, value), count-1
		return true
	})
	return appendPair(response, next, nil), err
}

func get(from pebble.Reader, key []byte) (value []byte, found bool, err error) {
	value, borrowed, err := from.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, false, nil
	} else if err != nil {
		return nil, false, classify(err)
	}
	return bytes.Clone(value), true, classify(borrowed.Close())
}
