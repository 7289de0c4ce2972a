//go:build !race

package volumeserver

import (
	"bytes"
	"runtime"
	"runtime/metrics"
	"testing"
)

func goroutinesCreated() uint64 {
	samples := []metrics.Sample{{Name: "/sched/goroutines-created:goroutines"}}
	metrics.Read(samples)
	return samples[0].Value.Uint64()
}

// TestCostOfWarmRead counts what a read costs from the socket to the disk store and back.
func TestCostOfWarmRead(t *testing.T) {
	// With more processors, the sizes of the batches would depend on timing.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))

	const batches, maxAllocs = 50, 8
	for _, version := range []string{"3", "4.1"} {
		withReadRig(t, version, testReadBytes, func(t *testing.T, rig *readRig) {
			sent := 0
			for _, depth := range []int{1, testDepth} {
				calls := bytes.Repeat(rig.call, depth)
				send := func() {
					rig.send(calls)
					sent += depth
				}
				send()

				rig.socket.writes.Store(0)
				before := goroutinesCreated()
				allocs := testing.AllocsPerRun(batches-1, send) / float64(depth) // it adds one run
				started := goroutinesCreated() - before
				writes := rig.socket.writes.Load()
				rig.expectReplies(sent)

				t.Logf("NFSv%s, %d batches of %d: %.1f allocations for each read, %d goroutines, %d writes",
					version, batches, depth, allocs, started, writes)
				if allocs > maxAllocs {
					t.Errorf("a read takes %.1f allocations, want at most %d", allocs, maxAllocs)
				}
				// If a worker is preempted, another one takes over, and the batch leaves in parts.
				if started > testDepth {
					t.Errorf("%d goroutines were started, want the workers to be reused", started)
				}
				if writes >= 2*batches {
					t.Errorf("%d batches took %d writes, want about one each", batches, writes)
				}
			}
		})
	}
}
