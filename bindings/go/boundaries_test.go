package raftyard_test

import (
	"context"
	"io"
	"log/slog"
	"math"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime"
	"runtime/pprof"
	"strings"
	"testing"
	"time"

	"raftyard"
)

// brokenLog panics after every line, like a logger that writes to a test that has ended.
type brokenLog struct{ journal }

func (l *brokenLog) Write(line []byte) (int, error) {
	l.note(string(line))
	panic("the logger is broken")
}

func TestAPanickingLoggerDoesNotEndTheProcess(t *testing.T) {
	setLogger := func(to io.Writer) { check(raftyard.SetLogger(slog.New(slog.NewTextHandler(to, nil)))) }
	broken := new(brokenLog)
	setLogger(broken)
	defer setLogger(&logged)
	node, _ := startEngines(t, configs(t, 1)[0], behaviour{beforeApply: func(string) error { panic("in Apply") }})
	group := lead(t, node, 1)
	check(group.ProposeAsync(nil, nil))
	awaitFailure(t, group, "in Apply")
	broken.await(t, "in Apply")
}

// emptyEngine has its own storage, and mistakenly declines because it has no position yet.
type emptyEngine struct{ raftyard.EngineDefaults }

func (emptyEngine) Apply([]*raftyard.Command) error { return nil }

func (emptyEngine) Durable() (raftyard.Position, error) {
	return raftyard.Position{}, raftyard.ErrDeclined
}

func TestAnEngineThatDeclinesDurableIsNotTreatedAsInMemory(t *testing.T) {
	t.Parallel()
	open := func(uint64) (raftyard.Engine, error) { return emptyEngine{}, nil }
	group := closing(t, must(raftyard.OpenEngines(configs(t, 1)[0], open))).Group(1)
	failsWith(t, group.Create(ctx, alone), raftyard.ErrMachineFailed, "")
	logged.await(t, "cannot decline")
}

func TestOptionsAcceptTheTextOfADuration(t *testing.T) {
	t.Parallel()
	config := configs(t, 1)[0]
	config.Options["connect_timeout"] = (61500 * time.Millisecond).String()
	config.Options["busy_poll"] = time.Microsecond.String()
	cluster := startCluster(t, config, newMapStore())
	eventually(t, func() error { return cluster.SetOption(ctx, "down_after", time.Hour.String()) })
}

func TestAPeerCannotContainTheSeparatorsOfAList(t *testing.T) {
	t.Parallel()
	all := configs(t, 2)
	config, own, other := all[0], all[0].Listen, all[1].Listen
	for _, peer := range []raftyard.Peer{{Address: own + "/24"}, {Address: own + ",2=" + other}, {Address: own, Zone: "a,b"}} {
		peer.ID = 1
		config.Peers = []raftyard.Peer{peer}
		failsWith(t, errorOf(raftyard.OpenCluster(config, newMapStore())), raftyard.ErrInvalidArgument, "node 1")
	}
}

func TestLimitsMayBeHugeButNotNegative(t *testing.T) {
	t.Parallel()
	group := lead(t, startNode(t, configs(t, 1)[0]), 1)
	must(group.ReadStale(ctx, math.MaxInt64, nil))
	must(group.Verify(ctx, math.MaxInt64))
	must(group.Entries(ctx, 1, 1, math.MaxInt))
	failsWith(t, errorOf(group.ReadStale(ctx, -time.Second, nil)), raftyard.ErrInvalidArgument, "negative")
	failsWith(t, errorOf(group.Verify(ctx, -time.Second)), raftyard.ErrInvalidArgument, "negative")
	failsWith(t, errorOf(group.Entries(ctx, 1, 1, -1)), raftyard.ErrInvalidArgument, "negative")
}

func TestASubscriptionFailsIfItsContextHasEnded(t *testing.T) {
	t.Parallel()
	node := startNode(t, configs(t, 1)[0])
	ended, cancel := context.WithCancel(ctx)
	cancel()
	failsWith(t, errorOf(node.Events(ended)), context.Canceled, "")
	failsWith(t, node.HandleCalls(ended, func(uint64, []byte) []byte { return nil }), context.Canceled, "")
}

// lateContext has a timer that fires long after its deadline, as in a busy process.
type lateContext struct{ context.Context }

func (lateContext) Deadline() (time.Time, bool) { return time.Now().Add(time.Millisecond), true }

func TestACallThatExceedsItsDeadlineMatchesTheErrorOfTheContext(t *testing.T) {
	t.Parallel()
	all, gate := configs(t, 2), make(chan []byte)
	defer close(gate)
	caller := startNode(t, all[0])
	check(startNode(t, all[1]).HandleCalls(ctx, func(uint64, []byte) []byte { return <-gate }))
	var err error
	eventually(t, func() error {
		_, err = caller.Call(lateContext{ctx}, 2, nil)
		return except(raftyard.ErrTimedOut, err)
	})
	failsWith(t, err, context.DeadlineExceeded, "")
}

func TestABadHTTPRequestIsNotReportedAsAnUnavailableNode(t *testing.T) {
	t.Parallel()
	request, response := httptest.NewRequest("GET", "/metrics", nil), httptest.NewRecorder()
	request.Header.Set("Authorization", "Bearer caf\xe9")
	startNode(t, configs(t, 1)[0]).ServeHTTP(response, request)
	equal(t, response.Code, http.StatusBadRequest)
}

func TestAClosedNodeAndAFailedStartLeakNothing(t *testing.T) {
	config, freed := configs(t, 1)[0], make(chan struct{}, 2)
	open := func() (*raftyard.Cluster, error) {
		store := newMapStore()
		runtime.AddCleanup(store, func(freed chan struct{}) { freed <- struct{}{} }, freed)
		return raftyard.OpenCluster(config, store)
	}
	descriptors := func() int { return len(must(os.ReadDir("/proc/self/fd"))) }
	before := descriptors()
	// New goroutines inherit the label.
	pprof.Do(ctx, pprof.Labels("owner", "the closed node"), func(ctx context.Context) {
		cluster := must(open())
		failsWith(t, errorOf(open()), raftyard.ErrInUse, "")
		must(cluster.Events(ctx))
		retry(t, func() ([]byte, error) { return cluster.Propose(ctx, []byte("a"), []byte("b")) })
		retry(t, func() (raftyard.Comparison, error) { return cluster.Verify(ctx, nil) })
		check(cluster.Close())
	})
	eventually(t, func() error {
		var goroutines strings.Builder
		check(pprof.Lookup("goroutine").WriteTo(&goroutines, 1))
		return unless(!strings.Contains(goroutines.String(), "the closed node"), &goroutines)
	})
	eventually(t, func() error { return unless(descriptors() <= before, descriptors()-before) })
	eventually(t, func() error { runtime.GC(); return unless(len(freed) == cap(freed), len(freed)) })
}
