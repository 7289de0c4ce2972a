package cluster

import (
	"testing"
	"time"
)

// TestConcurrentLocks checks that a request for a short lock cannot undo a longer one, and that the
// volume's leader can.
func TestConcurrentLocks(t *testing.T) {
	b := newBench(t)
	id := uint32(b.must(Command{AddVolume: &AddVolume{Spec: spec("v", "10.0.0.50/24")}}).Number)
	short := b.now.Add(time.Hour)
	long := b.now.Add(2 * time.Hour)

	for _, tt := range []struct {
		set  SetLock
		want time.Time
	}{
		{SetLock{Volume: id, Until: long, Extend: true}, long},
		{SetLock{Volume: id, Until: short, Extend: true}, long},
		{SetLock{Volume: id, Until: short}, short},
	} {
		b.must(Command{SetLock: &tt.set})
		if got := b.m.State().Volume("v").LockedUntil; !got.Equal(tt.want) {
			t.Errorf("after %+v: locked until %v, want %v", tt.set, got, tt.want)
		}
	}
}
