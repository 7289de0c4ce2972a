package cli

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/cli/forming"
	"holdfast/internal/network/identity"
	"holdfast/test/nodetest"
)

// start runs the command in the background, and returns once the machine listens or the command
// has ended. The result waits for the command's outcome.
func (f *fleet) start(name string, flags ...string) func() outcome {
	args := slices.Concat([]string{"node", "form", "--secret-file", "-", "--cluster", "office", "--name", name, "--timeout", "2m", "-o", "json"}, flags, f.list)
	secret := f.secret
	done := make(chan struct{})
	var r outcome
	go func() {
		defer close(done)
		r = f.run(name, secret, args...)
	}()
	await := func() outcome { <-done; return r }
	f.T.Cleanup(func() { await() })
	for {
		if conn, err := platform.Dial(f.Context(), "tcp", f.machines[name].Peer); err == nil {
			conn.Close()
			return await
		}
		select {
		case <-done:
			return await
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// form starts the command on the given machines in turn. All must succeed and report one cluster.
func (f *fleet) form(order string, flags ...string) map[string]formOutput {
	f.T.Helper()
	runs := map[string]func() outcome{}
	for _, name := range strings.Split(order, "") {
		runs[name] = f.start(name, flags...)
	}
	all := map[string]formOutput{}
	clusters := map[string]bool{}
	for name, await := range runs {
		all[name] = f.succeeded(await())
		clusters[all[name].ClusterID] = true
	}
	if len(clusters) != 1 {
		f.T.Fatalf("the clusters are %v", clusters)
	}
	return all
}

func (f *fleet) succeeded(r outcome) (res formOutput) {
	f.T.Helper()
	if err := json.Unmarshal([]byte(r.out), &res); r.code != ExitOK || err != nil {
		f.T.Fatalf("%+v, %v", r, err)
	}
	return res
}

func (f *fleet) failed(r outcome, want string) {
	f.T.Helper()
	if r.code != ExitFailed || !strings.Contains(r.errOut, want) {
		f.T.Errorf("%+v, want %q", r, want)
	}
}

// staysBlank checks that the command times out on a machine without making it a node.
func (f *fleet) staysBlank(name string) {
	f.T.Helper()
	f.failed(f.start(name, "--timeout", "1s")(), "timed out after 1s")
	if _, err := identity.Load(identity.Dir(f.machines[name].Dir)); !errors.Is(err, identity.ErrNone) {
		f.T.Fatalf("%s is no longer blank: %v", name, err)
	}
}

// TestFormInAnyOrder forms clusters in every order, and then repeats the command.
func TestFormInAnyOrder(t *testing.T) {
	for _, order := range []string{"a", "abw", "awb", "baw", "bwa", "wab", "wba", "cba"} {
		nodetest.Subtest(t, order, func(t *testing.T) {
			f := newFleet(t, order)
			for name, res := range f.form(order) {
				if (res.Action == forming.ActionCreated) != (name == "a") || !res.Changed || !res.Started {
					t.Errorf("%s: %+v", name, res)
				}
			}
			var nodes []api.NodeStatus
			f.must("a", &nodes, "node", "list")
			for _, n := range nodes {
				if len(nodes) != len(order) || n.Zone != "zone-"+n.Name || (n.Role == "witness") != (n.Name == "w") {
					t.Errorf("%+v, one of %d", n, len(nodes))
				}
			}
			for name, res := range f.form(order) {
				if res.Changed {
					t.Errorf("%s, a second time: %+v", name, res)
				}
			}
			var tokens []api.Token
			f.must("a", &tokens, "node", "token", "list")
			if len(tokens) > 0 {
				t.Errorf("tokens are left: %+v", tokens)
			}
		})
	}
}

// TestFormAfterLoss replaces the machine that created the cluster, and then adds a machine.
func TestFormAfterLoss(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := newFleet(t, "abc")
		first := f.form("abc")["a"]
		f.wipe("a")
		f.staysBlank("a")
		if down := f.form("b")["b"].Down; !slices.Equal(down, []string{"a"}) {
			t.Errorf("the nodes that are down: %q", down)
		}
		f.MustStop(f.machines["b"])
		f.MustStop(f.machines["c"])
		f.staysBlank("a")

		blank := f.start("a")
		f.Start(f.machines["c"])
		f.failed(f.start("b")(), "add --replace a")
		// Naming a node that is up does not replace it.
		f.form("bc", "--replace", "a,b")
		if res := f.succeeded(blank()); res.ClusterID != first.ClusterID || res.Node == first.Node {
			t.Errorf("%+v replaced %+v", res.Identity, first.Identity)
		}

		f.secret = newSecret(t)
		f.add("d")
		f.staysBlank("d") // the secret alone admits no machine
		if res := f.form("db"); res["d"].Action != forming.ActionJoined || res["b"].Node > 3 {
			t.Errorf("%+v", res)
		}
	})
}

// TestFormWithBlankMajority checks that blank machines do not outvote one that is down.
func TestFormWithBlankMajority(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := newFleet(t, "abc")
		f.start("b")
		f.staysBlank("a")
		f.secret = newSecret(t)
		f.start("c")
		f.staysBlank("a") // b has another secret
	})
}

