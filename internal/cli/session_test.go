package cli

import (
	"context"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/internal/server/placement"
)

// These tests run commands as a user would, against a node with the real cluster state machine, and
// compare the output with files in testdata.

// TestWhoListsClients checks that a command asks for the lists of clients only if it prints them.
func TestWhoListsClients(t *testing.T) {
	fake := newFake(t)
	session := newSession(fake)
	session.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")

	for command, want := range map[string]bool{
		"status":               false,
		"status --nagios":      false,
		"status -o json":       true,
		"explain main":         false,
		"explain main -o json": true,
		"node list":            false,
		"clients":              true,
		"volume show main":     true,
	} {
		fake.listed.Store(false)
		session.run(ExitOK, strings.Fields(command)...)
		if got := fake.listed.Load(); got != want {
			t.Errorf("%s: listed the clients: got %v, want %v", command, got, want)
		}
	}
}

func TestClients(t *testing.T) {
	fake := newFake(t)
	session := newSession(fake)
	session.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")
	session.run(ExitOK, "clients")
	session.run(ExitOK, "volume", "locks")

	silent := time.Date(2026, 1, 2, 3, 4, 5, 0, time.Local)
	fake.tweakWith(func(s *api.Status) {
		s.Volumes[0].Clients = []api.ClientStatus{
			{
				ID:          "1",
				Owner:       "Linux NFSv4.2 ws1",
				Address:     "10.94.0.50:872",
				Sessions:    1,
				Opens:       3,
				Locks:       2,
				SilentSince: silent,
			},
			{ID: "2", Owner: "Linux NFSv4.2 ws2", Address: "10.94.0.51:700", Sessions: 1, Opens: 1},
			{ID: "3", Owner: "ws3", Address: "10.94.0.52", Locks: 1, V3: true, SilentSince: silent},
			{ID: "4", Owner: "ws4", Address: "10.94.0.53", V3: true},
		}
	})
	fake.locks = []api.LockStatus{
		{
			Path:        "/data/mail/inbox\x1b[2J",
			Inode:       77,
			Client:      "1",
			Owner:       "Linux NFSv4.2 ws1",
			Address:     "10.94.0.50:872",
			SilentSince: silent,
			Write:       true,
		},
		{
			Inode:       78,
			Client:      "1",
			Owner:       "Linux NFSv4.2 ws1",
			Address:     "10.94.0.50:872",
			SilentSince: silent,
			Offset:      10,
			Length:      5,
		},
		{
			Path:    "/data/db",
			Inode:   79,
			Client:  "2",
			Owner:   "Linux NFSv4.2 ws2",
			Address: "10.94.0.51:700",
			Offset:  1 << 30,
			Write:   true,
		},
		{
			Path:            "/data/db",
			Inode:           79,
			Client:          "4",
			Owner:           "ws4",
			Address:         "10.94.0.53",
			V3:              true,
			Offset:          1 << 30,
			Write:           true,
			Waits:           true,
			WaitsFor:        "Linux NFSv4.2 ws2",
			WaitsForAddress: "10.94.0.51:700",
		},
		{
			Kind:    api.KindShare,
			Path:    "/data/doc",
			Inode:   80,
			Client:  "4",
			Owner:   "ws4",
			Address: "10.94.0.53",
			V3:      true,
			Access:  "read",
			Deny:    "write",
		},
		{
			Kind:     api.KindDelegation,
			Path:     "/data/log",
			Inode:    81,
			Client:   "2",
			Owner:    "Linux NFSv4.2 ws2",
			Address:  "10.94.0.51:700",
			Recalled: true,
		},
	}

	session.run(ExitOK, "clients")
	session.run(ExitFailed, "clients", "none")
	session.run(ExitOK, "volume", "locks", "main")

	session.run(ExitUsage, "clients", "release", "main")
	session.run(ExitFailed, "clients", "release", "main", "10.94.0.99")
	session.run(ExitOK, "clients", "release", "main", "10.94.0.50")

	golden(t, "clients.txt", session.text.String())
}

func TestRecover(t *testing.T) {
	fake := newFake(t)
	session := newSession(fake)
	session.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")
	session.run(ExitOK, "recover", "main")

	fake.recovery = api.Recovery{
		Cluster: "office", Abandoned: []string{}, Objections: []string{"a server responds at 10.0.0.50:2049"},
		Volumes: []api.LastCopy{
			{Volume: "main", Group: 99, Node: "b", ID: 2, Until: time.Date(2026, 1, 2, 3, 4, 5, 0, time.Local)},
		},
	}
	session.run(ExitFailed, "recover", "--yes")

	fake.recovery.Objections = nil
	session.run(ExitUsage, "recover")
	session.run(ExitOK, "recover", "--yes")
	fake.recovery.Volumes[0].Complete = true
	session.run(ExitOK, "recover", "--yes")

	fake.recovery = api.Recovery{
		Cluster:   "office",
		Survivor:  "a",
		Abandoned: []string{"x", "y"},
		Up:        []string{"y"},
		Lost:      []string{"other"},
	}
	session.run(ExitAttention, "recover", "--yes")
	fake.recovery.Objections = []string{"node a cannot open its copy: the disk is full"}
	session.run(ExitAttention, "recover", "--yes", "--force")

	fake.recovery = api.Recovery{Cluster: "office", Lost: []string{"single"}}
	session.run(ExitOK, "volume", "create", "single", "--address", "10.0.0.51/24", "--copies", "1", "--nodes", "c")
	session.run(ExitAttention, "recover", "single")
	fake.recovery.Objections = []string{"node c cannot open its copy: the disk is full"}
	session.run(ExitAttention, "recover", "single")

	fake.tweakWith(func(s *api.Status) { s.Quorum.Leaderless = time.Minute })
	session.run(ExitFailed, "node", "replace", "b", "--force")

	golden(t, "recover.txt", session.text.String())
}

