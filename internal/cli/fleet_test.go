package cli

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
	"holdfast/internal/cluster"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// fleet runs commands on the machines of a cluster of real nodes, in virtual time.
type fleet struct {
	*nodetest.Cluster
	machines map[string]*nodetest.Node
	booting  wait.Mutex
	// secret and list are the arguments of `holdfast node form`.
	secret string
	list   []string
}

// newFleet creates one blank machine for each letter. The machine w is a witness.
func newFleet(t *testing.T, names string) *fleet {
	f := &fleet{
		Cluster:  nodetest.NewEmpty(t, nodetest.Options{}),
		secret:   newSecret(t),
		machines: map[string]*nodetest.Node{},
	}
	for name := range strings.SplitSeq(names, "") {
		f.add(name)
	}
	return f
}

func newSecret(t *testing.T) string { return hex.EncodeToString(seed.Bytes(t, 32)) }

// add creates a blank machine, and adds it to the list for `holdfast node form`.
func (f *fleet) add(name string) {
	node := f.NewNode(name)
	f.machines[name] = node

	entry := fmt.Sprintf("%s=%s,zone=zone-%[1]s", name, node.Peer)
	if name == "w" {
		entry += ",witness"
	}
	f.list = append(f.list, entry)
}

// outcome is the exit code and the output of a command.
type outcome struct {
	code        int
	out, errOut string
}

// run runs a command on a machine, whose service manager can start the node.
func (f *fleet) run(name, input string, args ...string) outcome {
	node := f.machines[name]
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
	opts := &options{
		release:       "test",
		in:            strings.NewReader(input),
		out:           &out,
		errOut:        &errOut,
		progressDelay: time.Hour,
		pollInterval:  defaultPoll,
		localFile:     node.File,
		machine:       machine{systemctl: systemctl},
	}
	code := execute(node.Machine.Context(f.T.Context()), opts, args)
	return outcome{code: code, out: out.String(), errOut: errOut.String()}
}

// on returns a function that runs a command on a machine, checks its exit code and returns all its
// output.
func (f *fleet) on(name string) func(code int, args ...string) string {
	return func(code int, args ...string) string {
		f.T.Helper()
		ran := f.run(name, "", args...)
		if ran.code != code {
			f.T.Fatalf("%q: got %+v, want exit code %d", args, ran, code)
		}
		return ran.out + ran.errOut
	}
}

// must runs a command and decodes its output.
func (f *fleet) must(name string, result any, args ...string) {
	f.T.Helper()
	ran := f.run(name, "", append(args, "-o", "json")...)
	err := json.Unmarshal([]byte(ran.out), result)
	if ran.code != ExitOK || err != nil {
		f.T.Fatalf("%q: got %+v (decoding: %v), want success and JSON", args, ran, err)
	}
}

// await repeats a command until it succeeds with output that matches a pattern.
func (f *fleet) await(name, pattern string, args ...string) {
	f.T.Helper()
	var ran outcome
	nodetest.Await(f.T, func() bool {
		ran = f.run(name, "", args...)
		return ran.code == ExitOK && regexp.MustCompile(`(?s)`+pattern).MatchString(ran.out)
	}, func() string { return fmt.Sprintf("%q: got %+v, want success and a match for %q", args, ran, pattern) })
}

// initAndJoin creates a cluster on the machine a, and lets the others join it. The flags are
// those of `holdfast init`.
func (f *fleet) initAndJoin(flags ...string) *fleet {
	f.T.Helper()
	f.on("a")(ExitOK, append([]string{"init", "--name", "a", "--cluster", "office"}, flags...)...)
	f.await("a", "", "status")

	for _, node := range f.Nodes[1:] {
		if node.Name == "w" {
			node.Role = cluster.RoleWitness
		}

		var token api.TokenResult
		f.must("a", &token, "node", "add", "--role", string(node.Role))
		f.on(node.Name)(ExitOK, "join", token.Address, "--token", token.Token, "--name", node.Name)
		f.await(node.Name, "", "node", "list") // status does not report OK while there are only two voters
	}
	return f
}

// wipe kills a node and deletes its data directory.
func (f *fleet) wipe(name string) {
	f.Kill(f.machines[name])
	f.Must(os.RemoveAll(f.machines[name].Dir))
}
