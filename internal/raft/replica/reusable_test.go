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
		group := newCluster(t, 3, func(cfg *Config) {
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
			group.mustDo(group.leader(), size)
		}
		group.agree()
		for _, node := range group.all() {
			if reused[node.id].Load() == 0 {
				t.Errorf("node %d has released no buffer for reuse", node.id)
			}
		}

		for round := range uint64(3) {
			var writers sync.WaitGroup
			leader := group.leader()
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			for range 4 {
				writers.Go(func() {
					for {
						if err := leader.do(ctx, size); err != nil {
							return
						}
					}
				})
			}
			for range stream {
				group.mustDo(leader, size)
			}

			away := group.stop((leader.id+round)%3 + 1) // in the last round this is the leader
			cancel()
			writers.Wait()
			group.mustDo(group.leader(), size)
			group.start(away.id, nil, away.sm)
			group.agree()
		}
	})
}
