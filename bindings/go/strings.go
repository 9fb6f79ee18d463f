//go:build cgo

package raftyard

import "fmt"

// String returns a name such as "not leader".
func (c Code) String() string { return nameOf(c, codeNames) }

// String returns a name such as "leader".
func (r Role) String() string { return nameOf(r, roleNames) }

// String returns a name such as "catching up".
func (c NodeCondition) String() string { return nameOf(c, nodeConditionNames) }

// String returns a name such as "repair".
func (r OperationReason) String() string { return nameOf(r, operationReasonNames) }

// String returns a name such as "no target".
func (s OperationState) String() string { return nameOf(s, operationStateNames) }

// nameOf returns the number of a value that only a newer library knows.
func nameOf[T ~int32 | ~uint32](value T, names map[T]string) string {
	if name, isKnown := names[value]; isKnown {
		return name
	}
	return fmt.Sprintf("%T(%d)", value, int64(value))
}

var codeNames = map[Code]string{
	ErrExists:             "exists",
	ErrNotLeader:          "not leader",
	ErrNoLeader:           "no leader",
	ErrLeaderChanged:      "leader changed",
	ErrNotReady:           "not ready",
	ErrInProgress:         "in progress",
	ErrOverloaded:         "overloaded",
	ErrTimedOut:           "timed out",
	ErrInterrupted:        "interrupted",
	ErrUnreachable:        "unreachable",
	ErrUnknownNode:        "unknown node",
	ErrTooLarge:           "too large",
	ErrInvalidArgument:    "invalid argument",
	ErrInvalidOption:      "invalid option",
	ErrConflict:           "conflict",
	ErrUnsupported:        "unsupported",
	ErrCompacted:          "compacted",
	ErrNoSuchGroup:        "no such group",
	ErrReplicaStopped:     "replica stopped",
	ErrNotReopened:        "not reopened",
	ErrRemovalDelayed:     "removal delayed",
	ErrMachineFailed:      "machine failed",
	ErrMachineMismatch:    "machine mismatch",
	ErrEngineTimedOut:     "engine timed out",
	ErrDiskFull:           "disk full",
	ErrWALFailed:          "WAL failed",
	ErrStorage:            "storage",
	ErrDataLost:           "data lost",
	ErrWrongData:          "wrong data",
	ErrInUse:              "in use",
	ErrCertificate:        "certificate",
	ErrHost:               "host",
	ErrStopped:            "stopped",
	ErrPanicked:           "panicked",
	ErrPartitionChanging:  "partition changing",
	ErrSessionLimit:       "session limit",
	ErrRestoring:          "restoring",
	ErrCatalogUnavailable: "catalog unavailable",
	ErrNodeRemoved:        "node removed",
	ErrOther:              "other",
	ErrCorrupt:            "corrupt",
	ErrSessionExpired:     "session expired",
	ErrCommandFailed:      "command failed",
	ErrRequestIDReused:    "request id reused",
}

var roleNames = map[Role]string{
	RoleFollower:     "follower",
	RolePreCandidate: "pre-candidate",
	RoleCandidate:    "candidate",
	RoleLeader:       "leader",
	RoleLost:         "lost",
	RoleFailed:       "failed",
}

var nodeConditionNames = map[NodeCondition]string{
	ConditionHealthy:     "healthy",
	ConditionBusy:        "busy",
	ConditionCatchingUp:  "catching up",
	ConditionSlow:        "slow",
	ConditionFull:        "full",
	ConditionSilent:      "silent",
	ConditionUnreachable: "unreachable",
	ConditionLagging:     "lagging",
	ConditionFailing:     "failing",
	ConditionHung:        "hung",
}

var operationReasonNames = map[OperationReason]string{
	ReasonRepair:  "repair",
	ReasonDrain:   "drain",
	ReasonSurplus: "surplus",
	ReasonZones:   "zones",
	ReasonSpace:   "space",
	ReasonBalance: "balance",
	ReasonLeader:  "leader",
	ReasonMerge:   "merge",
}

var operationStateNames = map[OperationState]string{
	OperationRunning:      "running",
	OperationQueued:       "queued",
	OperationBackingOff:   "backing off",
	OperationMemberFailed: "member failed",
	OperationNoMajority:   "no majority",
	OperationNoTarget:     "no target",
	OperationOutage:       "outage",
}
