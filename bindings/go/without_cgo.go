//go:build !cgo

package raftyard

// Without cgo, Go ignores the other files, and would only report that the names in the caller's program are undefined.
// This declaration is invalid on purpose, so that the compiler prints the cause.
const _ int = "raftyard needs cgo: set CGO_ENABLED=1 and install a C compiler"
