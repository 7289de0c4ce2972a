package paircontrol

import (
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover/pair"
	"holdfast/internal/raft/core"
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

// idleMember is a member that only reports its status.
type idleMember struct{ pair.Member }

func (idleMember) PairStatus() core.PairStatus { return core.PairStatus{} }
func (idleMember) RevokeVouchers()             {}

// TestDecisionHangs checks that a node whose members do not respond stops if the other node could
// continue.
func TestDecisionHangs(t *testing.T) {
	for _, tt := range []struct {
		name     string
		response pair.Response
		stops    bool
	}{
		{"the other node is not fit", pair.Response{}, false},
		{"it is fit", pair.Response{Fit: true}, true},
		{"it lacks one of this node's copies", pair.Response{Fit: true, Unusable: []uint32{1}}, true},
		{"it lacks most of them", pair.Response{Fit: true, Unusable: []uint32{1, 2}}, false},
		{"it lacks copies that this node lacks too", pair.Response{Fit: true, Unusable: []uint32{3, 4}}, true},
	} {
		members := map[uint32]pair.Member{cluster.OwnGroup: idleMember{}, 1: idleMember{}, 2: idleMember{}}
		synctest.Test(t, func(t *testing.T) {
			failed := make(chan error, 1)
			c := New(Config{
				Self:     1,
				Clock:    newClock(),
				Cluster:  twoNodes{},
				Members:  func() map[uint32]pair.Member { return members },
				Unusable: func() []uint32 { return nil },
				Mute:     func() {},
				Fail:     func(err error) { failed <- err },
			})

			c.decide(func(v *pair.View) pair.Reason { return c.node.HandleResponse(v, v.Now, tt.response) })
			c.decide(func(*pair.View) pair.Reason {
				time.Sleep(time.Minute)
				return 0
			})

			if stopped := len(failed) > 0; stopped != tt.stops {
				t.Errorf("%s: this node has stopped: %v, want %v", tt.name, stopped, tt.stops)
			}
		})
	}
}
