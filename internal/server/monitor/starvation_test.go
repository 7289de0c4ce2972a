package monitor

import (
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/server/placement"
)

func TestStarvation(t *testing.T) {
	const ms = time.Millisecond
	for _, tt := range []struct {
		name       string
		run, stall time.Duration
		times      int
		want       placement.Reasons
	}{
		{"one long pause", time.Second, time.Minute, 1, 0},
		{"rare pauses", time.Minute, time.Second, 100, 0},
		{"a busy machine", time.Second, 40 * ms, 100, 0},
		{"repeated pauses", 2 * time.Second, time.Second, 2, placement.Starved},
		{"an hour of throttling", 10 * ms, 90 * ms, 36_000, placement.Starved},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var s starvation
			now := time.Unix(1e9, 0)
			stalled := time.Hour // before the volume was opened
			s.update(now, stalled)
			for range tt.times {
				now = now.Add(tt.run + tt.stall)
				stalled += tt.stall
				s.update(now, stalled)
			}

			if got := s.update(now.Add(5*time.Second), stalled); got != tt.want {
				t.Errorf("5s later: got the obstacles %b, want %b", got, tt.want)
			}
			if got := s.update(now.Add(20*time.Second), stalled); got != 0 {
				t.Errorf("20s later: got the obstacles %b, want none", got)
			}
		})
	}
}

// TestBlameEnds checks that only a present obstacle remains a fault.
func TestBlameEnds(t *testing.T) {
	for _, tt := range []struct {
		name           string
		obstacles      placement.Reasons
		atFirst, later int // the number of faults
		hindered       bool
	}{
		{"stalled", placement.Stalled, 1, 0, true},
		{"shunned", placement.Shunned, 1, 0, true},
		{"shunned and isolated", placement.Shunned | placement.Isolated, 1, 1, true},
		{"starved", placement.Starved, 0, 0, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				server := runMonitor(t, "127.0.0.1:2049")
				server.set(func(f *facts) { f.past = tt.obstacles })
				if got := server.Faults(); len(got) != tt.atFirst {
					t.Errorf("at first: got the faults %+v, want %d", got, tt.atFirst)
				}

				time.Sleep(blameTime)
				if got := server.Faults(); len(got) != tt.later || server.Hindered() != tt.hindered {
					t.Errorf("later: got the faults %+v, hindered: %v; want %d, %v",
						got, server.Hindered(), tt.later, tt.hindered)
				}
			})
		})
	}
}
