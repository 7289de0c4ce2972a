package clustergroup

import (
	"strings"
	"testing"
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/raft/core"
)

// TestTiming checks that a Raft group accepts every timing with which a cluster can be created.
func TestTiming(t *testing.T) {
	taken := 0
	for _, tick := range []time.Duration{time.Millisecond, 20 * time.Millisecond, time.Second} {
		for election := range 14 {
			for _, lease := range []int{0, 3, 40, 60, 65, 100, 180, 199, 5000} {
				for _, drift := range []int{0, 1, 30, 1000} {
					timing := config.Timing{
						Tick:     config.Duration(tick),
						Election: election,
						Lease:    config.Duration(lease) * config.Duration(time.Millisecond),
						Drift:    config.Duration(drift) * config.Duration(time.Millisecond),
					}
					timing.Complete()
					if timing.Validate() != nil {
						continue
					}
					taken++

					// The timing is validated before the members.
					_, err := core.New(0, core.Config{ID: 9, Peers: []uint64{1}, Timing: Timing(timing)})
					if err == nil || !strings.Contains(err.Error(), "not among the initial members") {
						t.Errorf("%+v: got %v, want only the error about the initial members", timing, err)
					}
				}
			}
		}
	}

	if taken < 10 {
		t.Errorf("%d timings were valid, want at least 10", taken)
	}
}