// TestFormAfterCrashes continues from the states that interrupted runs leave.
func TestFormAfterCrashes(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := newFleet(t, "abc")
		a := f.machines["a"]
		b := f.machines["b"]
		c := f.machines["c"]
		var made formResult
		// The founder crashed before it saved its identity, and then before it started its node.
		f.must("a", &made, "init", "--cluster", "office", "--name", "a", "--peer", a.Peer, "--no-start")
		if err := os.Remove(filepath.Join(identity.Dir(a.Dir), "node.json")); err != nil {
			t.Fatal(err)
		}
		f.must("a", &made, "init", "--cluster", "office", "--name", "a", "--peer", a.Peer, "--no-start")
		founder := f.start("a")
		// The cluster admitted b and c. Only c saved its identity.
		for _, m := range []*nodetest.Node{b, c} {
			var token api.TokenResult
			f.must("a", &token, "node", "add")
			f.must(m.Name, &formResult{}, "join", a.Peer, "--token", token.Token, "--name", m.Name, "--peer", m.Peer, "--no-start")
		}
		f.wipe("b")
		again := f.start("b") // two runs on one machine
		res := f.form("bc")
		if f.succeeded(founder()).ClusterID != made.ClusterID || res["b"].ClusterID != made.ClusterID || f.succeeded(again()).Node != res["b"].Node || res["c"].Action != forming.ActionNone {
			t.Errorf("%+v", res)
		}
	})
}

// TestFormOnClone checks that the command refuses another node's data directory.
func TestFormOnClone(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := newFleet(t, "ab")
		f.must("b", &formResult{}, "init", "--cluster", "office", "--name", "a", "--no-start")
		f.failed(f.start("b")(), "If this machine is a clone")
	})
}

func TestFormUsage(t *testing.T) {
	dir := t.TempDir()
	public := filepath.Join(dir, "public")
	if err := errors.Join(os.WriteFile(public, []byte(newSecret(t)), 0o600), os.Chmod(public, 0o644)); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct{ args, variable, want string }{
		{"", "", "--secret-file or $HOLDFAST_SECRET"},
		{"", "hunter2", "too weak"},
		{"--secret-file " + public, "", "chmod 600"},
		{"--name x", "", `has no "x"`},
		{"--replace x", "", `has no "x"`},
		{"b", "", "NAME=HOST"},
	} {
		t.Setenv(secretVariable, tt.variable)
		data := filepath.Join(dir, "data")
		code, _, errOut := run(append([]string{"node", "form", "--data", data, "a=127.0.0.1:1"}, strings.Fields(tt.args)...)...)
		if code != ExitUsage || !strings.Contains(errOut, tt.want) || fileExists(data) {
			t.Errorf("%s: exit code %d, %s", tt.args, code, errOut)
		}
	}
}
