package cli

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/cli/forming"
	"holdfast/internal/network/identity"
)

// fleet is a set of machines whose service manager runs nodes in this process.
type fleet struct {
	t        *testing.T
	secret   string
	machines map[string]*fleetMachine
	list     []string
}

type fleetMachine struct {
	name, peer, data, config string

	mu   sync.Mutex
	stop func() // nil unless the node is running
}

// newFleet creates one machine for each letter. The machine w is a witness.
func newFleet(t *testing.T, names string) *fleet {
	if testing.Short() {
		t.Skip("starts several nodes: not with -short")
	}
	f := &fleet{t: t, secret: rand.Text() + rand.Text(), machines: map[string]*fleetMachine{}}
	for _, name := range strings.Split(names, "") {
		f.add(name)
	}
	return f
}

func (f *fleet) add(name string) {
	dir := f.t.TempDir()
	m := &fleetMachine{name: name, peer: freePort(f.t), data: filepath.Join(dir, "data"), config: filepath.Join(dir, "holdfast.yaml")}
	if err := os.WriteFile(m.config, fmt.Appendf(nil, "data: %s\nlisten: %s\nmetrics: none\nlog: {level: error}\n", m.data, m.peer), 0o600); err != nil {
		f.t.Fatal(err)
	}
	entry := fmt.Sprintf("%s=%s,zone=zone-%[1]s", name, m.peer)
	if name == "w" {
		entry += ",witness"
	}
	f.machines[name], f.list = m, append(f.list, entry)
	f.t.Cleanup(m.halt)
}

type outcome struct {
	code        int
	out, errOut string
}

func (f *fleet) run(ctx context.Context, name, input string, args ...string) outcome {
	var out, errOut bytes.Buffer
	code := execute(ctx, &options{
		release: "v1.2.3", in: strings.NewReader(input), out: &out, errOut: &errOut, progressDelay: time.Hour, poll: time.Millisecond, localFile: f.machines[name].config,
		systemctl: func(_ context.Context, args ...string) (string, error) {
			if slices.Contains(args, "--now") {
				f.boot(name)
			}
			return "loaded", nil
		},
	}, args)
	return outcome{code, out.String(), errOut.String()}
}

// must runs a command and decodes its output.
func (f *fleet) must(name string, result any, args ...string) {
	f.t.Helper()
	r := f.run(f.t.Context(), name, "", append(args, "-o", "json")...)
	if err := json.Unmarshal([]byte(r.out), result); r.code != ExitOK || err != nil {
		f.t.Fatalf("%q: %+v, %v", args, r, err)
	}
}

func (f *fleet) boot(name string) {
	m := f.machines[name]
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.stop != nil {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	m.stop = func() { cancel(); <-done }
	go func() {
		defer close(done)
		if r := f.run(ctx, name, "", "serve"); r.code != ExitOK {
			f.t.Errorf("node %s: %+v", name, r)
		}
	}()
}

func (m *fleetMachine) halt() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.stop != nil {
		m.stop()
		m.stop = nil
	}
}

func (f *fleet) wipe(name string) {
	f.machines[name].halt()
	if err := os.RemoveAll(f.machines[name].data); err != nil {
		f.t.Fatal(err)
	}
}

