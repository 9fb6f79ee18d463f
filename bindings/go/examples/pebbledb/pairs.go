package main

import (
	"encoding/binary"
	"fmt"
	"io"
)

// appendPair encodes a pair for a response: both lengths, the key and the value.
func appendPair(encoded, key, value []byte) []byte {
	encoded = binary.BigEndian.AppendUint32(encoded, uint32(len(key)))
	encoded = binary.BigEndian.AppendUint32(encoded, uint32(len(value)))
	return append(append(encoded, key...), value...)
}

// readPairs decodes pairs until the reader ends. The visitor may keep the slices.
func readPairs(reader io.Reader, visit func(key, value []byte) error) error {
	for {
		var lengths struct{ Key, Value uint32 }
		if err := binary.Read(reader, binary.BigEndian, &lengths); err == io.EOF {
			return nil
		} else if err != nil {
			return fmt.Errorf("cannot read the lengths of a pair: %w", err)
		}
		if lengths.Key > keyBytesMax || lengths.Value > valueBytesMax {
			return fmt.Errorf("a pair is corrupt: its lengths are %d and %d", lengths.Key, lengths.Value)
		}
		pair := make([]byte, lengths.Key+lengths.Value)
		if _, err := io.ReadFull(reader, pair); err != nil {
			return fmt.Errorf("cannot read a pair: %w", err)
		}
		if err := visit(pair[:lengths.Key], pair[lengths.Key:]); err != nil {
			return err
		}
	}
}
