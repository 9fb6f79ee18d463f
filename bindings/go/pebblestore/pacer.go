package pebblestore

import (
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble"
)

const (
	// A paced compaction rests after each step of its reads, which limits it to about 32 MiB per second.
	compactionStepBytes = 256 << 10
	compactionRest      = 6 * time.Millisecond
	// Compactions lag if this much work is pending, or if level 0 has this share of L0StopWritesThreshold.
	laggingDebtBytes     = 1 << 30
	laggingSublevelShare = 0.125
)

// A pacer slows down compactions unless they lag. Their bursts would delay the fsyncs of the Raft log.
type pacer struct {
	isEnabled atomic.Bool
	readBytes atomic.Int64
}

func (p *pacer) review(metrics *pebble.Metrics, settings *pebble.Options) {
	sublevelShare := float64(metrics.Levels[0].Sublevels) / float64(settings.L0StopWritesThreshold)

	p.isEnabled.Store(sublevelShare < laggingSublevelShare && metrics.Compact.EstimatedDebt < laggingDebtBytes)
}

// restAfter returns how long a compaction rests after a read.
func (p *pacer) restAfter(bytes int64) time.Duration {
	if !p.isEnabled.Load() {
		return 0
	}

	total := p.readBytes.Add(bytes)
	steps := total/compactionStepBytes - (total-bytes)/compactionStepBytes
	return time.Duration(steps) * compactionRest
}
