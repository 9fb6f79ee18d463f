package raftyard

// #include "bridge.h"
import "C"

import (
	"fmt"
	"io"
	"runtime"
	"unsafe"
)

// Recover runs a step of the command that rebuilds a cluster after the loss of its majority, and returns the exit code
// for your program: 0 after a success, 1 after a failure, and 2 for invalid arguments. Call it instead of starting the
// node, with the Dir of the node's [Config] and with the operator's arguments. "help" lists the steps.
//
// If the step needs the node's store, it calls open once. That function should fail if the store does not exist. A
// store that is an [io.Closer] is closed before Recover returns.
func Recover(open func() (PartitionStore, error), dir string, arguments []string, stdout, stderr io.Writer) int {
	if err := checkStrings(append([]string{dir}, arguments...)); err != nil {
		fmt.Fprintln(stderr, "error:", err)
		return 2
	}

	relayOnce.Do(startRelay)

	opener := Fixture{OpenPartitionStore: func(string) (PartitionStore, error) { return open() }}
	state := register(fixtureCallee{opener}, callSettings{surviveGoexit: true})
	defer unregister(state)

	var pinner runtime.Pinner
	defer pinner.Unpin()
	words := cStrings(arguments, &pinner)

	var printed *C.raftyard_result
	exitCode := C.bridge_recover(state, cString(dir), unsafe.SliceData(words), cLen(words), &printed)
	defer C.raftyard_result_free(printed)

	_, err := stdout.Write(goBytes(printed.data))
	fmt.Fprint(stderr, C.GoString(printed.message))
	if err != nil {
		fmt.Fprintln(stderr, "error: cannot print the result:", err)
		return 1
	}
	return int(exitCode)
}
