package raftyard_test

import (
	"bytes"
	"errors"
	"io"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"raftyard"
	"raftyard/internal/load"
)

// textEngine concatenates its commands, and responds with each command in upper case. It keeps the slices that it receives.
type textEngine struct {
	raftyard.EngineDefaults
	behaviour
	calls *journal
	parts [][]byte
}

type behaviour struct {
	beforeApply  func(command string) error
	wrapSnapshot func(io.Reader) io.Reader
	durable      raftyard.Position
	hasData      bool
}

func startEngines(t *testing.T, config raftyard.Config, b behaviour) (*raftyard.Node, *journal) {
	calls := new(journal)
	open := func(uint64) (raftyard.Engine, error) { return &textEngine{behaviour: b, calls: calls}, nil }
	return closing(t, must(raftyard.OpenEngines(config, open))), calls
}

func startNode(t *testing.T, config raftyard.Config) *raftyard.Node {
	node, _ := startEngines(t, config, behaviour{})
	return node
}

func (e *textEngine) Apply(commands []*raftyard.Command) error {
	for _, command := range commands {
		if e.beforeApply != nil {
			if err := e.beforeApply(string(command.Data)); err != nil {
				return err
			}
		}
		e.parts, command.Response = append(e.parts, command.Data), bytes.ToUpper(command.Data)
	}
	return nil
}

func (e *textEngine) Durable() (raftyard.Position, error) {
	if e.durable.Index == 0 {
		return e.EngineDefaults.Durable()
	}
	return e.durable, nil
}

func (e *textEngine) Snapshot() (raftyard.Source, error) {
	reader := iotest.DataErrReader(bytes.NewReader(bytes.Join(e.parts, nil)))
	if e.wrapSnapshot != nil {
		reader = e.wrapSnapshot(reader)
	}
	return raftyard.Source{Reader: reader, Close: func() { e.calls.note("source freed") }}, nil
}

func (e *textEngine) Restore() (raftyard.Sink, error) {
	return raftyard.Spool("", func(snapshot io.Reader, install *raftyard.Install) error {
		e.parts = [][]byte{must(io.ReadAll(snapshot))}
		e.calls.note("restored from node", install.Membership.Members[0].Node)
		return nil
	})
}

func (e *textEngine) OnOpen(at raftyard.Position, members *raftyard.Membership, _ uint64) error {
	e.calls.note("opened", at, members.Members)
	return nil
}

func (e *textEngine) ApplyMembership(members *raftyard.Membership) error {
	e.calls.note(string(members.Context), members.Members)
	return nil
}

func (e *textEngine) Read(query []byte) ([]byte, error)  { return bytes.Join(e.parts, query), nil }
func (e *textEngine) Checksum() (raftyard.Source, error) { return e.Snapshot() }
func (e *textEngine) HasData() (bool, error)             { return e.hasData, nil }
func (e *textEngine) OnLeaderChange(leader, _ uint64)    { e.calls.note("leader", leader) }
func (e *textEngine) OnFatal(string)                     { e.calls.note("fatal") }
func (e *textEngine) Destroy() error                     { e.calls.note("destroyed"); return nil }
func (e *textEngine) Close() error                       { e.calls.note("closed"); return nil }

func TestAGroupKeepsItsCommandsUntilItIsRemoved(t *testing.T) {
	t.Parallel()
	config := configs(t, 1)[0]
	node, calls := startEngines(t, config, behaviour{})
	group := lead(t, node, 7)
	must(group.Propose(ctx, []byte("a")))
	result := must(group.Propose(ctx, []byte("b")))
	equal(t, string(result.Data), "B")
	equal(t, must(group.Entries(ctx, result.Index, result.Index, 1000)),
		[]raftyard.Entry{{Position: result.Position, IsCommand: true, Command: []byte("b")}})
	equal(t, must(group.ReadBarrier(ctx, raftyard.ReadIndex)), result.Index)
	equal(t, string(must(group.ReadStale(ctx, time.Hour, []byte("+"))).Data), "a+b")
	calls.await(t, "leader 1")
	check(node.Close())
	equal(t, strings.HasSuffix(calls.String(), "closed\n"), true)

	node, calls = startEngines(t, config, behaviour{})
	group = node.Group(7)
	failsWith(t, group.Create(ctx, alone), raftyard.ErrExists, "")
	equal(t, read(t, group), "ab")
	check(group.Close(ctx))
	equal(t, must(node.UnhealthyGroups(ctx))[0].Group, 7)
	check(group.Restart(ctx))
	equal(t, read(t, group), "ab")
	check(group.RemoveEvenIfMember(ctx))
	calls.await(t, "destroyed\nclosed")
	equal(t, len(must(node.Groups(ctx))), 0)
}

