package tenants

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
	"holdfast/internal/cli"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/rpc"
	"holdfast/test/clitest"
	"holdfast/test/nodetest"
)

const everyone = "10.0.0.0/8:rw,no_root_squash,insecure"

// newTenants returns three nodes whose volume v exports /data, and a function that runs commands on
// node a. The flags are those of `holdfast volume create`.
func newTenants(t *testing.T, flags ...string) (*clitest.Fleet, func(code int, args ...string) string) {
	site := clitest.NewFleet(t, "abc").InitAndJoin()
	onA := site.On("a")
	args := []string{
		"volume", "create", "v", "--address", site.Network + ".100/24", "--export", "/data", "--client", everyone,
		"--mode", "0777",
	}
	onA(cli.ExitOK, append(args, flags...)...)
	site.AwaitInSync(3)
	return site, onA
}

// auditLines runs `holdfast audit`, and returns each record as a short text.
func auditLines(f *clitest.Fleet, node string, code int, args ...string) (lines []string) {
	f.T.Helper()
	ran := f.Run(node, "", append([]string{"audit", "-o", "json"}, args...)...)
	if ran.Code != code {
		f.T.Fatalf("audit %q: got %+v, want exit code %d", args, ran, code)
	}

	for line := range strings.Lines(ran.Out) {
		var rec api.AuditRecord
		f.Must(json.Unmarshal([]byte(line), &rec))
		nonEmpty := strings.Fields(fmt.Sprintln(rec.User, rec.Op, rec.Result, rec.Path, rec.To))
		lines = append(lines, strings.Join(nonEmpty, " "))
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
			site, onA := newTenants(t)
			ctx := site.Context()
			root := site.Mount(version, "/data")
			old, err := root.Mkdir(ctx, root.Root(), "old", 0o777) // its name has no record
			site.Must(err)
			clitest.Mentions(t, onA(cli.ExitOK, "audit", "/data/old"), "no record matches", "the audit log is off")

			onA(cli.ExitOK, "export", "set", "v", "/data", "--audit", "changes")
			onA(cli.ExitOK, "export", "add", "v", "/quiet", "--client", everyone)
			site.MustWrite(site.Mount(version, "/quiet"), "unrecorded", nil)

			auth := &rpc.Auth{Flavor: rpc.AuthSys, UID: 1000, GID: 1000}
			ann, err := site.TryMount(ctx, nfsclient.Config{Export: "/data", Version: version, Name: "ann", Auth: auth})
			site.Must(err)
			dir, err := ann.Mkdir(ctx, old, "x", 0o755)
			site.Must(err)
			file, err := ann.Open(ctx, dir, "thesis.tex", nfsclient.OpenOptions{
				Create: nfsclient.Unchecked,
				Mode:   0o644,
			})
			site.Must(err)
			site.Must(file.Close(ctx))
			site.Must(ann.SetAttr(ctx, file.Handle(), nfsclient.SetAttr{Mode: new(uint32(0o600))}))
			if err := ann.SetAttr(ctx, old, nfsclient.SetAttr{Mode: new(uint32(0o700))}); err == nil {
				t.Fatal("ann has changed root's directory, want a refusal")
			}

			// All names are gone before any node has written a record, and so is the leader.
			site.Must(root.Rename(ctx, root.Root(), "old", root.Root(), "new"))
			site.Must(root.Remove(ctx, dir, "thesis.tex"))
			site.Must(root.Rename(ctx, old, "x", root.Root(), "y"))
			leader := site.Leader()
			site.PowerOff(leader)
			survivor := site.Other(leader).Name

			want := []string{
				"1000 create ok /data/old/x",
				"1000 create ok /data/old/x/thesis.tex",
				"1000 setattr ok /data/old/x/thesis.tex",
				"1000 setattr PERM /data/old",
				"0 rename ok /data/old /data/new",
				"0 remove ok /data/new/x/thesis.tex",
				"0 rename ok /data/new/x /data/y",
			}
			changes := []string{"--op", "create,setattr,rename,remove"}
			site.Leader()
			wantLines(t, auditLines(site, survivor, cli.ExitAttention, changes...), want...)

			site.Start(leader)
			site.AwaitInSync(3)
			wantLines(t,
				auditLines(site, leader.Name, cli.ExitOK,
					append(changes, "/data/new/x/thesis.tex", "--since", "7d")...),
				want[4:]...)
			wantLines(t, auditLines(site, "a", cli.ExitOK, append(changes, "v", "--user", "1000", "-n", "1")...),
				want[3])

			// Refusals that change nothing and opens do not go through the Raft log.
			onA(cli.ExitOK, "export", "set", "v", "/data", "--audit", "opens")
			site.MustWrite(root, "secret", []byte("x"))
			site.MustRead(root, "secret", []byte("x"))
			site.Must(root.SetAttr(ctx, old, nfsclient.SetAttr{Mode: new(uint32(0o700))}))
			if _, _, err := ann.Lookup(ctx, old, "a\nb"); err == nil {
				t.Fatal("ann has searched root's directory, want a refusal")
			}
			site.Must(root.Remove(ctx, root.Root(), "secret"))
			wantLines(t, auditLines(site, "a", cli.ExitOK, "/data/secret", "--op", "open"), "gap",
				"0 open ok /data/secret", "0 open ok /data/secret")
			clitest.Mentions(t, onA(cli.ExitOK, "audit", "--op", "refused"),
				"lookup", "ACCESS", "/data/new/a?b", "has taken over")

			onA(cli.ExitOK, "snapshot", "create", "v", "/data", "s")
			onA(cli.ExitOK, "snapshot", "rollback", "v", "/data", "s", "--yes=s")
			onA(cli.ExitOK, "export", "set", "v", "/data", "--audit", "none")
			clitest.Mentions(t, onA(cli.ExitOK, "audit", "/data/y", "--op", "admin"), "roll back to snapshot s",
				"records nothing from now on")
			clitest.Mentions(t, onA(cli.ExitOK, "audit", "--op", "admin"), "audit: changes", "/quiet", "audit: opens")
			clitest.Mentions(t, onA(cli.ExitUsage, "audit", "--op", "delete"), "unknown operation")
			site.ExpectEqualReplicas()
		})
	}
}

