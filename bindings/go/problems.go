package raftyard

// #include "bridge.h"
import "C"

import "time"

// A Problem is something in a cluster that needs an operator's attention.
type Problem struct {
	// Kind is a stable name such as "no_majority", which the JSON and the metrics use too. docs/library/status.md lists
	// the names.
	Kind string
	// Critical reports that requests or changes to the cluster fail because of the problem.
	Critical bool
	// Node is 0 unless the problem concerns a single node.
	Node uint64
	// Partitions has the groups of the first ten partitions that have the problem. Group 1 is the catalog.
	Partitions []uint64
	// Count is the number of all partitions, operations or requests that have the problem. It is 1 for other kinds.
	Count int
	// Text describes what is wrong.
	Text string
	// Advice describes what to do. The words in backticks are commands of "raftyard partitions".
	Advice string
	// Runbook is the section of the manual that has the procedure, as a path in Raftyard's repository.
	Runbook string
}

// CatalogStatus describes the group that stores the lists of the nodes and the partitions.
type CatalogStatus struct {
	// Reachable reports that the status is current. Otherwise it is the last known state.
	Reachable bool
	// AgeKnown is false if the reporting node has not read the catalog since its start.
	AgeKnown bool
	// Age is the age of the lists. It is 0 if they are current.
	Age time.Duration
	// Leader is the leader's node, or 0.
	Leader uint64
	// Voters has the nodes that have a voter. The catalog needs a majority of them.
	Voters []uint64
	// Unavailable and CatchingUp have the same meaning as in [PartitionStatus].
	Unavailable, CatchingUp []uint64
}

// A ClusterEvent is a change of the cluster that the reporting node has seen.
type ClusterEvent struct {
	Time    time.Time
	Warning bool
	Text    string
}

func goProblem(p *C.raftyard_problem) Problem {
	return Problem{
		Kind:       C.GoString(p.kind),
		Critical:   bool(p.is_critical),
		Node:       uint64(p.node),
		Partitions: goIDs(p.partitions, p.partition_count),
		Count:      int(p.count),
		Text:       C.GoString(p.text),
		Advice:     C.GoString(p.advice),
		Runbook:    C.GoString(p.runbook),
	}
}

func goCatalogStatus(c *C.raftyard_catalog_info) CatalogStatus {
	return CatalogStatus{
		Reachable:   bool(c.is_reachable),
		AgeKnown:    bool(c.is_age_known),
		Age:         goDuration(c.age_us),
		Leader:      uint64(c.leader),
		Voters:      goIDs(c.voters, c.voter_count),
		Unavailable: goIDs(c.unavailable, c.unavailable_count),
		CatchingUp:  goIDs(c.catching_up, c.catching_up_count),
	}
}

func goClusterEvent(e *C.raftyard_cluster_event) ClusterEvent {
	return ClusterEvent{Time: time.UnixMicro(int64(e.time_us)), Warning: bool(e.is_warning), Text: C.GoString(e.text)}
}
