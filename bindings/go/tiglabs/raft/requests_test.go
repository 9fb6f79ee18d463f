//go:build cgo && linux

package raft

import (
	"errors"
	"fmt"
	"math"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"

	"raftyard"
	"raftyard/tiglabs/raft/proto"
	"raftyard/tiglabs/raft/storage"
)

func TestFutureCarriesTheResultOfApply(t *testing.T) {
	c, rejection := newCluster(t, 1, 1, calm), errors.New("rejected")
	c.prepare = func(_ *testNode, j *journal) {
		j.onApply = func(command string, _ uint64) error { return map[string]error{"bad": rejection}[command] }
	}
	n := c.createAll().leader()
	_, errs := n.Submit(testID, []byte("bad")).AsyncResponse()
	c.equal(<-errs == rejection, true)
	c.must(errorOf(n.Submit(testID, nil)))
	future := n.Submit(testID, []byte("good"))
	value, _ := future.Response()
	values, _ := future.AsyncResponse()
	c.equal([]any{value, <-values}, []any{n.AppliedIndex(testID), n.CommittedIndex(testID)})
	n.awaits("good")
	c.equal(errors.Is(errorOf(n.Submit(testID, make([]byte, 3*MB))), raftyard.ErrTooLarge), true)
}

func TestCommandOf48MiBIsReplicatedAndReplayed(t *testing.T) {
	c := newCluster(t, 2, 1, calm, func(config *Config) { config.Options = nil }).createAll()
	c.grow()
	c.equal(errors.Is(errorOf(c.leader().Submit(testID, make([]byte, 48*MB+1))), raftyard.ErrTooLarge), true)

	command := strings.Repeat("x", 48*MB)
	c.submit(command)
	n := c.nodes[1]
	n.awaits(command)

	n.start()
	n.create(journalState{})
	n.awaits(command)
}

func TestPanicStopsOnlyItsRaft(t *testing.T) {
	for name, crash := range map[string]func(){"broken": func() { panic("broken") }, "panicked": runtime.Goexit} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, 1, 1, calm, func(config *Config) { config.SurviveGoexit = name != "broken" })
			n := c.nodes[0]
			config := n.raftConfig(journalState{})
			n.journal.onApply = func(string, uint64) error { crash(); return nil }
			c.must(errors.Join(n.CreateRaft(config), n.CreateRaft(soleMember(8, &journal{}))))
			c.equal(errorOf(c.leader().Submit(testID, []byte("a"))), ErrStopped)
			c.until(func() bool { return n.journal.state().fatal != nil })
			c.fails(n.journal.state().fatal.Err, name)
			c.equal(n.Status(testID).Stopped, true)
			c.must(errorOf(n.Submit(8, []byte("b"))))
			n.create(journalState{})
			n.awaits("a")
		})
	}
}

func soleMember(id uint64, j *journal) *RaftConfig {
	return &RaftConfig{ID: id, Leader: 1, Peers: []proto.Peer{{ID: 1}}, Storage: storage.DefaultMemoryStorage(), StateMachine: j}
}

func TestSubmitBlocksOnlyTheFullRaftAndKeepsTheOrder(t *testing.T) {
	c := newCluster(t, 1, 1, calm, func(config *Config) { config.AppBufferSize = 3 })
	gate, open := c.gate()
	c.prepare = func(_ *testNode, j *journal) { j.onApply = func(string, uint64) error { <-gate; return nil } }
	n, commands := c.createAll().leader(), strings.Split("abcdefghijklmnop", "")
	futures := make(chan *Future, len(commands))
	go func() {
		for _, command := range commands {
			futures <- n.Submit(testID, []byte(command))
		}
	}()
	c.until(func() bool { return len(futures) >= 3 })
	c.must(errors.Join(n.CreateRaft(soleMember(8, &journal{})), errorOf(n.Submit(8, []byte("other")))))
	c.equal(len(futures), 3)
	open()
	for range commands {
		c.must(errorOf(<-futures))
	}
	n.awaits(commands...)
}

func TestRemoveRaftReleasesBlockedSubmitters(t *testing.T) {
	c := newCluster(t, 1, 1, calm, func(config *Config) { config.AppBufferSize = 2 })
	gate, _ := c.gate()
	c.prepare = func(_ *testNode, j *journal) { j.onApply = func(string, uint64) error { <-gate; return nil } }
	n, errs := c.createAll().leader(), make(chan error, 5)
	n.Submit(testID, []byte("blocks"))
	for i := 0; i < cap(errs); i++ {
		go func() { errs <- errorOf(n.Submit(testID, []byte("waits"))) }()
	}
	c.until(func() bool { return n.Status(testID).AppQueue >= 2 })
	c.must(n.RemoveRaft(testID))
	c.until(func() bool { return len(errs) == cap(errs) })
	c.equal(isAny(<-errs, ErrStopped, ErrRaftNotExists), true)
}

