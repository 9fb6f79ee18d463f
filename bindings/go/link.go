package raftyard

// #cgo CFLAGS: -std=gnu23
// #cgo !raftyard_static pkg-config: raftyard
// #cgo raftyard_static pkg-config: raftyard-static
// #include "bridge.h"
import "C"

// Version returns the release of the linked library, such as "1.2.3".
func Version() string {
	return C.GoString(C.raftyard_version())
}