func TestAuditOnFullDisk(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site, onA := newTenants(t, "--reserve", "64MiB")
		onA(cli.ExitOK, "export", "set", "v", "/data", "--audit", "opens")
		mount := site.Mount("4.1", "/data")
		site.MustWrite(mount, "big", make([]byte, 1<<20))

		for _, n := range site.Nodes {
			n.Disk.Resize(60 << 20)
		}
		writeFails := func() bool { return site.Write(mount, "more", make([]byte, 1<<20)) != nil }
		nodetest.Await(t, writeFails, func() string { return "the disks are not full" })

		site.MustRead(mount, "big", make([]byte, 1<<20))
		site.Must(mount.Remove(site.Context(), mount.Root(), "big"))
		wantLines(t, auditLines(site, "a", cli.ExitOK, "/data/big", "--op", "remove"), "0 remove ok /data/big")
	})
}

// scrape returns a node's HTTP response to a request for its metrics.
func scrape(f *clitest.Fleet, n *nodetest.Node) string {
	f.T.Helper()
	conn, err := platform.Dial(f.Context(), "tcp", n.MetricsAddr())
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
			site, onA := newTenants(t)
			onA(cli.ExitOK, "export", "add", "v", "/data/slow", "--client", everyone, "--limit", "bytes=256KiB")
			ctx := site.Context()

			// One connection has more writes in flight than a connection may have in progress.
			mount, err := site.TryMount(ctx, nfsclient.Config{Export: "/data", Version: version, Slots: 400})
			site.Must(err)
			slow, _, err := mount.Lookup(ctx, mount.Root(), "slow")
			site.Must(err)
			file, err := mount.Open(ctx, slow, "f", nfsclient.OpenOptions{Create: nfsclient.Unchecked})
			site.Must(err)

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
			site.Await("a", `\d+ %  +v  +/data/slow\n`, "top", "--by", "exports")

			asked := time.Now()
			site.MustWrite(mount, "neighbor", make([]byte, 1<<20))
			if _, err := mount.GetAttr(ctx, slow); err != nil || time.Since(asked) > 100*time.Millisecond {
				t.Errorf("other requests took %v with error %v, want success within 100 ms", time.Since(asked), err)
			}
			clitest.Mentions(t, scrape(site, site.Leader()),
				`holdfast_limited_requests_total{client="",export="/data/slow",volume="v"}`)

			if version != "3" {
				site.Kill(site.Leader())
			}
			writing.Wait() // that takes longer than a request is held
			if took := time.Since(began); took < 35*time.Second || took > 50*time.Second {
				t.Errorf("10 MiB took %v, want 35 to 50 s", took)
			}
		})
	}
}