func TestRemoveRaftReleasesSubmittersThatWaitForAnotherRaft(t *testing.T) {
	c := newCluster(t, 1, 1, calm)
	h := c.nodes[0].host.(*host)
	c.nodes[0].mainDisk().budget.countMax = 1
	gate, open := c.gate()
	c.prepare = func(_ *testNode, j *journal) { j.onApply = func(string, uint64) error { <-gate; return nil } }
	n, errs := c.createAll().leader(), make(chan error, 2)
	c.must(n.CreateRaft(soleMember(8, &journal{})))
	n.Submit(testID, []byte("blocks"))
	for i := 0; i < cap(errs); i++ {
		go func() { errs <- errorOf(n.Submit(8, []byte("waits"))) }()
	}
	own := &h.replica(8).proposals.own
	c.until(func() bool {
		own.mu.Lock()
		defer own.mu.Unlock()
		return own.count == cap(errs)
	})
	c.must(n.RemoveRaft(8))
	c.until(func() bool { return len(errs) == cap(errs) })
	c.equal([]error{<-errs, <-errs}, []error{ErrStopped, ErrStopped})
	open()
	c.submit("continues")
}

func TestEveryOutcomeOfACommandReturnsItsCapacity(t *testing.T) {
	c := newCluster(t, 2, 1, calm).createAll()
	n := c.nodes[0]
	c.grow()
	shared := n.mainDisk().budget
	isUnused := func() bool {
		shared.mu.Lock()
		defer shared.mu.Unlock()
		return shared.usage == usage{}
	}

	c.submit("applied")
	c.until(isUnused)

	c.equal(errors.Is(errorOf(n.Submit(testID, make([]byte, 3*MB))), raftyard.ErrTooLarge), true)
	c.until(isUnused)

	c.nodes[1].Stop()
	pending := n.Submit(testID, []byte("cannot commit"))
	c.equal(isUnused(), false)

	c.must(n.RemoveRaft(testID))
	c.equal(errorOf(pending), ErrStopped)
	c.until(isUnused)
}

func TestSubmitRetriesWhenTheLibraryIsOverloaded(t *testing.T) {
	c := newCluster(t, 1, 1, calm, func(config *Config) { config.Options["proposals_max"] = "1" })
	n, futures := c.createAll().leader(), make([]*Future, 50)
	for i := range futures {
		futures[i] = n.Submit(testID, []byte{byte(i)})
	}
	for _, future := range futures {
		c.must(errorOf(future))
	}
	c.equal(len(n.journal.state().commands), len(futures))
}

func TestErrorsKeepTheirIdentityAndText(t *testing.T) {
	c := newCluster(t, 2, 2).createAll()
	n := c.leader()
	check := func(got, want error, text string) {
		t.Helper()
		c.equal([]any{got == want, fmt.Sprint(got)}, []any{true, text})
	}
	check(errorOf(n.Submit(99, nil)), ErrRaftNotExists, "raft not exists.")
	check(n.CreateRaft(soleMember(testID, &journal{})), ErrRaftExists, "raft already exists.")
	other := c.nodes[2-n.node]
	other.Stop()
	check(other.CreateRaft(soleMember(8, &journal{})), ErrStopped, "raft is already shutdown.")
	for _, future := range []*Future{n.Submit(testID, []byte("a")), n.ReadIndex(testID)} {
		check(errorOf(future), ErrNotLeader, "raft is not the leader.")
	}
}

func TestInvalidInputIsRejected(t *testing.T) {
	c := newCluster(t, 1, 1)
	n := c.nodes[0]
	for text, spoil := range map[string]func(*Config){
		"NodeID":       func(c *Config) { c.NodeID = 0 },
		"Resolver":     func(c *Config) { c.Resolver = nil },
		"LeaseCheck":   func(c *Config) { c.ReadOnlyOption = ReadOnlyLeaseBased },
		"colour":       func(c *Config) { c.Options = map[string]string{"colour": "red"} },
		"start_closed": func(c *Config) { c.Options = map[string]string{"start_closed": "false"} },
	} {
		config := n.config
		spoil(&config)
		_, err := NewRaftServer(&config)
		c.fails(err, text)
	}
	for text, spoil := range map[string]func(*RaftConfig){
		"use wal.NewStorage": func(c *RaftConfig) { c.Storage = struct{ storage.Storage }{c.Storage} },
		"incomplete":         func(c *RaftConfig) { c.StateMachine = nil },
		"IDs above 0":        func(c *RaftConfig) { c.Peers = []proto.Peer{{}} },
	} {
		config := n.raftConfig(journalState{})
		spoil(config)
		c.fails(n.CreateRaft(config), text)
	}
	c.fails(errorOf(c.createAll().leader().ChangeMember(testID, 9, c.peers[0], nil)), "invalid")
}

