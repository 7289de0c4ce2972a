package cli

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/rpc"
	"holdfast/test/nodetest"
)

const everyone = "10.0.0.0/8:rw,no_root_squash,insecure"

// newTenants returns three nodes whose volume v exports /data.
func newTenants(t *testing.T, flags ...string) (*fleet, func(code int, args ...string) string) {
	f := newFleet(t, "abc").initAndJoin()
	a := f.on("a")
	a(ExitOK, append([]string{"volume", "create", "v", "--address", f.Network + ".100/24", "--export", "/data", "--client", everyone, "--mode", "0777"}, flags...)...)
	f.InSync(3)
	return f, a
}

// auditLines runs `holdfast audit`, and returns each record as a short text.
func (f *fleet) auditLines(node string, code int, args ...string) (lines []string) {
	f.T.Helper()
	r := f.run(node, "", append([]string{"audit", "-o", "json"}, args...)...)
	if r.code != code {
		f.T.Fatalf("%q: %+v", args, r)
	}
	for line := range strings.Lines(r.out) {
		var rec api.AuditRecord
		f.Must(json.Unmarshal([]byte(line), &rec))
		lines = append(lines, strings.Join(strings.Fields(fmt.Sprintln(rec.User, rec.Op, rec.Result, rec.Path, rec.To)), " "))
	}
	return lines
}

func wantLines(t *testing.T, got []string, want ...string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("got\n  %s\nwant\n  %s", strings.Join(got, "\n  "), strings.Join(want, "\n  "))
	}
}

func TestAudit(t *testing.T) {
	for _, version := range []string{"3", "4.1"} {
		nodetest.Subtest(t, version, func(t *testing.T) {
			f, a := newTenants(t)
			ctx := f.Context()
			root := f.Mount(version, "/data")
			old, err := root.Mkdir(ctx, root.Root(), "old", 0o777) // its name has no record
			f.Must(err)
			mentions(t, a(ExitOK, "audit", "/data/old"), "no record matches", "the audit log is off")
			a(ExitOK, "export", "set", "v", "/data", "--audit", "changes")
			a(ExitOK, "export", "add", "v", "/quiet", "--client", everyone)
			f.MustWrite(f.Mount(version, "/quiet"), "unrecorded", nil)

			ann, err := f.TryMount(ctx, nfsclient.Config{Export: "/data", Version: version, Name: "ann", Auth: &rpc.Auth{Flavor: rpc.AuthSys, UID: 1000, GID: 1000}})
			f.Must(err)
			dir, err := ann.Mkdir(ctx, old, "x", 0o755)
			f.Must(err)
			file, err := ann.Open(ctx, dir, "thesis.tex", nfsclient.OpenOptions{Create: nfsclient.Unchecked, Mode: 0o644})
			f.Must(err, file.Close(ctx), ann.SetAttr(ctx, file.Handle(), nfsclient.SetAttr{Mode: new(uint32(0o600))}))
			if ann.SetAttr(ctx, old, nfsclient.SetAttr{Mode: new(uint32(0o700))}) == nil {
				t.Fatal("ann has changed root's directory")
			}
			// All names are gone before any node has written a record, and so is the leader.
			f.Must(root.Rename(ctx, root.Root(), "old", root.Root(), "new"), root.Remove(ctx, dir, "thesis.tex"), root.Rename(ctx, old, "x", root.Root(), "y"))
			leader := f.Leader()
			f.PowerOff(leader)
			survivor := f.Other(leader).Name
			want := []string{
				"1000 create ok /data/old/x", "1000 create ok /data/old/x/thesis.tex", "1000 setattr ok /data/old/x/thesis.tex", "1000 setattr PERM /data/old",
				"0 rename ok /data/old /data/new", "0 remove ok /data/new/x/thesis.tex", "0 rename ok /data/new/x /data/y",
			}
			changes := []string{"--op", "create,setattr,rename,remove"}
			f.Leader()
			wantLines(t, f.auditLines(survivor, ExitAttention, changes...), want...)
			f.Start(leader)
			f.InSync(3)
			wantLines(t, f.auditLines(leader.Name, ExitOK, append(changes, "/data/new/x/thesis.tex", "--since", "7d")...), want[4:]...)
			wantLines(t, f.auditLines("a", ExitOK, append(changes, "v", "--user", "1000", "-n", "1")...), want[3])

			// Refusals that change nothing and opens do not go through the Raft log.
			a(ExitOK, "export", "set", "v", "/data", "--audit", "opens")
			f.MustWrite(root, "secret", []byte("x"))
			f.MustRead(root, "secret", []byte("x"))
			f.Must(root.SetAttr(ctx, old, nfsclient.SetAttr{Mode: new(uint32(0o700))}))
			if _, _, err := ann.Lookup(ctx, old, "a\nb"); err == nil {
				t.Fatal("ann has searched root's directory")
			}
			f.Must(root.Remove(ctx, root.Root(), "secret"))
			wantLines(t, f.auditLines("a", ExitOK, "/data/secret", "--op", "open"), "gap", "0 open ok /data/secret", "0 open ok /data/secret")
			mentions(t, a(ExitOK, "audit", "--op", "refused"), "lookup", "ACCESS", "/data/new/a?b", "has taken over")

			a(ExitOK, "snapshot", "create", "v", "/data", "s")
			a(ExitOK, "snapshot", "rollback", "v", "/data", "s", "--yes=s")
			a(ExitOK, "export", "set", "v", "/data", "--audit", "none")
			mentions(t, a(ExitOK, "audit", "/data/y", "--op", "admin"), "roll back to snapshot s", "records nothing from now on")
			mentions(t, a(ExitOK, "audit", "--op", "admin"), "audit: changes", "/quiet", "audit: opens")
			mentions(t, a(ExitUsage, "audit", "--op", "delete"), "unknown operation")
			f.Equal()
		})
	}
}

