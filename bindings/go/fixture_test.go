package raftyard_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"raftyard"
	"raftyard/internal/loopback"
)

const patience = 2 * time.Minute

var (
	ctx = context.Background()
	// logged has the log of all tests.
	logged journal
)

func TestMain(m *testing.M) {
	check(raftyard.SetLogger(slog.New(slog.NewTextHandler(&logged, nil))))
	code := m.Run()
	if code != 0 {
		fmt.Print(logged.String())
	}
	os.Exit(code)
}

// A journal collects text from any goroutine.
type journal struct {
	mutex sync.Mutex
	text  strings.Builder
}

func (j *journal) Write(text []byte) (int, error) {
	j.mutex.Lock()
	defer j.mutex.Unlock()
	return j.text.Write(text)
}

func (j *journal) String() string {
	j.mutex.Lock()
	defer j.mutex.Unlock()
	return j.text.String()
}

func (j *journal) note(values ...any) { fmt.Fprintln(j, values...) }

func (j *journal) await(t *testing.T, text string) {
	t.Helper()
	eventually(t, func() error { return unless(strings.Contains(j.String(), text), j) })
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func errorOf[T any](_ T, err error) error { return err }

func unless(holds bool, state any) error {
	if holds {
		return nil
	}
	return fmt.Errorf("unexpected state: %+v", state)
}

// except lets a step be repeated after an attempt whose outcome was unknown.
func except(code raftyard.Code, err error) error {
	if errors.Is(err, code) {
		return nil
	}
	return err
}

func equal[T any](t *testing.T, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("got %+v, want %+v", got, want)
	}
}

func failsWith(t *testing.T, err, cause error, text string) {
	t.Helper()
	if !errors.Is(err, cause) || !strings.Contains(err.Error(), text) {
		t.Fatalf("got %#v, want %q with %q", err, cause, text)
	}
}

func eventually(t *testing.T, step func() error) {
	t.Helper()
	for start := time.Now(); ; time.Sleep(10 * time.Millisecond) {
		if err := step(); err == nil {
			return
		} else if time.Since(start) > patience {
			t.Fatal(err)
		}
	}
}

func retry[T any](t *testing.T, step func() (T, error)) (value T) {
	t.Helper()
	eventually(t, func() (err error) {
		value, err = step()
		return err
	})
	return value
}

func closing[T io.Closer](t *testing.T, node T) T {
	t.Cleanup(func() { equal(t, node.Close(), nil) })
	return node
}

func configs(t *testing.T, count int) (all []raftyard.Config) {
	peers := make([]raftyard.Peer, count)
	for i, address := range must(loopback.Addresses(count)) {
		peers[i] = raftyard.Peer{ID: uint64(i + 1), Address: address}
		options := raftyard.Options{"pin": "false", "segment_bytes": "4MiB", "proposal_timeout": "1m", "engine_stall_timeout": "5m"}
		all = append(all, raftyard.Config{ID: peers[i].ID, Dir: t.TempDir(), Listen: address, Peers: peers, Options: options})
	}
	return all
}

var alone = raftyard.GroupConfig{Members: raftyard.Voters(1)}

// lead creates a group whose only voter is node 1, which therefore stays its leader.
func lead(t *testing.T, node *raftyard.Node, id uint64) raftyard.Group {
	group := node.Group(id)
	check(group.Create(ctx, alone))
	read(t, group)
	return group
}

func read(t *testing.T, group raftyard.Group) string {
	t.Helper()
	return string(retry(t, func() (raftyard.Result, error) { return group.Read(ctx, raftyard.ReadFollower, nil) }).Data)
}

func awaitFailure(t *testing.T, group raftyard.Group, reason string) {
	t.Helper()
	eventually(t, func() error {
		status := must(group.Status(ctx))
		return unless(status.Role == raftyard.RoleFailed && strings.Contains(status.Failure, reason), status)
	})
}

// addLearner compacts the leader's log first, so that the replica on node 2 needs a snapshot.
func addLearner(t *testing.T, leader, learner raftyard.Group) {
	t.Helper()
	index := must(leader.Propose(ctx, nil)).Index
	eventually(t, func() error { return leader.Compact(ctx, index) })
	equal(t, must(leader.FirstIndex(ctx)), index+1)
	check(learner.Join(ctx, 2))
	changes := []raftyard.Change{{Kind: raftyard.ChangeAddLearner, Node: 2}}
	must(leader.ChangeMembers(ctx, raftyard.MembershipChange{Changes: changes, Context: []byte("welcome")}))
}

func awaitEqualChecksums(t *testing.T, verify func() (raftyard.Comparison, error)) {
	t.Helper()
	eventually(t, func() error {
		comparison, err := verify()
		return errors.Join(err, unless(len(comparison.Differing)+len(comparison.Unverified) == 0, comparison))
	})
}
