package failover

import (
	"slices"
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

// TestLeaseOfStarvedHolder follows a holder that reports starvation once, and then dies.
func TestLeaseOfStarvedHolder(t *testing.T) {
	for name, tt := range map[string]struct {
		fence       config.Fence
		first, last time.Duration
	}{
		"no pair": {first: 18 * time.Second, last: 6 * time.Second},
		"pair":    {fence: config.Fence{Agent: "fence_x"}, first: 12 * time.Second, last: 8 * time.Second},
	} {
		state := &cluster.State{
			Version: clusterversion.AdaptiveTiming,
			Nodes: []cluster.Node{
				{Number: 1, Name: "a", Role: cluster.RoleData, Fence: tt.fence},
				{Number: 2, Name: "b", Role: cluster.RoleData, Fence: tt.fence},
			},
			Failover:   []cluster.FailoverGroup{{Spec: config.NewGroup("x"), Holder: 2, Epoch: 1}},
			GroupLease: cluster.GroupLease{Length: 10 * time.Second},
		}
		var arbiter Arbiter
		arbiter.Begin(1, 0)
		arbiter.HandleRequest(state, 2, 0, Report{Boot: "1", ElectionTimeout: 3 * time.Second})

		var planned []time.Duration
		for now := time.Duration(0); now < 15*time.Second; now += time.Second {
			for _, cmd := range arbiter.PlanLease(state, now, 0 /* electionTimeout */) {
				planned = append(planned, cmd.SetGroupLease.Length)
			}
		}
		planned = slices.Compact(planned)
		if want := []time.Duration{tt.first, tt.last}; !slices.Equal(planned, want) {
			t.Errorf("%s: the planned leases are %v, want %v", name, planned, want)
		}
	}
}

// TestFormerLeaseAfterStall checks that a stall keeps a former lease in force only with two nodes.
func TestFormerLeaseAfterStall(t *testing.T) {
	for nodes, want := range map[int]int{2: 0, 3: 1} {
		state := &cluster.State{
			Version:    clusterversion.AdaptiveTiming,
			Nodes:      make([]cluster.Node, nodes),
			Failover:   []cluster.FailoverGroup{{Spec: config.NewGroup("x"), Holder: 2, Epoch: 1}},
			GroupLease: cluster.GroupLease{Length: 6 * time.Second, Former: 20 * time.Second},
		}
		var arbiter Arbiter
		arbiter.Begin(1, 0)
		if got := arbiter.PlanLease(state, time.Hour, 0 /* electionTimeout */); len(got) != want {
			t.Errorf("%d nodes: got %d commands, want %d", nodes, len(got), want)
		}
	}
}