// TestRecoverWithReusedNames checks that the command waits for the abandoned nodes to leave, but
// not for new nodes that have their names. In Kubernetes, those may join between two polls.
func TestRecoverWithReusedNames(t *testing.T) {
	fake := newFake(t)
	fake.recovery = api.Recovery{Cluster: "office", Survivor: "a", Abandoned: []string{"b", "c"}}

	ctx, giveUp := context.WithCancel(fake.context())
	defer giveUp()

	const replacedAt = 3
	var polls atomic.Int32
	fake.recovered = func() {
		fake.tweakWith(func(s *api.Status) {
			poll := polls.Add(1)
			if poll >= replacedAt {
				s.NodeNamed("b").ID = 4
				s.NodeNamed("c").ID = 5
				s.Quorum.Voters = s.Quorum.Voters[:1] // the new nodes do not vote yet
			}
			if poll > replacedAt {
				giveUp()
			}
		})
	}

	session := newSession(fake)
	session.ctx = ctx
	session.run(ExitOK, "recover", "--yes")
	if got := polls.Load(); got != replacedAt {
		t.Errorf("the command asked for the status %d times after the recovery, want %d", got, replacedAt)
	}
}

// TestRecoverStopped checks that the administrator is told to start a node that does not restart.
func TestRecoverStopped(t *testing.T) {
	if startText(time.Second) == startText(time.Minute) || !strings.Contains(startText(time.Minute), "start it") {
		t.Errorf(`got %q after a second and %q after a minute, want "start it" only in the latter`,
			startText(time.Second), startText(time.Minute))
	}
}

func TestVolumes(t *testing.T) {
	fake := newFake(t)
	session := newSession(fake)
	session.run(ExitOK, "volume", "list")

	session.run(ExitUsage, "volume", "create", "main")
	session.run(ExitUsage, "volume", "create", "main", "--address", "10.0.0.50")
	session.run(ExitUsage, "volume", "create", "main", "--address", "10.0.0.0/24")
	session.run(ExitUsage, "volume", "create", "main", "--address", "10.0.0.255/24")
	session.run(ExitUsage, "volume", "create", "main", "--address", "127.0.0.1/8")
	session.run(ExitUsage, "volume", "create", "main", "--address", "10.0.0.50/24", "--node-port", "111")
	session.run(ExitUsage, "volume", "create", "main", "--listen", "224.0.0.1:2049")
	session.run(ExitUsage, "volume", "create", "main", "--address", "10.0.0.50/24", "--copies", "4", "--failback",
		"auto")
	session.run(ExitUsage, "volume", "create", "main", "--address", "10.0.0.50/24", "--export", "/data")
	session.run(ExitUsage, "volume", "create", "main", "--address", "10.0.0.50/24", "--mode", "1777")

	session.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24", "--export", "/data", "--mode", "1777",
		"--clients", "10.0.0.0/24:rw,no_root_squash", "--client", "fd00::/64:ro")
	session.run(ExitFailed, "volume", "create", "main", "--address", "10.0.0.51/24")
	session.run(ExitFailed, "volume", "create", "other", "--address", "10.0.0.50/24")
	session.run(ExitFailed, "volume", "create", "other", "--address", "10.0.0.51/24", "--nodes", "a,z")
	session.run(ExitOK, "volume", "create", "db", "--address", "fd00::5/64", "--device", "eth1", "--nodes", "c",
		"--size", "2TiB", "--reserve", "2GiB", "--no-wait")
	session.run(ExitOK, "volume", "create", "local", "--listen", "127.0.0.1:20490", "--copies", "1")
	session.run(ExitOK, "volume", "list")

	session.run(ExitOK, "volume", "set", "main", "--prefer", "b,a", "--failback", "auto", "--size", "1TiB",
		"--node-port", "12049")
	session.run(ExitOK, "volume", "set", "main", "--prefer", "b,a")
	session.run(ExitOK, "volume", "set", "main", "--address", "10.0.0.60/24")

	session.run(ExitOK, "volume", "create", "wide", "--address", "10.0.0.70/24", "--address",
		"10.1.0.70/24,fd00::70/64", "--device", "eth0,eth1")
	session.run(ExitFailed, "volume", "create", "more", "--address", "10.0.0.71/24", "--address", "10.1.0.70/24")
	session.run(ExitUsage, "volume", "create", "more", "--address", "10.0.0.71/24", "--address", "10.0.0.71/24")
	session.run(ExitUsage, "volume", "set", "wide", "--device", "a,b,c,d")
	session.run(ExitOK, "volume", "set", "wide", "--address", "10.1.0.70/24,10.2.0.70/24")
	session.run(ExitOK, "volume", "show", "wide")
	session.run(ExitOK, "status")
	session.run(ExitOK, "volume", "delete", "wide", "--yes=wide")

	session.run(ExitUsage, "volume", "set", "main", "--reserve", "lots")
	session.run(ExitFailed, "volume", "set", "none", "--copies", "1")
	session.run(ExitOK, "volume", "set", "main", "--size", "none")
	session.run(ExitUsage, "volume", "set", "main", "--size", "-1GiB")
	session.run(ExitUsage, "volume", "set", "main", "--size", "-x")
	session.run(ExitUsage, "volume", "set", "main", "--size", "0")
	session.run(ExitUsage, "volume", "set", "main", "--copies", "0")
	session.run(ExitUsage, "volume", "set", "main", "--copies", "4")

	fake.tweakWith(func(s *api.Status) {
		volume := &s.Volumes[0]
		volume.Safety = api.SafetyReduced
		volume.Space.Full = true
		volume.Space.LowNodes = []string{"b"}
		volume.Addresses[0].Problem = "no device is in the network 10.0.0.0/24"
		volume.Replicas[1].InSync = false
		volume.Replicas[1].Active = false

		learner := &volume.Replicas[2]
		learner.InSync = false
		learner.Learner = true
		learner.FullCopy = true
		learner.SentBytes = 3 << 30
		learner.Rate = 110 << 20
		learner.Remaining = 75
		learner.Lag = 1201

		volume.Clients = []api.ClientStatus{
			{
				ID:       "1",
				Owner:    "Linux NFSv4.2 ws1\x1b[2Jevil" + strings.Repeat("x", 60),
				Address:  "10.94.0.50:872",
				Sessions: 1,
				Opens:    3,
				Locks:    2,
			},
		}
	})
	session.run(ExitOK, "volume", "show", "main")
	session.run(ExitUsage, "volume", "show")
	session.run(ExitFailed, "volume", "show", "none")

	session.run(ExitUsage, "volume", "delete", "db")
	session.run(ExitUsage, "volume", "delete", "db", "--yes=main")
	session.run(ExitOK, "volume", "delete", "db", "--yes=db")
	session.run(ExitFailed, "volume", "delete", "db", "--yes=db")

	fake.tweakWith(func(s *api.Status) {
		s.Volumes[len(s.Volumes)-1].Addresses[0].Problem = "no device is in the network 10.9.0.0/24"
	})
	session.run(ExitFailed, "volume", "create", "lost", "--address", "10.9.0.1/24")

	fake.tweakWith(func(s *api.Status) {
		v := &s.Volumes[len(s.Volumes)-1]
		v.Probes = []api.Answer{{By: "b", Address: v.Address, Detail: "connection refused"}}
	})
	session.run(ExitFailed, "volume", "create", "silent", "--address", "10.9.0.2/24")

	fake.tweakWith(nil)
	taken := api.ServeProblem{Detail: "ganesha.nfsd on node a has port 2049: stop it there"}
	fake.setChecks(api.ServeCheck{Node: "a", Problems: []api.ServeProblem{taken}}, api.ServeCheck{Node: "b"})
	session.run(ExitOK, "volume", "create", "half", "--address", "10.9.0.3/24")
	fake.setChecks(api.ServeCheck{Node: "a", Problems: []api.ServeProblem{taken}})
	session.run(ExitFailed, "volume", "create", "none", "--address", "10.9.0.4/24")
	session.run(ExitOK, "volume", "set", "half", "--copies", "2") // does not change the client addresses
	session.run(ExitFailed, "volume", "set", "half", "--address", "10.9.0.4/24")

	inUse := api.ServeProblem{
		InUse:  true,
		Detail: "10.9.0.4 is in use by another machine, whose link address is 02:00:00:00:00:07",
	}
	fake.setChecks(api.ServeCheck{Node: "a", Problems: []api.ServeProblem{inUse}}, api.ServeCheck{Node: "b"})
	session.run(ExitFailed, "volume", "set", "half", "--address", "10.9.0.4/24")

	own := api.ServeProblem{Own: true, Detail: "10.9.0.4 is an address of node b itself"}
	fake.setChecks(
		api.ServeCheck{Node: "a", Problems: []api.ServeProblem{inUse}},
		api.ServeCheck{Node: "b", Problems: []api.ServeProblem{own}})
	session.run(ExitFailed, "volume", "set", "half", "--address", "10.9.0.4/24")
	session.run(ExitOK, "volume", "set", "half", "--address", "10.9.0.4/24", "--force")

	golden(t, "volumes.txt", session.text.String())
}

