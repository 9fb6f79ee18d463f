package agreement

import (
	"math/rand"
	"reflect"
	"testing"

	"raftyard/tiglabs/raft/internal/oldlog"
)

// Entry 5 adds node 4, and is committed. Only node 1 knows that, and node 3 has a long tail from an earlier term.
func stoppedReplicas() []*View {
	before := []uint64{1, 2, 3}
	after := []uint64{1, 2, 3, 4}
	replica := func(node, index, term uint64, voters []uint64) *View {
		last := oldlog.Position{Index: index, Term: term}
		reports := map[uint64]Report{node: {Last: last, Term: term}}
		return &View{Node: node, Reports: reports, Own: Plan{End: last, Voters: voters}}
	}
	return []*View{replica(1, 7, 2, after), replica(2, 5, 2, before), replica(3, 9, 1, before), replica(4, 6, 2, before)}
}

func TestReplicasChooseOneCompletePlanInEverySchedule(t *testing.T) {
	for seed := range int64(300) {
		random := rand.New(rand.NewSource(seed))
		replicas := stoppedReplicas()
		sent := map[uint64][]Report{}
		chosen := map[uint64]*Plan{}

		for step := 0; len(chosen) < len(replicas); step++ {
			if step > 100_000 {
				t.Fatalf("seed %d: no plan was chosen", seed)
			}

			view := replicas[random.Intn(len(replicas))]
			from := replicas[random.Intn(len(replicas))].Node
			if history := sent[from]; from != view.Node && len(history) > 0 {
				view.Reports[from] = history[max(0, len(history)-1-random.Intn(3))]
			}

			view.IsOverdue = random.Intn(12) == 0
			report := view.Reports[view.Node]
			report.Vote = view.Next()
			view.Reports[view.Node] = report

			// A replica that has started does not help the others, which must still reach the same plan.
			if report.IsChosen {
				chosen[view.Node] = report.Plan
			}
			if !report.IsChosen || step > 300 {
				sent[view.Node] = append(sent[view.Node], report)
			}
		}

		for _, plan := range chosen {
			if !reflect.DeepEqual(plan, chosen[1]) || plan.End.Term != 2 || plan.Term != 3 {
				t.Fatalf("seed %d: the replicas have chosen %v and %v", seed, plan, chosen[1])
			}
		}
	}
}

func TestPlanOfAnEarlierAdoptionIsIgnored(t *testing.T) {
	view := stoppedReplicas()[1]
	view.Reports[1] = Report{Plan: &Plan{Term: 2}, IsChosen: true}

	if vote := view.Next(); vote != (Vote{}) {
		t.Fatalf("the replica has voted %v", vote)
	}
}

func TestBlankReplicaDoesNotOutvoteAnAbsentReplica(t *testing.T) {
	view := stoppedReplicas()[1]
	view.Reports[3] = Report{IsBlank: true}
	if vote := view.Next(); vote != (Vote{}) {
		t.Fatalf("the replica has voted %v", vote)
	}

	view.Reports[1] = Report{IsBlank: true}
	if view.Next().Promised.Node != view.Node {
		t.Fatal("the replica waits although all voters have reported")
	}
}
