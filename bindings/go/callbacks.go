package raftyard

// #include "bridge.h"
import "C"

import (
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
)

// A callee receives the callbacks of one object, such as an engine or a snapshot. Its last operation is OP_FREE.
type callee interface {
	handle(call) error
}

// A call has the arguments of one callback.
type call struct {
	args *C.bridge_call
	callSettings
}

// callSettings has the parts of a node's Config that affect its callbacks.
type callSettings struct {
	surviveGoexit, reuseBuffers bool
}

//export raftyardGoCallback
func raftyardGoCallback(args *C.bridge_call) (code C.raftyard_code) {
	c, target := newCall(args)
	if c.surviveGoexit {
		return c.runOnNewGoroutine(target)
	}
	c.run(target, &code)
	return code
}

func newCall(args *C.bridge_call) (call, registration) {
	target := *lookUp(args.handle)
	if args.op == C.OP_FREE {
		unregister(args.handle)
	}
	return call{args, target.callSettings}, target
}

// runOnNewGoroutine exists because nothing can stop runtime.Goexit, and it is fatal on a thread that C has started.
func (c call) runOnNewGoroutine(target registration) (code C.raftyard_code) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		c.run(target, &code)
	}()
	<-done
	return code
}

// run stores a code even if the goroutine exits.
func (c call) run(target registration, code *C.raftyard_code) {
	hasReturned := false
	defer func() {
		if hasReturned {
			return
		}

		value := recover()
		err := reportPanic(value)
		if value == nil && !c.surviveGoexit {
			// A short query runs on a goroutine, whose exit would skip the library's frames and keep their locks.
			panic("raftyard: a callback has called runtime.Goexit; set Config.SurviveGoexit in tests")
		}
		if c.args.output != nil {
			*code = c.code(err)
		}
	}()
	*code = c.code(target.handle(c))
	hasReturned = true
}

func (c call) code(err error) C.raftyard_code {
	switch {
	case err == nil:
		return C.RAFTYARD_OK
	case errors.Is(err, ErrDeclined) && !errors.Is(err, ErrStoreBadCommand):
		return C.RAFTYARD_DECLINED
	case c.args.output == nil:
		logLine(slog.LevelWarn, "cannot close an engine, a batch or a snapshot", "error", err)
		return C.RAFTYARD_OK
	}
	return fail(c.args.output, err)
}

// reportPanic logs the result of recover in a function that has not returned.
func reportPanic(value any) error {
	err := errors.New("runtime.Goexit was called")
	if value != nil {
		err = fmt.Errorf("panic: %v", value)
	}
	logLine(slog.LevelError, "a callback has not returned", "error", err, "stack", string(debug.Stack()))
	return err
}

// protect runs the application's code on one of this package's goroutines.
func protect(function func()) {
	defer func() {
		if value := recover(); value != nil {
			_ = reportPanic(value)
		}
	}()
	function()
}

func (c call) bytes() []byte {
	return goBytes(*(*C.raftyard_bytes)(c.args.in))
}

func (c call) keys() Range {
	return goRange((*C.raftyard_range)(c.args.in), &arena{})
}

func (c call) returnBytes(data []byte, err error) error {
	if err == nil && len(data) > 0 {
		C.bridge_write(c.args.output, cData(data), cLen(data))
	}
	return err
}

func (c call) returnBool(value bool, err error) error {
	*(*C.bool)(c.args.out) = C.bool(value)
	return err
}

func (c call) returnPosition(position Position, err error) error {
	*(*C.raftyard_position)(c.args.out) = cPosition(position)
	return err
}

func (c call) returnCallee(created callee, isNil bool, err error) error {
	if err != nil {
		return err
	}
	if isNil {
		return errors.New("both results are nil; return a value or an error")
	}
	*(*C.uintptr_t)(c.args.out) = register(created, c.callSettings)
	return nil
}