// start runs the command in the background, and returns once the machine listens or the command
// has ended. The result waits for the command's outcome.
func (f *fleet) start(name string, flags ...string) func() outcome {
	args := slices.Concat([]string{"form", "--secret-file", "-", "--cluster", "office", "--name", name, "--timeout", "2m", "-o", "json"}, flags, f.list)
	secret, done := f.secret, make(chan struct{})
	var r outcome
	go func() {
		defer close(done)
		r = f.run(f.t.Context(), name, secret, args...)
	}()
	await := func() outcome { <-done; return r }
	f.t.Cleanup(func() { await(); f.machines[name].halt() })
	for {
		if conn, err := net.Dial("tcp", f.machines[name].peer); err == nil {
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
	f.t.Helper()
	runs := map[string]func() outcome{}
	for _, name := range strings.Split(order, "") {
		runs[name] = f.start(name, flags...)
	}
	all, clusters := map[string]formOutput{}, map[string]bool{}
	for name, await := range runs {
		all[name] = f.succeeded(await())
		clusters[all[name].ClusterID] = true
	}
	if len(clusters) != 1 {
		f.t.Fatalf("the clusters are %v", clusters)
	}
	return all
}

func (f *fleet) succeeded(r outcome) (res formOutput) {
	f.t.Helper()
	if err := json.Unmarshal([]byte(r.out), &res); r.code != ExitOK || err != nil {
		f.t.Fatalf("%+v, %v", r, err)
	}
	return res
}

func (f *fleet) failed(r outcome, want string) {
	f.t.Helper()
	if r.code != ExitFailed || !strings.Contains(r.errOut, want) {
		f.t.Errorf("%+v, want %q", r, want)
	}
}

// staysBlank checks that the command times out on a machine without making it a node.
func (f *fleet) staysBlank(name string) {
	f.t.Helper()
	f.failed(f.start(name, "--timeout", "1s")(), "timed out after 1s")
	if _, err := identity.Load(identity.Dir(f.machines[name].data)); !errors.Is(err, identity.ErrNone) {
		f.t.Fatalf("%s is no longer blank: %v", name, err)
	}
}

// TestFormInAnyOrder forms clusters in every order, and then repeats the command.
func TestFormInAnyOrder(t *testing.T) {
	for _, order := range []string{"a", "abw", "awb", "baw", "bwa", "wab", "wba", "cba"} {
		t.Run(order, func(t *testing.T) {
			t.Parallel()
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
			if f.must("a", &tokens, "token", "list"); len(tokens) > 0 {
				t.Errorf("tokens are left: %+v", tokens)
			}
		})
	}
}

// TestFormAfterLoss replaces the machine that created the cluster, and then adds a machine.
func TestFormAfterLoss(t *testing.T) {
	t.Parallel()
	f := newFleet(t, "abc")
	first := f.form("abc")["a"]
	f.wipe("a")
	f.staysBlank("a")
	if down := f.form("b")["b"].Down; !slices.Equal(down, []string{"a"}) {
		t.Errorf("the nodes that are down: %q", down)
	}
	f.machines["b"].halt()
	f.machines["c"].halt()
	f.staysBlank("a")

	blank := f.start("a")
	f.boot("c")
	f.failed(f.start("b")(), "add --replace a")
	// Naming a node that is up does not replace it.
	f.form("bc", "--replace", "a,b")
	if res := f.succeeded(blank()); res.ClusterID != first.ClusterID || res.Node == first.Node {
		t.Errorf("%+v replaced %+v", res.Identity, first.Identity)
	}

	f.secret = rand.Text() + rand.Text()
	f.add("d")
	f.staysBlank("d") // the secret alone admits no machine
	if res := f.form("db"); res["d"].Action != forming.ActionJoined || res["b"].Node > 3 {
		t.Errorf("%+v", res)
	}
}

// TestFormWithBlankMajority checks that blank machines do not outvote one that is down.
func TestFormWithBlankMajority(t *testing.T) {
	t.Parallel()
	f := newFleet(t, "abc")
	f.start("b")
	f.staysBlank("a")
	f.secret = rand.Text() + rand.Text()
	f.start("c")
	f.staysBlank("a") // b has another secret
}

// TestFormAfterCrashes continues from the states that interrupted runs leave.
func TestFormAfterCrashes(t *testing.T) {
	t.Parallel()
	f := newFleet(t, "abc")
	a, b, c := f.machines["a"], f.machines["b"], f.machines["c"]
	var made formResult
	// The founder crashed before it saved its identity, and then before it started its node.
	f.must("a", &made, "init", "--cluster", "office", "--name", "a", "--peer", a.peer, "--no-start")
	if err := os.Remove(filepath.Join(identity.Dir(a.data), "node.json")); err != nil {
		t.Fatal(err)
	}
	f.must("a", &made, "init", "--cluster", "office", "--name", "a", "--peer", a.peer, "--no-start")
	founder := f.start("a")
	// The cluster admitted b and c. Only c saved its identity.
	for _, m := range []*fleetMachine{b, c} {
		var token api.TokenResult
		for deadline := time.Now().Add(time.Minute); token.Token == ""; {
			r := f.run(t.Context(), "a", "", "node", "add", "-o", "json")
			if err := json.Unmarshal([]byte(r.out), &token); err != nil && (time.Now().After(deadline) || !pause(t.Context(), 20*time.Millisecond)) {
				t.Fatalf("%+v", r)
			}
		}
		f.must(m.name, &formResult{}, "join", a.peer, "--token", token.Token, "--name", m.name, "--peer", m.peer, "--no-start")
	}
	f.wipe("b")
	again := f.start("b") // two runs on one machine
	res := f.form("bc")
	if f.succeeded(founder()).ClusterID != made.ClusterID || res["b"].ClusterID != made.ClusterID || f.succeeded(again()).Node != res["b"].Node || res["c"].Action != forming.ActionNone {
		t.Errorf("%+v", res)
	}
}

// TestFormOnClone checks that the command refuses another node's data directory.
func TestFormOnClone(t *testing.T) {
	f := newFleet(t, "ab")
	f.must("b", &formResult{}, "init", "--cluster", "office", "--name", "a", "--peer", f.machines["a"].peer, "--no-start")
	f.failed(f.start("b")(), "If this machine is a clone")
}

func TestFormUsage(t *testing.T) {
	dir := t.TempDir()
	public := filepath.Join(dir, "public")
	if err := errors.Join(os.WriteFile(public, []byte(rand.Text()+rand.Text()), 0o600), os.Chmod(public, 0o644)); err != nil {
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
		code, _, errOut := run(append([]string{"form", "--data", data, "a=127.0.0.1:1"}, strings.Fields(tt.args)...)...)
		if code != ExitUsage || !strings.Contains(errOut, tt.want) || fileExists(data) {
			t.Errorf("%s: exit code %d, %s", tt.args, code, errOut)
		}
	}
}
