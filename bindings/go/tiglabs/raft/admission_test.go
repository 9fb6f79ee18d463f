//go:build cgo && linux

package raft

import (
	"fmt"
	"testing"

	"raftyard"
	"raftyard/tiglabs/raft/internal/layout"
)

func TestEmptyReplicaTakesOnlyAnUnusedID(t *testing.T) {
	logOn := func(server, disk uint64) uint64 { return layout.Placeholder(server) | disk<<32 }
	running := func(server uint64, known knownLogs) raftReport {
		peer := raftReport{State: stateRunning, Log: logOn(server, 1), Replica: server, knownLogs: known}
		for id := uint64(1); id <= 3; id++ {
			peer.Members = append(peer.Members, raftyard.Member{Replica: id, Node: layout.Placeholder(id)})
		}
		return peer
	}
	doubting := func(peer raftReport) raftReport {
		peer.HasDoubts = true
		return peer
	}
	withRemoved := func(peer raftReport) raftReport {
		peer.Members = append(peer.Members, raftyard.Member{Replica: 4, Node: logOn(4, 1), Kind: raftyard.MemberLearner})
		return peer
	}

	second := running(2, knownLogs{})
	third := running(3, knownLogs{})
	waiting := raftReport{State: stateWaiting}
	absent := raftReport{State: stateAbsent}
	var silent raftReport

	for name, test := range map[string]struct {
		used          uint64
		second, third raftReport
		want          string
	}{
		"new raft":                        {0, waiting, silent, "takes 1"},
		"new raft without a majority":     {0, absent, absent, "waits"},
		"stopped replica":                 {0, waiting, raftReport{State: stateStopped}, "waits"},
		"lost disk and an empty peer":     {1, waiting, silent, "waits"},
		"lost host and an empty peer":     {0, doubting(waiting), silent, "waits"},
		"deleted raft":                    {1, waiting, raftReport{State: stateAbsent, Highest: 5}, "takes 6"},
		"late member":                     {0, second, silent, "takes 1"},
		"late member after a removal":     {0, withRemoved(second), silent, "takes 1"},
		"lost disk":                       {1, second, silent, "is replaced"},
		"lost host":                       {0, doubting(second), silent, "is replaced"},
		"lost host that never took part":  {0, doubting(second), third, "takes 1"},
		"added after the reinstallation":  {0, doubting(running(2, knownLogs{Added: []addition{{1, 0}}})), silent, "takes 1"},
		"added before the reinstallation": {0, doubting(running(2, knownLogs{Added: []addition{{1, 9}}})), silent, "is replaced"},
		"forgetful peer of a new raft":    {0, raftReport{State: stateWaiting, IsForgetful: true}, silent, "waits"},
		"one peer knows another log":      {0, running(2, knownLogs{Bound: []binding{{1, logOn(1, 2)}}}), third, "is replaced"},
		"lost log of tiglabs/raft":        {0, running(2, knownLogs{Adopted: 3}), third, "is replaced"},
	} {
		own := raftReport{State: stateWaiting, Log: logOn(1, 1), Highest: test.used}
		plan, err := admission{own, []uint64{1, 2, 3}, map[uint64]raftReport{2: test.second, 3: test.third}}.decide()

		got := fmt.Sprint("takes ", plan.replica)
		if err != nil {
			got = "waits"
		} else if plan.isLost {
			got = "is replaced"
		}
		if got != test.want {
			t.Errorf("%s: the replica %s, want: %s", name, got, test.want)
		}
	}
}
