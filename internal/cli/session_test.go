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

func TestClients(t *testing.T) {
	f := newFake(t)
	s := newSession(f)
	s.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")
	s.run(ExitOK, "clients")
	s.run(ExitOK, "volume", "locks")
	silent := time.Date(2026, 1, 2, 3, 4, 5, 0, time.Local)
	f.tweakWith(func(s *api.Status) {
		s.Volumes[0].Clients = []api.ClientStatus{
			{ID: "1", Owner: "Linux NFSv4.2 ws1", Address: "10.94.0.50:872", Sessions: 1, Opens: 3, Locks: 2, SilentSince: silent},
			{ID: "2", Owner: "Linux NFSv4.2 ws2", Address: "10.94.0.51:700", Sessions: 1, Opens: 1},
			{ID: "3", Owner: "ws3", Address: "10.94.0.52", Locks: 1, V3: true, SilentSince: silent},
			{ID: "4", Owner: "ws4", Address: "10.94.0.53", V3: true},
		}
	})
	f.locks = []api.LockStatus{
		{Path: "/data/mail/inbox\x1b[2J", Inode: 77, Client: "1", Owner: "Linux NFSv4.2 ws1", Address: "10.94.0.50:872", SilentSince: silent, Write: true},
		{Inode: 78, Client: "1", Owner: "Linux NFSv4.2 ws1", Address: "10.94.0.50:872", SilentSince: silent, Offset: 10, Length: 5},
		{Path: "/data/db", Inode: 79, Client: "2", Owner: "Linux NFSv4.2 ws2", Address: "10.94.0.51:700", Offset: 1 << 30, Write: true},
		{
			Path: "/data/db", Inode: 79, Client: "4", Owner: "ws4", Address: "10.94.0.53", V3: true, Offset: 1 << 30, Write: true,
			Waits: true, WaitsFor: "Linux NFSv4.2 ws2", WaitsForAddress: "10.94.0.51:700",
		},
		{Kind: api.KindShare, Path: "/data/doc", Inode: 80, Client: "4", Owner: "ws4", Address: "10.94.0.53", V3: true, Access: "read", Deny: "write"},
		{Kind: api.KindDelegation, Path: "/data/log", Inode: 81, Client: "2", Owner: "Linux NFSv4.2 ws2", Address: "10.94.0.51:700", Recalled: true},
	}
	s.run(ExitOK, "clients")
	s.run(ExitFailed, "clients", "none")
	s.run(ExitOK, "volume", "locks", "main")
	s.run(ExitUsage, "clients", "release", "main")
	s.run(ExitFailed, "clients", "release", "main", "10.94.0.99")
	s.run(ExitOK, "clients", "release", "main", "10.94.0.50")
	golden(t, "clients.txt", s.text.String())
}

func TestRecover(t *testing.T) {
	f := newFake(t)
	s := newSession(f)
	s.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")
	s.run(ExitOK, "recover", "main")
	f.recovery = api.Recovery{
		Cluster: "office", Abandoned: []string{}, Objections: []string{"a server responds at 10.0.0.50:2049"},
		Volumes: []api.LastCopy{{Volume: "main", Group: 99, Node: "b", ID: 2, Until: time.Date(2026, 1, 2, 3, 4, 5, 0, time.Local)}},
	}
	s.run(ExitFailed, "recover", "--yes")
	f.recovery.Objections = nil
	s.run(ExitUsage, "recover")
	s.run(ExitOK, "recover", "--yes")
	f.recovery.Volumes[0].Complete = true
	s.run(ExitOK, "recover", "--yes")
	f.recovery = api.Recovery{Cluster: "office", Survivor: "a", Abandoned: []string{"x", "y"}, Up: []string{"y"}, Lost: []string{"other"}}
	s.run(ExitAttention, "recover", "--yes")
	f.recovery = api.Recovery{Cluster: "office", Lost: []string{"single"}}
	s.run(ExitOK, "volume", "create", "single", "--address", "10.0.0.51/24", "--copies", "1", "--nodes", "c")
	s.run(ExitAttention, "recover", "single")
	f.tweakWith(func(s *api.Status) { s.Quorum.Leaderless = time.Minute })
	s.run(ExitFailed, "node", "replace", "b", "--force")
	golden(t, "recover.txt", s.text.String())
}

// TestRecoverStopped checks that the administrator is told to start a node that does not restart.
func TestRecoverStopped(t *testing.T) {
	if startText(time.Second) == startText(time.Minute) || !strings.Contains(startText(time.Minute), "start it") {
		t.Errorf("it says %q", startText(time.Minute))
	}
}

