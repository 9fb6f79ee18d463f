package raftyard

import "testing"

func TestAnOversizedBufferIsNotKeptForTheNextBatch(t *testing.T) {
	oversized := make([]byte, 0, idleBufferBytesMax+1)
	// With the race detector, a pool drops some of its values at random.
	for range 20 {
		for _, buffers := range []*applyBuffers{{data: oversized}, {responses: oversized}} {
			buffers.finish(nil)
			if (call{}).takeBuffers(0, 0) == buffers {
				t.Fatal("the buffer was kept")
			}
		}
	}
}
