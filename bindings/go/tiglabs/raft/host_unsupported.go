//go:build !cgo || !linux

package raft

import "errors"

func openHost(Config) (backend, error) {
	return nil, errors.New("raft: a server needs Linux and cgo; build the program with CGO_ENABLED=1")
}