func TestClientLimit(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site, onA := newTenants(t)
		mount := site.Mount("4.1", "/data")
		took := func() time.Duration {
			began := time.Now()
			for range 50 {
				_, err := mount.GetAttr(site.Context(), mount.Root())
				site.Must(err)
			}
			return time.Since(began).Round(time.Second)
		}

		for _, step := range []struct {
			match, rates string
			want         time.Duration
		}{
			{".0/24", "ops=10", 4 * time.Second},
			{".200", "exempt", 0},
			{".200", "ops=5,burst=2s", 8 * time.Second},
			{".0/24", "none", 10 * time.Second},
			{".200", "none", 0},
		} {
			onA(cli.ExitOK, "clients", "limit", "v", site.Network+step.match, step.rates)
			if got := took(); got != step.want {
				t.Errorf("after %s %s, 50 requests took %v, want %v", step.match, step.rates, got, step.want)
			}
		}

		clitest.Mentions(t, onA(cli.ExitUsage, "clients", "limit", "v", "10.0.0.1", "iops=1"),
			"the keys are ops, bytes, burst")
		clitest.Mentions(t, onA(cli.ExitUsage, "clients", "limit", "v", "10.0.0.1", "burst=1s"),
			"a burst needs a limit")
	})
}

func TestLockedSnapshots(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site, onA := newTenants(t)
		mount := site.Mount("3", "/data")
		onA(cli.ExitOK, "export", "set", "v", "/data", "--audit", "changes")
		onA(cli.ExitOK, "snapshot", "create", "v", "/data", "older")
		clitest.Mentions(t, onA(cli.ExitUsage, "snapshot", "lock", "v", "/data", "older", "--until", "9000d"),
			"add --yes")
		site.MustWrite(mount, "ledger", []byte("precious"))
		onA(cli.ExitOK, "snapshot", "create", "v", "/data", "safe", "--lock-until", "30d")

		cert := filepath.Join(site.Dir, "admin.pem")
		onA(cli.ExitOK, "cert", "create", "mallory", "--lifetime", "2000h", "--out", cert)
		attack := func(why string, args ...string) {
			t.Helper()
			clitest.Mentions(t, onA(cli.ExitFailed, append(args, "--node", site.Leader().Peer, "--cert", cert)...), why)
		}
		attacks := func() {
			t.Helper()
			attack("locked until", "snapshot", "delete", "v", "/data", "safe", "--yes=safe")
			attack("locked until", "export", "remove", "v", "/data", "--delete-data", "--yes=/data")
			attack("locked until", "volume", "delete", "v", "--yes=v")
			attack("destroy its copies", "node", "remove", site.Other(site.Leader()).Name, "--force")
			attack("destroy its copies", "volume", "set", "v", "--copies", "1")
		}

		attacks()
		attack("destroy its copies", "node", "add")
		attack("cannot be shortened", "snapshot", "lock", "v", "/data", "safe", "--until", "1h")
		site.Await("a", "snapshot safe of /data is locked.*keeping fewer copies.*cannot be shortened",
			"audit", "--op", "refused", "--user", "mallory")

		onA(cli.ExitOK, "node", "add")
		onA(cli.ExitOK, "snapshot", "rollback", "v", "/data", "older", "--yes=older")

		// The lock does not end by the leader's clock alone, but by those of a majority.
		const later = 31 * 24 * time.Hour
		leader := site.Leader()
		leader.Machine.SetSkew(later)
		time.Sleep(time.Minute) // virtual time in which the lock must not end
		attacks()
		site.MustRead(site.Mount("3", "/data/.snapshot/safe"), "ledger", []byte("precious"))

		site.Other(leader).Machine.SetSkew(later)
		site.Await("a", "", "snapshot", "delete", "v", "/data", "safe", "--yes=safe")
		onA(cli.ExitOK, "volume", "delete", "v", "--yes=v")
	})
}