func TestExports(t *testing.T) {
	session := newSession(newFake(t))
	session.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")
	session.run(ExitOK, "export", "list")

	session.run(ExitUsage, "export", "add", "main", "/home")
	session.run(ExitUsage, "export", "add", "main", "/home", "--client", "10.0.0.0/24:rx")
	session.run(ExitUsage, "export", "add", "main", "/home", "--client", "fd00::/64:rw,sec=sys:krb4")
	session.run(ExitUsage, "export", "add", "main", "home", "--client", "*")

	session.run(ExitOK, "export", "add", "main", "/home", "--client", "10.0.0.0/24:rw", "--client",
		"*.example.com(ro,all_squash)", "--uid", "100", "--mode", "1777")
	session.run(ExitFailed, "export", "add", "main", "/home", "--client", "*")
	session.run(ExitUsage, "export", "add", "main", "/home/x", "--client", "*:rw,fsid=0")
	session.run(ExitOK, "export", "add", "main", "/home/x", "--client", "10.0.0.7:rw,sync,no_wdelay,crossmnt")
	session.run(ExitOK, "export", "remove", "main", "/home/x/")
	session.run(ExitOK, "export", "add", "main", "/iso", "--client", "*")
	session.run(ExitFailed, "export", "add", "none", "/iso", "--client", "*")

	session.run(ExitOK, "export", "set", "main", "/home", "--add-client", "10.0.0.7:rw,no_root_squash",
		"--remove-client", "*.example.com")
	session.run(ExitUsage, "export", "set", "main", "/home", "--remove-client", "10.0.0.8")
	session.run(ExitOK, "export", "set", "main", "/iso", "--client", "10.0.0.0/24", "--gid", "7")
	session.run(ExitFailed, "export", "set", "main", "/none", "--client", "*")
	session.run(ExitOK, "export", "list", "main")

	session.run(ExitOK, "export", "remove", "main", "/iso")
	session.run(ExitFailed, "export", "remove", "main", "/iso")
	session.run(ExitOK, "export", "list", "-o", "json")

	session.run(ExitOK, "volume", "create", "cloud", "--listen", "10.0.0.99:12049", "--export", "/data", "--client",
		"*")
	session.run(ExitOK, "export", "list", "cloud")
	session.run(ExitOK, "volume", "create", "proxied", "--listen", "127.0.0.1:12050", "--node-port", "2050", "--export",
		"/data", "--client", "*")

	golden(t, "exports.txt", session.text.String())
}

