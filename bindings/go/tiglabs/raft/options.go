//go:build cgo && linux

package raft

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"runtime"
	"sync"
	"time"

	"raftyard"
	"raftyard/tiglabs/raft/logger"
)

// electionTimeout is the unit of all timeouts that depend on the Config.
func (c *Config) electionTimeout() time.Duration {
	return time.Duration(c.ElectionTick) * c.TickInterval
}

// nodeOptions translates the Config. The limits are above those at which Submit blocks.
func (c *Config) nodeOptions() (raftyard.Options, error) {
	text := func(duration time.Duration) string { return fmt.Sprint(duration.Microseconds(), "us") }
	unit := c.electionTimeout()
	shortest := unit
	if c.LeaseCheck {
		shortest += unit
	}
	// The heartbeat interval also bounds what a replay after a crash omits.
	heartbeat := min(time.Duration(c.HeartbeatTick)*c.TickInterval, unit/8, 100*time.Millisecond)
	options := raftyard.Options{
		"election_timeout_min":        text(shortest),
		"election_timeout_max":        text(shortest + unit),
		"heartbeat_interval":          text(heartbeat),
		"leases":                      fmt.Sprint(c.LeaseCheck),
		"append_bytes_max":            fmt.Sprint(c.MaxSizePerMsg),
		"inflight_appends_max":        fmt.Sprint(c.MaxInflightMsgs),
		"snapshots_max":               fmt.Sprint(c.MaxSnapConcurrency),
		"snapshot_transfers_max":      fmt.Sprint(c.MaxSnapConcurrency),
		"mailbox_max":                 fmt.Sprint(2 * nodeCommandsMax),
		"proposals_max":               fmt.Sprint(2 * nodeCommandsMax),
		"mailbox_bytes_max":           fmt.Sprint(2 * nodeBytesMax),
		"uncommitted_bytes_max":       fmt.Sprint(4 * raftBytesMax),
		"entry_bytes_max":             fmt.Sprint(commandBytesMax + envelopeBytes),
		"proposal_timeout":            "24h",
		"snapshot_timeout":            "1m",
		"engine_close_timeout":        text(stopTimeout),
		"leader_handovers_per_second": "0",
		"apply_threads":               fmt.Sprint(max(4, runtime.GOMAXPROCS(0))),
		"apply_threads_max":           "4096",
		"engine_stall_timeout":        "1m",
		"pin":                         "false",
	}
	maps.Copy(options, c.Options)
	for _, name := range []string{"start_closed", "replay_on_open", "external_listener"} {
		if _, isSet := options[name]; isSet {
			return nil, fmt.Errorf("raft: CreateRaft depends on the option %s; remove it from Config.Options", name)
		}
		options[name] = "true"
	}
	return options, nil
}

// forwardLog sends the library's lines to the package logger.
var forwardLog = sync.OnceValue(func() error { return raftyard.SetLogger(slog.New(logHandler{})) })

type logHandler struct{}

func (logHandler) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelInfo }
func (h logHandler) WithAttrs([]slog.Attr) slog.Handler             { return h }
func (h logHandler) WithGroup(string) slog.Handler                  { return h }

func (logHandler) Handle(_ context.Context, line slog.Record) error {
	text := line.Message
	line.Attrs(func(attribute slog.Attr) bool {
		text += " " + attribute.String()
		return true
	})

	switch {
	case line.Level >= slog.LevelError:
		logger.Error("%s", text)
	case line.Level >= slog.LevelWarn && logger.IsEnableWarn():
		logger.Warn("%s", text)
	case logger.IsEnableInfo():
		logger.Info("%s", text)
	}
	return nil
}
