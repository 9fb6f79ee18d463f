//go:build cgo && linux

package raft

import "sync"

// runningReplicas has each replica from CreateRaft until it stops. Every request needs a lookup, and a sync.Map would
// cost several cache misses for each.
type runningReplicas struct {
	mu   sync.RWMutex
	byID map[uint64]*replica
}

// add returns false if the id is in use.
func (t *runningReplicas) add(r *replica) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byID[r.config.ID] != nil {
		return false
	}
	if t.byID == nil {
		t.byID = map[uint64]*replica{}
	}
	t.byID[r.config.ID] = r
	return true
}

// remove leaves a later replica with the same id in place.
func (t *runningReplicas) remove(r *replica) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byID[r.config.ID] == r {
		delete(t.byID, r.config.ID)
	}
}

func (t *runningReplicas) get(id uint64) *replica {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.byID[id]
}

func (t *runningReplicas) all() []*replica {
	t.mu.RLock()
	defer t.mu.RUnlock()
	all := make([]*replica, 0, len(t.byID))
	for _, r := range t.byID {
		all = append(all, r)
	}
	return all
}