func TestAuditOnFullDisk(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f, a := newTenants(t, "--reserve", "64MiB")
		a(ExitOK, "export", "set", "v", "/data", "--audit", "opens")
		cl := f.Mount("4.1", "/data")
		f.MustWrite(cl, "big", make([]byte, 1<<20))
		for _, n := range f.Nodes {
			n.Disk.Resize(60 << 20)
		}
		nodetest.Await(t, func() bool { return f.Write(cl, "more", make([]byte, 1<<20)) != nil }, func() string { return "the disks are not full" })
		f.MustRead(cl, "big", make([]byte, 1<<20))
		f.Must(cl.Remove(f.Context(), cl.Root(), "big"))
		wantLines(t, f.auditLines("a", ExitOK, "/data/big", "--op", "remove"), "0 remove ok /data/big")
	})
}

func (f *fleet) scrape(n *nodetest.Node) string {
	f.T.Helper()
	conn, err := platform.Dial(f.Context(), "tcp", n.Metrics())
	f.Must(err)
	defer conn.Close()
	fmt.Fprint(conn, "GET /metrics HTTP/1.0\r\n\r\n")
	text, err := io.ReadAll(conn)
	f.Must(err)
	return string(text)
}

func TestRateLimits(t *testing.T) {
	for _, version := range []string{"3", "4.1"} {
		nodetest.Subtest(t, version, func(t *testing.T) {
			f, a := newTenants(t)
			a(ExitOK, "export", "add", "v", "/data/slow", "--client", everyone, "--limit", "bytes=256KiB")
			ctx := f.Context()
			// One connection has more writes in flight than a connection may have in progress.
			cl, err := f.TryMount(ctx, nfsclient.Config{Export: "/data", Version: version, Slots: 400})
			f.Must(err)
			slow, _, err := cl.Lookup(ctx, cl.Root(), "slow")
			f.Must(err)
			file, err := cl.Open(ctx, slow, "f", nfsclient.OpenOptions{Create: nfsclient.Unchecked})
			f.Must(err)
			writes, size := 320, 32<<10
			if version != "3" {
				writes, size = 40, 256<<10 // a session has fewer slots
			}
			began := time.Now()
			var writing sync.WaitGroup
			for i := range writes {
				writing.Go(func() {
					if err := file.Write(ctx, bytes.Repeat([]byte{byte(i)}, size), uint64(i*size)); err != nil {
						t.Error(err)
					}
				})
			}
			f.await("a", `\d+ %  +v  +/data/slow\n`, "top", "--by", "exports")
			asked := time.Now()
			f.MustWrite(cl, "neighbor", make([]byte, 1<<20))
			if _, err := cl.GetAttr(ctx, slow); err != nil || time.Since(asked) > 100*time.Millisecond {
				t.Errorf("other requests took %v: %v", time.Since(asked), err)
			}
			mentions(t, f.scrape(f.Leader()), `holdfast_limited_requests_total{client="",export="/data/slow",volume="v"}`)
			if version != "3" {
				f.Kill(f.Leader())
			}
			writing.Wait() // that takes longer than a request is held
			if took := time.Since(began); took < 35*time.Second || took > 50*time.Second {
				t.Errorf("10 MiB took %v", took)
			}
		})
	}
}

