package main

import (
	"bytes"
	"errors"
	"testing"

	"raftyard"
	"raftyard/pebblestore"
)

func TestAnInvalidCommandGetsAResponseAndChangesNothing(t *testing.T) {
	s := must(pebblestore.Open(t.TempDir(), pebblestore.Options{Apply: applyCommand, Query: serveQuery}))
	defer s.Close()
	b := must(s.Begin())
	defer b.Close()

	long := bytes.Repeat([]byte{commandPut}, valueBytesMax+2)
	for i, command := range []raftyard.Request{{}, {Data: []byte("?")}, {Data: long}, {Key: long, Data: long[:1]}} {
		if len(must(b.Apply(command))) == 0 {
			t.Errorf("command %d was accepted", i)
		}
	}

	check(b.Commit(nil))
	if must(s.HasData(raftyard.Range{})) {
		t.Error("the store has changed")
	}
}

func TestAnInvalidQueryHasItsKind(t *testing.T) {
	if _, err := serveQuery(raftyard.Request{Data: []byte("?")}, nil); !errors.Is(err, raftyard.ErrStoreBadQuery) {
		t.Errorf("the query has returned %v", err)
	}
}

func expect(t *testing.T, got, want string) {
	t.Helper()
	if got != want {
		t.Errorf("got %.200q, want %.200q", got, want)
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
