package pair

import (
	"testing"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/raft/core"
)

// TestPausedNodeFences has a node whose peer is dead, and whose own pauses have lengthened the
// lease. It must discount only pauses that are long compared to the silence that it waits for.
func TestPausedNodeFences(t *testing.T) {
	for pause, want := range map[time.Duration]bool{2500 * time.Millisecond: true, 8 * time.Second: false} {
		member := staticMember{status: core.PairStatus{State: core.PairReady, SilentFor: time.Hour}}
		view := &View{
			Device:      config.Fence{Agent: "fence_x"},
			FencesFirst: true,
			GroupLease:  20 * time.Second,
			Members:     map[uint32]Member{cluster.OwnGroup: member},
		}

		node := New("a", 0)
		var order Order
		for ; view.Now < time.Minute; view.Now += pause {
			order, _ = node.HandleReport(view, Report{})
		}
		if got := order.Fence != ""; got != want {
			t.Errorf("with pauses of %v, the node fences: %t, want %t", pause, got, want)
		}
	}
}