// TestConflict changes the configuration between a command's read and its write.
func TestConflict(t *testing.T) {
	for _, tt := range []struct {
		name   string
		others int // number of concurrent changes
		code   int
	}{{"once", 1, ExitOK}, {"always", 100, ExitFailed}} {
		t.Run(tt.name, func(t *testing.T) {
			fake := newFake(t)
			session := newSession(fake)
			session.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24", "--export", "/data",
				"--client", "10.0.0.1")

			left := tt.others
			zone := ""
			fake.runBefore(func(cluster.Command) {
				left--
				if left < 0 {
					return
				}
				zone += "x"
				fake.must(cluster.Command{SetNode: &cluster.SetNode{Name: "a", Zone: &zone}})
			})

			session.run(tt.code, "export", "set", "main", "/data", "--add-client", "10.0.0.2")
			if tt.code != ExitOK {
				mentions(t, session.text.String(), "changed concurrently")
				return
			}
			if clients := fake.machine.State().Volume("main").Spec.Exports[0].Clients; len(clients) != 2 {
				t.Errorf("got the clients %+v, want 10.0.0.1 and 10.0.0.2", clients)
			}
		})
	}
}

func TestNodes(t *testing.T) {
	fake := newFake(t, "a", "b", "c", "d")
	session := newSession(fake)
	session.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")
	session.run(ExitOK, "node", "list")

	session.run(ExitOK, "node", "add")
	session.run(ExitOK, "node", "add", "--role", "witness", "--lifetime", "24h")
	session.run(ExitUsage, "node", "add", "--role", "chief")
	session.run(ExitUsage, "node", "add", "--lifetime", "0s")

	session.run(ExitFailed, "node", "replace", "d") // the node is healthy
	session.run(ExitOK, "node", "replace", "d", "--force")
	session.run(ExitFailed, "node", "replace", "a")
	session.run(ExitOK, "node", "replace", "a", "--force") // the new machine cannot join at the node being replaced

	fake.tweakWith(func(s *api.Status) { s.Nodes[3].State = api.NodeSilent })
	session.run(ExitOK, "node", "replace", "d")
	fake.tweakWith(func(s *api.Status) { s.Nodes[3].State = api.NodeExpired }) // it was offline for too long
	session.run(ExitOK, "node", "replace", "d")
	session.run(ExitFailed, "node", "replace", "z")

	fake.tweakWith(func(s *api.Status) {
		s.Nodes[1].State = api.NodeSilent
		s.Nodes[2].State = api.NodeSilent
		s.Volumes[0].Leader = ""
		s.Volumes[0].Serving = false
	})
	session.run(ExitFailed, "node", "replace", "c")
	session.run(ExitOK, "node", "replace", "c", "--force")
	session.run(ExitOK, "node", "replace", "a", "--force")

	fake.tweakWith(nil)
	session.run(ExitFailed, "node", "remove", "z")
	session.run(ExitOK, "node", "remove", "b")
	session.run(ExitOK, "node", "remove", "c", "--force", "--no-wait")
	session.run(ExitOK, "node", "remove", "a", "--force") // the responding node
	session.run(ExitOK, "node", "list")

	text := session.text.String()
	for _, token := range fake.machine.State().Tokens {
		text = strings.ReplaceAll(text, token.ID, "TOKENID")
	}
	golden(t, "nodes.txt", text)
}

func TestRemovalRefused(t *testing.T) {
	session := newSession(newFake(t))
	session.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")

	session.run(ExitFailed, "node", "remove", "b")
	mentions(t, session.text.String(), "--force")
}

func TestTokens(t *testing.T) {
	fake := newFake(t)
	fake.now = time.Now().Truncate(time.Second)
	session := newSession(fake)
	session.run(ExitOK, "node", "token", "list")

	session.run(ExitOK, "node", "add", "-o", "json")
	id := fake.machine.State().Tokens[0].ID
	session.run(ExitOK, "node", "token", "list")
	out := session.run(ExitOK, "node", "token", "list", "-o", "json")
	if !strings.Contains(out, `"id"`) || strings.Contains(out, "hash") {
		t.Errorf("a token is shown as %s, want its ID but not its hash", out)
	}

	session.run(ExitOK, "node", "token", "remove", id)
	session.run(ExitFailed, "node", "token", "remove", id)

	text := strings.ReplaceAll(session.text.String(), id, "TOKENID")
	// These times come from the machine's clock.
	for _, layout := range []string{"2006-01-02 15:04:05", time.RFC3339} {
		for second := range 10 {
			expiry := fake.now.Add(time.Hour - 5*time.Second + time.Duration(second)*time.Second)
			text = strings.ReplaceAll(text, expiry.UTC().Format(layout), "TIME")
		}
	}
	golden(t, "tokens.txt", text)
}

