//go:build cgo && linux

package raft

import (
	"context"
	"math"

	"raftyard"
	"raftyard/tiglabs/raft/proto"
)

// entryHeaderBytes is what tiglabs/raft counts for an entry in addition to its data.
const entryHeaderBytes = 17

// entries serves GetEntries.
func (r *replica) entries(first, bytesMax uint64) (any, error) {
	if !r.leads() {
		return nil, ErrNotLeader
	}

	entries, isCompacted, err := r.readEntries(first, math.MaxUint64, bytesMax)
	switch {
	case isCompacted:
		return nil, ErrCompacted
	case len(entries) == 0:
		return nil, err
	}
	return entries, nil
}

// readEntries returns the applied entries before end. Only the first entry may exceed bytesMax.
func (r *replica) readEntries(first, end, bytesMax uint64) (entries []*proto.Entry, isCompacted bool, err error) {
	if _, err := r.status(); err != nil || first == 0 {
		return nil, first == 0, translate(r.ctx, err)
	}
	end = min(end, r.appliedIndex()+1)
	bytesMax = min(bytesMax, nodeBytesMax)

	for next, size := first, uint64(0); next < end; {
		stored, err := r.readLog(next, end-1, int(max(bytesMax-min(size, bytesMax), KB)))
		if isAny(err, raftyard.ErrCompacted) {
			return nil, true, nil
		} else if err != nil {
			return nil, false, translate(r.ctx, err)
		}

		for _, raw := range stored {
			entry, err := oldEntry(raw.Index, raw.Term, payload(raw))
			if err != nil {
				return nil, false, err
			}

			size += entryHeaderBytes + uint64(len(entry.Data))
			if size > bytesMax && len(entries) > 0 {
				return entries, false, nil
			}

			entries = append(entries, &entry)
			next = entry.Index + 1
		}
	}
	return entries, false, nil
}

// readLog returns at least one entry. It waits for the library to learn that the entry at first has been applied.
func (r *replica) readLog(first, last uint64, bytesMax int) ([]raftyard.Entry, error) {
	return fetch(r.ctx, func(ctx context.Context) ([]raftyard.Entry, error) {
		entries, err := r.group.Entries(ctx, first, last, bytesMax)
		if err == nil && len(entries) == 0 {
			err = raftyard.ErrNotReady
		}
		return entries, err
	})
}

func (r *replica) firstIndex() uint64 {
	first, _ := fetch(r.ctx, r.group.FirstIndex) // A log that does not exist yet starts at 1.
	return max(first, 1)
}
