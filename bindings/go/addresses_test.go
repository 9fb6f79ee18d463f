package raftyard_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"
)

func TestResolveIsAskedAgainWhileItsAddressIsWrong(t *testing.T) {
	t.Parallel()
	all := configs(t, 2)

	// The first result leads back to the caller, which the handshake detects.
	var wasAsked atomic.Bool
	config := all[0]
	config.Peers = nil
	config.Resolve = func(uint64) (string, error) {
		if wasAsked.Swap(true) {
			return all[1].Listen, nil
		}
		return all[0].Listen, nil
	}

	caller := startNode(t, config)
	check(caller.SetPeer(2, all[0].Listen))
	check(startNode(t, all[1]).HandleCalls(ctx, func(_ uint64, data []byte) []byte { return data }))

	response := retry(t, func() ([]byte, error) {
		limited, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		return caller.Call(limited, 2, []byte("echo"))
	})
	equal(t, string(response), "echo")
}