func TestVolumes(t *testing.T) {
	f := newFake(t)
	s := newSession(f)
	s.run(ExitOK, "volume", "list")
	s.run(ExitUsage, "volume", "create", "main")
	s.run(ExitUsage, "volume", "create", "main", "--address", "10.0.0.50")
	s.run(ExitUsage, "volume", "create", "main", "--address", "10.0.0.0/24")
	s.run(ExitUsage, "volume", "create", "main", "--address", "10.0.0.255/24")
	s.run(ExitUsage, "volume", "create", "main", "--address", "127.0.0.1/8")
	s.run(ExitUsage, "volume", "create", "main", "--address", "10.0.0.50/24", "--node-port", "111")
	s.run(ExitUsage, "volume", "create", "main", "--listen", "224.0.0.1:2049")
	s.run(ExitUsage, "volume", "create", "main", "--address", "10.0.0.50/24", "--copies", "4", "--failback", "auto")
	s.run(ExitUsage, "volume", "create", "main", "--address", "10.0.0.50/24", "--export", "/data")
	s.run(ExitUsage, "volume", "create", "main", "--address", "10.0.0.50/24", "--mode", "1777")
	s.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24", "--export", "/data", "--mode", "1777", "--clients", "10.0.0.0/24:rw,no_root_squash", "--client", "fd00::/64:ro")
	s.run(ExitFailed, "volume", "create", "main", "--address", "10.0.0.51/24")
	s.run(ExitFailed, "volume", "create", "other", "--address", "10.0.0.50/24")
	s.run(ExitFailed, "volume", "create", "other", "--address", "10.0.0.51/24", "--nodes", "a,z")
	s.run(ExitOK, "volume", "create", "db", "--address", "fd00::5/64", "--device", "eth1", "--nodes", "c", "--size", "2TiB", "--reserve", "2GiB", "--no-wait")
	s.run(ExitOK, "volume", "create", "local", "--listen", "127.0.0.1:20490", "--copies", "1")
	s.run(ExitOK, "volume", "list")
	s.run(ExitOK, "volume", "set", "main", "--prefer", "b,a", "--failback", "auto", "--size", "1TiB", "--node-port", "12049")
	s.run(ExitOK, "volume", "set", "main", "--prefer", "b,a")
	s.run(ExitOK, "volume", "set", "main", "--address", "10.0.0.60/24")
	s.run(ExitOK, "volume", "create", "wide", "--address", "10.0.0.70/24", "--address", "10.1.0.70/24,fd00::70/64", "--device", "eth0,eth1")
	s.run(ExitFailed, "volume", "create", "more", "--address", "10.0.0.71/24", "--address", "10.1.0.70/24")
	s.run(ExitUsage, "volume", "create", "more", "--address", "10.0.0.71/24", "--address", "10.0.0.71/24")
	s.run(ExitUsage, "volume", "set", "wide", "--device", "a,b,c,d")
	s.run(ExitOK, "volume", "set", "wide", "--address", "10.1.0.70/24,10.2.0.70/24")
	s.run(ExitOK, "volume", "show", "wide")
	s.run(ExitOK, "status")
	s.run(ExitOK, "volume", "delete", "wide", "--yes=wide")
	s.run(ExitUsage, "volume", "set", "main", "--reserve", "lots")
	s.run(ExitFailed, "volume", "set", "none", "--copies", "1")
	s.run(ExitOK, "volume", "set", "main", "--size", "none")
	s.run(ExitUsage, "volume", "set", "main", "--size", "-1GiB")
	s.run(ExitUsage, "volume", "set", "main", "--size", "-x")
	s.run(ExitUsage, "volume", "set", "main", "--size", "0")
	s.run(ExitUsage, "volume", "set", "main", "--copies", "0")
	s.run(ExitUsage, "volume", "set", "main", "--copies", "4")
	f.tweakWith(func(s *api.Status) {
		v := &s.Volumes[0]
		v.Safety = api.SafetyReduced
		v.Space.Full = true
		v.Space.LowNodes = []string{"b"}
		v.Addresses[0].Problem = "no device is in the network 10.0.0.0/24"
		v.Replicas[1].InSync, v.Replicas[1].Active = false, false
		r := &v.Replicas[2]
		r.InSync = false
		r.Learner = true
		r.FullCopy = true
		r.SentBytes = 3 << 30
		r.Rate = 110 << 20
		r.Remaining = 75
		r.Lag = 1201
		v.Clients = []api.ClientStatus{{ID: "1", Owner: "Linux NFSv4.2 ws1\x1b[2Jevil" + strings.Repeat("x", 60), Address: "10.94.0.50:872", Sessions: 1, Opens: 3, Locks: 2}}
	})
	s.run(ExitOK, "volume", "show", "main")
	s.run(ExitUsage, "volume", "show")
	s.run(ExitFailed, "volume", "show", "none")
	s.run(ExitUsage, "volume", "delete", "db")
	s.run(ExitUsage, "volume", "delete", "db", "--yes=main")
	s.run(ExitOK, "volume", "delete", "db", "--yes=db")
	s.run(ExitFailed, "volume", "delete", "db", "--yes=db")
	f.tweakWith(func(s *api.Status) {
		s.Volumes[len(s.Volumes)-1].Addresses[0].Problem = "no device is in the network 10.9.0.0/24"
	})
	s.run(ExitFailed, "volume", "create", "lost", "--address", "10.9.0.1/24")
	f.tweakWith(func(s *api.Status) {
		v := &s.Volumes[len(s.Volumes)-1]
		v.Probes = []api.Answer{{By: "b", Address: v.Address, Detail: "connection refused"}}
	})
	s.run(ExitFailed, "volume", "create", "silent", "--address", "10.9.0.2/24")
	f.tweakWith(nil)
	taken := api.ServeProblem{Detail: "ganesha.nfsd on node a has port 2049: stop it there"}
	f.setChecks(api.ServeCheck{Node: "a", Problems: []api.ServeProblem{taken}}, api.ServeCheck{Node: "b"})
	s.run(ExitOK, "volume", "create", "half", "--address", "10.9.0.3/24")
	f.setChecks(api.ServeCheck{Node: "a", Problems: []api.ServeProblem{taken}})
	s.run(ExitFailed, "volume", "create", "none", "--address", "10.9.0.4/24")
	s.run(ExitOK, "volume", "set", "half", "--copies", "2") // does not change the client addresses
	s.run(ExitFailed, "volume", "set", "half", "--address", "10.9.0.4/24")
	f.setChecks(api.ServeCheck{Node: "a", Problems: []api.ServeProblem{{InUse: true, Detail: "10.9.0.4 is in use by another machine, whose link address is 02:00:00:00:00:07"}}}, api.ServeCheck{Node: "b"})
	s.run(ExitFailed, "volume", "set", "half", "--address", "10.9.0.4/24")
	f.setChecks(
		api.ServeCheck{Node: "a", Problems: []api.ServeProblem{{InUse: true, Detail: "10.9.0.4 is in use by another machine, whose link address is 02:00:00:00:00:07"}}},
		api.ServeCheck{Node: "b", Problems: []api.ServeProblem{{Own: true, Detail: "10.9.0.4 is an address of node b itself"}}})
	s.run(ExitFailed, "volume", "set", "half", "--address", "10.9.0.4/24")
	s.run(ExitOK, "volume", "set", "half", "--address", "10.9.0.4/24", "--force")
	golden(t, "volumes.txt", s.text.String())
}

