package raftyard

// #include "bridge.h"
import "C"

import "sync"

var relayOnce sync.Once

// startRelay runs the callbacks on goroutines until the library's threads can enter Go. See relay.c.
func startRelay() {
	C.bridge_start_probe()

	go func() {
		for relayed := C.bridge_next_relayed(); relayed != nil; relayed = C.bridge_next_relayed() {
			go runRelayed(relayed)
		}
	}()
}

func runRelayed(relayed *C.bridge_relayed) {
	defer C.bridge_finish_relayed(relayed)

	c, target := newCall(relayed.call)
	c.run(target, &relayed.code)
}

//export raftyardGoProbe
func raftyardGoProbe() {}
