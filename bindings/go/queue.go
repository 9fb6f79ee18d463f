package raftyard

// #include "bridge.h"
import "C"

import (
	"context"
	"os"
	"syscall"
	"time"
	"unsafe"
)

// A queue receives results from the library. Its one reader waits in Go's network poller, and so holds no thread.
type queue struct {
	handle  *C.raftyard_queue
	eventfd *os.File
	poller  syscall.RawConn
	// unread is the rest of the last poll's results.
	unread []*C.raftyard_result
}

func newQueue() (*queue, error) {
	var handle *C.raftyard_queue
	if err := check(func() C.raftyard_code { return C.raftyard_queue_new(&handle) }); err != nil {
		return nil, err
	}
	q := &queue{handle: handle}
	if err := q.register(); err != nil {
		q.free()
		return nil, &Error{Code: ErrHost, Message: "cannot wait for an eventfd: " + err.Error()}
	}
	return q, nil
}

func (q *queue) register() (err error) {
	// A file closes its descriptor, and the original belongs to the library.
	fd, _, errno := syscall.Syscall(syscall.SYS_FCNTL, uintptr(C.raftyard_queue_fd(q.handle)), syscall.F_DUPFD_CLOEXEC, 0)
	if errno != 0 {
		return errno
	}
	q.eventfd = os.NewFile(fd, "raftyard queue")
	if q.poller, err = q.eventfd.SyscallConn(); err != nil {
		return err
	}
	// This fails if the poller has not accepted the descriptor.
	return q.eventfd.SetReadDeadline(time.Time{})
}

// wait waits until a result is unread. It returns false if the queue is interrupted and empty.
func (q *queue) wait() bool {
	return len(q.unread) > 0 || q.poller.Read(func(uintptr) bool { return q.poll() }) == nil || q.poll()
}

// next waits for a result, which is valid until the next call or wait. It returns nil if wait returns false.
func (q *queue) next() *C.raftyard_result {
	if !q.wait() {
		return nil
	}
	result := q.unread[0]
	q.unread = q.unread[1:]
	return result
}

func (q *queue) poll() bool {
	var results **C.raftyard_result
	var count C.size_t
	C.raftyard_queue_poll(q.handle, 0, &results, &count)
	q.unread = unsafe.Slice(results, count)
	return count > 0
}

// interrupt ends the current wait and all later waits. It does nothing after free.
func (q *queue) interrupt() {
	_ = q.eventfd.SetReadDeadline(time.Unix(1, 0))
}

func (q *queue) free() {
	_ = q.eventfd.Close()
	C.raftyard_queue_free(q.handle)
}

// subscribe passes items to receive on a new goroutine, until the subscription or ctx ends, and then calls ended. Each
// subscription has its own queue, so that a slow receiver delays nothing else.
func subscribe(ctx context.Context, start func(*C.raftyard_queue) error, receive func(*C.raftyard_result), ended func()) error {
	q, err := newQueue()
	if err != nil {
		return err
	}
	if err := start(q.handle); err != nil {
		q.free()
		return err
	}
	go func() {
		defer ended()
		defer q.free()
		stop := context.AfterFunc(ctx, q.interrupt)
		defer stop()
		for item := q.next(); item != nil && bool(item.has_more) && ctx.Err() == nil; item = q.next() {
			protect(func() { receive(item) })
		}
	}()
	return nil
}
