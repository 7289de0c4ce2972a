package paircontrol

import (
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover/pair"
)

// twoNodes is a pair whose nodes both have a fencing device.
type twoNodes struct{}

func (twoNodes) Leader() uint64 { return 1 }

func (twoNodes) State() *cluster.State {
	device := config.Fence{Agent: "fence_test"}
	return &cluster.State{
		Version: clusterversion.Newest,
		Nodes: []cluster.Node{
			{Number: 1, Role: cluster.RoleData, Fence: device},
			{Number: 2, Role: cluster.RoleData, Fence: device},
		},
	}
}

// TestDecisionHangs checks that a node whose members do not respond stops if the other node could
// continue.
func TestDecisionHangs(t *testing.T) {
	for _, fit := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			failed := make(chan error, 1)
			c := New(Config{
				Self:     1,
				Clock:    newClock(),
				Cluster:  twoNodes{},
				Members:  func() map[uint32]pair.Member { return nil },
				Unusable: func() []uint32 { return nil },
				Mute:     func() {},
				Fail:     func(err error) { failed <- err },
			})

			c.decide(func(v *pair.View) pair.Reason { return c.node.HandleResponse(v, v.Now, pair.Response{Fit: fit}) })
			c.decide(func(*pair.View) pair.Reason {
				time.Sleep(time.Minute)
				return 0
			})

			if ended := len(failed) > 0; ended != fit {
				t.Errorf("the partner is fit: %v; this node has stopped: %v, want %v", fit, ended, fit)
			}
		})
	}
}
