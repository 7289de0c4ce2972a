package node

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

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

func skipUnlessLong(t *testing.T) {
	t.Helper()
	if os.Getenv("LAB_LONG") == "" {
		t.Skip("waits for the periodic checks for half a minute: set LAB_LONG=1")
	}
}

// inbox receives a cluster's notifications.
type inbox struct {
	t   testing.TB
	mu  sync.Mutex
	got []api.Notification
}

// newInbox adds a webhook to the cluster, and waits until all nodes know it.
func (c *testCluster) newInbox() *inbox {
	in := &inbox{t: c.t}
	hook := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var m api.Notification
		if err := json.NewDecoder(r.Body).Decode(&m); err != nil {
			c.t.Error(err)
		}
		c.t.Log(m.Text)
		in.mu.Lock()
		defer in.mu.Unlock()
		in.got = append(in.got, m)
	}))
	c.t.Cleanup(hook.Close)
	file := filepath.Join(c.dir, "notify", "url")
	if err := errors.Join(os.Mkdir(filepath.Dir(file), 0o700), os.WriteFile(file, []byte(hook.URL), 0o600)); err != nil {
		c.t.Fatal(err)
	}
	cfg, err := c.nodes[0].api().Config(c.context())
	if err != nil {
		c.t.Fatal(err)
	}
	cfg.Spec.Notify = []config.Channel{{Name: "hook", Webhook: config.Webhook{URLFile: file}}}
	r := c.mustDo(cluster.Command{ApplySpec: &cluster.ApplySpec{Base: cfg.Revision, Spec: cfg.Spec}})
	for _, n := range c.nodes {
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
	await(in.t, 3*testTimeout, func() bool {
		b = in.count(func(m *api.Notification) bool { return slices.ContainsFunc(m.Begun, is) })
		e = in.count(func(m *api.Notification) bool { return slices.ContainsFunc(m.Ended, is) })
		return b == begun && e == ended
	}, func() string { return fmt.Sprintf("%s on %q began %d times and ended %d times", code, node, b, e) })
}

// TestNotifications kills the cluster's leader and then a second node, and restarts both.
func TestNotifications(t *testing.T) {
	skipUnlessLong(t)
	t.Parallel()
	c := newCluster(t, clusterOptions{processes: true}).startAll()
	var first *testNode
	c.awaitReport(c.nodes[0], func(s *api.Status) bool {
		for _, n := range c.nodes {
			if n.name == s.ClusterLeader {
				first = n
			}
		}
		return first != nil && len(s.Quorum.Voters) == 3 && !s.Quorum.Changing
	})
	c.transfer(first)
	in := c.newInbox()
	failedOver := func(m *api.Notification) bool {
		return slices.ContainsFunc(m.Failovers, func(f api.Failover) bool { return f.From == first.name })
	}
	c.kill(first)
	in.expect("node-silent", first.name, 1, 0)
	// A sender that dies before the cluster has recorded its message causes a duplicate.
	for _, n := range c.nodes {
		await(t, 3*testTimeout, func() bool {
			s, err := n.api().State(c.context())
			return n == first || err == nil && len(s.Channels[0].Open) > 0 && s.Channels[0].Failover == s.NextReport && in.count(failedOver) > 0
		}, func() string { return "the failover was not sent and recorded" })
	}
	second := c.other(first)
	c.kill(second)
	survivor := c.other(first)
	in.expect("node-alone", survivor.name, 1, 0)
	c.start(first)
	c.start(second)
	in.expect("node-alone", survivor.name, 1, 1)
	in.expect("node-silent", first.name, 1, 1)
	if n := in.count(failedOver); n != 1 {
		t.Errorf("the failover was sent %d times", n)
	}
}

// TestNotificationsOfPair has the survivor of a pair report that it cannot continue.
func TestNotificationsOfPair(t *testing.T) {
	skipUnlessLong(t)
	c, _ := newPair(t, true)
	a, b := c.nodes[0], c.nodes[1]
	c.awaitReport(b, noRisk)
	in := c.newInbox()
	c.kill(a)
	in.expect("node-alone", b.name, 1, 0)
	c.start(a)
	in.expect("node-alone", b.name, 1, 1)
}

// TestNotificationsOfOneNode restarts a cluster's only node while an alert is open.
func TestNotificationsOfOneNode(t *testing.T) {
	skipUnlessLong(t)
	t.Parallel()
	c := newCluster(t, clusterOptions{processes: true, roles: []cluster.Role{cluster.RoleData}}).startAll()
	in := c.newInbox()
	in.expect("single-copy", "a", 1, 0)
	c.logged(c.nodes[0], "sent a notification")
	c.mustStop(c.nodes[0])
	c.start(c.nodes[0])
	spec := c.spec()
	spec.Copies = 1
	c.mustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
	in.expect("single-copy", "a", 1, 1)
}
