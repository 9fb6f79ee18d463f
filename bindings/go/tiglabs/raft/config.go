package raft

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"raftyard/tiglabs/raft/proto"
	"raftyard/tiglabs/raft/storage"
)

// Sizes in bytes.
const (
	KB = 1 << 10
	MB = 1 << 20
)

const peersMax = 32

// ReadOnlyOption selects how ReadIndex confirms the leadership.
type ReadOnlyOption int

const (
	// ReadOnlySafe asks a majority.
	ReadOnlySafe ReadOnlyOption = iota
	// ReadOnlyLeaseBased relies on the clocks, and needs LeaseCheck on all nodes.
	ReadOnlyLeaseBased
)

// TransportConfig has the network settings of a server.
type TransportConfig struct {
	// Resolver is required.
	Resolver SocketResolver
	// ReplicateAddr is the address for all traffic. Default: ":2015".
	ReplicateAddr string
	// MaxSnapConcurrency is the maximum number of snapshot transfers in each direction. Default: 10.
	MaxSnapConcurrency int

	// These settings have no effect.
	HeartbeatAddr                      string
	SendBufferSize, MaxReplConcurrency int
}

// Config has the settings of a server. Except for RetainLogs, a zero value selects the default.
type Config struct {
	TransportConfig
	// NodeID is required, and must be unique in the cluster.
	NodeID uint64
	// DataDir stores the log of the rafts on its own filesystem, and a small record of all other rafts. It must be on
	// a disk. Default: $RAFTYARD_DATA_DIR/node-NODEID. A server without either accepts only a MemoryStorage, whose log
	// lasts as long as the process.
	DataDir string
	// AdoptLogs lets CreateRaft continue from the log files of tiglabs/raft. RAFTYARD_ADOPT_LOGS=1 also sets it.
	AdoptLogs bool
	// Options overrides Raftyard's settings by name, such as "cores" or "apply_threads".
	Options map[string]string
	// SurviveGoexit treats runtime.Goexit, and so t.Fatal, in a state machine like a panic. It slows down Apply.
	SurviveGoexit bool

	// TickInterval is the unit of the next two settings, and at least 5 ms. Default: 2 s.
	TickInterval time.Duration
	// HeartbeatTick is the longest interval between heartbeats. Default: 1.
	HeartbeatTick int
	// ElectionTick is the shortest election timeout. Default: 5.
	ElectionTick int
	// LeaseCheck doubles that timeout, and makes IsLeader false on an isolated node before the others elect a leader.
	LeaseCheck     bool
	ReadOnlyOption ReadOnlyOption
	// MaxSizePerMsg is the maximum size of the entries in one message. Default: 1 MiB.
	MaxSizePerMsg uint64
	// MaxInflightMsgs is the maximum number of unacknowledged messages per follower. Default: 128.
	MaxInflightMsgs int
	// AppBufferSize is the number of unapplied commands of one raft at which Submit blocks. Default: 2,048.
	AppBufferSize int
	// RetainLogs is the number of entries that Truncate keeps. DefaultConfig sets it to 20,000.
	RetainLogs uint64

	// ReqBufferSize has no effect.
	ReqBufferSize int
	// PreVote affects only Status.State, because pre-vote is always enabled.
	PreVote bool
}

// RaftConfig describes this node's replica of a raft.
type RaftConfig struct {
	ID uint64
	// Term makes Leader take over an existing raft too, unless the replica has seen a later term.
	Term uint64
	// Leader is the node that starts the first election of a new raft, or NoLeader.
	Leader uint64
	// Applied is the index of the last entry that the state machine contains.
	Applied uint64
	// Peers lists the members. Once the replica exists, its log determines the members.
	Peers        []proto.Peer
	Storage      storage.Storage
	StateMachine StateMachine
	// Monitor may be nil.
	Monitor Monitor
}

// DefaultConfig returns a Config that lacks only NodeID, Resolver and DataDir.
func DefaultConfig() *Config {
	config := &Config{RetainLogs: 20_000}
	config.fillDefaults()
	return config
}

func (c *Config) fillDefaults() {
	if c.TickInterval < 5*time.Millisecond {
		c.TickInterval = 2 * time.Second
	}
	c.ReplicateAddr = strings.TrimSpace(c.ReplicateAddr)
	fill(&c.ReplicateAddr, ":2015")
	fill(&c.HeartbeatAddr, ":3016")
	fill(&c.MaxSnapConcurrency, 10)
	fill(&c.SendBufferSize, 10_240)
	fill(&c.MaxReplConcurrency, 5)
	fill(&c.HeartbeatTick, 1)
	fill(&c.ElectionTick, 5)
	fill(&c.MaxSizePerMsg, MB)
	fill(&c.MaxInflightMsgs, 128)
	fill(&c.AppBufferSize, 2048)
	fill(&c.ReqBufferSize, 2048)
}

func fill[T cmp.Ordered](field *T, value T) {
	if *field <= *new(T) {
		*field = value
	}
}

// complete adds the settings from the environment, and checks the result.
func (c *Config) complete() error {
	if parent := os.Getenv("RAFTYARD_DATA_DIR"); parent != "" {
		fill(&c.DataDir, filepath.Join(parent, fmt.Sprint("node-", c.NodeID)))
	}
	if text := os.Getenv("RAFTYARD_ADOPT_LOGS"); text != "" {
		adopt, err := strconv.ParseBool(text)
		if err != nil {
			return fmt.Errorf("raft: RAFTYARD_ADOPT_LOGS is %q; set it to 1 or 0", text)
		}
		c.AdoptLogs = c.AdoptLogs || adopt
	}
	switch {
	case c.NodeID == 0:
		return errors.New("raft: NodeID is required")
	case c.Resolver == nil:
		return errors.New("raft: Resolver is required")
	case c.ReadOnlyOption == ReadOnlyLeaseBased && !c.LeaseCheck:
		return errors.New("raft: ReadOnlyLeaseBased needs a lease; set LeaseCheck")
	}
	return nil
}

func (c *RaftConfig) check() error {
	if c == nil || c.ID == 0 || len(c.Peers) == 0 || c.Storage == nil || c.StateMachine == nil {
		return errors.New("raft: the RaftConfig is incomplete; set ID, Peers, Storage and StateMachine")
	}
	for _, peer := range c.Peers {
		if peer.ID == 0 || len(c.Peers) > peersMax {
			return fmt.Errorf("raft %d: Peers is invalid; list at most %d peers, with IDs above 0", c.ID, peersMax)
		}
	}
	return nil
}
