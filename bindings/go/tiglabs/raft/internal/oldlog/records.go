package oldlog

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"math"
	"math/bits"

	"raftyard/tiglabs/raft/proto"
)

// A record has a type byte, a 64-bit size, the data, and the masked CRC-32C of the data. Every segment but the last
// ends with an indexRecord and a footerRecord.
const (
	// entryRecord has the entry's type byte, term, index and payload.
	entryRecord byte = iota + 1
	// indexRecord has a 32-bit count, and then the index, the term and the 32-bit offset of each entry.
	indexRecord
	// footerRecord has the offset of the indexRecord, and footerMagic.
	footerRecord

	recordHeaderBytes = 9
	entryHeaderBytes  = 17
	crcMask           = 0xa282ead8
	footerMagic       = 0xf9bf3e0ad3c5cc3f
)

var (
	errCorrupt    = errors.New("corrupt record")
	errIncomplete = errors.New("incomplete or corrupt record")
)

// AppendEntry appends the record of an entry.
func AppendEntry(buffer []byte, entry proto.Entry) []byte {
	header := appendNumbers([]byte{byte(entry.Type)}, entry.Term, entry.Index)
	return appendRecord(buffer, entryRecord, append(header, entry.Data...))
}

func appendRecord(buffer []byte, kind byte, data []byte) []byte {
	buffer = appendNumbers(append(buffer, kind), uint64(len(data)))
	return binary.BigEndian.AppendUint32(append(buffer, data...), checksum(data))
}

func appendNumbers(buffer []byte, numbers ...uint64) []byte {
	for _, number := range numbers {
		buffer = binary.BigEndian.AppendUint64(buffer, number)
	}
	return buffer
}

func checksum(data []byte) uint32 {
	return bits.RotateLeft32(crc32.Checksum(data, crc32.MakeTable(crc32.Castagnoli)), -15) + crcMask
}

func recordBytes(entry proto.Entry) int64 {
	return int64(recordHeaderBytes + entryHeaderBytes + len(entry.Data) + crc32.Size)
}

// readEntry returns io.EOF after a segment's last entry.
func readEntry(input io.Reader) (proto.Entry, error) {
	kind, data, err := readRecord(input)
	switch {
	case err != nil:
		return proto.Entry{}, err
	case kind == indexRecord:
		return proto.Entry{}, io.EOF
	case kind != entryRecord || len(data) < entryHeaderBytes:
		return proto.Entry{}, errCorrupt
	}

	return proto.Entry{
		Type:  proto.EntryType(data[0]),
		Term:  binary.BigEndian.Uint64(data[1:]),
		Index: binary.BigEndian.Uint64(data[9:]),
		Data:  data[entryHeaderBytes:],
	}, nil
}

func readRecord(input io.Reader) (kind byte, data []byte, err error) {
	var header [recordHeaderBytes]byte
	if _, err := io.ReadFull(input, header[:]); err == io.ErrUnexpectedEOF {
		return 0, nil, errIncomplete
	} else if err != nil {
		return 0, nil, err
	}

	size := binary.BigEndian.Uint64(header[1:])
	if size > math.MaxInt32 {
		return 0, nil, errCorrupt
	}

	// The buffer grows with the input, because the size is not verified yet.
	var body bytes.Buffer
	if _, err := io.CopyN(&body, input, int64(size)+crc32.Size); err == io.EOF {
		return 0, nil, errIncomplete
	} else if err != nil {
		return 0, nil, err
	}

	data = body.Next(int(size))
	if checksum(data) != binary.BigEndian.Uint32(body.Bytes()) {
		return 0, nil, errCorrupt
	}
	return header[0], data, nil
}