func TestExports(t *testing.T) {
	s := newSession(newFake(t))
	s.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")
	s.run(ExitOK, "export", "list")
	s.run(ExitUsage, "export", "add", "main", "/home")
	s.run(ExitUsage, "export", "add", "main", "/home", "--client", "10.0.0.0/24:rx")
	s.run(ExitUsage, "export", "add", "main", "/home", "--client", "fd00::/64:rw,sec=sys:krb4")
	s.run(ExitUsage, "export", "add", "main", "home", "--client", "*")
	s.run(ExitOK, "export", "add", "main", "/home", "--client", "10.0.0.0/24:rw", "--client", "*.example.com(ro,all_squash)", "--uid", "100", "--mode", "1777")
	s.run(ExitFailed, "export", "add", "main", "/home", "--client", "*")
	s.run(ExitUsage, "export", "add", "main", "/home/x", "--client", "*:rw,fsid=0")
	s.run(ExitOK, "export", "add", "main", "/home/x", "--client", "10.0.0.7:rw,sync,no_wdelay,crossmnt")
	s.run(ExitOK, "export", "remove", "main", "/home/x/")
	s.run(ExitOK, "export", "add", "main", "/iso", "--client", "*")
	s.run(ExitFailed, "export", "add", "none", "/iso", "--client", "*")
	s.run(ExitOK, "export", "set", "main", "/home", "--add-client", "10.0.0.7:rw,no_root_squash", "--remove-client", "*.example.com")
	s.run(ExitUsage, "export", "set", "main", "/home", "--remove-client", "10.0.0.8")
	s.run(ExitOK, "export", "set", "main", "/iso", "--client", "10.0.0.0/24", "--gid", "7")
	s.run(ExitFailed, "export", "set", "main", "/none", "--client", "*")
	s.run(ExitOK, "export", "list", "main")
	s.run(ExitOK, "export", "remove", "main", "/iso")
	s.run(ExitFailed, "export", "remove", "main", "/iso")
	s.run(ExitOK, "export", "list", "-o", "json")
	s.run(ExitOK, "volume", "create", "cloud", "--listen", "10.0.0.99:12049", "--export", "/data", "--client", "*")
	s.run(ExitOK, "export", "list", "cloud")
	s.run(ExitOK, "volume", "create", "proxied", "--listen", "127.0.0.1:12050", "--node-port", "2050", "--export", "/data", "--client", "*")
	golden(t, "exports.txt", s.text.String())
}

