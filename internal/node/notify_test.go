package node_test

import (
	"encoding/json"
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
	mailbox := &inbox{t: c.T}
	listener, err := platform.Listen(c.Context(), "tcp", c.Network+".200:80")
	c.Must(err)
	hook := &httptest.Server{Listener: listener, Config: &http.Server{Handler: http.HandlerFunc(mailbox.receive)}}
	hook.Start()
	c.T.Cleanup(hook.Close)

	file := filepath.Join(c.Dir, "notify", "url")
	c.Must(os.Mkdir(filepath.Dir(file), 0o700))
	c.Must(os.WriteFile(file, []byte(hook.URL), 0o600))

	cfg, err := c.Nodes[0].API().Config(c.Context())
	if err != nil {
		c.T.Fatal(err)
	}
	cfg.Spec.Notify = []config.Channel{{Name: "hook", Webhook: config.Webhook{URLFile: file}}}
	applied := c.MustDo(cluster.Command{ApplySpec: &cluster.ApplySpec{Base: cfg.Revision, Spec: cfg.Spec}})

	for _, n := range c.Nodes {
		c.awaitReport(n, func(s *api.Status) bool { return s.Revision >= applied.Revision })
	}
	return mailbox
}

// receive records the notification in a webhook request.
func (in *inbox) receive(_ http.ResponseWriter, r *http.Request) {
	var notification api.Notification
	if err := json.NewDecoder(r.Body).Decode(&notification); err != nil {
		in.t.Error(err)
	}
	in.t.Log(notification.Text)

	in.mu.Lock()
	defer in.mu.Unlock()
	in.got = append(in.got, notification)
}

func (in *inbox) count(matches func(m *api.Notification) bool) (n int) {
	in.mu.Lock()
	defer in.mu.Unlock()

	for i := range in.got {
		if matches(&in.got[i]) {
			n++
		}
	}
	return n
}

// expect waits until the beginning and the end of an alert have been sent so many times.
func (in *inbox) expect(code, node string, begun, ended int) {
	in.t.Helper()
	isAlert := func(a api.Alert) bool { return a.Code == code && a.Node == node }
	var gotBegun, gotEnded int
	nodetest.Await(in.t, func() bool {
		gotBegun = in.count(func(m *api.Notification) bool { return slices.ContainsFunc(m.Begun, isAlert) })
		gotEnded = in.count(func(m *api.Notification) bool { return slices.ContainsFunc(m.Ended, isAlert) })
		return gotBegun == begun && gotEnded == ended
	}, func() string {
		return fmt.Sprintf("%s on %q began %d times and ended %d times, want %d and %d",
			code, node, gotBegun, gotEnded, begun, ended)
	})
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

		mailbox := c.newInbox()
		failedOver := func(m *api.Notification) bool {
			return slices.ContainsFunc(m.Failovers, func(f api.Failover) bool { return f.From == first.Name })
		}

		c.Kill(first)
		mailbox.expect("node-silent", first.Name, 1, 0)

		// A sender that dies before the cluster has recorded its message causes a duplicate.
		for _, n := range c.Nodes {
			nodetest.Await(t, func() bool {
				state, err := n.API().State(c.Context())
				if n == first {
					return true
				}
				if err != nil {
					return false
				}

				channel := state.Channels[0]
				recorded := len(channel.Open) > 0 && channel.Failover == state.NextReport
				return recorded && mailbox.count(failedOver) > 0
			}, func() string { return "the failover was not sent and recorded" })
		}

		second := c.Other(first)
		c.Kill(second)
		survivor := c.Other(first)
		mailbox.expect("node-alone", survivor.Name, 1, 0)

		c.Start(first)
		c.Start(second)
		mailbox.expect("node-alone", survivor.Name, 1, 1)
		mailbox.expect("node-silent", first.Name, 1, 1)
		if n := mailbox.count(failedOver); n != 1 {
			t.Errorf("the failover was sent %d times, want 1", n)
		}
	})
}

// TestNotificationsOfPair has the survivor of a pair report that it cannot continue.
func TestNotificationsOfPair(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, _ := newPair(t, true /* devicesHang */)
		a, b := c.Nodes[0], c.Nodes[1]
		c.awaitReport(b, noRisk)
		mailbox := c.newInbox()

		c.Kill(a)
		mailbox.expect("node-alone", b.Name, 1, 0)

		c.Start(a)
		mailbox.expect("node-alone", b.Name, 1, 1)
	})
}

// TestNotificationsOfOneNode restarts a cluster's only node while an alert is open.
func TestNotificationsOfOneNode(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}}).startAll()
		mailbox := c.newInbox()
		mailbox.expect("single-copy", "a", 1, 0)
		c.AwaitLogged(c.Nodes[0], "sent a notification")

		c.MustStop(c.Nodes[0])
		c.Start(c.Nodes[0])
		spec := c.Spec()
		spec.Copies = 1
		c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
		mailbox.expect("single-copy", "a", 1, 1)
	})
}
