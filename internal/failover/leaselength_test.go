package failover

import (
	"testing"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

func TestLeaseIsFixedDuringUpgrade(t *testing.T) {
	for version, want := range map[uint32]int{clusterversion.Oldest: 0, clusterversion.AdaptiveTiming: 1} {
		var arbiter Arbiter
		arbiter.Begin(1, 0)
		if got := arbiter.PlanLease(&cluster.State{Version: version}, 0, config.MaxLease); len(got) != want {
			t.Errorf("version %d: got %d commands, want %d", version, len(got), want)
		}
	}
}

// TestKeptLeaseIsNoLongerThanGranted covers a node of a pair whose state still has a long lease.
func TestKeptLeaseIsNoLongerThanGranted(t *testing.T) {
	var holder LeaseHolder
	holder.HandleAnswer(0, Answer{For: 6 * time.Second, Groups: []Order{{Spec: config.NewGroup("x"), Epoch: 1}}})
	holder.KeepLeases(time.Second, 20*time.Second)
	if got, want := holder.LeaseEnd("x", 1), 7*time.Second; got != want {
		t.Errorf("the lease ends at %v, want %v", got, want)
	}
}