// TestConflict changes the configuration between a command's read and its write.
func TestConflict(t *testing.T) {
	for _, tt := range []struct {
		name   string
		others int // number of concurrent changes
		code   int
	}{{"once", 1, ExitOK}, {"always", 100, ExitFailed}} {
		t.Run(tt.name, func(t *testing.T) {
			f := newFake(t)
			s := newSession(f)
			s.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24", "--export", "/data", "--client", "10.0.0.1")
			left := tt.others
			zone := ""
			f.runBefore(func(cluster.Command) {
				left--
				if left < 0 {
					return
				}
				zone += "x"
				f.must(cluster.Command{SetNode: &cluster.SetNode{Name: "a", Zone: &zone}})
			})
			s.run(tt.code, "export", "set", "main", "/data", "--add-client", "10.0.0.2")
			if tt.code == ExitOK && len(f.machine.State().Volume("main").Spec.Exports[0].Clients) != 2 {
				t.Error("the client is not there")
			}
			if tt.code != ExitOK && !strings.Contains(s.text.String(), "changed concurrently") {
				t.Error(s.text.String())
			}
		})
	}
}

func TestNodes(t *testing.T) {
	f := newFake(t, "a", "b", "c", "d")
	s := newSession(f)
	s.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")
	s.run(ExitOK, "node", "list")
	s.run(ExitOK, "node", "add")
	s.run(ExitOK, "node", "add", "--role", "witness", "--lifetime", "24h")
	s.run(ExitUsage, "node", "add", "--role", "chief")
	s.run(ExitUsage, "node", "add", "--lifetime", "0s")
	s.run(ExitFailed, "node", "replace", "d") // the node is healthy
	s.run(ExitOK, "node", "replace", "d", "--force")
	s.run(ExitFailed, "node", "replace", "a")
	s.run(ExitOK, "node", "replace", "a", "--force") // the new machine cannot join at the node being replaced
	f.tweakWith(func(s *api.Status) { s.Nodes[3].State = api.NodeSilent })
	s.run(ExitOK, "node", "replace", "d")
	f.tweakWith(func(s *api.Status) { s.Nodes[3].State = api.NodeExpired }) // it was offline for too long
	s.run(ExitOK, "node", "replace", "d")
	s.run(ExitFailed, "node", "replace", "z")
	f.tweakWith(func(s *api.Status) {
		s.Nodes[1].State, s.Nodes[2].State = api.NodeSilent, api.NodeSilent
		s.Volumes[0].Leader, s.Volumes[0].Serving = "", false
	})
	s.run(ExitFailed, "node", "replace", "c")
	s.run(ExitOK, "node", "replace", "c", "--force")
	s.run(ExitOK, "node", "replace", "a", "--force")
	f.tweakWith(nil)
	s.run(ExitFailed, "node", "remove", "z")
	s.run(ExitOK, "node", "remove", "b")
	s.run(ExitOK, "node", "remove", "c", "--force", "--no-wait")
	s.run(ExitOK, "node", "remove", "a", "--force") // the responding node
	s.run(ExitOK, "node", "list")
	text := s.text.String()
	for _, token := range f.machine.State().Tokens {
		text = strings.ReplaceAll(text, token.ID, "TOKENID")
	}
	golden(t, "nodes.txt", text)
}

func TestRemovalRefused(t *testing.T) {
	s := newSession(newFake(t))
	s.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")
	s.run(ExitFailed, "node", "remove", "b")
	if !strings.Contains(s.text.String(), "--force") {
		t.Error(s.text.String())
	}
}

func TestTokens(t *testing.T) {
	f := newFake(t)
	f.now = time.Now().Truncate(time.Second)
	s := newSession(f)
	s.run(ExitOK, "node", "token", "list")
	s.run(ExitOK, "node", "add", "-o", "json")
	id := f.machine.State().Tokens[0].ID
	s.run(ExitOK, "node", "token", "list")
	if out := s.run(ExitOK, "node", "token", "list", "-o", "json"); !strings.Contains(out, `"id"`) || strings.Contains(out, "hash") {
		t.Errorf("a token is shown as %s", out)
	}
	s.run(ExitOK, "node", "token", "remove", id)
	s.run(ExitFailed, "node", "token", "remove", id)
	text := strings.ReplaceAll(s.text.String(), id, "TOKENID")
	// These times come from the machine's clock.
	for _, layout := range []string{"2006-01-02 15:04:05", time.RFC3339} {
		for second := range 10 {
			text = strings.ReplaceAll(text, f.now.Add(time.Hour-5*time.Second+time.Duration(second)*time.Second).UTC().Format(layout), "TIME")
		}
	}
	golden(t, "tokens.txt", text)
}

