package notify

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/vfs/simdisk"
)

// world is a cluster of the data nodes a, b and c, with one channel.
type world struct {
	t       *testing.T
	nodes   [3]*Notifier
	disks   [3]vfs.FS
	stop    [3]func()
	status  api.Status // alerts and maintenance
	moves   []api.Failover
	unaware string // the nodes that respond, but do not know the channel

	mu          sync.Mutex
	channel     cluster.Channel
	leader      string // empty without a majority
	off, broken string // the nodes that are off, and those that cannot send
	sent        []string
	tries       int
}

const names = "abc"

func (w *world) start(i int) {
	n := New(Config{
		FS: w.disks[i], File: "notified.json", Log: slog.New(slog.DiscardHandler),
		State: func() *cluster.State {
			w.mu.Lock()
			defer w.mu.Unlock()
			return &cluster.State{Channels: []cluster.Channel{w.channel}}
		},
		Record: func(_ context.Context, r *cluster.Notified) error {
			w.mu.Lock()
			defer w.mu.Unlock()
			if w.leader == "" {
				return errors.New("no leader")
			}
			w.channel = w.channel.After(r)
			return nil
		},
		Send: func(_ context.Context, node uint64, _ *config.Channel, m *api.Notification) api.Delivery {
			w.mu.Lock()
			defer w.mu.Unlock()
			text := names[node-1 : node]
			w.tries++
			if strings.Contains(w.broken, text) {
				return api.Delivery{Error: "refused"}
			}
			for _, a := range m.Begun {
				text += " +" + a.Code
			}
			for _, a := range m.Ended {
				text += " -" + a.Code
			}
			w.sent = append(w.sent, text+strings.Repeat(" failover", len(m.Failovers)))
			return api.Delivery{}
		},
	})
	ctx, cancel := context.WithCancel(w.t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { n.Run(ctx) })
	w.nodes[i], w.stop[i] = n, func() { cancel(); wg.Wait() }
}

func (w *world) set(leader, off, broken string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.leader = leader
	w.off = off
	w.broken = broken
}

