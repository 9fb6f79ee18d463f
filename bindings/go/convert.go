package raftyard

// #include "bridge.h"
import "C"

import (
	"bytes"
	"runtime"
	"strings"
	"time"
	"unsafe"
)

type u64 = C.uint64_t

// cBytes copies data, because cgo rejects a struct that points to an array field of a Go value that has pointers.
func cBytes(data []byte) C.raftyard_bytes {
	return C.raftyard_bytes{data: cData(bytes.Clone(data)), size: cLen(data)}
}

func cData(data []byte) *C.uint8_t {
	return (*C.uint8_t)(unsafe.SliceData(data))
}

func cLen[T any](items []T) C.size_t {
	return C.size_t(len(items))
}

// cString returns Go memory. Pass a caller's text to checkStrings first, because C would truncate it at a null character.
func cString(text string) *C.char {
	return (*C.char)(unsafe.Pointer(unsafe.StringData(text + "\x00")))
}

// cStrings returns an array that C may read while the strings are pinned.
func cStrings(texts []string, pinner *runtime.Pinner) []C.raftyard_string {
	return convertAll(texts, func(text string) C.raftyard_string {
		converted := cString(text)
		pinner.Pin(converted)
		return converted
	})
}

func cMessage(err error) *C.char {
	return cString(strings.ReplaceAll(err.Error(), "\x00", `\0`))
}

func checkStrings(texts []string) error {
	for _, text := range texts {
		if strings.Contains(text, "\x00") {
			return invalid("a name, a value or a path contains a null character; remove it")
		}
	}
	return nil
}

func cMicroseconds(duration time.Duration) u64 {
	return u64(duration.Microseconds())
}

func goDuration(microseconds u64) time.Duration {
	return time.Duration(microseconds) * time.Microsecond
}

// borrow returns the library's own memory.
func borrow(data C.raftyard_bytes) []byte {
	return unsafe.Slice((*byte)(data.data), data.size)
}

// goBytes returns a copy, which is never nil.
func goBytes(data C.raftyard_bytes) []byte {
	source := borrow(data)
	copied := make([]byte, len(source))
	copy(copied, source)
	return copied
}

// An arena copies several byte strings into one allocation.
type arena []byte

func (a *arena) copy(data C.raftyard_bytes) []byte {
	start := len(*a)
	*a = append(*a, borrow(data)...)
	return (*a)[start:len(*a):len(*a)]
}

func goList[From, To any](first *From, count C.size_t, convert func(From) To) []To {
	return convertAll(unsafe.Slice(first, count), convert)
}

func goIDs(first *u64, count C.size_t) []uint64 {
	return goList(first, count, func(id u64) uint64 { return uint64(id) })
}

func goOptional[From, To any](item *From, convert func(*From) To) *To {
	if item == nil {
		return nil
	}

	converted := convert(item)
	return &converted
}

func convertAll[From, To any](items []From, convert func(From) To) []To {
	converted := make([]To, len(items))
	for i, item := range items {
		converted[i] = convert(item)
	}
	return converted
}