func TestStatus(t *testing.T) {
	f := newFake(t, "a", "b", "c", "w")
	s := newSession(f)
	s.run(ExitOK, "status")
	s.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24", "--size", "1TiB")
	s.run(ExitOK, "volume", "create", "db", "--address", "10.0.0.51/24", "--nodes", "a,b")
	s.run(ExitOK, "status")
	s.run(ExitOK, "node", "maintenance", "on", "--for", "1h", "--why", "new switches")
	f.must(cluster.Command{SetMaintenance: &cluster.SetMaintenance{On: true, Until: began.Add(time.Hour), Why: "new switches"}})
	s.run(ExitAttention, "status")
	s.run(ExitOK, "node", "maintenance", "off")
	f.tweakWith(func(s *api.Status) { s.Volumes[0].UsedBytes = 1023 << 30 })
	s.run(ExitAttention, "status")
	f.tweakWith(func(s *api.Status) { s.Nodes[2].State = api.NodeSilent })
	s.run(ExitAttention, "status")
	f.tweakWith(func(s *api.Status) { s.ClusterLeader = "" })
	s.run(ExitAttention, "status")
	f.tweakWith(func(s *api.Status) {
		v := &s.Volumes[0]
		s.Nodes[2].State = api.NodeSilent
		v.Safety, v.Replicas[2].Active, v.Replicas[2].InSync, v.Replicas[2].Lag = api.SafetyReduced, false, false, 1111
		v.Replicas[1].InSync, v.Replicas[1].Lag, v.Replicas[1].Behind, v.Replicas[1].Rate = false, 101, time.Second, 5<<20
	})
	s.run(ExitAttention, "status")
	f.tweakWith(func(s *api.Status) {
		v := &s.Volumes[1]
		v.Safety, v.OneCopy, v.Replicas[1].Active, v.Replicas[1].InSync, v.Replicas[2].Active = api.SafetyNone, true, false, false, false
	})
	s.run(ExitAttention, "status")
	f.tweakWith(func(s *api.Status) {
		down(s)
		s.Nodes[1].State, s.Nodes[2].State = api.NodeSilent, api.NodeSilent
	})
	s.run(ExitDown, "status")
	s.run(nagiosCritical, "status", "--nagios")
	s.run(ExitOK, "explain", "b")
	s.run(ExitOK, "explain", "db")
	f.tweakWith(func(s *api.Status) {
		down(s)
		s.Time = began.Add(time.Hour)
		s.Quorum.Leaderless = 10 * time.Minute
		s.Nodes[1].State, s.Nodes[2].State, s.Nodes[3].State = api.NodeSilent, api.NodeSilent, api.NodeSilent
	})
	s.run(ExitUnknown, "status")
	s.run(nagiosUnknown, "status", "--nagios")
	f.tweakWith(func(s *api.Status) {
		s.Nodes[2].State = api.NodeRefuses
	})
	s.run(ExitAttention, "status")
	s.run(nagiosWarning, "status", "--nagios")
	f.tweakWith(func(s *api.Status) {
		s.ClusterLeader = ""
		s.Nodes[1].State, s.Nodes[2].State, s.Nodes[3].State = api.NodeExpired, api.NodeRefuses, api.NodeSilent
	})
	s.run(ExitUnknown, "status")
	golden(t, "status.txt", s.text.String())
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
	f := newFake(t)
	offset := -150 * time.Millisecond
	f.tweakWith(func(s *api.Status) {
		s.Started, s.Time = began, began.Add(time.Hour)
		s.Nodes[1].ClockOffset, s.Nodes[1].ClockUncertainty = &offset, time.Millisecond
	})
	s := newSession(f)
	s.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")
	golden(t, "status.json", s.run(ExitOK, "status", "-o", "json"))
	golden(t, "volume-show.json", s.run(ExitOK, "volume", "show", "-o", "json"))
}

func TestApply(t *testing.T) {
	f := newFake(t)
	s := newSession(f)
	s.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24", "--export", "/data", "--client", "*:rw")
	s.run(ExitOK, "volume", "create", "old", "--address", "10.0.0.51/24")
	now := s.run(ExitOK, "config", "show")
	s.in = now
	s.run(ExitOK, "config", "diff", "-f", "-")
	s.run(ExitOK, "config", "apply", "-f", "-")
	s.in = strings.Replace(now, "volumes:", "nodes:\n  - name: a\n    zone: rack1\nvolumes:", 1)
	s.run(ExitFailed, "config", "diff", "-f", "-")
	s.run(ExitOK, "config", "apply", "-f", "-")
	s.in = strings.Replace(s.in, "- name: old", "- name: new", 1)
	s.run(ExitUsage, "config", "apply", "-f", "-")
	s.run(ExitOK, "config", "apply", "-f", "-", "--delete", "--dry-run")
	s.run(ExitUsage, "config", "apply", "-f", "-", "--delete")
	s.run(ExitOK, "config", "apply", "-f", "-", "--delete", "--yes")
	s.run(ExitOK, "config", "diff", "-f", "-", "-o", "json")
	good := s.in
	s.in = strings.Replace(good, "name: a\n", "name: aa\n", 1)
	s.run(ExitUsage, "config", "apply", "-f", "-")
	s.in = strings.Replace(good, "office", "home", 1)
	s.run(ExitUsage, "config", "apply", "-f", "-")
	s.in = "volumes: [{name: x}]"
	s.run(ExitUsage, "config", "diff", "-f", "-")
	s.in = strings.NewReplacer("10.0.0.50/24", "10.0.0.255/24", "10.0.0.50:2049", "10.0.0.255:2049").Replace(now)
	s.run(ExitUsage, "config", "diff", "-f", "-")
	s.in = strings.Replace(now, "  - name: main\n", "  - name: main\n    node_port: 7420\n    prefer: [x]\n", 1)
	s.run(ExitUsage, "config", "diff", "-f", "-")
	s.run(ExitUsage, "config", "apply", "-f", "-", "--dry-run")
	file := filepath.Join(t.TempDir(), "spec.yaml")
	if err := os.WriteFile(file, []byte(strings.Replace(good, `"*"`, "10.0.0.0/8", 1)), 0o600); err != nil {
		t.Fatal(err)
	}
	// After a concurrent change, the plan that was shown is out of date.
	zone := "rack9"
	f.runBefore(func(cluster.Command) { f.must(cluster.Command{SetNode: &cluster.SetNode{Name: "b", Zone: &zone}}) })
	s.run(ExitFailed, "config", "apply", "-f", file, "--yes")
	f.runBefore(nil)
	s.run(ExitOK, "config", "apply", "-f", file, "--yes", "-o", "json")
	golden(t, "apply.txt", s.text.String())
}