func TestStatus(t *testing.T) {
	fake := newFake(t, "a", "b", "c", "w")
	session := newSession(fake)
	session.run(ExitOK, "status")

	session.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24", "--size", "1TiB")
	session.run(ExitOK, "volume", "create", "db", "--address", "10.0.0.51/24", "--nodes", "a,b")
	session.run(ExitOK, "status")

	session.run(ExitOK, "node", "maintenance", "on", "--for", "1h", "--why", "new switches")
	fake.must(cluster.Command{
		SetMaintenance: &cluster.SetMaintenance{On: true, Until: began.Add(time.Hour), Why: "new switches"},
	})
	session.run(ExitAttention, "status")
	session.run(ExitOK, "node", "maintenance", "off")

	fake.tweakWith(func(s *api.Status) { s.Volumes[0].UsedBytes = 1023 << 30 })
	session.run(ExitAttention, "status")

	fake.tweakWith(func(s *api.Status) { s.Nodes[2].State = api.NodeSilent })
	session.run(ExitAttention, "status")

	fake.tweakWith(func(s *api.Status) { s.ClusterLeader = "" })
	session.run(ExitAttention, "status")

	fake.tweakWith(func(s *api.Status) {
		v := &s.Volumes[0]
		s.Nodes[2].State = api.NodeSilent
		v.Safety = api.SafetyReduced

		silent := &v.Replicas[2]
		silent.Active = false
		silent.InSync = false
		silent.Lag = 1111

		lagging := &v.Replicas[1]
		lagging.InSync = false
		lagging.Lag = 101
		lagging.Behind = time.Second
		lagging.Rate = 5 << 20
	})
	session.run(ExitAttention, "status")

	fake.tweakWith(func(s *api.Status) {
		v := &s.Volumes[1]
		v.Safety = api.SafetyNone
		v.OneCopy = true
		v.Replicas[1].Active = false
		v.Replicas[1].InSync = false
		v.Replicas[2].Active = false
	})
	session.run(ExitAttention, "status")

	fake.tweakWith(func(s *api.Status) {
		down(s)
		s.Nodes[1].State = api.NodeSilent
		s.Nodes[2].State = api.NodeSilent
	})
	session.run(ExitDown, "status")
	session.run(nagiosCritical, "status", "--nagios")
	session.run(ExitOK, "explain", "b")
	session.run(ExitOK, "explain", "db")

	fake.tweakWith(func(s *api.Status) {
		down(s)
		s.Time = began.Add(time.Hour)
		s.Quorum.Leaderless = 10 * time.Minute
		s.Nodes[1].State = api.NodeSilent
		s.Nodes[2].State = api.NodeSilent
		s.Nodes[3].State = api.NodeSilent
	})
	session.run(ExitUnknown, "status")
	session.run(nagiosUnknown, "status", "--nagios")

	fake.tweakWith(func(s *api.Status) {
		s.Nodes[2].State = api.NodeRefuses
	})
	session.run(ExitAttention, "status")
	session.run(nagiosWarning, "status", "--nagios")

	fake.tweakWith(func(s *api.Status) {
		s.ClusterLeader = ""
		s.Nodes[1].State = api.NodeExpired
		s.Nodes[2].State = api.NodeRefuses
		s.Nodes[3].State = api.NodeSilent
	})
	session.run(ExitUnknown, "status")

	golden(t, "status.txt", session.text.String())
}

// down modifies a status so that nothing has a leader.
func down(s *api.Status) {
	s.ClusterLeader = ""
	for i := range s.Volumes {
		v := &s.Volumes[i]
		v.Safety = api.SafetyDown
		v.Leader = ""
		v.Serving = false
		v.Replicas = nil
	}
}

// TestStatusKeys pins the JSON keys that programs read.
func TestStatusKeys(t *testing.T) {
	fake := newFake(t)
	offset := -150 * time.Millisecond
	fake.tweakWith(func(s *api.Status) {
		s.Started = began
		s.Time = began.Add(time.Hour)
		s.Nodes[1].ClockOffset = &offset
		s.Nodes[1].ClockUncertainty = time.Millisecond
	})
	session := newSession(fake)
	session.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")

	golden(t, "status.json", session.run(ExitOK, "status", "-o", "json"))
	golden(t, "volume-show.json", session.run(ExitOK, "volume", "show", "-o", "json"))
}

func TestApply(t *testing.T) {
	fake := newFake(t)
	session := newSession(fake)
	session.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24", "--export", "/data", "--client",
		"*:rw")
	session.run(ExitOK, "volume", "create", "old", "--address", "10.0.0.51/24")

	shown := session.run(ExitOK, "config", "show")
	session.in = shown
	session.run(ExitOK, "config", "diff", "-f", "-")
	session.run(ExitOK, "config", "apply", "-f", "-")

	session.in = strings.Replace(shown, "volumes:", "nodes:\n  - name: a\n    zone: rack1\nvolumes:", 1)
	session.run(ExitFailed, "config", "diff", "-f", "-")
	session.run(ExitOK, "config", "apply", "-f", "-")

	session.in = strings.Replace(session.in, "- name: old", "- name: new", 1)
	session.run(ExitUsage, "config", "apply", "-f", "-")
	session.run(ExitOK, "config", "apply", "-f", "-", "--delete", "--dry-run")
	session.run(ExitUsage, "config", "apply", "-f", "-", "--delete")
	session.run(ExitOK, "config", "apply", "-f", "-", "--delete", "--yes")
	session.run(ExitOK, "config", "diff", "-f", "-", "-o", "json")

	good := session.in
	session.in = strings.Replace(good, "name: a\n", "name: aa\n", 1)
	session.run(ExitUsage, "config", "apply", "-f", "-")
	session.in = strings.Replace(good, "office", "home", 1)
	session.run(ExitUsage, "config", "apply", "-f", "-")
	session.in = "volumes: [{name: x}]"
	session.run(ExitUsage, "config", "diff", "-f", "-")
	session.in = strings.NewReplacer("10.0.0.50/24", "10.0.0.255/24", "10.0.0.50:2049",
		"10.0.0.255:2049").Replace(shown)
	session.run(ExitUsage, "config", "diff", "-f", "-")
	session.in = strings.Replace(shown, "  - name: main\n", "  - name: main\n    node_port: 7420\n    prefer: [x]\n", 1)
	session.run(ExitUsage, "config", "diff", "-f", "-")
	session.run(ExitUsage, "config", "apply", "-f", "-", "--dry-run")

	file := filepath.Join(t.TempDir(), "spec.yaml")
	if err := os.WriteFile(file, []byte(strings.Replace(good, `"*"`, "10.0.0.0/8", 1)), 0o600); err != nil {
		t.Fatal(err)
	}

	// After a concurrent change, the plan that was shown is out of date.
	zone := "rack9"
	fake.runBefore(func(cluster.Command) {
		fake.must(cluster.Command{SetNode: &cluster.SetNode{Name: "b", Zone: &zone}})
	})
	session.run(ExitFailed, "config", "apply", "-f", file, "--yes")
	fake.runBefore(nil)
	session.run(ExitOK, "config", "apply", "-f", file, "--yes", "-o", "json")

	golden(t, "apply.txt", session.text.String())
}

