//go:build cgo && linux

package raft

import (
	"log/slog"
	"strings"
)

// isCausedByStop reports whether a line of the library is about a call that a stopped replica has skipped. Such a call
// must fail, because the library would otherwise count its entry as applied, and would confirm reads that miss it.
// If the replica has stopped because of a fault, HandleFatalEvent or CreateRaft reports that fault.
func isCausedByStop(line slog.Record) (matches bool) {
	line.Attrs(func(attribute slog.Attr) bool {
		matches = attribute.Key == "reason" && strings.HasSuffix(attribute.Value.String(), ErrStopped.Error())
		return !matches
	})
	return matches
}
