package raftyard

// #include "bridge.h"
import "C"

import (
	"bytes"
	"context"
	"unsafe"
)

// NoLimit is the limit of a scan that returns all pairs in its range. Any negative limit has this effect.
const NoLimit = -1

// A Pair is a key and its value.
type Pair struct {
	Key, Value []byte
}

// A Page is one page of a scan. All its pairs come from one partition at one moment.
type Page struct {
	// Pairs is in the order of the scan, and shares one allocation. It may be empty although later pages have pairs.
	Pairs []Pair
	// Rest is the part of the range that the page has not covered, or nil if the scan is complete.
	Rest *Range
}

// A Scanner iterates over the pairs in a range. It needs no closing. Only one goroutine at a time may use it.
type Scanner struct {
	readPage  func(keys Range, limit int) (Page, error)
	direction Direction
	limit     int
	// keys is the range that was requested for the page. The page has only the pairs after the current pair.
	keys    Range
	page    Page
	current Pair
	err     error
}

var asScanPage = resultsAs(func(r *C.raftyard_result) Page { return goPage(r.page) })

// Scan iterates over at most limit pairs in a range, which it reads with [Cluster.ScanPage] until ctx ends.
//
// A key that exists throughout the scan appears exactly once, even if partitions split, merge or move. THE SCAN IS NOT
// ATOMIC across partitions or pages.
func (c *Cluster) Scan(ctx context.Context, keys Range, direction Direction, limit int) *Scanner {
	return &Scanner{
		readPage:  func(keys Range, limit int) (Page, error) { return c.ScanPage(ctx, keys, direction, limit) },
		direction: direction,
		limit:     limit,
		page:      Page{Rest: &Range{Start: bytes.Clone(keys.Start), End: bytes.Clone(keys.End)}},
	}
}

// ScanPage reads the first page of a range, in one linearizable read of one partition. The page has at most limit
// pairs, and at most 256 KiB unless its only pair is larger. To continue, pass its Rest to any node.
//
// It fails with [ErrUnsupported] if the store is not a [PairScanner].
func (c *Cluster) ScanPage(ctx context.Context, keys Range, direction Direction, limit int) (Page, error) {
	if direction != Forward && direction != Backward {
		return Page{}, invalid("the direction is invalid; pass Forward or Backward")
	}

	return asScanPage.await(ctx, &c.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		// A negative limit converts to a number that no page can reach.
		C.raftyard_cluster_scan_page(n, cRange(keys), direction == Backward, C.size_t(limit), r)
	})
}

// DeleteRange deletes all keys in a range with the store's Clear, one partition at a time. The zero Range has ALL keys.
// Each bound can have up to 4,096 bytes, and each partition has its own "request_timeout".
//
// THE DELETION IS NOT ATOMIC across partitions. After an error whose outcome is unknown, a part of the range may have
// been deleted.
func (c *Cluster) DeleteRange(ctx context.Context, keys Range) error {
	return c.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_delete_range(n, cRange(keys), r)
	})
}

// Next advances to the next pair. It returns false at the end of the range, at the limit, or after an error, so check
// [Scanner.Err] afterwards.
func (s *Scanner) Next() bool {
	for len(s.page.Pairs) == 0 {
		if s.page.Rest == nil || s.limit == 0 || s.err != nil {
			return false
		}
		s.turnPage()
	}

	s.current = s.page.Pairs[0]
	s.page.Pairs = s.page.Pairs[1:]
	return true
}

// Key returns the current key. You may keep it, but must not change it before the next call of Next.
func (s *Scanner) Key() []byte { return s.current.Key }

// Value returns the current value, which you may keep.
func (s *Scanner) Value() []byte { return s.current.Value }

// Err returns the error that has ended the scan, or nil.
func (s *Scanner) Err() error { return s.err }

// Rest returns the part of the range whose pairs have not been returned, or nil if the scan is complete. A new scan of
// that range continues after a limit or an error.
func (s *Scanner) Rest() *Range {
	switch {
	case len(s.page.Pairs) == 0:
		return s.page.Rest
	case s.direction == Forward:
		return &Range{Start: append(bytes.Clone(s.current.Key), 0), End: s.keys.End}
	default:
		return &Range{Start: s.keys.Start, End: bytes.Clone(s.current.Key)}
	}
}

func (s *Scanner) turnPage() {
	s.keys = *s.page.Rest
	page, err := s.readPage(s.keys, s.limit)
	if err != nil {
		s.err = err
		return
	}

	s.page = page
	if s.limit > 0 {
		s.limit -= len(page.Pairs)
	}
}

func cRange(keys Range) C.raftyard_range {
	return C.raftyard_range{start: cBytes(keys.Start), end: cBytes(keys.End), has_end: keys.End != nil}
}

func goPage(p *C.raftyard_page) (page Page) {
	pairs := unsafe.Slice(p.pairs, p.count)
	var size C.size_t
	for _, pair := range pairs {
		size += pair.key.size + pair.value.size
	}

	memory := make(arena, 0, size)
	page.Pairs = convertAll(pairs, func(pair C.raftyard_pair) Pair {
		return Pair{Key: memory.copy(pair.key), Value: memory.copy(pair.value)}
	})

	if p.has_rest {
		rest := goRange(&p.rest, &arena{})
		page.Rest = &rest
	}
	return page
}
