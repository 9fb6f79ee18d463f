package main

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"raftyard"
	"raftyard/pebblestore"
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

// applyCommand responds with nothing, or with the reason why the command is invalid.
func applyCommand(command raftyard.Request, tx *pebblestore.Transaction) ([]byte, error) {
	if len(command.Key) > keyBytesMax {
		return fmt.Appendf(nil, "a key can have at most %d bytes", keyBytesMax), nil
	}
	if len(command.Data) == 0 {
		return []byte("the command is empty"), nil
	}

	value := command.Data[1:]
	switch command.Data[0] {
	case commandPut:
	case commandAppend:
		old, err := tx.Get(command.Key)
		if err != nil {
			return nil, err
		}
		value = append(old, value...)
	case commandDelete:
		return nil, tx.Delete(command.Key)
	default:
		return []byte("the command is unknown"), nil
	}

	if len(value) > valueBytesMax {
		return fmt.Appendf(nil, "a value can have at most %d bytes", valueBytesMax), nil
	}
	return nil, tx.Put(command.Key, value)
}

// serveQuery responds with encoded pairs. An empty query gets the pair of its key. A query of four bytes scans for that
// many pairs, and gets one more pair with the key at which the scan continues. That key is empty after the last
// partition.
func serveQuery(query raftyard.Request, view *pebblestore.View) ([]byte, error) {
	switch len(query.Data) {
	case 0:
		value, err := view.Get(query.Key)
		if value == nil {
			return nil, err
		}
		return appendPair(nil, query.Key, value), err
	case 4:
		return scanPage(view, raftyard.Range{Start: query.Key, End: query.Range.End}, binary.BigEndian.Uint32(query.Data))
	}
	return nil, fmt.Errorf("%w: it must be empty or have four bytes", raftyard.ErrStoreBadQuery)
}

func scanPage(view *pebblestore.View, keys raftyard.Range, count uint32) (response []byte, err error) {
	next := keys.End
	err = view.Scan(keys, raftyard.Forward, func(key, value []byte) bool {
		if count == 0 || len(response) >= scanBytesMax {
			next = bytes.Clone(key)
			return false
		}

		response = appendPair(response, key, value)
		count--
		return true
	})
	return appendPair(response, next, nil), err
}