func TestOperate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fake := newFake(t)
		session := newSession(fake)
		session.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")

		session.run(ExitOK, "move", "main", "--to", "b")
		session.run(ExitOK, "move", "main", "--to", "b")
		session.run(ExitOK, "move", "--to", "c") // the only volume need not be named
		session.run(ExitUsage, "move", "--to", "z")
		session.run(ExitFailed, "move", "none")

		session.run(ExitOK, "standby", "c")
		session.run(ExitOK, "unstandby", "c")
		session.run(ExitFailed, "standby", "z")
		session.run(ExitOK, "standby", "a")
		session.run(ExitOK, "unstandby", "a", "-o", "json")

		// Only a can lead, so putting it into standby requires --force.
		fake.tweakWith(func(s *api.Status) {
			for i := range s.Volumes[0].Replicas {
				r := &s.Volumes[0].Replicas[i]
				s.Volumes[0].Leader = "a"
				if r.Node != "a" {
					r.InSync = false
				}
			}
		})
		session.run(ExitFailed, "standby", "a")
		session.run(ExitOK, "standby", "a", "--force")
		session.run(ExitFailed, "standby", "b")
		session.run(ExitOK, "standby", "b", "--force") // does not make anything safer

		fake.tweakWith(nil)
		session.run(ExitOK, "unstandby", "a")
		fake.tweakWith(func(s *api.Status) { s.Volumes[0].Serving = false })
		session.run(ExitFailed, "standby", "b", "--timeout", "1s")

		fake.tweakWith(nil)
		session.run(ExitOK, "explain")
		session.run(ExitFailed, "explain", "none")

		session.run(ExitUsage, "node", "maintenance")
		session.run(ExitOK, "node", "maintenance", "on")
		session.run(ExitOK, "node", "maintenance", "off")

		session.run(ExitFailed, "standby", "c") // because b may be stopped as well
		session.run(ExitOK, "unstandby", "b")
		session.run(ExitOK, "standby", "c", "-o", "json")

		session.run(ExitOK, "events", "-n", "4")
		session.run(ExitOK, "events", "--volume", "main")
		session.run(ExitOK, "events", "--about-node", "c", "-n", "1", "-o", "json")
		session.run(ExitFailed, "events", "--volume", "nope")
		session.run(ExitFailed, "events", "--about-node", "zz", "--volume", "main", "-o", "json")
		session.run(ExitFailed, "events", "--about-node", "zz", "--follow")

		fake.must(cluster.Command{Note: &event.Event{Kind: event.Node, Node: "gone", Volume: "old", Text: "was there"}})
		session.run(ExitOK, "events", "--about-node", "gone")
		session.run(ExitOK, "events", "--volume", "old")
		session.run(ExitOK, "events", "--volume", "old", "--about-node", "a") // both names are known

		session.run(ExitFailed, "drill", "none")
		session.run(ExitFailed, "drill")
		session.run(ExitOK, "export", "add", "main", "/data", "--client", "*")
		session.run(ExitFailed, "drill", "main", "--export", "/nothing")

		golden(t, "operate.txt", session.text.String())
	})
}

func TestCheck(t *testing.T) {
	equal := api.CheckResult{
		Volume:   "main",
		Equal:    true,
		Replicas: []api.ReplicaDigest{{Node: "a", Index: 9, Digest: "ab"}, {Node: "b", Index: 9, Digest: "ab"}},
	}
	differ := api.CheckResult{
		Volume:   "main",
		Replicas: []api.ReplicaDigest{{Node: "a", Index: 9, Digest: "ab"}, {Node: "b", Index: 9, Digest: "cd"}},
	}
	missing := api.CheckResult{
		Volume:   "main",
		Replicas: []api.ReplicaDigest{{Node: "a", Index: 9, Digest: "ab"}, {Node: "b", Error: "does not answer"}},
		Missing:  []string{"b"},
	}

	fake := newFake(t)
	session := newSession(fake)

	for _, tt := range []struct {
		res  api.CheckResult
		err  error
		code int
	}{
		{equal, nil, ExitOK},
		{differ, nil, ExitAttention},
		{missing, nil, ExitFailed},
		{
			api.CheckResult{},
			api.Errorf(http.StatusConflict, "volume main has no leader: look at `holdfast status`"),
			ExitFailed,
		},
	} {
		fake.check = tt.res
		fake.err = tt.err
		session.run(tt.code, "volume", "check", "main")
		session.run(tt.code, "volume", "check", "main", "-o", "json")
	}

	golden(t, "check.txt", session.text.String())
}

func TestDoctor(t *testing.T) {
	fake := newFake(t)
	session := newSession(fake)

	fake.results = []api.Finding{
		{ID: "clock", Name: "Clock", Status: api.FindingOK, Found: "it is right."},
		{ID: "mtu", Name: "Packet sizes", Status: api.FindingSkipped, Found: "there are no other nodes."},
	}
	session.run(ExitOK, "doctor")

	fake.results = append(fake.results,
		api.Finding{
			ID:     "space",
			Name:   "Free space",
			Status: api.FindingProblem,
			Found:  "1.0 GiB is free.",
			Advice: "Make room.",
		},
		api.Finding{ID: "memory", Name: "Memory", Status: api.FindingWarning, Found: "512 MiB.", Advice: "Add some."})
	session.run(ExitAttention, "doctor")
	session.run(ExitAttention, "doctor", "--all")
	session.run(ExitAttention, "doctor", "-o", "json")

	golden(t, "doctor.txt", session.text.String())
}

