package formation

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
	"holdfast/internal/cli"
	"holdfast/internal/cli/forming"
	"holdfast/internal/network/identity"
	"holdfast/test/clitest"
	"holdfast/test/nodetest"
	"holdfast/test/tier"
)

// start runs the command in the background, and returns once the machine listens or the command
// has ended. The result waits for the command's outcome.
func start(f *clitest.Fleet, name string, flags ...string) func() clitest.Outcome {
	command := []string{
		"node", "form", "--secret-file", "-", "--cluster", "office", "--name", name, "--timeout", "2m", "-o", "json",
	}
	args := slices.Concat(command, flags, f.List)
	secret := f.Secret

	done := make(chan struct{})
	var ran clitest.Outcome
	go func() {
		defer close(done)
		ran = f.Run(name, secret, args...)
	}()
	await := func() clitest.Outcome {
		<-done
		return ran
	}
	f.T.Cleanup(func() { await() })

	for {
		if conn, err := platform.Dial(f.Context(), "tcp", f.Machines[name].Peer); err == nil {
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

// formJSON is what `holdfast node form -o json` prints. The commands init and join print its
// identity.
type formJSON struct {
	*identity.Identity
	Action  forming.Action `json:"action"`
	Started bool           `json:"started"`
	forming.Completion
	Changed bool `json:"changed"`
}

// form starts the command on the given machines in turn. All must succeed and report one cluster.
func form(f *clitest.Fleet, order string, flags ...string) map[string]formJSON {
	f.T.Helper()
	runs := map[string]func() clitest.Outcome{}
	for _, name := range strings.Split(order, "") {
		runs[name] = start(f, name, flags...)
	}

	all := map[string]formJSON{}
	clusters := map[string]bool{}
	for name, await := range runs {
		all[name] = succeeded(f, await())
		clusters[all[name].ClusterID] = true
	}
	if len(clusters) != 1 {
		f.T.Fatalf("got the clusters %v, want exactly one", clusters)
	}
	return all
}

// succeeded checks that `holdfast node form` has succeeded, and decodes its output.
func succeeded(f *clitest.Fleet, ran clitest.Outcome) (res formJSON) {
	f.T.Helper()
	err := json.Unmarshal([]byte(ran.Out), &res)
	if ran.Code != cli.ExitOK || err != nil {
		f.T.Fatalf("node form: got %+v (decoding: %v), want success and JSON", ran, err)
	}
	return res
}

func failed(f *clitest.Fleet, ran clitest.Outcome, want string) {
	f.T.Helper()
	if ran.Code != cli.ExitFailed || !strings.Contains(ran.ErrOut, want) {
		f.T.Errorf("got %+v, want exit code %d and %q", ran, cli.ExitFailed, want)
	}
}

// staysBlank checks that the command times out on a machine without making it a node.
func staysBlank(f *clitest.Fleet, name string) {
	f.T.Helper()
	await := start(f, name, "--timeout", "1s")
	failed(f, await(), "timed out after 1s")

	if _, err := identity.Load(identity.Dir(f.Machines[name].Dir)); !errors.Is(err, identity.ErrNone) {
		f.T.Fatalf("loading the identity of %s: got %v, want ErrNone of a blank machine", name, err)
	}
}

// TestFormInAnyOrder forms clusters in every order, and then repeats the command.
func TestFormInAnyOrder(t *testing.T) {
	orders := []string{"a", "abw", "wba", "cba"}
	for _, order := range append(orders, tier.Nightly("awb", "baw", "bwa", "wab")...) {
		nodetest.Subtest(t, order, func(t *testing.T) {
			site := clitest.NewFleet(t, order)
			for name, res := range form(site, order) {
				created := res.Action == forming.ActionCreated
				if created != (name == "a") || !res.Changed || !res.Started {
					t.Errorf("%s: got %+v, want it changed and started, in a cluster created by a", name, res)
				}
			}

			var nodes []api.NodeStatus
			site.Decode("a", &nodes, "node", "list")
			for _, n := range nodes {
				rightRole := (n.Role == "witness") == (n.Name == "w")
				if len(nodes) != len(order) || n.Zone != "zone-"+n.Name || !rightRole {
					t.Errorf("got %+v among %d nodes; want zone-%s, %d nodes, and only w as a witness",
						n, len(nodes), n.Name, len(order))
				}
			}

			for name, res := range form(site, order) {
				if res.Changed {
					t.Errorf("%s, a second time: got %+v, want no change", name, res)
				}
			}

			var tokens []api.Token
			site.Decode("a", &tokens, "node", "token", "list")
			if len(tokens) > 0 {
				t.Errorf("got the tokens %+v, want none left", tokens)
			}
		})
	}
}

// TestFormAfterLoss replaces the machine that created the cluster, and then adds a machine.
func TestFormAfterLoss(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "abc")
		first := form(site, "abc")["a"]

		site.Wipe("a")
		staysBlank(site, "a")
		if down := form(site, "b")["b"].Down; !slices.Equal(down, []string{"a"}) {
			t.Errorf("the nodes that are down: got %q, want only a", down)
		}

		site.MustStop(site.Machines["b"])
		site.MustStop(site.Machines["c"])
		staysBlank(site, "a")

		blank := start(site, "a")
		site.Start(site.Machines["c"])
		failed(site, start(site, "b")(), "add --replace a")
		// Naming a node that is up does not replace it.
		form(site, "bc", "--replace", "a,b")
		if res := succeeded(site, blank()); res.ClusterID != first.ClusterID || res.Node == first.Node {
			t.Errorf("%+v replaced %+v, want a new node in the same cluster", res.Identity, first.Identity)
		}

		site.Secret = clitest.NewSecret(t)
		site.Add("d")
		staysBlank(site, "d") // the secret alone admits no machine
		if res := form(site, "db"); res["d"].Action != forming.ActionJoined || res["b"].Node > 3 {
			t.Errorf("got %+v, want d to join and b to remain one of the first 3 nodes", res)
		}
	})
}