func TestANodeWithoutItsPeerClosesAtOnceAndReplaysItsLog(t *testing.T) {
	t.Parallel()
	all := configs(t, 2)
	all[0].Options["replay_on_open"] = "true"
	all[0].Options["election_timeout_max"] = "1h"
	node := startNode(t, all[0])
	peer := startNode(t, all[1])
	group := lead(t, node, 1)

	check(peer.Group(1).Join(ctx, 2))
	must(group.ChangeMembers(ctx, raftyard.MembershipChange{Changes: []raftyard.Change{{Kind: raftyard.ChangeAddVoter, Node: 2}}}))
	index := must(group.Propose(ctx, []byte("a"))).Index
	check(peer.Close())

	pending := make(chan error, 1)
	check(group.ProposeAsync([]byte("b"), func(_ raftyard.Result, err error) { pending <- err }))
	equal(t, must(group.Status(ctx)).LastIndex, index+1)
	check(node.CloseNow())
	equal(t, raftyard.IsOutcomeUnknown(<-pending), true)

	group = startNode(t, all[0]).Group(1)
	check(group.WaitApplied(ctx, index))
	equal(t, must(group.Status(ctx)).AppliedIndex, index)

	go func() { pending <- group.WaitApplied(ctx, index+1) }()
	check(group.Close(ctx))
	failsWith(t, <-pending, raftyard.ErrReplicaStopped, "")
	equal(t, must(group.FirstIndex(ctx)), 1)
}

func TestAFailedCallbackStopsOnlyItsReplica(t *testing.T) {
	t.Parallel()
	for reason, fail := range map[string]func() error{
		"the disk is gone": func() error { return errors.New("the disk is gone") },
		"panic: broken":    func() error { panic("broken") },
		"nil pointer":      func() error { return (*raftyard.Error)(nil).Unwrap() },
		"runtime.Goexit":   func() error { runtime.Goexit(); return nil },
	} {
		t.Run(reason, func(t *testing.T) {
			config := configs(t, 1)[0]
			config.SurviveGoexit, config.Options["apply_threads"] = reason == "runtime.Goexit", "1"
			node, calls := startEngines(t, config, behaviour{beforeApply: func(command string) error {
				if command == "fail" {
					return fail()
				}
				return nil
			}})
			failing, healthy := lead(t, node, 1), lead(t, node, 2)
			equal(t, raftyard.IsOutcomeUnknown(errorOf(failing.Propose(ctx, []byte("fail")))), true)
			awaitFailure(t, failing, reason)
			calls.await(t, "fatal\n")
			equal(t, string(must(healthy.Propose(ctx, []byte("a"))).Data), "A")
		})
	}
	logged.await(t, "the callback apply has failed: the disk is gone")
	logged.await(t, "(*textEngine).Apply")
}

func TestEachOfManyGroupsHasItsOwnEngine(t *testing.T) {
	t.Parallel()
	node := startNode(t, configs(t, 1)[0])
	check(load.ForEach(1100, func(number int) error {
		group, command := node.Group(uint64(number+1)), strconv.Itoa(number)
		check(group.Create(ctx, alone))
		check(load.Retry(func() error { return errorOf(group.Propose(ctx, []byte(command))) }))
		result, err := group.Read(ctx, raftyard.ReadIndex, nil)
		return errors.Join(err, unless(string(result.Data) == command, result))
	}))
}

func TestALearnerReceivesASnapshotOfSeveralChunks(t *testing.T) {
	t.Parallel()
	all := configs(t, 2)
	first, sent := startEngines(t, all[0], behaviour{})
	second, received := startEngines(t, all[1], behaviour{})
	leader, learner, part := lead(t, first, 1), second.Group(1), strings.Repeat("0123456", 20_000)
	for range 4 {
		must(leader.Propose(ctx, []byte(part)))
	}
	addLearner(t, leader, learner)
	received.await(t, "restored from node 1")
	equal(t, read(t, learner) == strings.Repeat(part, 4), true)
	sent.await(t, "source freed")
	sent.await(t, "welcome [{1 1 0} {2 2 1}]")
	awaitEqualChecksums(t, func() (raftyard.Comparison, error) { return leader.Verify(ctx, 10*time.Second) })
	equal(t, must(leader.Status(ctx)).Peers[0].Node, 2)
	eventually(t, func() error {
		var err *raftyard.Error
		equal(t, errors.As(errorOf(learner.Propose(ctx, nil)), &err), true)
		return unless(err.Code == raftyard.ErrNotLeader && err.Leader == 1 && raftyard.IsRetryable(err), err)
	})
	failsWith(t, learner.Remove(ctx), raftyard.ErrConflict, "")
	outdated := raftyard.MembershipChange{Changes: []raftyard.Change{{Kind: raftyard.ChangeRemove, Node: 2}}, ExpectedIndex: new(uint64)}
	failsWith(t, errorOf(leader.ChangeMembers(ctx, outdated)), raftyard.ErrConflict, "")
}