// TestDoctorWithoutState examines a node that has joined, but has never reached the others.
func TestDoctorWithoutState(t *testing.T) {
	fake := newFake(t)
	fake.stateErr = api.Errorf(http.StatusServiceUnavailable, "no state")
	fake.results = []api.Finding{
		{ID: "peers", Name: "Peers", Status: api.FindingProblem, Found: "node a does not answer."},
	}

	code, out, errOut := run("doctor", "--data", fake.serve())
	if code != ExitAttention || !strings.Contains(out, "does not answer") {
		t.Errorf("want exit code %d and the finding about node a, got %d and:\n%s%s", ExitAttention, code, out, errOut)
	}
}

// TestDoctorAlone runs the real checks on a machine with no node.
func TestDoctorAlone(t *testing.T) {
	code, out, errOut := run("doctor", "--all", "--data", t.TempDir())
	completed := code == ExitOK || code == ExitAttention
	if !completed || errOut != "" {
		t.Errorf("got exit code %d and stderr %q, want %d or %d and no error", code, errOut, ExitOK, ExitAttention)
	}
	mentions(t, out, "File system of the data directory")

	_, out, _ = run("doctor", "--data", t.TempDir())
	mentions(t, out, "holds no node's data", "check that its data disk is mounted")
}

// TestFollow waits for an event that happens later.
func TestFollow(t *testing.T) {
	fake := newFake(t)
	dir := fake.serve()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	seen := make(chan string, 100)
	opts := &options{in: strings.NewReader(""), out: lines(seen), errOut: lines(seen), progressDelay: time.Hour}
	done := make(chan int, 1)
	go func() { done <- execute(ctx, opts, []string{"events", "--watch", "-n", "1", "--data", dir}) }()
	mentions(t, <-seen, "node c: joined as node 3")

	fake.must(cluster.Command{SetMaintenance: &cluster.SetMaintenance{On: true}})
	mentions(t, <-seen, "maintenance mode started")

	cancel()
	if code := <-done; code != ExitOK {
		t.Errorf("after the interrupt: got exit code %d, want 0", code)
	}
}

// lines is a writer that sends each write to the channel.
type lines chan string

func (l lines) Write(p []byte) (int, error) {
	l <- string(p)
	return len(p), nil
}

func TestParseClient(t *testing.T) {
	for text, want := range map[string]string{
		"*":                         "* []",
		"*:ro":                      "* [ro]",
		"10.0.0.0/24:rw,anonuid=5":  "10.0.0.0/24 [rw anonuid=5]",
		"host.example.com:rw":       "host.example.com [rw]",
		"fd00::1":                   "fd00::1 []",
		"fd00::/64:rw,sec=sys":      "fd00::/64 [rw sec=sys]",
		"[fd00::1]:rw":              "fd00::1 [rw]",
		"fd00::1:rw":                "fd00::1 [rw]",
		"*.example.com(ro,nothing)": "error",
		"10.0.0.1(rw, sync)":        "10.0.0.1 [rw sync]",
		"10.0.0.1/24:rw":            "error",
		"":                          "error",
		":rw":                       "error",
		"@group:rw":                 "@group [rw]",
	} {
		parsed, err := config.ParseClient(text)
		got := parsed.Match + " [" + strings.Join(parsed.Options, " ") + "]"
		if err != nil {
			got = "error"
		}
		if got != want {
			t.Errorf("%q is %s, want %s (%v)", text, got, want, err)
		}

		if err != nil {
			continue
		}
		written := clientText(parsed)
		if again, err := config.ParseClient(written); err != nil || clientText(again) != written {
			t.Errorf("%q, written as %q and parsed again: got %+v and error %v, want %+v",
				text, written, again, err, parsed)
		}
	}
}

func TestComplete(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fake := newFake(t, "a", "b", "w")
		session := newSession(fake)
		session.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24", "--export", "/data", "--client",
			"*")

		for _, tt := range []struct {
			args []string
			want string
		}{
			{[]string{"move", ""}, "main\n:4\n"},
			{[]string{"move", "main", "--to", ""}, "a\nb\n:4\n"},
			{[]string{"events", "failovers", ""}, "main\n:4\n"},
			{[]string{"standby", ""}, "a\nb\nw\n:4\n"},
			{[]string{"export", "set", "main", ""}, "/data\n:4\n"},
			{[]string{"node", "add", "--role", ""}, "data\nwitness\n:4\n"},
			{[]string{"status", ""}, ":4\n"},
		} {
			code, out, _ := runContext(session.ctx, nil,
				append([]string{"__complete", "--data", session.dir}, tt.args...)...)
			if code != ExitOK || out != tt.want {
				t.Errorf("%q: got exit code %d and %q, want 0 and %q", tt.args, code, out, tt.want)
			}
		}

		// Without a node there are no names, and no error.
		code, out, _ := runContext(session.ctx, nil, "__complete", "--data", t.TempDir(), "move", "")
		if code != ExitOK || out != ":4\n" {
			t.Errorf(`without a node: got exit code %d and %q, want 0 and ":4\n"`, code, out)
		}
	})
}

