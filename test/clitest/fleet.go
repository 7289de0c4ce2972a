// Package clitest runs commands on the machines of a cluster of real nodes; see package nodetest.
// The tests that use it are below test/cli.
package clitest

import (
	"bytes"
	"context"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cli"
	"holdfast/internal/cluster"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// CreateVolume creates the volume v.
func (f *Fleet) CreateVolume(flags ...string) {
	args := []string{
		"volume", "create", "v", "--address", f.Network + ".100/24", "--export", "/data", "--client",
		"10.0.0.0/8:rw,no_root_squash,insecure",
	}
	f.On("a")(cli.ExitOK, append(args, flags...)...)
	f.AwaitAlerts()
}

// Fleet runs commands on the machines of a cluster of real nodes, in virtual time.
type Fleet struct {
	*nodetest.Cluster
	Machines map[string]*nodetest.Node
	booting  wait.Mutex
	// Secret and list are the arguments of `holdfast node form`.
	Secret string
	List   []string
}

// NewFleet creates one blank machine for each letter. The machine w is a witness.
func NewFleet(t *testing.T, names string) *Fleet {
	// The commands must not reach a real node that the developer's shell points to.
	t.Setenv("HOLDFAST_DATA", "")
	t.Setenv("HOLDFAST_CERT", "")

	f := &Fleet{
		Cluster:  nodetest.NewEmpty(t, nodetest.Options{}),
		Secret:   NewSecret(t),
		Machines: map[string]*nodetest.Node{},
	}
	for name := range strings.SplitSeq(names, "") {
		f.Add(name)
	}
	return f
}

// NewSecret returns a secret for `holdfast node form`.
func NewSecret(t *testing.T) string { return hex.EncodeToString(seed.Bytes(t, 32)) }

// Add creates a blank machine, and adds it to the list for `holdfast node form`.
func (f *Fleet) Add(name string) {
	node := f.NewNode(name)
	f.Machines[name] = node

	entry := fmt.Sprintf("%s=%s,zone=zone-%[1]s", name, node.Peer)
	if name == "w" {
		entry += ",witness"
	}
	f.List = append(f.List, entry)
}

// Outcome is the exit code and the output of a command.
type Outcome struct {
	Code        int
	Out, ErrOut string
}

// Run runs a command on a machine, whose service manager can start the node.
func (f *Fleet) Run(name, input string, args ...string) Outcome {
	node := f.Machines[name]
	systemctl := func(_ context.Context, args ...string) (string, error) {
		f.booting.Lock()
		defer f.booting.Unlock()

		if args[0] == "restart" && node.Running() {
			if err := f.Stop(node); err != nil {
				return "", err
			}
		}

		starts := slices.Contains(args, "--now") || args[0] == "restart"
		if starts && !node.Running() {
			f.Start(node)
		}
		return "loaded", nil
	}

	var out, errOut bytes.Buffer
	env := cli.Environment{
		Version:       "test",
		In:            strings.NewReader(input),
		Out:           &out,
		ErrOut:        &errOut,
		ProgressDelay: time.Hour,
		NodeFile:      node.File,
		Systemctl:     systemctl,
	}
	code := cli.Run(node.Machine.Context(f.T.Context()), env, args)
	return Outcome{Code: code, Out: out.String(), ErrOut: errOut.String()}
}

// On returns a function that runs a command on a machine, checks its exit code and returns all its
// output.
func (f *Fleet) On(name string) func(code int, args ...string) string {
	return func(code int, args ...string) string {
		f.T.Helper()
		ran := f.Run(name, "", args...)
		if ran.Code != code {
			f.T.Fatalf("%q: got %+v, want exit code %d", args, ran, code)
		}
		return ran.Out + ran.ErrOut
	}
}

// Decode runs a command that must succeed, and decodes its JSON output into result.
func (f *Fleet) Decode(name string, result any, args ...string) {
	f.T.Helper()
	ran := f.Run(name, "", append(args, "-o", "json")...)
	err := json.Unmarshal([]byte(ran.Out), result)
	if ran.Code != cli.ExitOK || err != nil {
		f.T.Fatalf("%q: got %+v (decoding: %v), want success and JSON", args, ran, err)
	}
}

// Await repeats a command until it succeeds with output that matches a pattern.
func (f *Fleet) Await(name, pattern string, args ...string) {
	f.T.Helper()
	var ran Outcome
	nodetest.Await(f.T, func() bool {
		ran = f.Run(name, "", args...)
		return ran.Code == cli.ExitOK && regexp.MustCompile(`(?s)`+pattern).MatchString(ran.Out)
	}, func() string { return fmt.Sprintf("%q: got %+v, want success and a match for %q", args, ran, pattern) })
}

// InitAndJoin creates a cluster on the machine a, and lets the others join it. The flags are
// those of `holdfast init`.
func (f *Fleet) InitAndJoin(flags ...string) *Fleet {
	f.T.Helper()
	f.On("a")(cli.ExitOK, append([]string{"init", "--name", "a", "--cluster", "office"}, flags...)...)
	f.Await("a", "", "status")

	for _, node := range f.Nodes[1:] {
		if node.Name == "w" {
			node.Role = cluster.RoleWitness
		}

		var token api.TokenResult
		f.Decode("a", &token, "node", "add", "--role", string(node.Role))
		f.On(node.Name)(cli.ExitOK, "join", token.Address, "--token", token.Token, "--name", node.Name)
		f.Await(node.Name, "", "node", "list") // status does not report OK while there are only two voters
	}
	return f
}

// Wipe kills a node and deletes its data directory.
func (f *Fleet) Wipe(name string) {
	f.Kill(f.Machines[name])
	f.Must(os.RemoveAll(f.Machines[name].Dir))
}

// NewServingFleet returns a cluster with the volume v. Two nodes form a pair.
func NewServingFleet(t *testing.T, names string) *Fleet {
	site := NewFleet(t, names).InitAndJoin()
	site.AddVolume()
	site.AwaitInSync(len(names))
	if len(names) == 2 {
		for _, node := range site.Nodes {
			site.On("a")(cli.ExitOK, "node", "set", node.Name, "--fence", "fence_test")
		}
	}
	return site
}