func TestOperate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t)
		s := newSession(f)
		s.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")
		s.run(ExitOK, "move", "main", "--to", "b")
		s.run(ExitOK, "move", "main", "--to", "b")
		s.run(ExitOK, "move", "--to", "c") // the only volume need not be named
		s.run(ExitUsage, "move", "--to", "z")
		s.run(ExitFailed, "move", "none")
		s.run(ExitOK, "standby", "c")
		s.run(ExitOK, "unstandby", "c")
		s.run(ExitFailed, "standby", "z")
		s.run(ExitOK, "standby", "a")
		s.run(ExitOK, "unstandby", "a", "-o", "json")
		// Only a can lead, so putting it into standby requires --force.
		f.tweakWith(func(s *api.Status) {
			for i := range s.Volumes[0].Replicas {
				r := &s.Volumes[0].Replicas[i]
				s.Volumes[0].Leader = "a"
				if r.Node != "a" {
					r.InSync = false
				}
			}
		})
		s.run(ExitFailed, "standby", "a")
		s.run(ExitOK, "standby", "a", "--force")
		s.run(ExitFailed, "standby", "b")
		s.run(ExitOK, "standby", "b", "--force") // does not make anything safer
		f.tweakWith(nil)
		s.run(ExitOK, "unstandby", "a")
		f.tweakWith(func(s *api.Status) { s.Volumes[0].Serving = false })
		s.run(ExitFailed, "standby", "b", "--timeout", "1s")
		f.tweakWith(nil)
		s.run(ExitOK, "explain")
		s.run(ExitFailed, "explain", "none")
		s.run(ExitUsage, "node", "maintenance")
		s.run(ExitOK, "node", "maintenance", "on")
		s.run(ExitOK, "node", "maintenance", "off")
		s.run(ExitFailed, "standby", "c") // because b may be stopped as well
		s.run(ExitOK, "unstandby", "b")
		s.run(ExitOK, "standby", "c", "-o", "json")
		s.run(ExitOK, "events", "-n", "4")
		s.run(ExitOK, "events", "--volume", "main")
		s.run(ExitOK, "events", "--about-node", "c", "-n", "1", "-o", "json")
		s.run(ExitFailed, "events", "--volume", "nope")
		s.run(ExitFailed, "events", "--about-node", "zz", "--volume", "main", "-o", "json")
		s.run(ExitFailed, "events", "--about-node", "zz", "--follow")
		f.must(cluster.Command{Note: &event.Event{Kind: event.Node, Node: "gone", Volume: "old", Text: "was there"}})
		s.run(ExitOK, "events", "--about-node", "gone")
		s.run(ExitOK, "events", "--volume", "old")
		s.run(ExitOK, "events", "--volume", "old", "--about-node", "a") // both names are known
		s.run(ExitFailed, "drill", "none")
		s.run(ExitFailed, "drill")
		s.run(ExitOK, "export", "add", "main", "/data", "--client", "*")
		s.run(ExitFailed, "drill", "main", "--export", "/nothing")
		golden(t, "operate.txt", s.text.String())
	})
}

func TestCheck(t *testing.T) {
	equal := api.CheckResult{Volume: "main", Equal: true, Replicas: []api.ReplicaDigest{{Node: "a", Index: 9, Digest: "ab"}, {Node: "b", Index: 9, Digest: "ab"}}}
	differ := api.CheckResult{Volume: "main", Replicas: []api.ReplicaDigest{{Node: "a", Index: 9, Digest: "ab"}, {Node: "b", Index: 9, Digest: "cd"}}}
	missing := api.CheckResult{Volume: "main", Replicas: []api.ReplicaDigest{{Node: "a", Index: 9, Digest: "ab"}, {Node: "b", Error: "does not answer"}}, Missing: []string{"b"}}
	f := newFake(t)
	s := newSession(f)
	for _, tt := range []struct {
		res  api.CheckResult
		err  error
		code int
	}{
		{equal, nil, ExitOK},
		{differ, nil, ExitAttention},
		{missing, nil, ExitFailed},
		{api.CheckResult{}, api.Errorf(http.StatusConflict, "volume main has no leader: look at `holdfast status`"), ExitFailed},
	} {
		f.check = tt.res
		f.err = tt.err
		s.run(tt.code, "volume", "check", "main")
		s.run(tt.code, "volume", "check", "main", "-o", "json")
	}
	golden(t, "check.txt", s.text.String())
}

