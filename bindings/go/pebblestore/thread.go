package pebblestore

import "runtime"

// A thread runs functions on one thread of the operating system, for one caller at a time.
type thread struct {
	functions chan func()
	// panics receives nil after a function has returned.
	panics chan any
}

func startThread() *thread {
	t := &thread{functions: make(chan func()), panics: make(chan any)}
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()

		for function := range t.functions {
			t.panics <- catchPanic(function)
		}
	}()
	return t
}

// run waits for the function, and passes its panic to the caller.
func (t *thread) run(function func()) {
	t.functions <- function
	if value := <-t.panics; value != nil {
		panic(value)
	}
}

func (t *thread) stop() {
	close(t.functions)
}

func catchPanic(function func()) (value any) {
	defer func() { value = recover() }()
	function()
	return nil
}
