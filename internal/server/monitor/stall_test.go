package monitor

import (
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/pace"
	"holdfast/internal/server/placement"
)

// TestStalledObserver checks that a leader blames neither its disk nor its address for its own
// stall, and that it judges them again afterward.
func TestStalledObserver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := runMonitor(t, "127.0.0.1:2049")
		slowDisk := func() bool { return server.Obstacles()&placement.SlowDisk != 0 }
		server.set(func(f *facts) { f.serving = true })
		time.Sleep(settleTime)

		server.meter.Ticked(time.Now(), pace.Timing{})
		time.Sleep(time.Second)
		server.set(func(f *facts) { f.takes = DiskSlow })
		if server.Observation().Settled {
			t.Error("unanswered probes of the address count against a stalled leader")
		}

		server.meter.Ticked(time.Time{}, pace.Timing{})
		time.Sleep(time.Minute)
		if slowDisk() {
			t.Error("the disk counts as slow because of writes during a stall")
		}

		for range latencyMemory {
			server.set(func(f *facts) { f.takes += time.Millisecond })
		}
		if settled := server.Observation().Settled; !slowDisk() || !settled {
			t.Errorf("after more slow writes: slow disk: %t, settled: %t; want both", slowDisk(), settled)
		}
	})
}
