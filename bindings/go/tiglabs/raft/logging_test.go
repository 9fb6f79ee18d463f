//go:build cgo && linux

package raft

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"

	"raftyard"
	"raftyard/tiglabs/raft/logger"
)

// recorder keeps the errors and the informational lines of all tests that run at the same time.
type recorder struct {
	logger.Logger
	mu    sync.Mutex
	lines []string
}

func (r *recorder) IsEnableInfo() bool               { return true }
func (r *recorder) Info(format string, args ...any)  { r.add("INFO " + fmt.Sprintf(format, args...)) }
func (r *recorder) Error(format string, args ...any) { r.add("ERROR " + fmt.Sprintf(format, args...)) }

func (r *recorder) add(line string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lines = append(r.lines, line)
}

// levelOfFailure returns the level at which the library has reported a failed callback of a raft, or "".
func (r *recorder) levelOfFailure(id uint64) string {
	r.mu.Lock()
	defer r.mu.Unlock()

	for _, line := range r.lines {
		words := strings.Fields(line)
		if slices.Contains(words, fmt.Sprint("group=", id)) && strings.Contains(line, "has failed: ") {
			return words[0]
		}
	}
	return ""
}

func TestEntryThatArrivesDuringStopIsNotLoggedAsAnError(t *testing.T) {
	c := newCluster(t, 1, 1, calm, smallSegments)
	n := c.nodes[0]
	lines := &recorder{Logger: testLogger()}
	logger.SetLogger(lines)
	defer logger.SetLogger(lines.Logger)

	// No other test uses these ids.
	const command, change, broken = 9001, 9002, 9003
	h := n.host.(*host)
	for _, id := range []uint64{command, change} {
		c.must(n.CreateRaft(soleMember(id, &journal{})))
		c.submitOther(id, "a")

		// Stop sets this flag before it closes the log.
		h.replica(id).proposals.isStopped.Store(true)
	}

	// Both requests fail.
	h.replica(command).group.Propose(h.ctx, encodeCommand([]byte("b")))
	addition := raftyard.Change{Kind: raftyard.ChangeAddLearner, Node: 2}
	h.replica(change).group.ChangeMembers(h.ctx, raftyard.MembershipChange{Changes: []raftyard.Change{addition}})

	slog.New(logHandler{}).Error("the group failed", "group", broken, "reason", "apply has failed: the disk is gone")

	for id, level := range map[uint64]string{command: "INFO", change: "INFO", broken: "ERROR"} {
		c.until(func() bool { return lines.levelOfFailure(id) != "" })
		c.equal([]any{id, lines.levelOfFailure(id)}, []any{id, level})
	}
}
