package raftyard_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strings"
	"sync"
	"testing"

	"raftyard"
)

// blockedGroup returns a group that applies nothing until release is called.
func blockedGroup(t *testing.T) (group raftyard.Group, release func()) {
	gate, release := context.WithCancel(ctx)
	node, _ := startEngines(t, configs(t, 1)[0], behaviour{beforeApply: func(string) error { <-gate.Done(); return nil }})
	t.Cleanup(release)
	return lead(t, node, 1), release
}

func awaitLastIndex(t *testing.T, group raftyard.Group, index uint64) {
	t.Helper()
	eventually(t, func() error {
		status := must(group.Status(ctx))
		return unless(status.LastIndex >= index, status)
	})
}

func TestWaitingCallsHoldNoThreads(t *testing.T) {
	const calls = 2000
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2))
	group, release := blockedGroup(t)
	threads := func() int { return len(must(os.ReadDir("/proc/self/task"))) }
	before, index, results := threads(), must(group.Status(ctx)).LastIndex, make(chan error, calls)
	var started sync.WaitGroup
	started.Add(calls)
	for i := range calls {
		command := fmt.Sprint(i)
		go func() {
			started.Done()
			result, err := group.Propose(ctx, []byte(command))
			results <- errors.Join(err, unless(string(result.Data) == command, result))
		}()
	}
	started.Wait()
	awaitLastIndex(t, group, index+1)
	equal(t, len(results), 0)
	if added := threads() - before; added > calls/20 {
		t.Errorf("%d waiting calls have added %d threads", calls, added)
	}
	release()
	for range calls {
		equal(t, <-results, nil)
	}
}

func TestAContextEndsTheWaitButNotASentRequest(t *testing.T) {
	t.Parallel()
	group, release := blockedGroup(t)
	index, result := must(group.Status(ctx)).LastIndex, make(chan error, 1)
	limited, cancel := context.WithCancel(ctx)
	go func() { result <- errorOf(group.Propose(limited, []byte("a"))) }()
	awaitLastIndex(t, group, index+1)
	cancel()
	sent, unsent := <-result, errorOf(group.Propose(limited, []byte("b")))
	failsWith(t, sent, context.Canceled, "")
	failsWith(t, unsent, context.Canceled, "")
	equal(t, []bool{raftyard.IsOutcomeUnknown(sent), raftyard.IsOutcomeUnknown(unsent)}, []bool{true, false})
	release()
	equal(t, string(must(group.Propose(ctx, []byte("c"))).Data), "C")
	equal(t, read(t, group), "ac")
}

func TestAsynchronousProposalsKeepTheirOrderAndSurviveFailedCompletions(t *testing.T) {
	t.Parallel()
	const count = 3000
	group := lead(t, startNode(t, configs(t, 1)[0]), 1)
	for _, done := range []func(raftyard.Result, error){
		nil, func(raftyard.Result, error) { panic("in a completion") }, func(raftyard.Result, error) { runtime.Goexit() },
	} {
		check(group.ProposeAsync(nil, done))
	}
	var want strings.Builder
	var reused []byte
	results := make(chan error, count)
	for i := range count {
		reused = fmt.Appendln(reused[:0], i)
		want.Write(reused)
		check(group.ProposeAsync(reused, func(_ raftyard.Result, err error) { results <- err }))
	}
	for range count {
		equal(t, <-results, nil)
	}
	equal(t, read(t, group), want.String())
}

func TestAnArgumentMayBePartOfAStructWithPointers(t *testing.T) {
	t.Parallel()
	group := lead(t, startNode(t, configs(t, 1)[0]), 1)
	message := &struct {
		test *testing.T
		data [1]byte
	}{t, [1]byte{'a'}}
	must(group.Propose(ctx, message.data[:]))
	equal(t, string(must(group.Read(ctx, raftyard.ReadIndex, message.data[:])).Data), "a")
}

func TestCloseCompletesEveryRequestAndRejectsLaterCalls(t *testing.T) {
	goroutines := runtime.NumGoroutine()
	node := startNode(t, configs(t, 1)[0])
	unread := must(node.Events(ctx))
	group := lead(t, node, 1)
	var running sync.WaitGroup
	for range 16 {
		running.Go(func() {
			for !errors.Is(errorOf(group.Status(ctx)), raftyard.ErrStopped) {
				running.Add(1)
				if group.ProposeAsync(nil, func(raftyard.Result, error) { running.Done() }) != nil {
					running.Done()
				}
			}
		})
	}
	awaitLastIndex(t, group, 100)
	check(node.Close())
	running.Wait()
	for _, err := range []error{
		errorOf(group.Propose(ctx, nil)), group.ProposeAsync(nil, nil), group.Campaign(ctx), errorOf(node.Events(ctx)),
		node.SetDraining(true), node.LimitSnapshots(1), node.RetirePeer(2), errorOf(node.Metrics(ctx)),
	} {
		failsWith(t, err, raftyard.ErrStopped, "closed")
		equal(t, raftyard.IsOutcomeUnknown(err), false)
	}
	eventually(t, func() error { return unless(runtime.NumGoroutine() <= goroutines, "a goroutine has leaked") })
	for range unread {
	}
}

func TestCloseEndsACallThatWaitsForTheDisk(t *testing.T) {
	node := startNode(t, configs(t, 1)[0])
	check(node.RetirePeer(2))

	started, result := make(chan struct{}), make(chan error)
	go func() { result <- raftyard.BlockUntilShutdown(node, func() { close(started) }) }()
	<-started

	check(node.Close())
	check(<-result)
}

func TestSubmitReportsOnlyFailuresAndReturnsTheirCommands(t *testing.T) {
	t.Parallel()
	var failures journal
	config := configs(t, 1)[0]
	config.OnSubmitFailure = func(group uint64, command []byte, err error) {
		failures.note(group, string(command), errors.Is(err, raftyard.ErrNoSuchGroup))
	}
	node, _ := startEngines(t, config, behaviour{})
	group := lead(t, node, 1)

	check(errors.Join(group.Submit([]byte("a")), node.Group(9).Submit([]byte("lost")), group.Submit([]byte("b"))))
	must(group.Propose(ctx, []byte("c")))
	equal(t, read(t, group), "abc")

	failsWith(t, group.Submit(make([]byte, 1<<30+1)), raftyard.ErrInvalidArgument, "at most")

	check(node.Close())
	equal(t, failures.String(), "9 lost true\n")
	failsWith(t, group.Submit(nil), raftyard.ErrStopped, "closed")
}
