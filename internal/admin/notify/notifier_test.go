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

// start starts the notifier of node i, where node a is 0.
func (w *world) start(i int) {
	notifier := New(Config{
		FS:     w.disks[i],
		File:   "notified.json",
		Log:    slog.New(slog.DiscardHandler),
		State:  w.state,
		Record: w.record,
		Send:   w.send,
	})

	ctx, cancel := context.WithCancel(w.t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { notifier.Run(ctx) })

	w.nodes[i] = notifier
	w.stop[i] = func() {
		cancel()
		wg.Wait()
	}
}

func (w *world) state() *cluster.State {
	w.mu.Lock()
	defer w.mu.Unlock()
	return &cluster.State{Channels: []cluster.Channel{w.channel}}
}

// record applies a change to the channel's replicated state, which needs a leader.
func (w *world) record(_ context.Context, notified *cluster.Notified) error {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.leader == "" {
		return errors.New("no leader")
	}
	w.channel = w.channel.After(notified)
	return nil
}

// send notes a message as "a +begun -ended failover", which starts with the sender's name.
func (w *world) send(_ context.Context, node uint64, _ *config.Channel, notification *api.Notification) api.Delivery {
	w.mu.Lock()
	defer w.mu.Unlock()

	sender := names[node-1 : node]
	w.tries++
	if strings.Contains(w.broken, sender) {
		return api.Delivery{Error: "refused"}
	}

	text := sender
	for _, a := range notification.Begun {
		text += " +" + a.Code
	}
	for _, a := range notification.Ended {
		text += " -" + a.Code
	}
	text += strings.Repeat(" failover", len(notification.Failovers))

	w.sent = append(w.sent, text)
	return api.Delivery{}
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
		for i, notifier := range w.nodes {
			status := w.statusOf(i, alerts)
			if !strings.Contains(w.off+w.unaware, status.Node) {
				notifier.Observe(w.t.Context(), &status, w.moves)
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

// statusOf returns the status that node i reports while the given alerts are open.
func (w *world) statusOf(i int, alerts []api.Alert) api.Status {
	status := w.status
	status.Node = names[i : i+1]
	status.ID = uint64(i + 1)
	status.Role = "data"
	status.Alerts = alerts
	status.ClusterLeader = w.leader
	status.Quorum.Serving = w.leader != ""

	for k := range names {
		node := api.NodeStatus{Name: names[k : k+1], ID: uint64(k + 1), Role: "data", State: api.NodeAnswers}
		node.Unaware = strings.Contains(w.unaware, node.Name)
		if k == i {
			node.State = api.NodeSelf
		} else if strings.Contains(w.off, node.Name) {
			node.State = api.NodeSilent
		}
		status.Nodes = append(status.Nodes, node)
	}
	return status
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
		"a volume fills up twice": func(w *world) {
			nearly := api.Alert{Code: "size-limit", Severity: api.SeverityAttention, Volume: "v"}
			full := api.Alert{Code: "size-limit", Severity: api.SeverityDown, Volume: "v"}
			w.run(30, "a +size-limit", nearly)
			w.run(30, "a +size-limit", full)
			w.run(100, "a -size-limit", nearly)
			w.run(30, "a +size-limit", full)
			w.run(100, "a -size-limit")
		},
		"a program keeps filling a volume": func(w *world) {
			nearly := api.Alert{Code: "size-limit", Severity: api.SeverityAttention, Volume: "v"}
			full := api.Alert{Code: "size-limit", Severity: api.SeverityDown, Volume: "v"}
			w.run(3, "a +size-limit", full)
			for range 8 {
				w.run(3, "", nearly)
				w.run(3, "", full)
			}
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
				w.t.Errorf("got %d attempts in an hour and the faults %v, want 12 to 20 and one fault", w.tries, faults)
			}

			w.set("a", "c", "b")
			w.run(130, "a +volume-down -volume-down")
			if faults := w.nodes[0].Faults("a"); len(faults) != 0 {
				w.t.Errorf("after a delivery: got the faults %v, want none", faults)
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
	notification := &api.Notification{
		Cluster: "office",
		Verdict: api.Verdict{Severity: api.SeverityRisk, Text: strings.Repeat("é", 500)},
	}
	for i := range 100 {
		notification.Begun = append(notification.Begun, api.Alert{
			Severity: api.SeverityRisk,
			Volume:   fmt.Sprint("v", i),
			Text:     "a copy is missing",
			Remedy:   "Start node b",
		})
	}

	compose(notification, "" /* page */)

	const prefix = "[office] AT RISK: 100 volumes: a copy is missing"
	if !strings.HasPrefix(notification.Subject, prefix) || len(notification.Subject) > maxSubject {
		t.Errorf("got the subject %q, want at most %d bytes that start with %q",
			notification.Subject, maxSubject, prefix)
	}

	listsAll := slices.ContainsFunc(strings.Split(notification.Text, "\n"), func(line string) bool {
		return strings.Contains(line, "100 volumes") && strings.Contains(line, "v99")
	})
	if strings.Count(notification.Text, "Start node b") != 1 || !listsAll {
		t.Errorf("want the remedy once and all 100 volumes on one line, got:\n%s", notification.Text)
	}
}

func TestSubjectNamesTheNews(t *testing.T) {
	backup := api.Alert{Severity: api.SeverityAttention, Volume: "main", Text: "backup nightly has failed"}
	disk := api.Alert{Severity: api.SeverityRisk, Node: "b", Text: "disk big of node b has failed"}
	failover := api.Failover{Volume: "main", From: "b", To: "a", Outage: time.Second, Cause: "node b is stopping"}
	fine := api.Verdict{Severity: api.SeverityOK, Text: "all volumes are safe"}
	risky := api.Verdict{Severity: api.SeverityRisk, Text: "all volumes are served"}
	status := &api.Status{Node: "b", Nodes: []api.NodeStatus{
		{Name: "a", Page: "https://a:7443/"}, {Name: "b", Page: "https://b:7443/"}, {Name: "c"},
	}}

	for want, message := range map[string]api.Notification{
		"ATTENTION: volume main: backup nightly has failed":   {Verdict: risky, Begun: []api.Alert{backup}},
		"AT RISK: disk big of node b has failed (and 1 more)": {Verdict: risky, Begun: []api.Alert{backup, disk}},
		"RESOLVED: disk big of node b has failed":             {Verdict: fine, Ended: []api.Alert{disk}},
		"RESOLVED (still AT RISK): volume main: backup nightly has failed": {
			Verdict: risky, Ended: []api.Alert{backup},
		},
		"FAILOVER: volume main went from node b to node a, and was unavailable for 1s: node b is stopping": {
			Verdict: fine, Failovers: []api.Failover{failover},
		},
	} {
		message.Cluster = "office"
		compose(&message, pageOf(status))
		if message.Subject != "[office] "+want || !strings.HasPrefix(message.Text, want+"\n") {
			t.Errorf("got the subject %q and the text %q, want both to begin with %q",
				message.Subject, message.Text, want)
		}
		if !strings.Contains(message.Text, "https://b:7443/\n") {
			t.Errorf("got %q, want a link to the sender's page", message.Text)
		}
	}
}

func TestAlertsLinkToTheManual(t *testing.T) {
	for page, want := range map[string]string{
		"https://b:7423/": "  Manual: https://b:7423/manual/reference/alerts.html#backup-failed\n",
		"":                "  Manual: `holdfast help reference/alerts#backup-failed`\n",
	} {
		message := api.Notification{Begun: []api.Alert{{Code: "backup-failed", Volume: "main"}}}
		compose(&message, page)
		if !strings.Contains(message.Text, want) {
			t.Errorf("with the web page %q: got %q, want %q in it", page, message.Text, want)
		}
	}
}

func TestRanks(t *testing.T) {
	for i, s := range config.ChannelSeverities {
		if rank(s) != i+1 {
			t.Errorf("%q has rank %d, want %d", s, rank(s), i+1)
		}
	}
}
