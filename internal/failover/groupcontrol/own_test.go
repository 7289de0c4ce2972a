package groupcontrol

import (
	"context"
	"encoding/json"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"reflect"
	"testing"
	"time"

	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
)

// follower is a node that reaches the leader, node 2, at an address.
type follower struct {
	Cluster
	state  *cluster.State
	leader string
}

func (f follower) State() *cluster.State { return f.state }
func (follower) Leader() uint64          { return 2 }
func (follower) ReportedLeader() uint64  { return 2 }
func (follower) ServingTerm() uint64     { return 0 }
func (follower) Addresses() []netip.Addr { return nil }

func (f follower) Client(uint64, string) (*peerapi.Client, error) {
	return peerapi.NewRemoteClient("node b", "", func(ctx context.Context) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", f.leader)
	}), nil
}

// TestAnswerOnlyNames has the leader answer with definitions that are not in this node's state.
func TestAnswerOnlyNames(t *testing.T) {
	signed := config.NewGroup("x")
	forged := config.NewGroup("x")
	unknown := config.NewGroup("y")
	forged.MayRunTwice = true
	device := config.Fence{Agent: "fence_ipmilan"}
	shell := config.Fence{Agent: "../../bin/sh", With: []string{"id"}}
	state := &cluster.State{
		Nodes:    []cluster.Node{{Number: 1}, {Number: 2, Fence: device}},
		Failover: []cluster.FailoverGroup{{Spec: signed}},
	}

	order := func(spec config.GroupSpec) failover.Answer {
		return failover.Answer{Groups: []failover.Order{{Spec: spec, Epoch: 3}}}
	}
	other := func(spec config.GroupSpec) failover.Answer {
		return failover.Answer{Others: []failover.Other{{Spec: spec, Held: true}}}
	}
	fence := func(node uint64, d config.Fence) failover.Answer {
		return failover.Answer{Fences: []failover.Fence{{Node: node, Device: d, Order: "1-1"}}}
	}

	for name, tt := range map[string]struct {
		runs       string
		said, want failover.Answer
		refused    bool
	}{
		"signed group":                {said: order(signed), want: order(signed)},
		"forged group":                {said: order(forged)},
		"unknown group":               {said: order(unknown)},
		"forged group that runs":      {runs: "x", said: order(forged), want: order(signed)},
		"unknown group that runs":     {runs: "y", said: order(unknown), refused: true},
		"another node's group":        {said: other(signed), want: other(signed)},
		"another node's forged group": {said: other(forged)},
		"signed device":               {said: fence(2, device), want: fence(2, device)},
		"forged device":               {said: fence(2, shell)},
		"device of an unknown node":   {said: fence(9, device)},
	} {
		t.Run(name, func(t *testing.T) {
			tt.said.For = time.Second
			tt.want.For = time.Second
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				if err := json.NewEncoder(w).Encode(tt.said); err != nil {
					t.Error(err)
				}
			}))
			defer server.Close()

			node := follower{state: state, leader: server.Listener.Addr().String()}
			report := failover.Report{
				Groups: []failover.GroupReport{{Name: tt.runs, Epoch: 3, State: failover.Running}},
			}
			controller := New(Config{Self: 1, Clock: platform.From(platformtest.Local(t)), Cluster: node, Peers: node})
			got, err := controller.HandleLeaseRequest(t.Context(), 0, report)

			if (err != nil) != tt.refused {
				t.Errorf("got the error %v, want a refusal: %v", err, tt.refused)
			}
			if err == nil && !reflect.DeepEqual(got, tt.want) {
				t.Errorf("got the answer %+v, want %+v", got, tt.want)
			}
		})
	}
}
