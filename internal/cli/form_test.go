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
	command := []string{
		"node", "form", "--secret-file", "-", "--cluster", "office", "--name", name, "--timeout", "2m", "-o", "json",
	}
	args := slices.Concat(command, flags, f.list)
	secret := f.secret

	done := make(chan struct{})
	var ran outcome
	go func() {
		defer close(done)
		ran = f.run(name, secret, args...)
	}()
	await := func() outcome {
		<-done
		return ran
	}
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
		f.T.Fatalf("got the clusters %v, want exactly one", clusters)
	}
	return all
}

// succeeded checks that `holdfast node form` has succeeded, and decodes its output.
func (f *fleet) succeeded(ran outcome) (res formOutput) {
	f.T.Helper()
	err := json.Unmarshal([]byte(ran.out), &res)
	if ran.code != ExitOK || err != nil {
		f.T.Fatalf("node form: got %+v (decoding: %v), want success and JSON", ran, err)
	}
	return res
}

func (f *fleet) failed(ran outcome, want string) {
	f.T.Helper()
	if ran.code != ExitFailed || !strings.Contains(ran.errOut, want) {
		f.T.Errorf("got %+v, want exit code %d and %q", ran, ExitFailed, want)
	}
}

// staysBlank checks that the command times out on a machine without making it a node.
func (f *fleet) staysBlank(name string) {
	f.T.Helper()
	await := f.start(name, "--timeout", "1s")
	f.failed(await(), "timed out after 1s")

	if _, err := identity.Load(identity.Dir(f.machines[name].Dir)); !errors.Is(err, identity.ErrNone) {
		f.T.Fatalf("loading the identity of %s: got %v, want ErrNone of a blank machine", name, err)
	}
}

// TestFormInAnyOrder forms clusters in every order, and then repeats the command.
func TestFormInAnyOrder(t *testing.T) {
	for _, order := range []string{"a", "abw", "awb", "baw", "bwa", "wab", "wba", "cba"} {
		nodetest.Subtest(t, order, func(t *testing.T) {
			site := newFleet(t, order)
			for name, res := range site.form(order) {
				created := res.Action == forming.ActionCreated
				if created != (name == "a") || !res.Changed || !res.Started {
					t.Errorf("%s: got %+v, want it changed and started, in a cluster created by a", name, res)
				}
			}

			var nodes []api.NodeStatus
			site.must("a", &nodes, "node", "list")
			for _, n := range nodes {
				rightRole := (n.Role == "witness") == (n.Name == "w")
				if len(nodes) != len(order) || n.Zone != "zone-"+n.Name || !rightRole {
					t.Errorf("got %+v among %d nodes; want zone-%s, %d nodes, and only w as a witness",
						n, len(nodes), n.Name, len(order))
				}
			}

			for name, res := range site.form(order) {
				if res.Changed {
					t.Errorf("%s, a second time: got %+v, want no change", name, res)
				}
			}

			var tokens []api.Token
			site.must("a", &tokens, "node", "token", "list")
			if len(tokens) > 0 {
				t.Errorf("got the tokens %+v, want none left", tokens)
			}
		})
	}
}

// TestFormAfterLoss replaces the machine that created the cluster, and then adds a machine.
func TestFormAfterLoss(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newFleet(t, "abc")
		first := site.form("abc")["a"]

		site.wipe("a")
		site.staysBlank("a")
		if down := site.form("b")["b"].Down; !slices.Equal(down, []string{"a"}) {
			t.Errorf("the nodes that are down: got %q, want only a", down)
		}

		site.MustStop(site.machines["b"])
		site.MustStop(site.machines["c"])
		site.staysBlank("a")

		blank := site.start("a")
		site.Start(site.machines["c"])
		site.failed(site.start("b")(), "add --replace a")
		// Naming a node that is up does not replace it.
		site.form("bc", "--replace", "a,b")
		if res := site.succeeded(blank()); res.ClusterID != first.ClusterID || res.Node == first.Node {
			t.Errorf("%+v replaced %+v, want a new node in the same cluster", res.Identity, first.Identity)
		}

		site.secret = newSecret(t)
		site.add("d")
		site.staysBlank("d") // the secret alone admits no machine
		if res := site.form("db"); res["d"].Action != forming.ActionJoined || res["b"].Node > 3 {
			t.Errorf("got %+v, want d to join and b to remain one of the first 3 nodes", res)
		}
	})
}

// TestFormWithBlankMajority checks that blank machines do not outvote one that is down.
func TestFormWithBlankMajority(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newFleet(t, "abc")
		site.start("b")
		site.staysBlank("a")

		site.secret = newSecret(t)
		site.start("c")
		site.staysBlank("a") // b has another secret
	})
}

// TestFormAfterCrashes continues from the states that interrupted runs leave.
func TestFormAfterCrashes(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newFleet(t, "abc")
		a := site.machines["a"]
		b := site.machines["b"]
		c := site.machines["c"]

		var made formResult
		// The founder crashed before it saved its identity, and then before it started its node.
		site.must("a", &made, "init", "--cluster", "office", "--name", "a", "--peer", a.Peer, "--no-start")
		if err := os.Remove(filepath.Join(identity.Dir(a.Dir), "node.json")); err != nil {
			t.Fatal(err)
		}
		site.must("a", &made, "init", "--cluster", "office", "--name", "a", "--peer", a.Peer, "--no-start")
		founder := site.start("a")

		// The cluster admitted b and c. Only c saved its identity.
		for _, m := range []*nodetest.Node{b, c} {
			var token api.TokenResult
			site.must("a", &token, "node", "add")
			site.must(m.Name, &formResult{}, "join", a.Peer, "--token", token.Token, "--name", m.Name, "--peer", m.Peer,
				"--no-start")
		}
		site.wipe("b")

		again := site.start("b") // two runs on one machine
		res := site.form("bc")
		if got := site.succeeded(founder()).ClusterID; got != made.ClusterID || res["b"].ClusterID != made.ClusterID {
			t.Errorf("a and b are in the clusters %s and %s, want %s", got, res["b"].ClusterID, made.ClusterID)
		}
		if got := site.succeeded(again()).Node; got != res["b"].Node {
			t.Errorf("the two runs on b report the nodes %v and %v, want the same", got, res["b"].Node)
		}
		if got := res["c"].Action; got != forming.ActionNone {
			t.Errorf("the action on c: got %v, want %v", got, forming.ActionNone)
		}
	})
}

// TestFormOnClone checks that the command refuses another node's data directory.
func TestFormOnClone(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newFleet(t, "ab")
		site.must("b", &formResult{}, "init", "--cluster", "office", "--name", "a", "--no-start")
		site.failed(site.start("b")(), "If this machine is a clone")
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
		args := append([]string{"node", "form", "--data", data, "a=127.0.0.1:1"}, strings.Fields(tt.args)...)

		code, _, errOut := run(args...)
		if code != ExitUsage || !strings.Contains(errOut, tt.want) || fileExists(data) {
			t.Errorf("%s: got exit code %d, %q, data directory created: %t; want %d, %q, false",
				tt.args, code, errOut, fileExists(data), ExitUsage, tt.want)
		}
	}
}