// TestFormWithBlankMajority checks that blank machines do not outvote one that is down.
func TestFormWithBlankMajority(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "abc")
		start(site, "b")
		staysBlank(site, "a")

		site.Secret = clitest.NewSecret(t)
		start(site, "c")
		staysBlank(site, "a") // b has another secret
	})
}

// TestFormAfterCrashes continues from the states that interrupted runs leave.
func TestFormAfterCrashes(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "abc")
		a := site.Machines["a"]
		b := site.Machines["b"]
		c := site.Machines["c"]

		var made formJSON
		// The founder crashed before it saved its identity, and then before it started its node.
		site.Decode("a", &made, "init", "--cluster", "office", "--name", "a", "--peer", a.Peer, "--no-start")
		if err := os.Remove(filepath.Join(identity.Dir(a.Dir), "node.json")); err != nil {
			t.Fatal(err)
		}
		site.Decode("a", &made, "init", "--cluster", "office", "--name", "a", "--peer", a.Peer, "--no-start")
		founder := start(site, "a")

		// The cluster admitted b and c. Only c saved its identity.
		for _, m := range []*nodetest.Node{b, c} {
			var token api.TokenResult
			site.Decode("a", &token, "node", "add")
			site.Decode(m.Name, &formJSON{}, "join", a.Peer, "--token", token.Token, "--name", m.Name, "--peer", m.Peer,
				"--no-start")
		}
		site.Wipe("b")

		again := start(site, "b") // two runs on one machine
		res := form(site, "bc")
		if got := succeeded(site, founder()).ClusterID; got != made.ClusterID || res["b"].ClusterID != made.ClusterID {
			t.Errorf("a and b are in the clusters %s and %s, want %s", got, res["b"].ClusterID, made.ClusterID)
		}
		if got := succeeded(site, again()).Node; got != res["b"].Node {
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
		site := clitest.NewFleet(t, "ab")
		site.Decode("b", &formJSON{}, "init", "--cluster", "office", "--name", "a", "--no-start")
		failed(site, start(site, "b")(), "If this machine is a clone")
	})
}
