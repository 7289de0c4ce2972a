package node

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

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster/config"
)

// TestNotifications kills the cluster's leader and then a second node, and restarts both.
func TestNotifications(t *testing.T) {
	if os.Getenv("LAB_LONG") == "" {
		t.Skip("waits for the periodic checks for most of a minute: set LAB_LONG=1")
	}
	var mu sync.Mutex
	var got []api.Notification
	hook := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var m api.Notification
		if err := json.NewDecoder(r.Body).Decode(&m); err != nil {
			t.Error(err)
		}
		t.Log(m.Text)
		mu.Lock()
		defer mu.Unlock()
		got = append(got, m)
	}))
	defer hook.Close()
	c := newCluster(t, clusterOptions{processes: true}).startAll()
	file := filepath.Join(c.dir, "url")
	if err := os.WriteFile(file, []byte(hook.URL), 0o600); err != nil {
		t.Fatal(err)
	}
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
	cfg, err := first.api().Config(c.context())
	if err != nil {
		t.Fatal(err)
	}
	cfg.Spec.Notify = []config.Channel{{Name: "hook", Webhook: config.Webhook{URLFile: file}}}
	if _, err := first.api().Apply(c.context(), api.ApplyRequest{Base: cfg.Revision, Spec: cfg.Spec}); err != nil {
		t.Fatal(err)
	}
	// expect waits until the start and the end of an alert have been sent so many times.
	expect := func(code, node string, begun, ended int) {
		t.Helper()
		is := func(a api.Alert) bool { return a.Code == code && a.Node == node }
		var b, e int
		await(t, 3*testTimeout, func() bool {
			mu.Lock()
			defer mu.Unlock()
			b, e = 0, 0
			for _, m := range got {
				if slices.ContainsFunc(m.Begun, is) {
					b++
				}
				if slices.ContainsFunc(m.Ended, is) {
					e++
				}
			}
			return b == begun && e == ended
		}, func() string { return fmt.Sprintf("%s on %s began %d times and ended %d times", code, node, b, e) })
	}
	c.kill(first)
	expect("node-silent", first.name, 1, 0)
	second := c.other(first)
	c.kill(second)
	survivor := c.other(first)
	expect("node-alone", survivor.name, 1, 0)
	c.start(first)
	c.start(second)
	expect("node-alone", survivor.name, 1, 1)
	expect("node-silent", first.name, 1, 1)
}
