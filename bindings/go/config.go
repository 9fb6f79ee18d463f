package raftyard

// #include "bridge.h"
import "C"

import (
	"fmt"
	"strings"
	"time"
)

// Config describes a node. The defaults are durable.
type Config struct {
	// ID must be above 0, and unique in the cluster. Only [OpenCluster] accepts 0: see [Cluster.WaitForID].
	ID uint64
	// Dir is created for the node's log. It must be on a disk, unless a test sets the option "durability" to "none".
	Dir string
	// Listen is the address for other nodes, such as "10.0.0.1:7000" or ":7000". All cores share it.
	// Without a host, the node listens on IPv4 and IPv6.
	Listen string
	// Peers lists the other nodes, and may include this node. For [OpenCluster], it lists all initial nodes instead.
	// A host name need not resolve yet, and is resolved again whenever this node has to reconnect.
	Peers []Peer
	// Resolve, if set, returns the address of a node that is missing from Peers. It runs on its own goroutine, and is called
	// again about once per second while this node tries to connect to that node. A [Cluster] does not use it. A node
	// that connects before it has been resolved is rejected, and tries again after five seconds. To avoid that delay,
	// use Peers or SetPeer.
	Resolve func(node uint64) (string, error)
	// Join lists addresses of an existing [Cluster]. Set it instead of Peers on a node that you add.
	Join []string
	// InitialSplits lists the keys at which a new [Cluster] is split, in ascending order.
	InitialSplits [][]byte
	// Options has all other settings of the node and of its cluster.
	Options Options
	// GroupOptions has the options of [Group.SetOption] by group id. The id 0 stands for all groups.
	GroupOptions map[uint64]Options
	// TLS, if set, enables TLS 1.3 between the nodes.
	TLS *TLS
	// ConcurrentBatches lets a [Store] or a [PartitionStore] write several batches and snapshots at once.
	ConcurrentBatches bool
	// SerialReads makes a partition's queries wait for its writes, for a [PartitionStore] that has no consistent view.
	SerialReads bool
	// IsShortQuery, if set, selects the queries that a [PartitionStore] serves within microseconds, such as lookups in
	// memory. If this node serves such a query, it saves two thread switches and is still linearizable. It runs on the
	// goroutine that sends the request or on the one that delivers results, so it delays other requests and Close. No
	// timeout interrupts it. The function must not block or keep its arguments. SerialReads turns short queries off.
	IsShortQuery func(key, query []byte) bool
	// ReuseBuffers saves an allocation per command on every replica. The byte slices that Apply receives are then
	// overwritten after it returns, so it must copy the bytes that it keeps. A response may still refer to them.
	ReuseBuffers bool
	// SurviveGoexit treats runtime.Goexit in a callback, and therefore t.Fatal, like a panic. Go otherwise ends the process.
	// Every callback then runs on a new goroutine, which costs two thread switches, so this is meant for tests.
	SurviveGoexit bool
	// ConcurrentCompletions gives the node one queue of requests per core, so that no single goroutine or lock limits a
	// large node. The callbacks of ProposeAsync then run concurrently, except for one group or one key of a [Cluster].
	ConcurrentCompletions bool
	// OnSubmitFailure, if set, receives each command of [Group.Submit] that has failed. It runs like a callback of
	// [Group.ProposeAsync], so it must not block.
	OnSubmitFailure func(group uint64, command []byte, err error)
}

// Options maps the names in docs/configuration.md to values such as "250ms", "64MiB" or "true". The String of a
// time.Duration is valid too. The further options "tls_mode" and "admin_token" are described in raftyard.h.
type Options map[string]string

// A Peer is a node and its address.
type Peer struct {
	ID uint64
	// Address has the form HOST:PORT.
	Address string
	// Zone is optional. A [Cluster] spreads the replicas of each partition over the zones.
	Zone string
}

// TLS has the contents of PEM files. docs/security.md describes the certificates.
type TLS struct {
	Authorities, Certificate, Key []byte
}

func formatPeers(peers []Peer) (string, error) {
	entries := make([]string, len(peers))
	for i, peer := range peers {
		if strings.ContainsAny(peer.Address, ",/") || strings.Contains(peer.Zone, ",") {
			return "", invalid("node %d has the address %q and the zone %q; pass one HOST:PORT, and a zone without commas",
				peer.ID, peer.Address, peer.Zone)
		}
		if entries[i] = fmt.Sprintf("%d=%s", peer.ID, peer.Address); peer.Zone != "" {
			entries[i] += "/" + peer.Zone
		}
	}
	return strings.Join(entries, ","), nil
}

// cOptionValue translates the text of a long time.Duration, such as "1m30s", because the library accepts only one unit.
func cOptionValue(value string) *C.char {
	if duration, err := time.ParseDuration(value); err == nil && duration >= time.Minute && duration.String() == value {
		value = fmt.Sprint(duration.Microseconds(), "us")
	}
	return cString(value)
}

func (c *Config) flags() (flags u64) {
	if c.ConcurrentBatches {
		flags |= C.RAFTYARD_CONCURRENT_BATCHES
	}
	if c.SerialReads {
		flags |= C.RAFTYARD_SERIAL_READS
	}
	return flags
}

// options returns options that the caller frees, even after an error. Peers becomes the option named peersOption.
func (c *Config) options(peersOption string) (o *C.raftyard_options, err error) {
	peers, err := formatPeers(c.Peers)
	step := func(function func() C.raftyard_code, texts ...string) {
		if err == nil {
			err = check(function, texts...)
		}
	}
	set := func(name, value string) {
		step(func() C.raftyard_code { return C.raftyard_options_set(o, cString(name), cOptionValue(value)) }, name, value)
	}
	step(func() C.raftyard_code {
		return C.raftyard_options_new(C.RAFTYARD_ABI_VERSION, u64(c.ID), cString(c.Dir), &o)
	}, c.Dir)
	fields := Options{"listen": c.Listen, peersOption: peers, "join": strings.Join(c.Join, ",")}
	for name, value := range fields {
		if value != "" {
			set(name, value)
		}
	}
	for name, value := range c.Options {
		set(name, value)
	}
	setGroup := func(group uint64) {
		for name, value := range c.GroupOptions[group] {
			step(func() C.raftyard_code {
				return C.raftyard_options_set_group(o, u64(group), cString(name), cString(value))
			}, name, value)
		}
	}
	// The options of one group override those of all groups.
	setGroup(0)
	for group := range c.GroupOptions {
		if group != 0 {
			setGroup(group)
		}
	}
	for _, key := range c.InitialSplits {
		step(func() C.raftyard_code { return C.raftyard_options_add_split(o, cBytes(key)) })
	}
	if tls := c.TLS; tls != nil {
		step(func() C.raftyard_code {
			return C.raftyard_options_set_tls(o, cBytes(tls.Authorities), cBytes(tls.Certificate), cBytes(tls.Key))
		})
	}
	return o, err
}
