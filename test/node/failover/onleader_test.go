package failover

import (
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/test/nodetest"
)

// TestOnLeader sends a leader-only request right after the old leader is lost. The caller must not
// need to retry.
func TestOnLeader(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		leader := c.Leader()
		asked := c.Other(leader)

		c.MustStop(leader)
		health, err := asked.API().Health(c.Context(), "v")
		if err != nil || health.Complete == 0 {
			t.Errorf("Health: got %+v, %v, want Complete above 0", health, err)
		}

		// If there is no leader, the request fails after a while.
		for _, n := range c.Nodes {
			if n != asked && n.Running() {
				c.MustStop(n)
			}
		}
		nodetest.Await(t, func() bool {
			_, v, err := c.View(asked)
			return err == nil && v.Leader == ""
		}, func() string { return "the last node still knows of a leader" })

		_, err = asked.API().Health(c.Context(), "v")
		var refusal *api.Error
		unavailable := errors.As(err, &refusal) && refusal.Status == http.StatusServiceUnavailable
		if !unavailable || !strings.Contains(refusal.Message, "has no leader") {
			t.Errorf("Health without a leader: got %v, want status 503 and \"has no leader\"", err)
		}
	})
}

// TestFrozenLeader sends requests to a leader that has fallen silent without closing its
// connections, through a follower and through a node that has no copy.
func TestFrozenLeader(t *testing.T) {
	for name, hasCopy := range map[string]bool{"follower": true, "outsider": false} {
		t.Run(name, func(t *testing.T) { nodetest.Run(t, func(t *testing.T) { testFrozenLeader(t, hasCopy) }) })
	}
}

func testFrozenLeader(t *testing.T, hasCopy bool) {
	c := nodetest.NewWithVolume(t, nodetest.Options{})
	c.AwaitInSync(3)
	outsider := c.NewNode("d")
	c.Join(outsider, cluster.RoleData, "")
	nodetest.Await(t, func() bool {
		_, err := outsider.API().Exports(c.Context(), "v")
		return err == nil
	}, func() string { return "the new node does not know the volume" })

	for _, tt := range []struct {
		op      *api.Operation
		options any
		repeats bool
	}{
		{api.OpLocks.Operation, api.None{}, true},
		{api.OpCheck.Operation, api.None{}, true},
		{api.OpHealth.Operation, api.None{}, true},
		{api.OpCreateSnapshot.Operation, api.SnapshotRequest{Name: "s"}, true},
		{api.OpMoveVolume.Operation, api.MoveRequest{}, false},
		{api.OpRelease.Operation, api.ReleaseRequest{Client: "ws1"}, false},
	} {
		leader := c.Leader()
		asked := outsider
		limit := 8 * time.Second
		if hasCopy {
			asked = c.Other(leader)
		}

		// This is sooner than TCP would notice. A check also waits for the silent copy.
		if hasCopy && tt.repeats {
			limit = 2 * time.Second
			if tt.op == api.OpCheck.Operation {
				limit += 3 * time.Second
			}
		}

		_, err := asked.API().Locks(c.Context(), "v") // leaves a connection to the leader
		c.Must(err)
		thaw := c.Isolate(leader)
		began := time.Now()
		err = asked.API().Conn.Call(c.Context(), tt.op, "v", tt.options, new(any))

		ok := err == nil
		want := "success"
		if !tt.repeats {
			// An outsider may learn of the successor before it has sent anything.
			uncertain := err != nil && strings.Contains(err.Error(), "not known whether")
			answered := err == nil || api.HTTPStatus(err) == http.StatusNotFound
			ok = uncertain || (!hasCopy && answered)
			want = "an unknown outcome (or, at an outsider, the successor's answer)"
		}
		if took := time.Since(began); !ok || took > limit {
			t.Errorf("%s: got %v after %v, want %s within %v", tt.op.Pattern, err, took, want, limit)
		}

		// A leader that returned sooner would make the next failover take longer.
		time.Sleep(config.MaxLease + time.Second - time.Since(began))
		thaw()
		c.AwaitInSync(3)
	}
}