func TestLockOutlastsTheLeader(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "abc").InitAndJoin()
		onA := site.On("a")
		onA(cli.ExitOK, "volume", "create", "v", "--address", site.Network+".100/24", "--export", "/data",
			"--client", everyone, "--nodes", "c")
		onA(cli.ExitOK, "snapshot", "create", "v", "/data", "safe")
		onA(cli.ExitOK, "snapshot", "lock", "v", "/data", "safe", "--until", "1h")

		site.Kill(site.Machines["c"])
		clitest.Mentions(t, onA(cli.ExitFailed, "volume", "delete", "v", "--yes=v"), "locked until")

		site.Machines["a"].Machine.SetSkew(2 * time.Hour)
		clitest.Mentions(t, onA(cli.ExitFailed, "volume", "delete", "v", "--yes=v"), "locked until")
		site.Machines["b"].Machine.SetSkew(2 * time.Hour)
		onA(cli.ExitOK, "volume", "delete", "v", "--yes=v")
	})
}

func TestRecoveryWithLocksAndReferrals(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site, onA := newTenants(t)
		onA(cli.ExitOK, "volume", "create", "homes", "--address", site.Network+".101/24", "--export", "/users",
			"--client", everyone, "--nodes", "c")
		onA(cli.ExitOK, "export", "add", "v", "/home", "--client", everyone, "--refer", "homes:/users")
		for _, name := range []string{"v", "homes"} {
			onA(cli.ExitOK, "snapshot", "create", name, "--lock-until", "30d")
		}
		cert := filepath.Join(site.Dir, "admin.pem")
		onA(cli.ExitOK, "cert", "create", "mallory", "--out", cert)

		site.PowerOff(site.Machines["b"])
		site.PowerOff(site.Machines["c"])
		clitest.Mentions(t,
			onA(cli.ExitFailed, "recover", "--yes", "--force", "--node", site.Machines["a"].Peer, "--cert", cert),
			"only root on a data node can do this")

		onA(cli.ExitAttention, "recover", "--yes", "--force")
		clitest.Mentions(t, onA(cli.ExitOK, "events"), "no longer exports /home")
		clitest.Mentions(t, onA(cli.ExitFailed, "volume", "delete", "v", "--yes=v"), "locked until")
	})
}

// A take-over creates a volume, whose address may name a program that root runs.
func TestTakeOverRespectsLocks(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site, onA := newTenants(t)
		repo := filepath.Join(site.Dir, "repo")
		cert := filepath.Join(site.Dir, "admin.pem")
		file := filepath.Join(site.Dir, "w.yaml")
		site.Must(os.Mkdir(repo, 0o777), os.WriteFile(file, []byte(`volumes:
  - name: w
    address: {kind: agent, ip: `+site.Network+
			`.101/32, device: eth0, agent: "heartbeat:anything", with: [binfile=/bin/rm]}
    exports: [{path: /w, clients: [{match: 10.0.0.0/8}]}]
`), 0o644))

		onA(cli.ExitOK, "volume", "create", "w", "--address", site.Network+".101/24", "--export", "/w",
			"--client", everyone)
		onA(cli.ExitOK, "backup", "run", "w", "--repository", repo)
		onA(cli.ExitOK, "volume", "delete", "w", "--yes=w")
		onA(cli.ExitOK, "snapshot", "create", "v", "--lock-until", "30d")
		onA(cli.ExitOK, "cert", "create", "mallory", "--out", cert)

		clitest.Mentions(t,
			onA(cli.ExitFailed, "backup", "restore", "w", "--take-over", "--repository", repo, "-f", file,
				"--force", "--node", site.Machines["a"].Peer, "--cert", cert), "destroy its copies")
	})
}

