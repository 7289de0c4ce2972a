package doctor

import (
	"context"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/pace"
)

// TestShortOfCPU checks that a starved node adds its shortage to delays, and only to delays.
func TestShortOfCPU(t *testing.T) {
	slow := func(context.Context, *host, *Config) []finding {
		time.Sleep(time.Second)
		return slices.Concat(
			evaluateSync([]time.Duration{time.Second}, disk{}),
			evaluatePeer(Peer{Name: "b"}, time.Second, nil),
			evaluatePeer(Peer{Name: "c"}, 0, context.DeadlineExceeded))
	}
	refused := func(context.Context, *host, *Config) []finding {
		return evaluatePeer(Peer{Name: "b"}, 0, syscall.ECONNREFUSED)
	}
	throttled := api.CPUUsage{Limit: 0.03, ThrottledPercent: 90}
	busy := api.CPUUsage{StalledPercent: 30, PressurePercent: 90}

	for _, tt := range []struct {
		name   string
		run    func(context.Context, *host, *Config) []finding
		cpu    api.CPUUsage
		stalls bool
		want   api.FindingStatus
		found  string
	}{
		{name: "calm", run: slow, want: api.FindingProblem, found: "b responds in 1s"},
		{name: "stalled", run: slow, stalls: true, want: api.FindingWarning, found: "CPU: it was stalled for 1s"},
		{name: "stalled before", run: slow, cpu: busy, want: api.FindingWarning, found: "stalled 30%"},
		{name: "throttled", run: slow, cpu: throttled, want: api.FindingProblem, found: "0.03 CPUs"},
		{name: "both", run: slow, cpu: throttled, stalls: true, want: api.FindingWarning, found: "0.03 CPUs"},
		{name: "dead peer, throttled", run: slow, cpu: throttled, want: api.FindingProblem, found: "c is not resp"},
		{name: "dead peer, stalled", run: slow, stalls: true, want: api.FindingWarning, found: "c is not resp"},
		{name: "refused", run: refused, cpu: throttled, want: api.FindingProblem, found: "b refuses"},
		{name: "quota", run: checkCPU, cpu: throttled, want: api.FindingWarning, found: "short of CPU"},
		{name: "busy host", run: checkCPU, cpu: busy, want: api.FindingOK, found: "stalled 30%"},
	} {
		synctest.Test(t, func(t *testing.T) {
			meter := new(pace.Meter)
			if tt.stalls {
				meter.Ticked(time.Now(), pace.Timing{}) // the next tick never comes
			}
			cfg := &Config{Resources: &api.ResourceStatus{CPU: tt.cpu}}

			got := check{run: tt.run}.result(pace.With(t.Context(), meter), &host{checkTimeout: Limit}, cfg)
			if got.Status != tt.want || !strings.Contains(got.Found, tt.found) {
				t.Errorf("%s: got %s (%s), want %s with %q", tt.name, got.Status, got.Found, tt.want, tt.found)
			}
		})
	}
}