func TestDoctor(t *testing.T) {
	f := newFake(t)
	s := newSession(f)
	f.results = []api.Finding{{ID: "clock", Name: "Clock", Status: api.FindingOK, Found: "it is right."}, {ID: "mtu", Name: "Packet sizes", Status: api.FindingSkipped, Found: "there are no other nodes."}}
	s.run(ExitOK, "doctor")
	f.results = append(f.results, api.Finding{ID: "space", Name: "Free space", Status: api.FindingProblem, Found: "1.0 GiB is free.", Advice: "Make room."},
		api.Finding{ID: "memory", Name: "Memory", Status: api.FindingWarning, Found: "512 MiB.", Advice: "Add some."})
	s.run(ExitAttention, "doctor")
	s.run(ExitAttention, "doctor", "--all")
	s.run(ExitAttention, "doctor", "-o", "json")
	golden(t, "doctor.txt", s.text.String())
}

// TestDoctorWithoutState examines a node that has joined, but has never reached the others.
func TestDoctorWithoutState(t *testing.T) {
	f := newFake(t)
	f.stateErr = api.Errorf(http.StatusServiceUnavailable, "no state")
	f.results = []api.Finding{{ID: "peers", Name: "Peers", Status: api.FindingProblem, Found: "node a does not answer."}}
	if code, out, errOut := run("doctor", "--data", f.serve()); code != ExitAttention || !strings.Contains(out, "does not answer") {
		t.Errorf("exit code %d, %s%s", code, out, errOut)
	}
}

// TestDoctorAlone runs the real checks on a machine with no node.
func TestDoctorAlone(t *testing.T) {
	code, out, errOut := run("doctor", "--all", "--data", t.TempDir())
	if (code != ExitOK && code != ExitAttention) || errOut != "" || !strings.Contains(out, "File system of the data directory") {
		t.Errorf("exit code %d, %s%s", code, out, errOut)
	}
}

// TestFollow waits for an event that happens later.
func TestFollow(t *testing.T) {
	f := newFake(t)
	dir := f.serve()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	seen := make(chan string, 100)
	o := &options{in: strings.NewReader(""), out: lines(seen), errOut: lines(seen), progressDelay: time.Hour}
	done := make(chan int, 1)
	go func() { done <- execute(ctx, o, []string{"events", "--watch", "-n", "1", "--data", dir}) }()
	if first := <-seen; !strings.Contains(first, "node c: joined as node 3") {
		t.Errorf("first %q", first)
	}
	f.must(cluster.Command{SetMaintenance: &cluster.SetMaintenance{On: true}})
	if next := <-seen; !strings.Contains(next, "maintenance mode started") {
		t.Errorf("next %q", next)
	}
	cancel()
	if code := <-done; code != ExitOK {
		t.Errorf("exit code %d", code)
	}
}

// lines is a writer that sends each write to the channel.
type lines chan string

func (l lines) Write(p []byte) (int, error) {
	l <- string(p)
	return len(p), nil
}

func TestParseClient(t *testing.T) {
	for in, want := range map[string]string{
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
		c, err := config.ParseClient(in)
		got := c.Match + " [" + strings.Join(c.Options, " ") + "]"
		if err != nil {
			got = "error"
		}
		if got != want {
			t.Errorf("%q is %s, want %s (%v)", in, got, want, err)
		}
		if err == nil {
			if again, err := config.ParseClient(clientText(c)); err != nil || clientText(again) != clientText(c) {
				t.Errorf("%q is written as %q, which is %+v, %v", in, clientText(c), again, err)
			}
		}
	}
}

func TestComplete(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t, "a", "b", "w")
		s := newSession(f)
		s.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24", "--export", "/data", "--client", "*")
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
			code, out, _ := runContext(s.ctx, nil, append([]string{"__complete", "--data", s.dir}, tt.args...)...)
			if code != ExitOK || out != tt.want {
				t.Errorf("%q: %d, %q, want %q", tt.args, code, out, tt.want)
			}
		}
		// Without a node there are no names, and no error.
		if code, out, _ := runContext(s.ctx, nil, "__complete", "--data", t.TempDir(), "move", ""); code != ExitOK || out != ":4\n" {
			t.Errorf("%d, %q", code, out)
		}
	})
}