func TestLockedSchedule(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site, onA := newTenants(t)
		set := func(code int, schedule string, flags ...string) string {
			t.Helper()
			return onA(code, append([]string{"export", "set", "v", "/data", "--snapshots", schedule}, flags...)...)
		}

		until := ",locked_until=" + time.Now().AddDate(0, 0, 10).Format(time.DateOnly)
		clitest.Mentions(t, set(cli.ExitUsage, "daily=2"+until), "no command can shorten")
		clitest.Mentions(t, set(cli.ExitUsage, "daily=2,locked_until=2300-01-01", "--yes"), "30 years")
		set(cli.ExitOK, "daily=2"+until, "--yes")
		end := time.Now().Truncate(24 * time.Hour).Add(48 * time.Hour)
		site.Await("a", `daily\..*`+end.Local().Format(time.DateTime), "snapshot", "list", "v")

		for _, weaker := range []string{"daily=1" + until, "daily=2", "daily=2,locked_until=1999-01-01", "none"} {
			clitest.Mentions(t, set(cli.ExitFailed, weaker, "--yes"), "is locked")
		}
		clitest.Mentions(t, onA(cli.ExitFailed, "export", "remove", "v", "/data"), "is locked")

		file := filepath.Join(site.Dir, "weaker.yaml")
		weaker := strings.Replace(onA(cli.ExitOK, "config", "show"), "daily: 2", "daily: 1", 1)
		site.Must(os.WriteFile(file, []byte(weaker), 0o644))
		clitest.Mentions(t, onA(cli.ExitFailed, "config", "apply", "-f", file, "--dry-run"), "is locked")
		set(cli.ExitOK, "hourly=1,daily=3"+until, "--yes")

		for _, n := range site.Nodes {
			n.Machine.SetSkew(11 * 24 * time.Hour)
		}
		set(cli.ExitOK, "none", "--yes")
	})
}

func TestReferrals(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site, onA := newTenants(t)
		add := func(code int, volume, path, to string) string {
			t.Helper()
			return onA(code, "export", "add", volume, path, "--client", everyone, "--refer", to)
		}

		clitest.Mentions(t, add(cli.ExitFailed, "v", "/home", "homes:/users"), "no volume homes", "/users@homes")
		onA(cli.ExitOK, "volume", "create", "homes", "--address", site.Network+".101/24", "--export", "/users",
			"--client", everyone)
		clitest.Mentions(t, add(cli.ExitFailed, "v", "/home", "homes:/user"), "would not export /user")
		clitest.Mentions(t, add(cli.ExitUsage, "v", "/home", "/users"), "not a location")

		add(cli.ExitOK, "v", "/home", "homes:/users")
		clitest.Mentions(t, onA(cli.ExitFailed, "export", "remove", "homes", "/users"), "/home in volume v refers to")
		add(cli.ExitOK, "v", "/data/old files", "/vol/a@nas.example.com+10.9.9.9")
		add(cli.ExitOK, "homes", "/users/back", "v:/")
		clitest.Mentions(t, add(cli.ExitFailed, "homes", "/loop", "v:/home"), "a referral too")
		clitest.Mentions(t, add(cli.ExitUsage, "v", "/home/x", "homes:/users"), "could not reach")
		clitest.Mentions(t, onA(cli.ExitFailed, "volume", "delete", "homes", "--yes=homes"),
			"/home in volume v refers to")
		clitest.Mentions(t, onA(cli.ExitOK, "export", "list"), "refers to homes:/users")

		want := strings.ReplaceAll(`/org/data \
	/ -fstype=nfs,vers=3 NET.100:/data \
	"/old files" -fstype=nfs,vers=3 nas.example.com:/vol/a
/org/home \
	/ -fstype=nfs,vers=3 NET.101:/users \
	/back/data -fstype=nfs,vers=3 NET.100:/data \
	"/back/data/old files" -fstype=nfs,vers=3 nas.example.com:/vol/a
`, "NET", site.Network)
		if got := onA(cli.ExitOK, "export", "map", "v", "/org"); got != want {
			t.Errorf("the map is\n%s\nwant\n%s", got, want)
		}

		ctx := site.Context()
		v3 := site.Mount("3", "/data")
		if _, err := site.TryMount(ctx, nfsclient.Config{Export: "/home", Version: "3"}); err == nil {
			t.Error("an NFSv3 client has mounted a referral, want a refusal")
		}

		point, _, err := v3.Lookup(ctx, v3.Root(), "old files")
		site.Must(err)
		if _, err := v3.Mkdir(ctx, point, "hidden", 0o755); err == nil {
			t.Error("an NFSv3 client has written to a referral, want a refusal")
		}
	})
}
