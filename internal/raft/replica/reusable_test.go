package replica

import (
	"bytes"
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/buffers"
	"holdfast/internal/raft/core"
)

// TestReusableEntries overwrites the buffers that replicas release, while leadership moves and
// members stop and restart. If a replica still used such a buffer, the replicas would diverge and
// the race detector would report it.
func TestReusableEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reused [4]atomic.Int64
		c := newCluster(t, 3, func(cfg *Config) {
			id := cfg.ID.Node()
			cfg.Reuse = func(data []byte) {
				data = data[:cap(data)]
				copy(data, bytes.Repeat([]byte{byte(id)}, len(data)))
				reused[id].Add(1)
				buffers.Put(data)
			}
		})
		const size, stream = buffers.MinBytes + 100, 3 * core.TakeoverEntries
		for range stream {
			c.mustDo(c.leader(), size)
		}
		c.agree()
		for _, n := range c.all() {
			if reused[n.id].Load() == 0 {
				t.Errorf("node %d gives nothing back", n.id)
			}
		}
		for round := range uint64(3) {
			var writers sync.WaitGroup
			l := c.leader()
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			for range 4 {
				writers.Go(func() {
					for l.do(ctx, size) == nil {
					}
				})
			}
			for range stream {
				c.mustDo(l, size)
			}
			away := c.stop((l.id+round)%3 + 1) // in the last round this is the leader
			cancel()
			writers.Wait()
			c.mustDo(c.leader(), size)
			c.start(away.id, nil, away.sm)
			c.agree()
		}
	})
}
