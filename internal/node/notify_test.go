package node_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/test/nodetest"
)

// inbox receives a cluster's notifications.
type inbox struct {
	t   testing.TB
	mu  sync.Mutex
	got []api.Notification
}

// newInbox adds a webhook to the cluster, and waits until all nodes know it.
func (c *testCluster) newInbox() *inbox {
	in := &inbox{t: c.T}
	ln, err := platform.Listen(c.Context(), "tcp", c.Network+".200:80")
	c.Must(err)
	hook := &httptest.Server{Listener: ln, Config: &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var m api.Notification
		if err := json.NewDecoder(r.Body).Decode(&m); err != nil {
			c.T.Error(err)
		}
		c.T.Log(m.Text)
		in.mu.Lock()
		defer in.mu.Unlock()
		in.got = append(in.got, m)
	})}}
	hook.Start()
	c.T.Cleanup(hook.Close)
	file := filepath.Join(c.Dir, "notify", "url")
	if err := errors.Join(os.Mkdir(filepath.Dir(file), 0o700), os.WriteFile(file, []byte(hook.URL), 0o600)); err != nil {
		c.T.Fatal(err)
	}
	cfg, err := c.Nodes[0].API().Config(c.Context())
	if err != nil {
		c.T.Fatal(err)
	}
	cfg.Spec.Notify = []config.Channel{{Name: "hook", Webhook: config.Webhook{URLFile: file}}}
	r := c.MustDo(cluster.Command{ApplySpec: &cluster.ApplySpec{Base: cfg.Revision, Spec: cfg.Spec}})
	for _, n := range c.Nodes {
		c.awaitReport(n, func(s *api.Status) bool { return s.Revision >= r.Revision })
	}
	return in
}

func (in *inbox) count(is func(m *api.Notification) bool) (n int) {
	in.mu.Lock()
	defer in.mu.Unlock()
	for i := range in.got {
		if is(&in.got[i]) {
			n++
		}
	}
	return n
}

// expect waits until the beginning and the end of an alert have been sent so many times.
func (in *inbox) expect(code, node string, begun, ended int) {
	in.t.Helper()
	is := func(a api.Alert) bool { return a.Code == code && a.Node == node }
	var b, e int
	nodetest.Await(in.t, func() bool {
		b = in.count(func(m *api.Notification) bool { return slices.ContainsFunc(m.Begun, is) })
		e = in.count(func(m *api.Notification) bool { return slices.ContainsFunc(m.Ended, is) })
		return b == begun && e == ended
	}, func() string { return fmt.Sprintf("%s on %q began %d times and ended %d times", code, node, b, e) })
}

// TestNotifications kills the cluster's leader and then a second node, and restarts both.
func TestNotifications(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{}).startAll()
		var first *nodetest.Node
		c.awaitReport(c.Nodes[0], func(s *api.Status) bool {
			for _, n := range c.Nodes {
				if n.Name == s.ClusterLeader {
					first = n
				}
			}
			return first != nil && len(s.Quorum.Voters) == 3 && !s.Quorum.Changing
		})
		c.Transfer(first)
		in := c.newInbox()
		failedOver := func(m *api.Notification) bool {
			return slices.ContainsFunc(m.Failovers, func(f api.Failover) bool { return f.From == first.Name })
		}
		c.Kill(first)
		in.expect("node-silent", first.Name, 1, 0)
		// A sender that dies before the cluster has recorded its message causes a duplicate.
		for _, n := range c.Nodes {
			nodetest.Await(t, func() bool {
				s, err := n.API().State(c.Context())
				return n == first || (err == nil && len(s.Channels[0].Open) > 0 && s.Channels[0].Failover == s.NextReport && in.count(failedOver) > 0)
			}, func() string { return "the failover was not sent and recorded" })
		}
		second := c.Other(first)
		c.Kill(second)
		survivor := c.Other(first)
		in.expect("node-alone", survivor.Name, 1, 0)
		c.Start(first)
		c.Start(second)
		in.expect("node-alone", survivor.Name, 1, 1)
		in.expect("node-silent", first.Name, 1, 1)
		if n := in.count(failedOver); n != 1 {
			t.Errorf("the failover was sent %d times", n)
		}
	})
}

// TestNotificationsOfPair has the survivor of a pair report that it cannot continue.
func TestNotificationsOfPair(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, _ := newPair(t, true)
		a, b := c.Nodes[0], c.Nodes[1]
		c.awaitReport(b, noRisk)
		in := c.newInbox()
		c.Kill(a)
		in.expect("node-alone", b.Name, 1, 0)
		c.Start(a)
		in.expect("node-alone", b.Name, 1, 1)
	})
}

// TestNotificationsOfOneNode restarts a cluster's only node while an alert is open.
func TestNotificationsOfOneNode(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}}).startAll()
		in := c.newInbox()
		in.expect("single-copy", "a", 1, 0)
		c.Logged(c.Nodes[0], "sent a notification")
		c.MustStop(c.Nodes[0])
		c.Start(c.Nodes[0])
		spec := c.Spec()
		spec.Copies = 1
		c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
		in.expect("single-copy", "a", 1, 1)
	})
}