func TestClientLimit(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f, a := newTenants(t)
		cl := f.Mount("4.1", "/data")
		took := func() time.Duration {
			began := time.Now()
			for range 50 {
				_, err := cl.GetAttr(f.Context(), cl.Root())
				f.Must(err)
			}
			return time.Since(began).Round(time.Second)
		}
		for _, c := range []struct {
			match, rates string
			want         time.Duration
		}{{".0/24", "ops=10", 4 * time.Second}, {".200", "exempt", 0}, {".200", "ops=5,burst=2s", 8 * time.Second}, {".0/24", "none", 10 * time.Second}, {".200", "none", 0}} {
			a(ExitOK, "clients", "limit", "v", f.Network+c.match, c.rates)
			if got := took(); got != c.want {
				t.Errorf("after %s %s, 50 requests took %v, want %v", c.match, c.rates, got, c.want)
			}
		}
		mentions(t, a(ExitUsage, "clients", "limit", "v", "10.0.0.1", "iops=1"), "the keys are ops, bytes, burst")
		mentions(t, a(ExitUsage, "clients", "limit", "v", "10.0.0.1", "burst=1s"), "a burst needs a limit")
	})
}

func TestLockedSnapshots(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f, a := newTenants(t)
		cl := f.Mount("3", "/data")
		a(ExitOK, "export", "set", "v", "/data", "--audit", "changes")
		a(ExitOK, "snapshot", "create", "v", "/data", "older")
		mentions(t, a(ExitUsage, "snapshot", "lock", "v", "/data", "older", "--until", "9000d"), "add --yes")
		f.MustWrite(cl, "ledger", []byte("precious"))
		a(ExitOK, "snapshot", "create", "v", "/data", "safe", "--lock-until", "30d")
		cert := filepath.Join(f.Dir, "admin.pem")
		a(ExitOK, "cert", "create", "mallory", "--lifetime", "2000h", "--out", cert)
		attack := func(why string, args ...string) {
			t.Helper()
			mentions(t, a(ExitFailed, append(args, "--node", f.Leader().Peer, "--cert", cert)...), why)
		}
		attacks := func() {
			t.Helper()
			attack("locked until", "snapshot", "delete", "v", "/data", "safe", "--yes=safe")
			attack("locked until", "export", "remove", "v", "/data", "--delete-data", "--yes=/data")
			attack("locked until", "volume", "delete", "v", "--yes=v")
			attack("destroy its copies", "node", "remove", f.Other(f.Leader()).Name, "--force")
			attack("destroy its copies", "volume", "set", "v", "--copies", "1")
		}
		attacks()
		attack("destroy its copies", "node", "add")
		attack("cannot be shortened", "snapshot", "lock", "v", "/data", "safe", "--until", "1h")
		f.await("a", "snapshot safe of /data is locked.*keeping fewer copies.*cannot be shortened", "audit", "--op", "refused", "--user", "mallory")
		a(ExitOK, "node", "add")
		a(ExitOK, "snapshot", "rollback", "v", "/data", "older", "--yes=older")

		const later = 31 * 24 * time.Hour
		leader := f.Leader()
		leader.Machine.SetSkew(later)
		time.Sleep(time.Minute) // virtual time in which the lock must not end
		attacks()
		f.MustRead(f.Mount("3", "/data/.snapshot/safe"), "ledger", []byte("precious"))

		f.Other(leader).Machine.SetSkew(later)
		f.await("a", "", "snapshot", "delete", "v", "/data", "safe", "--yes=safe")
		a(ExitOK, "volume", "delete", "v", "--yes=v")
	})
}

