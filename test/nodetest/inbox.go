package nodetest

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
)

// Inbox receives a cluster's notifications.
type Inbox struct {
	t   testing.TB
	mu  sync.Mutex
	got []api.Notification
}

// NewInbox adds a webhook to the cluster, and waits until all nodes know it.
func (c *Cluster) NewInbox() *Inbox {
	mailbox := &Inbox{t: c.T}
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
		c.AwaitStatus(n, func(s *api.Status) bool { return s.Revision >= applied.Revision })
	}
	return mailbox
}

// receive records the notification in a webhook request.
func (in *Inbox) receive(_ http.ResponseWriter, r *http.Request) {
	var notification api.Notification
	if err := json.NewDecoder(r.Body).Decode(&notification); err != nil {
		in.t.Error(err)
	}
	in.t.Log(notification.Text)

	in.mu.Lock()
	defer in.mu.Unlock()
	in.got = append(in.got, notification)
}

// Count returns the number of matching notifications so far.
func (in *Inbox) Count(matches func(m *api.Notification) bool) (n int) {
	in.mu.Lock()
	defer in.mu.Unlock()

	for i := range in.got {
		if matches(&in.got[i]) {
			n++
		}
	}
	return n
}

// Expect waits until the beginning and the end of an alert have been sent so many times.
func (in *Inbox) Expect(code, node string, begun, ended int) {
	in.t.Helper()
	isAlert := func(a api.Alert) bool { return a.Code == code && a.Node == node }
	var gotBegun, gotEnded int
	Await(in.t, func() bool {
		gotBegun = in.Count(func(m *api.Notification) bool { return slices.ContainsFunc(m.Begun, isAlert) })
		gotEnded = in.Count(func(m *api.Notification) bool { return slices.ContainsFunc(m.Ended, isAlert) })
		return gotBegun == begun && gotEnded == ended
	}, func() string {
		return fmt.Sprintf("%s on %q began %d times and ended %d times, want %d and %d",
			code, node, gotBegun, gotEnded, begun, ended)
	})
}