// TestProgress checks what a command prints while it waits.
func TestProgress(t *testing.T) {
	fake := newFake(t)
	dir := fake.serve()
	var out, errOut strings.Builder
	polls := 0
	fake.tweakWith(func(s *api.Status) {
		polls++
		if polls < 3 && len(s.Volumes) > 0 {
			s.Volumes[0].Serving = false
		}
	})

	opts := &options{in: strings.NewReader(""), out: &out, errOut: &errOut, pollInterval: time.Millisecond}
	code := execute(t.Context(), opts, []string{"volume", "create", "main", "--address", "10.0.0.50/24", "--data", dir})
	if code != ExitOK {
		t.Fatalf("volume add: got exit code %d, want 0: %s", code, errOut.String())
	}

	mentions(t, errOut.String(), "waiting until volume main is served: no node is serving it yet\n")
	if strings.Contains(out.String(), "waiting") {
		t.Errorf("want no progress on stdout, got:\n%s", out.String())
	}
}

func TestLiveLine(t *testing.T) {
	var b strings.Builder
	p := &progress{w: &b, onTerminal: true}
	p.say("one")
	p.say("one")
	p.say("two")
	p.end()
	p.end()

	if want := "\r\x1b[Kone\r\x1b[Ktwo\r\x1b[K"; b.String() != want {
		t.Errorf("got %q, want %q", b.String(), want)
	}
}

// TestWatch checks that the status is shown repeatedly until interrupted, regardless of the node's
// state.
func TestWatch(t *testing.T) {
	fake := newFake(t)
	dir := fake.serve()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	seen := make(chan string, 100)
	opts := &options{in: strings.NewReader(""), out: lines(seen), errOut: lines(seen), progressDelay: time.Hour}
	done := make(chan int, 1)
	go func() { done <- execute(ctx, opts, []string{"status", "--watch", "--data", dir}) }()
	for verdicts := 0; verdicts < 2; {
		if strings.HasPrefix(<-seen, "OK: ") {
			verdicts++
		}
	}

	cancel()
	if code := <-done; code != ExitOK {
		t.Errorf("after the interrupt: got exit code %d, want 0", code)
	}
}

// TestDamagedSuccessor checks that standby follows the leader's reasons. The other
// replicas are in sync, but the leader would not transfer leadership to them.
func TestDamagedSuccessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fake := newFake(t)
		session := newSession(fake)
		session.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")

		var healthy atomic.Int32 // remaining polls for which the other replicas are undamaged
		fake.tweakWith(func(s *api.Status) {
			damaged := healthy.Add(-1) < 0
			v := &s.Volumes[0]
			v.Leader = "a"
			for i := range v.Replicas {
				if r := &v.Replicas[i]; r.Node != "a" && damaged {
					r.Reasons = placement.Damaged.Explain(r.Node, config.Mount{})
					v.Placement = "the copy on node b is damaged"
				}
			}
		})

		for _, tt := range []struct {
			healthy int32
			args    []string
			standby bool
		}{
			{0, []string{"standby", "a"}, false},
			{1, []string{"standby", "a", "--timeout", "1s"}, true},
		} {
			healthy.Store(tt.healthy)
			var errOut strings.Builder
			opts := &options{
				in:            strings.NewReader(""),
				out:           io.Discard,
				errOut:        &errOut,
				pollInterval:  time.Millisecond,
				progressDelay: time.Minute,
			}

			code := execute(session.ctx, opts, append(tt.args, "--data", session.dir))
			standby := fake.machine.State().NodeNamed("a").Standby
			if code != ExitFailed || standby != tt.standby {
				t.Errorf("%v: got exit code %d and standby %t, want %d and %t: %s",
					tt.args, code, standby, ExitFailed, tt.standby, errOut.String())
			}
			mentions(t, errOut.String(), "the copy on node b is damaged")
		}
	})
}

// TestDrainWaitsForCopies drains a node while the other replicas are slightly behind.
func TestDrainWaitsForCopies(t *testing.T) {
	fake := newFake(t)
	session := newSession(fake)
	session.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")

	var looks atomic.Int32
	fake.tweakWith(func(s *api.Status) {
		behind := looks.Add(1) < 4
		for i := range s.Volumes[0].Replicas {
			s.Volumes[0].Replicas[i].InSync = !behind
		}
	})

	var errOut strings.Builder
	opts := &options{
		in:            strings.NewReader(""),
		out:           io.Discard,
		errOut:        &errOut,
		pollInterval:  time.Millisecond,
		progressDelay: time.Minute,
	}
	if code := execute(t.Context(), opts, []string{"standby", "a", "--data", session.dir}); code != ExitOK {
		t.Errorf("standby: got exit code %d, want 0: %s", code, errOut.String())
	}
}

// TestMisplacedCommands checks that a subcommand given without its parent is pointed out.
func TestMisplacedCommands(t *testing.T) {
	for line, want := range map[string]string{
		"apply -f x.yaml":                "holdfast config apply",
		"stauts":                         "holdfast status",
		"locks --help":                   "holdfast volume locks",
		"events failover":                "holdfast events failovers",
		"node fence a":                   "holdfast node set",
		"volume set main --scrub-rate 0": "holdfast config --help",
		"node lst":                       "holdfast node list",
		"volume move main --to b":        "holdfast move",
	} {
		code, _, errOut := run(strings.Fields(line)...)
		if code != ExitUsage || !strings.Contains(errOut, "`"+want+"`") {
			t.Errorf("%s: got exit code %d and %q, want %d and `%s`", line, code, errOut, ExitUsage, want)
		}
	}
}

func TestFenceFlag(t *testing.T) {
	session := newSession(newFake(t, "a", "b", "c"))
	session.run(ExitOK, "node", "set", "a", "--fence", `fence_virsh plug="NFS 1"`)
	session.run(ExitUsage, "node", "set", "a", "--fence", "") // as from an unset variable
	mentions(t, session.run(ExitOK, "config", "show"), `with: ["plug=NFS 1"]`)
	mentions(t, session.run(ExitOK, "node", "set", "a", "--fence", "none"), "no longer has")
}