// TestProgress checks what a command prints while it waits.
func TestProgress(t *testing.T) {
	f := newFake(t)
	dir := f.serve()
	var out, errOut strings.Builder
	polls := 0
	f.tweakWith(func(s *api.Status) {
		polls++
		if polls < 3 && len(s.Volumes) > 0 {
			s.Volumes[0].Serving = false
		}
	})
	o := &options{in: strings.NewReader(""), out: &out, errOut: &errOut, poll: time.Millisecond}
	if code := execute(t.Context(), o, []string{"volume", "create", "main", "--address", "10.0.0.50/24", "--data", dir}); code != ExitOK {
		t.Fatal(code, errOut.String())
	}
	if want := "waiting until volume main is served: no node is serving it yet\n"; !strings.Contains(errOut.String(), want) {
		t.Errorf("%q, want %q", errOut.String(), want)
	}
	if strings.Contains(out.String(), "waiting") {
		t.Error(out.String())
	}
}

func TestLiveLine(t *testing.T) {
	var b strings.Builder
	p := &progress{w: &b, live: true}
	p.say("one")
	p.say("one")
	p.say("two")
	p.end()
	p.end()
	if want := "\r\x1b[Kone\r\x1b[Ktwo\r\x1b[K"; b.String() != want {
		t.Errorf("%q, want %q", b.String(), want)
	}
}

// TestWatch checks that the status is shown repeatedly until interrupted, regardless of the node's
// state.
func TestWatch(t *testing.T) {
	f := newFake(t)
	dir := f.serve()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	seen := make(chan string, 100)
	o := &options{in: strings.NewReader(""), out: lines(seen), errOut: lines(seen), progressDelay: time.Hour}
	done := make(chan int, 1)
	go func() { done <- execute(ctx, o, []string{"status", "--watch", "--data", dir}) }()
	for verdicts := 0; verdicts < 2; {
		if strings.HasPrefix(<-seen, "OK: ") {
			verdicts++
		}
	}
	cancel()
	if code := <-done; code != ExitOK {
		t.Errorf("exit code %d", code)
	}
}

// TestDamagedSuccessor checks that standby follows the leader's reasons. The other
// replicas are in sync, but the leader would not transfer leadership to them.
func TestDamagedSuccessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t)
		s := newSession(f)
		s.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")
		var healthy atomic.Int32 // remaining polls for which the other replicas are undamaged
		f.tweakWith(func(s *api.Status) {
			v, damaged := &s.Volumes[0], healthy.Add(-1) < 0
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
			o := &options{in: strings.NewReader(""), out: io.Discard, errOut: &errOut, poll: time.Millisecond, progressDelay: time.Minute}
			code := execute(s.ctx, o, append(tt.args, "--data", s.dir))
			if standby := f.machine.State().NodeNamed("a").Standby; code != ExitFailed || standby != tt.standby || !strings.Contains(errOut.String(), "the copy on node b is damaged") {
				t.Errorf("%v: exit code %d, standby is %v: %s", tt.args, code, standby, errOut.String())
			}
		}
	})
}

// TestDrainWaitsForCopies drains a node while the other replicas are slightly behind.
func TestDrainWaitsForCopies(t *testing.T) {
	f := newFake(t)
	s := newSession(f)
	s.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")
	var looks atomic.Int32
	f.tweakWith(func(s *api.Status) {
		behind := looks.Add(1) < 4
		for i := range s.Volumes[0].Replicas {
			s.Volumes[0].Replicas[i].InSync = !behind
		}
	})
	var errOut strings.Builder
	o := &options{in: strings.NewReader(""), out: io.Discard, errOut: &errOut, poll: time.Millisecond, progressDelay: time.Minute}
	if code := execute(t.Context(), o, []string{"standby", "a", "--data", s.dir}); code != ExitOK {
		t.Error(code, errOut.String())
	}
}

// TestMisplacedCommands checks that a subcommand given without its parent is pointed out.
func TestMisplacedCommands(t *testing.T) {
	for line, want := range map[string]string{
		"apply -f x.yaml": "holdfast config apply", "stauts": "holdfast status",
		"locks --help": "holdfast volume locks", "events failover": "holdfast events failovers", "node fence a": "holdfast node set",
		"volume set main --scrub-rate 0": "holdfast config --help",
		"node lst":                       "holdfast node list", "volume move main --to b": "holdfast move",
	} {
		if code, _, errOut := run(strings.Fields(line)...); code != ExitUsage || !strings.Contains(errOut, "`"+want+"`") {
			t.Errorf("%s: exit code %d, %s", line, code, errOut)
		}
	}
}

func TestFenceFlag(t *testing.T) {
	s := newSession(newFake(t, "a", "b", "c"))
	s.run(ExitOK, "node", "set", "a", "--fence", `fence_virsh plug="NFS 1"`)
	s.run(ExitUsage, "node", "set", "a", "--fence", "") // as from an unset variable
	mentions(t, s.run(ExitOK, "config", "show"), `with: ["plug=NFS 1"]`)
	mentions(t, s.run(ExitOK, "node", "set", "a", "--fence", "none"), "no longer has")
}
