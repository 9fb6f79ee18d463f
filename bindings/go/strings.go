//go:build cgo

package raftyard

import "fmt"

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
