//go:build !cgo || !linux

package raft

import "errors"

var errUnsupported = errors.New("raft: a server needs Linux and cgo; build the program with CGO_ENABLED=1")

func openHost(Config) (backend, error) { return nil, errUnsupported }

func checkLogs([]string, func(DirReport)) error { return errUnsupported }

func exportLogs(ExportConfig, func(DirReport)) error { return errUnsupported }