func TestEnvironmentCompletesTheConfig(t *testing.T) {
	c := &cluster{T: t}
	config := Config{NodeID: 3, Resolver: c}
	t.Setenv("RAFTYARD_DATA_DIR", "")
	c.equal([]any{config.complete(), config.DataDir}, []any{nil, ""})
	t.Setenv("RAFTYARD_DATA_DIR", "data")
	t.Setenv("RAFTYARD_ADOPT_LOGS", "1")
	c.must(config.complete())
	c.equal([]any{config.DataDir, config.AdoptLogs}, []any{"data/node-3", true})
}

func TestReadIndexAndGetEntries(t *testing.T) {
	c := newCluster(t, 1, 1, calm, func(c *Config) { c.LeaseCheck, c.ReadOnlyOption = true, ReadOnlyLeaseBased })
	n, index := c.createAll().leader(), c.submit("a")
	c.change(proto.ConfUpdateNode, proto.Peer{ID: 1, Priority: 4})
	c.must(errorOf(n.ReadIndex(testID)))
	_, term := n.LeaderTerm(testID)
	entries, _ := n.GetEntries(testID, index, math.MaxUint64).Response()
	c.equal(entries, []*proto.Entry{
		{Term: term, Index: index, Data: []byte("a")},
		{Type: proto.EntryConfChange, Term: term, Index: index + 1, Data: n.journal.state().changes[0].Encode()},
	})
	entries, err := n.GetEntries(testID, index+2, MB).Response()
	c.equal([]any{entries, err}, []any{nil, nil})
	n.truncateTo(index)
	c.equal(errorOf(n.GetEntries(testID, index, MB)), ErrCompacted)
}

// hookedResolver calls a function before its first reply.
type hookedResolver struct {
	SocketResolver
	before    func()
	wasCalled atomic.Bool
}

func (r *hookedResolver) NodeAddress(node uint64, socket SocketType) (string, error) {
	if !r.wasCalled.Swap(true) {
		r.before()
	}
	return r.SocketResolver.NodeAddress(node, socket)
}

func TestStopWaitsForCallsOutsideTheApplyThreads(t *testing.T) {
	for name, prepare := range map[string]func(n *testNode, block func()){
		"HandleLeaderChange": func(n *testNode, block func()) { n.journal.onLeader = func(uint64) { block() } },
		"adoption": func(n *testNode, block func()) {
			writeOldLog(n, 1, "a")
			n.journal.onApply = func(string, uint64) error { block(); return nil }
		},
		"resolver": func(n *testNode, block func()) {
			n.config.AdoptLogs = false
			n.config.Resolver = &hookedResolver{SocketResolver: n.c, before: block}
			n.start()
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, 1, 1, calm, func(config *Config) { config.AdoptLogs = true })
			n := c.nodes[0]
			gate, open := c.gate()
			var isBlocked, hasStopped atomic.Bool
			config := n.raftConfig(journalState{})
			prepare(n, func() { isBlocked.Store(true); <-gate })
			n.host.(*host).stopTimeout = 2 * patience
			go n.CreateRaft(config)
			c.until(isBlocked.Load)
			go func() { n.Stop(); hasStopped.Store(true) }()
			// Once another server can open the log, Stop has nothing else to wait for.
			c.until(func() bool {
				next, err := NewRaftServer(&n.config)
				if err == nil {
					next.Stop()
				}
				return err == nil
			})
			c.equal(hasStopped.Load(), false)
			open()
			c.until(hasStopped.Load)
		})
	}
}

func TestStopDoesNotWaitForACommandThatCannotCommit(t *testing.T) {
	c := newCluster(t, 2, 1, calm, smallSegments).createAll()
	n := c.nodes[0]
	c.grow()
	index := c.submit("a")
	c.nodes[1].Stop()

	pending := n.Submit(testID, []byte("pending"))
	c.until(func() bool { return n.Status(testID).Index > index })

	// Close returns the result of its first call.
	log := n.mainDisk().node
	n.Stop()
	c.must(log.Close())
	c.equal(errorOf(pending), ErrStopped)

	n.start()
	n.create(journalState{})
	c.equal(n.journal.state().commands, []string{"a"})
}

func TestStopDoesNotWaitForARequestThatNeedsAStoppedPeer(t *testing.T) {
	for name, request := range map[string]func(*replica){
		"read":     func(r *replica) { r.readIndex() },
		"transfer": func(r *replica) { r.group.TransferLeadership(r.ctx, 2) },
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, 2, 1, calm, smallSegments).createAll()
			n := c.nodes[0]
			c.grow()
			c.submit("a")
			c.nodes[1].Stop()

			r := n.replica()
			returned := make(chan struct{})
			go func() {
				defer close(returned)
				request(r)
			}()

			// The request reaches the library during these round trips.
			for range 20 {
				_, err := r.status()
				c.must(err)
			}

			// Close returns the result of its first call.
			log := n.mainDisk().node
			n.Stop()
			c.must(log.Close())
			<-returned
		})
	}
}
