package raftyard_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"raftyard"
)

// unwatched has a deadline but never ends, so only the library can end its requests.
type unwatched struct {
	context.Context
	deadline time.Time
}

func unwatchedFor(timeout time.Duration) unwatched { return unwatched{ctx, time.Now().Add(timeout)} }

func (c unwatched) Deadline() (time.Time, bool) { return c.deadline, true }
func (unwatched) Done() <-chan struct{}         { return make(chan struct{}) }

// endsAfterTheCheck is cancelled right after a method has checked it, so the method still starts its request.
type endsAfterTheCheck struct {
	context.Context
	cancel context.CancelFunc
}

func (c endsAfterTheCheck) Err() error {
	defer c.cancel()
	return c.Context.Err()
}

func TestAbandonedWritesAreNotAppliedWhenTheMajorityArrives(t *testing.T) {
	t.Parallel()
	all := configs(t, 2)
	cluster := startCluster(t, all[0], newMapStore())
	key := []byte("x")

	writes := []func(context.Context) error{
		func(c context.Context) error { return errorOf(cluster.Propose(c, key, []byte("a"))) },
		func(c context.Context) error { return errorOf(cluster.ProposeExactlyOnce(c, key, []byte("b"))) },
		func(c context.Context) error { return errorOf(cluster.ProposeWithID(c, key, key, []byte("c"))) },
		func(c context.Context) error {
			result := make(chan error, 1)
			check(cluster.ProposeAsyncContext(c, key, []byte("d"), func(_ []byte, err error) { result <- err }))
			return <-result
		},
	}
	for _, write := range writes {
		failsWith(t, write(unwatchedFor(20*time.Millisecond)), context.DeadlineExceeded, "")

		cancelled, cancel := context.WithCancel(ctx)
		failsWith(t, write(endsAfterTheCheck{cancelled, cancel}), context.Canceled, "")
	}

	startCluster(t, all[1], newMapStore())
	must(cluster.ProposeExactlyOnce(ctx, key, []byte("new")))
	eventually(t, func() error { return unless(raftyard.RequestsInFlight(cluster) == 0, "a request is in flight") })
	equal(t, string(must(cluster.Read(ctx, key, nil))), "new")
}

func TestTheDeadlineOfAGroupsRequestReachesTheLibrary(t *testing.T) {
	t.Parallel()
	group, release := blockedGroup(t)

	for _, err := range []error{
		errorOf(group.Propose(unwatchedFor(-time.Second), []byte("late"))),
		errorOf(group.ProposeOn(unwatchedFor(-time.Second), 1, []byte("late"))),
	} {
		failsWith(t, err, context.DeadlineExceeded, "")
		equal(t, raftyard.IsOutcomeUnknown(err), false)
	}

	// A slow host may reject the proposal at once, because it cannot complete in time.
	if _, err := group.Propose(unwatchedFor(50*time.Millisecond), nil); !errors.Is(err, raftyard.ErrOverloaded) {
		failsWith(t, err, context.DeadlineExceeded, "")
	}

	release()
	equal(t, read(t, group), "")
}

func TestAContextEndsAnAsynchronousProposal(t *testing.T) {
	t.Parallel()
	group, _ := blockedGroup(t)
	index := must(group.Status(ctx)).LastIndex
	limited, cancel := context.WithCancel(ctx)
	results := make(chan error, 2)
	done := func(_ raftyard.Result, err error) { results <- err }

	check(group.ProposeAsyncContext(limited, nil, done))
	awaitLastIndex(t, group, index+1)
	cancel()

	sent := <-results
	failsWith(t, sent, context.Canceled, "")
	equal(t, raftyard.IsOutcomeUnknown(sent), true)

	failsWith(t, group.ProposeAsyncContext(limited, nil, done), context.Canceled, "")
	equal(t, len(results), 0)
}

func TestACancellationAffectsNoOtherRequest(t *testing.T) {
	t.Parallel()
	group := lead(t, startNode(t, configs(t, 1)[0]), 1)
	live, end := context.WithTimeout(ctx, time.Hour)
	defer end()

	var running sync.WaitGroup
	for range 16 {
		running.Go(func() {
			for round := range 30 {
				racing, cancel := context.WithCancel(ctx)
				time.AfterFunc(time.Duration(round)*100*time.Microsecond, cancel)
				_ = group.ProposeAsyncContext(racing, nil, nil)
				_, _ = group.Propose(racing, nil)
				_, _ = group.Status(racing)

				must(group.Propose(live, nil))
			}
		})
	}
	running.Wait()
}
