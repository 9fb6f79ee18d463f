//go:build cgo && linux

package raft

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"raftyard"
	"raftyard/internal/loopback"
	"raftyard/tiglabs/raft/logger"
	"raftyard/tiglabs/raft/proto"
	"raftyard/tiglabs/raft/storage/wal"
	"raftyard/tiglabs/raft/util/log"
)

const (
	testID       = 7
	patience     = 90 * time.Second
	tickInterval = 40 * time.Millisecond
)

func TestMain(m *testing.M) {
	logger.SetLogger(testLogger())
	os.Exit(m.Run())
}

func testLogger() logger.Logger {
	if os.Getenv("RAFTYARD_TEST_LOG") == "" {
		return logger.NewDefaultLogger(math.MaxInt32)
	}
	return logger.NewDefaultLogger(log.WarnLevel)
}

// journal is a state machine that lists its commands. It ignores a repeated command, so that tests can retry.
type journal struct {
	mu sync.Mutex
	journalState
	// The hooks run without the lock, before the default behaviour.
	onApply    func(command string, index uint64) error
	onChange   func(*proto.ConfChange)
	onLeader   func(leader uint64)
	onSnapshot func() (proto.Snapshot, error)
	onRestore  func() error
}

type journalState struct {
	commands []string
	// index is that of the last command.
	index            uint64
	changes          []proto.ConfChange
	restoredPeers    []proto.Peer
	restores, faults int
	fatal            *FatalError
	reports          []string
}

func (j *journal) state() journalState {
	j.mu.Lock()
	defer j.mu.Unlock()
	state := j.journalState
	state.commands = slices.Clone(state.commands)
	return state
}

func (j *journal) update(change func()) {
	j.mu.Lock()
	defer j.mu.Unlock()
	change()
}

func (j *journal) Apply(command []byte, index uint64) (any, error) {
	if j.onApply != nil {
		if err := j.onApply(string(command), index); err != nil {
			return nil, err
		}
	}
	j.update(func() {
		if index <= j.index {
			j.faults++
		}
		if j.index = index; !slices.Contains(j.commands, string(command)) {
			j.commands = append(j.commands, string(command))
		}
	})
	return index, nil
}

func (j *journal) ApplyMemberChange(change *proto.ConfChange, _ uint64) (any, error) {
	if j.onChange != nil {
		j.onChange(change)
	}
	j.update(func() { j.changes = append(j.changes, *change) })
	return string(change.Context), nil
}

func (j *journal) Snapshot() (proto.Snapshot, error) {
	if j.onSnapshot != nil {
		return j.onSnapshot()
	}
	return snapshotOf(j.state()), nil
}

func (j *journal) ApplySnapshot(peers []proto.Peer, iterator proto.SnapIterator) error {
	if j.onRestore != nil {
		if err := j.onRestore(); err != nil {
			return err
		}
	}
	var blocks []string
	for block, err := iterator.Next(); err != io.EOF; block, err = iterator.Next() {
		if err != nil {
			return err
		}
		blocks = append(blocks, string(block))
	}
	index, err := strconv.ParseUint(blocks[0], 10, 64)
	j.update(func() { j.index, j.commands, j.restoredPeers, j.restores = index, blocks[1:], peers, j.restores+1 })
	return err
}

func (j *journal) HandleFatalEvent(err *FatalError) { j.update(func() { j.fatal = err }) }

func (j *journal) HandleLeaderChange(leader uint64) {
	if j.onLeader != nil {
		j.onLeader(leader)
	}
}

func (j *journal) MonitorElection(uint64, string, time.Duration) { j.note("election") }
func (j *journal) MonitorZombie(_ uint64, p proto.Peer, _ string, _ time.Duration) {
	j.note("zombie ", p.ID)
}
func (j *journal) RemovePartition(uint64, []proto.Peer) { j.note("stopped") }
func (j *journal) RemovePeer(_ uint64, p proto.Peer)    { j.note("removed ", p.ID) }
func (j *journal) note(words ...any) {
	j.update(func() { j.reports = append(j.reports, fmt.Sprint(words...)) })
}