func TestLockOutlastsTheLeader(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := newFleet(t, "abc").initAndJoin()
		a := f.on("a")
		a(ExitOK, "volume", "create", "v", "--address", f.Network+".100/24", "--export", "/data", "--client", everyone, "--nodes", "c")
		a(ExitOK, "snapshot", "create", "v", "/data", "safe")
		a(ExitOK, "snapshot", "lock", "v", "/data", "safe", "--until", "1h")
		f.Kill(f.machines["c"])
		mentions(t, a(ExitFailed, "volume", "delete", "v", "--yes=v"), "locked until")
		f.machines["a"].Machine.SetSkew(2 * time.Hour)
		mentions(t, a(ExitFailed, "volume", "delete", "v", "--yes=v"), "locked until")
		f.machines["b"].Machine.SetSkew(2 * time.Hour)
		a(ExitOK, "volume", "delete", "v", "--yes=v")
	})
}

func TestRecoveryWithLocksAndReferrals(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f, a := newTenants(t)
		a(ExitOK, "volume", "create", "homes", "--address", f.Network+".101/24", "--export", "/users", "--client", everyone, "--nodes", "c")
		a(ExitOK, "export", "add", "v", "/home", "--client", everyone, "--refer", "homes:/users")
		for _, name := range []string{"v", "homes"} {
			a(ExitOK, "snapshot", "create", name, "--lock-until", "30d")
		}
		cert := filepath.Join(f.Dir, "admin.pem")
		a(ExitOK, "cert", "create", "mallory", "--out", cert)
		f.PowerOff(f.machines["b"])
		f.PowerOff(f.machines["c"])
		mentions(t, a(ExitFailed, "recover", "--yes", "--force", "--node", f.machines["a"].Peer, "--cert", cert), "destroy its copies")
		a(ExitAttention, "recover", "--yes", "--force")
		mentions(t, a(ExitOK, "events"), "no longer exports /home")
		mentions(t, a(ExitFailed, "volume", "delete", "v", "--yes=v"), "locked until")
	})
}

// A take-over creates a volume, whose address may name a program that root runs.
func TestTakeOverRespectsLocks(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f, a := newTenants(t)
		repo := filepath.Join(f.Dir, "repo")
		cert := filepath.Join(f.Dir, "admin.pem")
		file := filepath.Join(f.Dir, "w.yaml")
		f.Must(os.Mkdir(repo, 0o777), os.WriteFile(file, []byte(`volumes:
  - name: w
    address: {kind: agent, ip: `+f.Network+`.101/32, device: eth0, agent: "heartbeat:anything", with: [binfile=/bin/rm]}
    exports: [{path: /w, clients: [{match: 10.0.0.0/8}]}]
`), 0o644))
		a(ExitOK, "volume", "create", "w", "--address", f.Network+".101/24", "--export", "/w", "--client", everyone)
		a(ExitOK, "backup", "run", "w", "--repository", repo)
		a(ExitOK, "volume", "delete", "w", "--yes=w")
		a(ExitOK, "snapshot", "create", "v", "--lock-until", "30d")
		a(ExitOK, "cert", "create", "mallory", "--out", cert)
		mentions(t, a(ExitFailed, "backup", "restore", "w", "--take-over", "--repository", repo, "-f", file, "--force", "--node", f.machines["a"].Peer, "--cert", cert), "destroy its copies")
	})
}

