package raftyard_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"raftyard"
)

// textStore concatenates each group's commands, and echoes them. A snapshot has two directories with half of the text each.
type textStore struct {
	raftyard.StoreDefaults
	calls   journal
	dir     string
	staging *raftyard.Staging
	groups  sync.Map
}

type storedText struct {
	position raftyard.Position
	text     string
}

func startStore(t *testing.T, config raftyard.Config) (*raftyard.Node, *textStore) {
	store := &textStore{dir: t.TempDir(), staging: must(raftyard.NewStaging(t.TempDir()))}
	return closing(t, must(raftyard.OpenStore(config, store))), store
}

func (s *textStore) get(group uint64) storedText {
	value, _ := s.groups.LoadOrStore(group, storedText{})
	return value.(storedText)
}

func (s *textStore) Apply(batches []*raftyard.Batch) error {
	slices.Reverse(batches)
	for _, batch := range batches {
		text := s.get(batch.Group).text
		for _, command := range batch.Commands {
			text, command.Response = text+string(command.Data), command.Data
		}
		if batch.Membership != nil {
			s.calls.note(string(batch.Membership.Context))
		}
		if strings.Contains(text, "fail") {
			batch.Err = errors.New("this group is corrupt")
		} else {
			s.groups.Store(batch.Group, storedText{batch.Position, text})
		}
	}
	return nil
}

func (s *textStore) Snapshot(group uint64) (raftyard.Source, error) {
	text := []byte(s.get(group).text)
	halves, sent := [][]byte{text[:len(text)/2], text[len(text)/2:]}, 0
	files := func() (string, bool, error) {
		dir := must(os.MkdirTemp(s.dir, ""))
		sent++
		return dir, sent < 2, os.WriteFile(filepath.Join(dir, fmt.Sprint(sent)), halves[sent-1], 0o600)
	}
	return raftyard.Source{Files: files, Header: []byte("halves"), OnAccepted: func([]byte) { s.calls.note("accepted") }}, nil
}

func (s *textStore) Restore(group uint64, header []byte) (raftyard.Sink, error) {
	finish := func(install *raftyard.Install) error {
		text := append(must(os.ReadFile(install.Dir+"/1")), must(os.ReadFile(install.Dir+"/2"))...)
		s.groups.Store(group, storedText{install.Position, string(text)})
		return nil
	}
	reusable, closed := filepath.Join(s.dir, "reusable"), func() { s.calls.note("received", string(header)) }
	sink := raftyard.Sink{Staging: s.staging, Reusable: []string{reusable}, Finish: finish, Close: closed}
	return sink, os.WriteFile(reusable, []byte("ab"), 0o600)
}

func (s *textStore) Checksum(group uint64) (raftyard.Source, error) {
	return raftyard.Source{Reader: strings.NewReader(s.get(group).text)}, nil
}

func (s *textStore) Open(group uint64) (raftyard.Position, error) { return s.get(group).position, nil }
func (s *textStore) Read(group uint64, _ []byte) ([]byte, error) {
	return []byte(s.get(group).text), nil
}
func (s *textStore) Sync() error                         { s.calls.note("synced"); return nil }
func (s *textStore) Destroy(group uint64) error          { s.groups.Delete(group); return nil }
func (s *textStore) OnLeaderChange(group, leader uint64) { s.calls.note(leader, "leads", group) }

func TestAStoreRespondsToEachGroupAndCanFailOne(t *testing.T) {
	t.Parallel()
	node, store := startStore(t, configs(t, 1)[0])
	groups, results := []raftyard.Group{lead(t, node, 1), lead(t, node, 2), lead(t, node, 3)}, make(chan error, 200)
	check(groups[2].ProposeAsync([]byte("fail"), nil))
	for i := 0; i < cap(results); i++ {
		command := strings.Repeat(fmt.Sprint(i), i%3)
		check(groups[i%2].ProposeAsync([]byte(command), func(result raftyard.Result, err error) {
			results <- errors.Join(err, unless(string(result.Data) == command, result))
		}))
	}
	for i := 0; i < cap(results); i++ {
		equal(t, <-results, nil)
	}
	awaitFailure(t, groups[2], "this group is corrupt")
	store.calls.await(t, "1 leads 2")

	before := read(t, groups[1])
	check(errors.Join(groups[1].Close(ctx), groups[1].Restart(ctx)))
	equal(t, read(t, groups[1]), before)
	check(groups[1].RemoveEvenIfMember(ctx))
	equal(t, store.get(2), storedText{})
}

func TestAStoreSendsItsSnapshotAsFiles(t *testing.T) {
	t.Parallel()
	all := configs(t, 2)
	first, sender := startStore(t, all[0])
	second, receiver := startStore(t, all[1])
	leader := lead(t, first, 4)
	must(leader.Propose(ctx, []byte("abcd")))
	addLearner(t, leader, second.Group(4))
	receiver.calls.await(t, "received halves")
	equal(t, read(t, second.Group(4)), "abcd")
	for _, call := range []string{"synced", "welcome", "accepted"} {
		sender.calls.await(t, call)
	}
	awaitEqualChecksums(t, func() (raftyard.Comparison, error) { return leader.Verify(ctx, 10*time.Second) })
}