// blockList returns its last block together with end.
type blockList struct {
	index  uint64
	blocks []string
	end    error
}

func snapshotOf(state journalState) *blockList {
	return &blockList{state.index, append([]string{fmt.Sprint(state.index), ""}, state.commands...), io.EOF}
}

func (b *blockList) ApplyIndex() uint64 { return b.index }
func (b *blockList) Close()             {}

func (b *blockList) Next() (block []byte, err error) {
	if block, b.blocks = []byte(b.blocks[0]), b.blocks[1:]; len(b.blocks) == 0 {
		err = b.end
	}
	return block, err
}

type cluster struct {
	*testing.T
	nodes     []*testNode
	peers     []proto.Peer
	addresses sync.Map
	// prepare sets the hooks of each new journal.
	prepare func(*testNode, *journal)
}

type testNode struct {
	*RaftServer
	c       *cluster
	config  Config
	dir     string
	journal *journal
}

// newCluster starts servers without rafts. The first members of them are the peers.
func newCluster(t *testing.T, servers, members int, adjust ...func(*Config)) *cluster {
	t.Parallel()
	c := &cluster{T: t, prepare: func(*testNode, *journal) {}}
	for id := uint64(1); id <= uint64(servers); id++ {
		n := &testNode{c: c, dir: filepath.Join(t.TempDir(), "wal")}
		n.config = Config{NodeID: id, DataDir: t.TempDir(), TickInterval: tickInterval}
		n.config.Resolver, n.config.Options = c, map[string]string{"segment_bytes": "4MiB", "entry_bytes_max": "2MiB"}
		for _, change := range adjust {
			change(&n.config)
		}
		n.move()
		n.start()
		t.Cleanup(func() { n.Stop() })
		if c.nodes = append(c.nodes, n); len(c.peers) < members {
			c.peers = append(c.peers, proto.Peer{ID: id})
		}
	}
	return c
}

func (c *cluster) NodeAddress(node uint64, socket SocketType) (string, error) {
	if address, ok := c.addresses.Load(node); ok && socket == Replicate {
		return address.(string), nil
	}
	return "", errors.New("no such address")
}

func (c *cluster) createAll() *cluster {
	for _, peer := range c.peers {
		c.nodes[peer.ID-1].create(journalState{})
	}
	return c
}

// grow makes all nodes voters of the first node's raft, without an election.
func (c *cluster) grow() {
	for _, n := range c.nodes[1:] {
		c.change(proto.ConfAddNode, proto.Peer{ID: n.node})
		c.peers = append(c.peers, proto.Peer{ID: n.node})
		n.create(journalState{})
		c.awaitVoters()
	}
}

// awaitVoters waits until the first node counts all peers as voters.
func (c *cluster) awaitVoters() {
	c.until(func() bool { return len(c.nodes[0].host.(*host).replica(testID).peers.voters()) == len(c.peers) })
}

func (c *cluster) must(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

func (c *cluster) equal(got, want any) {
	c.Helper()
	if !reflect.DeepEqual(got, want) {
		c.Fatalf("got %.200v, want %.200v", fmt.Sprint(got), fmt.Sprint(want))
	}
}

func (c *cluster) fails(err error, text string) {
	c.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		c.Fatalf("got the error %v, want one with %q", err, text)
	}
}

func (c *cluster) until(condition func() bool) {
	c.Helper()
	for deadline := time.Now().Add(patience); !condition(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			for _, n := range c.nodes {
				c.Log(n.Status(testID))
			}
			c.Fatal("the condition was not met in time")
		}
	}
}

func (c *cluster) leader() *testNode {
	c.Helper()
	var i int
	c.until(func() bool {
		i = slices.IndexFunc(c.nodes, func(n *testNode) bool { return n.IsLeader(testID) })
		return i >= 0
	})
	return c.nodes[i]
}

