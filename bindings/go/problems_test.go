package raftyard_test

import (
	"encoding/json"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"

	"raftyard"
)

func TestANodeWithoutTheCatalogReportsItsLastKnownState(t *testing.T) {
	t.Parallel()
	all := configs(t, 2)
	first := startCluster(t, all[0], newMapStore())
	second := startCluster(t, all[1], newMapStore())
	awaitCluster(t, first, func(s raftyard.ClusterStatus) bool {
		return s.Settled && s.Catalog.Reachable && s.Nodes[1].Replicas == 1 && s.Nodes[1].IODriver != ""
	})
	check(second.Close())

	var status raftyard.ClusterStatus
	eventually(t, func() error {
		status = must(first.LastKnownStatus(ctx))
		return unless(!status.Catalog.Reachable, status)
	})

	equal(t, status.Problems[0].Kind, "no_catalog")
	equal(t, status.Problems[0].Critical, true)
	equal(t, status.Catalog.Voters, []uint64{1, 2})
	equal(t, status.Catalog.AgeKnown && status.Catalog.Age > 0, true)
	equal(t, status.Nodes[1].Alive, false)
	equal(t, status.Partitions[0].ProblemKind, "no_majority")
}

func TestTheStatusHasTheSameProblemsAsTheCommand(t *testing.T) {
	t.Parallel()
	config := configs(t, 2)[0]
	absent := config.Peers[1]
	config.Peers = config.Peers[:1]
	cluster := startAlone(t, config)
	check(cluster.AddNode(ctx, absent))

	awaitCluster(t, cluster, func(s raftyard.ClusterStatus) bool {
		response := httptest.NewRecorder()
		cluster.ServeHTTP(response, httptest.NewRequest("POST", "/command", strings.NewReader("status --json")))

		var printed struct{ Problems []raftyard.Problem }
		check(json.Unmarshal(response.Body.Bytes(), &printed))
		return len(s.Problems) > 0 && reflect.DeepEqual(s.Problems, printed.Problems)
	})
}