func TestLockedSchedule(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f, a := newTenants(t)
		set := func(code int, schedule string, flags ...string) string {
			t.Helper()
			return a(code, append([]string{"export", "set", "v", "/data", "--snapshots", schedule}, flags...)...)
		}
		until := ",locked_until=" + time.Now().AddDate(0, 0, 10).Format(time.DateOnly)
		mentions(t, set(ExitUsage, "daily=2"+until), "no command can shorten")
		mentions(t, set(ExitUsage, "daily=2,locked_until=2300-01-01", "--yes"), "30 years")
		set(ExitOK, "daily=2"+until, "--yes")
		end := time.Now().Truncate(24 * time.Hour).Add(48 * time.Hour)
		f.await("a", `daily\..*`+timeText(end), "snapshot", "list", "v")
		for _, weaker := range []string{"daily=1" + until, "daily=2", "daily=2,locked_until=1999-01-01", "none"} {
			mentions(t, set(ExitFailed, weaker, "--yes"), "is locked")
		}
		mentions(t, a(ExitFailed, "export", "remove", "v", "/data"), "is locked")
		file := filepath.Join(f.Dir, "weaker.yaml")
		f.Must(os.WriteFile(file, []byte(strings.Replace(a(ExitOK, "config", "show"), "daily: 2", "daily: 1", 1)), 0o644))
		mentions(t, a(ExitFailed, "config", "apply", "-f", file, "--dry-run"), "is locked")
		set(ExitOK, "hourly=1,daily=3"+until, "--yes")
		for _, n := range f.Nodes {
			n.Machine.SetSkew(11 * 24 * time.Hour)
		}
		set(ExitOK, "none", "--yes")
	})
}

func TestReferrals(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f, a := newTenants(t)
		add := func(code int, volume, path, to string) string {
			t.Helper()
			return a(code, "export", "add", volume, path, "--client", everyone, "--refer", to)
		}
		mentions(t, add(ExitFailed, "v", "/home", "homes:/users"), "no volume homes", "/users@homes")
		a(ExitOK, "volume", "create", "homes", "--address", f.Network+".101/24", "--export", "/users", "--client", everyone)
		mentions(t, add(ExitFailed, "v", "/home", "homes:/user"), "would not export /user")
		mentions(t, add(ExitUsage, "v", "/home", "/users"), "not a location")
		add(ExitOK, "v", "/home", "homes:/users")
		mentions(t, a(ExitFailed, "export", "remove", "homes", "/users"), "/home in volume v refers to")
		add(ExitOK, "v", "/data/old files", "/vol/a@nas.example.com+10.9.9.9")
		add(ExitOK, "homes", "/users/back", "v:/")
		mentions(t, add(ExitFailed, "homes", "/loop", "v:/home"), "a referral too")
		mentions(t, add(ExitUsage, "v", "/home/x", "homes:/users"), "could not reach")
		mentions(t, a(ExitFailed, "volume", "delete", "homes", "--yes=homes"), "/home in volume v refers to")
		mentions(t, a(ExitOK, "export", "list"), "refers to homes:/users")

		want := strings.ReplaceAll(`/org/data \
	/ -fstype=nfs,vers=3 NET.100:/data \
	"/old files" -fstype=nfs,vers=3 nas.example.com:/vol/a
/org/home \
	/ -fstype=nfs,vers=3 NET.101:/users \
	/back/data -fstype=nfs,vers=3 NET.100:/data \
	"/back/data/old files" -fstype=nfs,vers=3 nas.example.com:/vol/a
`, "NET", f.Network)
		if got := a(ExitOK, "export", "map", "v", "/org"); got != want {
			t.Errorf("the map is\n%s\nwant\n%s", got, want)
		}

		ctx := f.Context()
		v3 := f.Mount("3", "/data")
		if _, err := f.TryMount(ctx, nfsclient.Config{Export: "/home", Version: "3"}); err == nil {
			t.Error("an NFSv3 client has mounted a referral")
		}
		point, _, err := v3.Lookup(ctx, v3.Root(), "old files")
		f.Must(err)
		if _, err := v3.Mkdir(ctx, point, "hidden", 0o755); err == nil {
			t.Error("an NFSv3 client has written to a referral")
		}
	})
}