// ask repeats a request across elections.
func (c *cluster) ask(request func(*testNode) *Future) (value any, err error) {
	c.Helper()
	c.until(func() bool {
		value, err = request(c.leader()).Response()
		return !slices.Contains([]error{ErrNotLeader, ErrRetryLater, ErrStopped, ErrRaftNotExists}, err)
	})
	return value, err
}

func (c *cluster) submit(commands ...string) (index uint64) {
	c.Helper()
	for _, command := range commands {
		value, err := c.ask(func(n *testNode) *Future { return n.Submit(testID, []byte(command)) })
		c.must(err)
		index = value.(uint64)
	}
	return index
}

func (c *cluster) change(kind proto.ConfChangeType, peer proto.Peer) {
	c.Helper()
	value, err := c.ask(func(n *testNode) *Future { return n.ChangeMember(testID, kind, peer, []byte("context")) })
	c.must(err)
	c.equal(value, "context")
}

// move gives the node a new address for its next start.
func (n *testNode) move() {
	addresses, err := loopback.Addresses(1)
	n.c.must(err)
	n.config.ReplicateAddr = addresses[0]
	n.c.addresses.Store(n.config.NodeID, addresses[0])
}

func (n *testNode) start() {
	n.c.Helper()
	if n.RaftServer != nil {
		n.Stop()
	}
	server, err := NewRaftServer(&n.config)
	n.c.must(err)
	n.RaftServer = server
}

// raftConfig replaces the journal with one that has the stored state.
func (n *testNode) raftConfig(stored journalState) *RaftConfig {
	log, err := wal.NewStorage(n.dir, nil)
	n.c.must(err)
	j := &journal{commands: slices.Clone(stored.commands), index: stored.index}
	n.journal = j
	n.c.prepare(n, j)
	return &RaftConfig{ID: testID, Applied: stored.index, Peers: n.c.peers, Storage: log, StateMachine: j, Monitor: j}
}

func (n *testNode) create(stored journalState) {
	n.c.Helper()
	n.c.must(n.CreateRaft(n.raftConfig(stored)))
}

func (n *testNode) erase() {
	n.c.must(errors.Join(n.RemoveRaft(testID), os.RemoveAll(n.dir)))
}

func (n *testNode) awaits(commands ...string) {
	n.c.Helper()
	n.c.until(func() bool { return slices.Equal(n.journal.state().commands, commands) })
	n.c.equal(n.journal.state().faults, 0)
}

func (n *testNode) awaitsReport(report string) {
	n.c.Helper()
	n.c.until(func() bool { return slices.Contains(n.journal.state().reports, report) })
}

func (n *testNode) truncateTo(index uint64) {
	n.c.Helper()
	n.c.until(func() bool { return n.AppliedIndex(testID) >= index })
	n.Truncate(testID, index)
	n.c.until(func() bool { return n.FirstCommittedIndex(testID) == index+1 })
}

func (n *testNode) takesOver() {
	n.c.Helper()
	// The pauses grow, because a new election cancels one that waits for a slow disk.
	start, next := time.Now(), time.Duration(0)
	n.c.until(func() bool {
		if elapsed := time.Since(start); elapsed >= next {
			next = elapsed*5/4 + 50*time.Millisecond
			n.c.must(errorOf(n.TryToLeader(testID)))
		}
		return n.IsLeader(testID)
	})
}

// mainDisk returns the log in DataDir.
func (n *testNode) mainDisk() *disk {
	d, _, err := n.host.(*host).disks.acquire(n.config.DataDir)
	n.c.must(err)
	return d
}

func (n *testNode) hasLog() bool {
	_, err := n.mainDisk().node.Group(testID).Status(context.Background())
	return !errors.Is(err, raftyard.ErrNoSuchGroup)
}

func errorOf(future *Future) error {
	_, err := future.Response()
	return err
}

// gate returns a channel, and a function that closes it at the latest when the test ends.
func (c *cluster) gate() (<-chan struct{}, func()) {
	ctx, open := context.WithCancel(context.Background())
	c.Cleanup(open)
	return ctx.Done(), open
}

// calm keeps the first leader in office, however slow the host is.
func calm(config *Config) { config.TickInterval = 20 * time.Second }
