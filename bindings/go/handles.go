package raftyard

// #include "bridge.h"
import "C"

import (
	"sync"
	"sync/atomic"
)

const handlesPerPage = 1024

// handles maps the integers that C keeps to their callees. Every batch of every replica needs a lookup, and the hash
// table of cgo.Handle costs several cache misses for each. Pages never move, so a lookup needs no lock.
var handles struct {
	pages  atomic.Pointer[[]*handlePage]
	mutex  sync.Mutex
	count  C.uintptr_t
	unused []C.uintptr_t
}

type handlePage [handlesPerPage]registration

type registration struct {
	callee callee
	callSettings
	// engine is set instead of callee for an engine, which saves a cache miss per batch.
	engine engineCallee
}

func (r *registration) handle(c call) error {
	if r.callee == nil {
		return r.engine.handle(c)
	}
	return r.callee.handle(c)
}

func register(c callee, settings callSettings) (handle C.uintptr_t) {
	handles.mutex.Lock()
	defer handles.mutex.Unlock()
	if last := len(handles.unused) - 1; last >= 0 {
		handle, handles.unused = handles.unused[last], handles.unused[:last]
	} else {
		handle = handles.count
		handles.count++
		if handle%handlesPerPage == 0 {
			addHandlePage()
		}
	}
	if engine, isEngine := c.(engineCallee); isEngine {
		*lookUp(handle) = registration{engine: engine, callSettings: settings}
	} else {
		*lookUp(handle) = registration{callee: c, callSettings: settings}
	}
	return handle
}

func addHandlePage() {
	var pages []*handlePage
	if old := handles.pages.Load(); old != nil {
		pages = *old
	}
	pages = append(pages, new(handlePage))
	handles.pages.Store(&pages)
}

func lookUp(handle C.uintptr_t) *registration {
	return &(*handles.pages.Load())[handle/handlesPerPage][handle%handlesPerPage]
}

func unregister(handle C.uintptr_t) {
	handles.mutex.Lock()
	defer handles.mutex.Unlock()
	*lookUp(handle), handles.unused = registration{}, append(handles.unused, handle)
}