func TestThreeVotersForwardRequestsAndHandOverLeadership(t *testing.T) {
	t.Parallel()
	var nodes []*raftyard.Node
	for _, config := range configs(t, 3) {
		nodes = append(nodes, startNode(t, config))
	}
	for _, node := range nodes {
		eventually(t, func() error { return node.Group(1).CreateOrJoin(ctx, []uint64{1, 2, 3}, 1) })
	}
	group := nodes[2].Group(1)
	written := retry(t, func() (raftyard.Result, error) { return group.ProposeOn(ctx, raftyard.Leader, []byte("a")) })
	equal(t, string(written.Data), "A")
	result := retry(t, func() (raftyard.Result, error) { return group.ReadOn(ctx, raftyard.Leader, raftyard.ReadIndex, nil) })
	equal(t, result.Data[0], 'a')
	eventually(t, func() error {
		leader := max(must(group.Status(ctx)).Leader, 1)
		return nodes[leader-1].Group(1).TransferLeadership(ctx, leader%3+1)
	})
	eventually(t, func() error { return unless(must(group.Status(ctx)).Term > written.Term, "no new term") })
	equal(t, read(t, group)[0], 'a')

	check(errors.Join(nodes[0].Close(), nodes[1].Close()))
	retry(t, func() (uint64, error) { return group.ForceMembership(ctx, nil) })
	equal(t, read(t, group)[0], 'a')
}

func TestAnExportCanBeImported(t *testing.T) {
	t.Parallel()
	group, path := lead(t, startNode(t, configs(t, 1)[0]), 1), filepath.Join(t.TempDir(), "export")
	written := must(group.Propose(ctx, []byte("a")))
	equal(t, must(group.Export(ctx, path)), written.Position)
	imported := startNode(t, configs(t, 1)[0]).Group(1)
	check(imported.Import(ctx, alone, path))
	equal(t, read(t, imported), "a")
}

func TestATruncatedReaderFailsItsSnapshot(t *testing.T) {
	t.Parallel()
	truncate := func(r io.Reader) io.Reader { return io.MultiReader(r, iotest.ErrReader(io.ErrUnexpectedEOF)) }
	node, _ := startEngines(t, configs(t, 1)[0], behaviour{wrapSnapshot: truncate})
	group := lead(t, node, 1)
	must(group.Propose(ctx, []byte("a")))
	_, err := group.Export(ctx, filepath.Join(t.TempDir(), "export"))
	failsWith(t, err, raftyard.ErrReplicaStopped, "")
	awaitFailure(t, group, "unexpected EOF")
}

func TestExistingDataIsRejectedUnlessItIsAdopted(t *testing.T) {
	t.Parallel()
	node, _ := startEngines(t, configs(t, 1)[0], behaviour{hasData: true})
	failsWith(t, node.Group(1).Create(ctx, alone), raftyard.ErrMachineMismatch, "")

	position := raftyard.Position{Index: 100, Term: 3}
	node, calls := startEngines(t, configs(t, 1)[0], behaviour{hasData: true, durable: position})
	check(node.Group(1).Adopt(ctx, alone, position))
	calls.await(t, "opened {100 3} [{1 1 0}]")
}

// fsyncingEngine fsyncs when it applies the command "fsync", and cannot report its position after the command "fail".
type fsyncingEngine struct {
	raftyard.EngineDefaults
	durable raftyard.Position
	err     error
}

func (e *fsyncingEngine) Apply(commands []*raftyard.Command) error {
	for _, command := range commands {
		switch string(command.Data) {
		case "fsync":
			e.durable = command.Position
		case "fail":
			e.err = errors.New("the fsync has failed")
		}
	}
	return nil
}

func (e *fsyncingEngine) Durable() (raftyard.Position, error) { return e.durable, e.err }

func TestDurableLimitsTheCompactionAndIsCalledAfterEveryBatch(t *testing.T) {
	t.Parallel()
	config := configs(t, 1)[0]
	config.Options["apply_threads"] = "1"
	open := func(uint64) (raftyard.Engine, error) { return &fsyncingEngine{}, nil }
	node := closing(t, must(raftyard.OpenEngines(config, open)))
	behind, ahead := lead(t, node, 1), lead(t, node, 2)
	durable := must(behind.Propose(ctx, []byte("fsync"))).Index
	unsynced := must(behind.Propose(ctx, []byte("write"))).Index
	for range 5 {
		check(ahead.Compact(ctx, must(ahead.Propose(ctx, []byte("fsync"))).Index))
		read(t, behind)
		equal(t, behind.Compact(ctx, unsynced) != nil, true)
	}
	check(behind.Compact(ctx, durable))
	equal(t, must(behind.FirstIndex(ctx)), durable+1)

	equal(t, raftyard.IsOutcomeUnknown(errorOf(behind.Propose(ctx, []byte("fail")))), true)
	awaitFailure(t, behind, "the fsync has failed")
}

func TestAFailureOfDurableAfterABatchNamesThatMethod(t *testing.T) {
	t.Parallel()
	open := func(uint64) (raftyard.Engine, error) { return &fsyncingEngine{}, nil }
	group := lead(t, closing(t, must(raftyard.OpenEngines(configs(t, 1)[0], open))), 1)
	equal(t, raftyard.IsOutcomeUnknown(errorOf(group.Propose(ctx, []byte("fail")))), true)
	awaitFailure(t, group, "the fsync has failed")
	equal(t, must(group.Status(ctx)).Failure,
		"the callback apply has failed: its call of Durable has returned an error: the fsync has failed")
}
