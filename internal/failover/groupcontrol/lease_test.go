package groupcontrol

import (
	"slices"
	"testing"
	"testing/synctest"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
)

// leader is a cluster in which node 1 leads and holds group x. ServingTerm returns the terms in
// order, and then keeps returning the last one.
type leader struct {
	Cluster
	terms []uint64
}

func (l *leader) ServingTerm() uint64 {
	term := l.terms[0]
	if len(l.terms) > 1 {
		l.terms = l.terms[1:]
	}
	return term
}

func (*leader) State() *cluster.State {
	return &cluster.State{
		Nodes: []cluster.Node{
			{Number: 1, Name: "a", Role: cluster.RoleData},
			{Number: 2, Name: "b", Role: cluster.RoleData},
		},
		Failover: []cluster.FailoverGroup{{Spec: config.NewGroup("x"), Holder: 2, Epoch: 3}},
	}
}

// TestAnswerNeedsLease checks that no group lease is granted as the leader lease ends, because it
// could overlap one from the next leader.
func TestAnswerNeedsLease(t *testing.T) {
	for name, terms := range map[string][]uint64{
		"held":               {5},
		"none":               {0},
		"lost meanwhile":     {5, 0},
		"new term meanwhile": {5, 7},
	} {
		synctest.Test(t, func(t *testing.T) {
			controller := New(Config{
				Self:    1,
				Clock:   platform.From(platformtest.Local(t)),
				Cluster: &leader{terms: terms},
			})
			_, err := controller.HandleLeaseRequest(t.Context(), 2, failover.Report{Boot: "1"})
			if want := name == "held"; (err == nil) != want {
				t.Errorf("leader lease %q: got the error %v, want an answer: %v", name, err, want)
			}
		})
	}
}

// TestNewTermResetsArbiter checks that reports from an earlier term are discarded, because another
// leader may have granted leases since.
func TestNewTermResetsArbiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &leader{terms: []uint64{5}}
		controller := New(Config{Self: 1, Clock: platform.From(platformtest.Local(t)), Cluster: l})
		report := failover.Report{
			Boot:   "1",
			Groups: []failover.GroupReport{{Name: "x", Epoch: 3, State: failover.Running, Problem: "old"}},
		}
		if _, err := controller.HandleLeaseRequest(t.Context(), 2, report); err != nil {
			t.Fatal(err)
		}

		for _, tt := range []struct {
			term uint64
			want string
		}{{5, "old"}, {7, ""}} {
			l.terms = []uint64{tt.term}
			if got := controller.Status(l.State())[0].Problem; got != tt.want {
				t.Errorf("term %d: the problem is %q, want %q", tt.term, got, tt.want)
			}
		}
	})
}

// TestDeviceOfStandbyNode checks that a faulty fencing device is reported before its node holds the
// group.
func TestDeviceOfStandbyNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &leader{terms: []uint64{5}}
		controller := New(Config{Self: 1, Clock: platform.From(platformtest.Local(t)), Cluster: l})
		for node, report := range map[uint64]failover.Report{
			1: {Boot: "1"},
			2: {Boot: "2", Fences: []failover.FenceReport{{Node: 1, Problem: "no route to host"}}},
		} {
			if _, err := controller.HandleLeaseRequest(t.Context(), node, report); err != nil {
				t.Fatal(err)
			}
		}

		got := controller.Status(l.State())[0].UnfenceableNodes
		if want := []api.GroupFailure{{Node: "a", Why: "no route to host"}}; !slices.Equal(got, want) {
			t.Errorf("the nodes that cannot be fenced: got %+v, want %+v", got, want)
		}
	})
}
