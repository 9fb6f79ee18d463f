//go:build cgo && linux

package raft

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"reflect"
	"sync"
	"time"

	"raftyard/tiglabs/raft/internal/agreement"
	"raftyard/tiglabs/raft/internal/oldlog"
	"raftyard/tiglabs/raft/proto"
)

const (
	// callAdoption is followed by an adoptionRequest as JSON, and its reply is an adoptionReply as JSON.
	callAdoption byte = 64

	adoptionCallTimeout = 30 * time.Second
	// fetchBytesMax is the maximum size of the old entries in one reply.
	fetchBytesMax = 256 * KB
)

var errTruncated = errors.New("the peer has truncated the entries that this replica lacks")

// adoptionReport is the state of a replica that runs.
type adoptionReport struct {
	agreement.Report
	HasEntries bool
	// Abstains is set if the replica has started without taking part in an adoption.
	Abstains bool
}

// adoptionRequest either exchanges reports, or asks for the old entries up to End.
type adoptionRequest struct {
	ID     uint64
	Report *adoptionReport `json:",omitempty"`
	End    oldlog.Position
	// TermEnds describes the caller's log in its first request for entries. Later requests have a Cursor.
	TermEnds []oldlog.Position `json:",omitempty"`
	Cursor   fetchCursor
}

// fetchCursor is Offset bytes into the record of the entry that follows the index After.
type fetchCursor struct{ After, Offset uint64 }

type adoptionReply struct {
	Error       string
	Report      adoptionReport
	IsTruncated bool
	Records     []byte
	Cursor      fetchCursor
}

// adoptionExchange exchanges reports and old entries with the peers. It keeps serving late peers after the adoption.
type adoptionExchange struct {
	mu sync.Mutex
	// own is nil until CreateRaft has read the directory.
	own   *adoptionReport
	peers map[uint64]adoptionReport
	// asked is the set of nodes to which a report is in flight.
	asked sync.Map

	// loading protects history, which is read only when a peer needs entries.
	loading sync.Mutex
	history *oldlog.Log
}

func (e *adoptionExchange) publish(report adoptionReport) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.own = &report
}

func (e *adoptionExchange) reports() (own *adoptionReport, peers map[uint64]adoptionReport) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.own, maps.Clone(e.peers)
}

// note stores a peer's report, and wakes the replica if that report has changed.
func (e *adoptionExchange) note(r *replica, node uint64, report adoptionReport) {
	e.mu.Lock()
	defer e.mu.Unlock()

	if e.peers == nil {
		e.peers = map[uint64]adoptionReport{}
	}
	if old, ok := e.peers[node]; !ok || !reflect.DeepEqual(old, report) {
		e.peers[node] = report
		offer(r.changed, struct{}{})
	}
}

func (e *adoptionExchange) forget(node uint64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.peers, node)
}

// ask exchanges reports with a node in the background, so that an unreachable node delays no other exchange.
func (e *adoptionExchange) ask(r *replica, node uint64) {
	if _, isInFlight := e.asked.LoadOrStore(node, true); isInFlight {
		return
	}

	go func() {
		own, _ := e.reports()
		reply, err := callAdopter(r, node, adoptionRequest{Report: own})
		e.asked.Delete(node)

		if err == nil {
			e.note(r, node, reply.Report)
		} else {
			e.forget(node)
		}
	}()
}

// fetchOldEntries stores the entries up to end that the replica's log lacks. It never replaces an entry up to commit.
func fetchOldEntries(r *replica, node uint64, log *oldlog.Log, commit uint64, end oldlog.Position) error {
	reply, err := callAdopter(r, node, adoptionRequest{End: end, TermEnds: log.TermEnds(commit)})
	if err != nil {
		return err
	}
	if reply.IsTruncated || reply.Cursor.After < commit {
		return errTruncated
	}

	return replaceFile(oldDir(r.dir).path(fetchedName(end)), func(output *bufio.Writer) error {
		for reply.Cursor.After < end.Index {
			if reply, err = callAdopter(r, node, adoptionRequest{End: end, Cursor: reply.Cursor}); err != nil {
				return err
			}
			if _, err := output.Write(reply.Records); err != nil {
				return err
			}
		}
		return nil
	})
}

func callAdopter(r *replica, node uint64, request adoptionRequest) (reply adoptionReply, err error) {
	ctx, cancel := context.WithTimeout(r.ctx, adoptionCallTimeout)
	defer cancel()

	request.ID = r.config.ID
	text, _ := json.Marshal(request) // These types always have an encoding.
	data, err := fetch(ctx, func(ctx context.Context) ([]byte, error) {
		return r.host.send(ctx, node, append([]byte{callAdoption}, text...))
	})
	if err != nil {
		return reply, err
	}

	if err = json.Unmarshal(data, &reply); err == nil && reply.Error != "" {
		err = errors.New(reply.Error)
	}
	return reply, err
}

func serveAdoption(h *host, from uint64, data []byte) []byte {
	var request adoptionRequest
	var reply adoptionReply

	err := json.Unmarshal(data, &request)
	if r := h.replica(request.ID); r == nil {
		err = ErrRaftNotExists
	} else if err == nil {
		reply, err = r.exchange.serve(r, from, request)
	}
	if err != nil {
		reply = adoptionReply{Error: err.Error()}
	}

	text, _ := json.Marshal(reply) // These types always have an encoding.
	return text
}

func (e *adoptionExchange) serve(r *replica, from uint64, request adoptionRequest) (adoptionReply, error) {
	own, _ := e.reports()
	if own == nil {
		return adoptionReply{}, ErrRaftNotExists
	}
	if request.Report != nil {
		e.note(r, from, *request.Report)
		return adoptionReply{Report: *own}, nil
	}

	e.loading.Lock()
	defer e.loading.Unlock()
	if e.history == nil || !e.history.Contains(request.End) {
		history, err := oldDir(r.dir).history(request.End)
		if err != nil {
			return adoptionReply{}, err
		}
		e.history = history
	}

	if request.TermEnds != nil {
		shared, ok := e.history.LastShared(request.TermEnds)
		return adoptionReply{IsTruncated: !ok, Cursor: fetchCursor{After: shared}}, nil
	}
	return readOldEntries(e.history, request.Cursor, request.End.Index)
}

func readOldEntries(log *oldlog.Log, cursor fetchCursor, last uint64) (adoptionReply, error) {
	var records []byte
	err := log.Each(cursor.After, last, func(entry proto.Entry) error {
		record := oldlog.AppendEntry(nil, entry)
		record = record[min(cursor.Offset, uint64(len(record))):]

		if free := fetchBytesMax - len(records); len(record) > free {
			records = append(records, record[:free]...)
			cursor.Offset += uint64(free)
			return io.EOF
		}

		records = append(records, record...)
		cursor = fetchCursor{After: entry.Index}
		return nil
	})
	if err == io.EOF {
		err = nil
	}
	return adoptionReply{Records: records, Cursor: cursor}, err
}