// run has each node make some checks while the given alerts are open, and compares the messages.
func (w *world) run(checks int, want string, alerts ...api.Alert) {
	w.t.Helper()
	for range checks {
		time.Sleep(5 * time.Second)
		for i, n := range w.nodes {
			s := w.status
			s.Node = names[i : i+1]
			s.ID = uint64(i + 1)
			s.Role = "data"
			s.Alerts = alerts
			s.ClusterLeader = w.leader
			s.Quorum.Serving = w.leader != ""
			for k := range names {
				o := api.NodeStatus{Name: names[k : k+1], ID: uint64(k + 1), Role: "data", State: api.NodeAnswers, Unaware: strings.Contains(w.unaware, names[k:k+1])}
				if k == i {
					o.State = api.NodeSelf
				} else if strings.Contains(w.off, o.Name) {
					o.State = api.NodeSilent
				}
				s.Nodes = append(s.Nodes, o)
			}
			if !strings.Contains(w.off+w.unaware, s.Node) {
				n.Observe(w.t.Context(), &s, w.moves)
			}
		}
		synctest.Wait()
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if got := strings.Join(w.sent, "; "); got != want {
		w.t.Errorf("sent %q, want %q", got, want)
	}
	w.sent = nil
}

func TestNotifier(t *testing.T) {
	slow := api.Alert{Code: "disk-slow", Severity: api.SeverityAttention, Node: "c"}
	weak := api.Alert{Code: "volume-weak", Severity: api.SeverityReduced, Volume: "v"}
	down := api.Alert{Code: "volume-down", Severity: api.SeverityDown, Volume: "v"}
	alone := api.Alert{Code: "node-alone", Severity: api.SeverityCutOff, Node: "c"}
	for name, story := range map[string]func(w *world){
		"begins and ends once": func(w *world) {
			w.run(30, "a +disk-slow", slow)
			w.run(1, "")
			w.run(3, "", slow)
			w.run(30, "a -disk-slow")
		},
		"brief and passing alerts": func(w *world) {
			w.run(1, "", down)
			w.run(5, "", api.Alert{Code: "volume-takeover", Severity: api.SeverityAttention})
		},
		"one cause, one message": func(w *world) {
			w.run(1, "", slow)
			w.run(30, "a +volume-weak +disk-slow", weak, slow)
		},
		"minor news waits, and worse news does not": func(w *world) {
			w.run(2, "a +volume-weak", weak)
			w.run(5, "", weak, slow)
			w.run(8, "a +disk-slow", weak, slow)
			weak := weak
			weak.Severity = api.SeverityRisk
			w.run(2, "a +volume-weak", weak, slow)
		},
		"a new leader continues": func(w *world) {
			w.run(2, "a +disk-slow", slow)
			w.set("b", "a", "")
			w.run(30, "b +volume-weak", weak, slow)
			w.run(30, "b -disk-slow -volume-weak")
		},
		"one survivor sends, and no end without a majority": func(w *world) {
			w.run(2, "a +volume-weak", weak)
			w.set("", "a", "")
			w.run(30, "b +volume-down", down)
			w.set("c", "", "")
			w.run(30, "c -volume-weak -volume-down")
		},
		"the survivor restarts": func(w *world) {
			w.set("", "ab", "")
			w.run(3, "c +node-alone", alone)
			w.stop[2]()
			w.start(2)
			w.run(30, "", alone)
			w.set("a", "", "")
			w.run(30, "a -node-alone")
		},
		"a node that is off hides its problems": func(w *world) {
			w.run(2, "a +disk-slow", slow)
			w.set("a", "c", "")
			w.run(30, "")
		},
		"an outage outlives its nodes": func(w *world) {
			stopped := api.Alert{Code: "group-stopped", Severity: api.SeverityDown, Group: "g", Node: "c"}
			w.set("a", "c", "")
			w.run(30, "a +group-stopped", stopped)
			stopped.Node = "b"
			w.run(30, "", stopped)
			w.run(30, "a -group-stopped")
		},
		"the first survivor does not know the channel": func(w *world) {
			w.set("", "", "")
			w.unaware = "a"
			w.run(30, "b +volume-down", down)
		},
		"maintenance": func(w *world) {
			w.run(2, "a +volume-weak", weak)
			w.status.Maintenance = "work"
			w.moves = []api.Failover{{ID: 1}}
			w.run(30, "", down, slow)
			w.run(3, "", slow)
			w.status.Maintenance = ""
			w.run(30, "a +disk-slow -volume-weak", slow)
		},
		"least severity": func(w *world) {
			w.channel.Spec.Severity = "down"
			w.moves = []api.Failover{{ID: 1}}
			w.run(5, "", weak)
			w.run(5, "a +volume-down", down, weak)
			w.run(5, "a -volume-down", weak)
		},
		"failovers": func(w *world) {
			w.moves = []api.Failover{{ID: 2, Planned: true}, {ID: 1}}
			w.run(30, "a failover")
		},
		"another node sends for the leader": func(w *world) {
			w.set("a", "", "a")
			w.run(5, "b +disk-slow", slow)
		},
		"a failing channel": func(w *world) {
			w.set("a", "", "abc")
			w.run(60, "", down)
			w.run(660, "")
			if faults := w.nodes[0].Faults("a"); len(faults) != 1 || w.tries < 12 || w.tries > 20 {
				w.t.Errorf("%d attempts in an hour, and faults %v", w.tries, faults)
			}
			w.set("a", "c", "b")
			w.run(130, "a +volume-down -volume-down")
			if faults := w.nodes[0].Faults("a"); len(faults) != 0 {
				w.t.Errorf("faults %v", faults)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := &world{t: t, leader: "a", channel: cluster.Channel{Spec: config.Channel{Name: "ops"}}}
				for i := range w.nodes {
					w.disks[i] = simdisk.New(1)
					w.start(i)
				}
				w.run(2, "")
				story(w)
			})
		})
	}
}

func TestManyVolumes(t *testing.T) {
	m := &api.Notification{Cluster: "office", Verdict: api.Verdict{Severity: api.SeverityRisk, Text: strings.Repeat("é", 500)}}
	for i := range 100 {
		m.Begun = append(m.Begun, api.Alert{Severity: api.SeverityRisk, Volume: fmt.Sprint("v", i), Text: "a copy is missing", Remedy: "Start node b"})
	}
	compose(m)
	if !strings.HasPrefix(m.Subject, "[office] AT RISK: é") || len(m.Subject) > maxSubject || strings.Count(m.Text, "Start node b") != 1 ||
		!slices.ContainsFunc(strings.Split(m.Text, "\n"), func(l string) bool { return strings.Contains(l, "100 volumes") && strings.Contains(l, "v99") }) {
		t.Errorf("%s\n%s", m.Subject, m.Text)
	}
}

func TestRanks(t *testing.T) {
	for i, s := range config.ChannelSeverities {
		if rank(s) != i+1 {
			t.Errorf("%q has rank %d", s, rank(s))
		}
	}
}
