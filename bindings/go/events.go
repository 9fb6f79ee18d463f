package raftyard

// #include "bridge.h"
import "C"

// An Event is a change on a node. Its kind names the fields that are set.
type Event struct {
	Kind                             EventKind
	Group, Node, Term, Index, Number uint64
	Membership                       *Membership
	Text                             string
}

// EventKind is the kind of an [Event]. Ignore kinds that you do not know.
type EventKind uint32

// The kinds of events.
const (
	// An event that only its Text describes.
	EventOther EventKind = C.RAFTYARD_EVENT_OTHER
	// The leader of Group in Term is Node, or is unknown if that is 0.
	EventLeaderChanged EventKind = C.RAFTYARD_EVENT_LEADER_CHANGED
	// Group has applied Membership.
	EventMembersChanged EventKind = C.RAFTYARD_EVENT_MEMBERS_CHANGED
	// This node's replica of Group has stopped, for the reason in Text.
	EventGroupFailed EventKind = C.RAFTYARD_EVENT_GROUP_FAILED
	// This node's replica of Group runs again.
	EventGroupRestarted EventKind = C.RAFTYARD_EVENT_GROUP_RESTARTED
	// Group was not created, for the reason in Text.
	EventGroupNotCreated EventKind = C.RAFTYARD_EVENT_GROUP_NOT_CREATED
	// This node's replica, whose id is Number, is no longer a member of Group. Call [Group.Remove] to delete it.
	EventReplicaRemoved EventKind = C.RAFTYARD_EVENT_REPLICA_REMOVED
	// This node's replica of Group has been deleted.
	EventGroupRemoved EventKind = C.RAFTYARD_EVENT_GROUP_REMOVED
	// This node has sent a snapshot of Group to Node.
	EventSnapshotSent EventKind = C.RAFTYARD_EVENT_SNAPSHOT_SENT
	// This node has installed a snapshot of Group at Index from Node.
	EventSnapshotInstalled EventKind = C.RAFTYARD_EVENT_SNAPSHOT_INSTALLED
	// A connection to Node has been established.
	EventPeerConnected EventKind = C.RAFTYARD_EVENT_PEER_CONNECTED
	// A connection to Node has failed.
	EventPeerUnreachable EventKind = C.RAFTYARD_EVENT_PEER_UNREACHABLE
	// The log of core Number has failed. Restart the node.
	EventCoreFailed EventKind = C.RAFTYARD_EVENT_CORE_FAILED
	// The subscriber was too slow, and has missed Number events. Read the statuses again.
	EventMissed EventKind = C.RAFTYARD_EVENT_MISSED
)

func goEvent(e *C.raftyard_event) Event {
	return Event{
		Kind: EventKind(e.kind), Group: uint64(e.group), Node: uint64(e.node), Term: uint64(e.term), Index: uint64(e.index),
		Number: uint64(e.number), Membership: goMembership(e.membership), Text: C.GoString(e.text),
	}
}
