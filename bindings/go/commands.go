package raftyard

// #include "bridge.h"
import "C"

import (
	"sync"
	"unsafe"
)

// An idle buffer that has grown beyond this size is freed.
const idleBufferBytesMax = 16 << 20

// A Position identifies a log entry. Empty storage has the zero position. Storage that keeps only the index may report
// term 0, and Raftyard then looks the term up. Never guess a term.
type Position struct {
	Index, Term uint64
}

// A Command is a committed command. The struct is reused after Apply returns. You may keep Data, unless you have set
// [Config.ReuseBuffers].
type Command struct {
	Position
	Data []byte
	// Response is set by Apply, and is copied for the proposer after Apply has returned.
	Response []byte
}

func goPosition(p C.raftyard_position) Position {
	return Position{uint64(p.index), uint64(p.term)}
}

func cPosition(p Position) C.raftyard_position {
	return C.raftyard_position{index: u64(p.Index), term: u64(p.Term)}
}

// A reusedList hands out pointers to reused values. The values keep their order even if the application sorts the pointers.
type reusedList[T any] struct {
	values   []T
	pointers []*T
}

// reset makes room for count calls of add.
func (l *reusedList[T]) reset(count int) {
	if count > cap(l.values) {
		l.values = make([]T, 0, 2*count)
	}
	l.values, l.pointers = l.values[:0], l.pointers[:0]
}

func (l *reusedList[T]) add(value T) {
	l.values = append(l.values, value)
	l.pointers = append(l.pointers, &l.values[len(l.values)-1])
}

// applyBuffers holds the arguments and the responses of one call of Apply.
type applyBuffers struct {
	commands  reusedList[Command]
	batches   reusedList[Batch]
	responses []byte
	sizes     []C.size_t
	// data holds the bytes of the commands if reusesData is set.
	data       arena
	reusesData bool
}

var idleBuffers = sync.Pool{New: func() any { return &applyBuffers{data: arena{}} }}

func (c call) takeBuffers(batches, commands int) *applyBuffers {
	b := idleBuffers.Get().(*applyBuffers)
	b.data, b.reusesData = b.data[:0], c.reuseBuffers
	b.batches.reset(batches)
	b.commands.reset(commands)
	return b
}

func (b *applyBuffers) addCommands(first *C.raftyard_command, count C.size_t) []*Command {
	start := len(b.commands.pointers)
	for _, command := range unsafe.Slice(first, count) {
		b.commands.add(Command{Position: Position{uint64(command.index), uint64(command.term)}, Data: b.copy(command.data)})
	}
	return b.commands.pointers[start:][:count:count]
}

func (b *applyBuffers) copy(data C.raftyard_bytes) []byte {
	if b.reusesData {
		return b.data.copy(data)
	}
	return goBytes(data)
}

// finish passes all responses to the library in one call, and releases the buffers.
func (b *applyBuffers) finish(output *C.raftyard_output) {
	b.responses, b.sizes = b.responses[:0], b.sizes[:0]
	for i := range b.commands.values {
		response := b.commands.values[i].Response
		b.responses, b.sizes = append(b.responses, response...), append(b.sizes, cLen(response))
	}
	if len(b.responses) > 0 {
		responses := C.raftyard_bytes{data: cData(b.responses), size: cLen(b.responses)}
		C.raftyard_output_respond_all(output, responses, &b.sizes[0], cLen(b.sizes))
	}
	clear(b.commands.values)
	clear(b.batches.values)
	if max(cap(b.data), cap(b.responses)) <= idleBufferBytesMax {
		idleBuffers.Put(b)
	}
}
