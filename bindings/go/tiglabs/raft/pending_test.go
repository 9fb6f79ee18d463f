package raft

import (
	"math/rand"
	"testing"
)

func TestEachPendingFutureLeavesItsListOnceInAnyOrder(t *testing.T) {
	for seed := range int64(200) {
		random, pending := rand.New(rand.NewSource(seed)), map[uint64]*Future{}
		var list pendingList
		var all []*Future
		for range 100 {
			if len(all) == 0 || random.Intn(4) == 0 {
				future := newFuture()
				all, pending[list.push(future)] = append(all, future), future
				continue
			}
			sequence := uint64(1 + random.Intn(len(all)))
			expected := pending[sequence]
			delete(pending, sequence)
			if list.take(sequence) != expected {
				t.Fatalf("seed %d: take(%d) has returned the wrong future", seed, sequence)
			}
			if list.count != len(pending) {
				t.Fatalf("seed %d: the list counts %d futures, but %d are pending", seed, list.count, len(pending))
			}
		}
	}
}
