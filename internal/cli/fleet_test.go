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
	"sync"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// fleet runs commands on the machines of a cluster of real nodes, in virtual time.
type fleet struct {
	*nodetest.Cluster
	machines map[string]*nodetest.Node
	booting  sync.Mutex
	// secret and list are the arguments of `holdfast node form`.
	secret string
	list   []string
}

// newFleet creates one blank machine for each letter. The machine w is a witness.
func newFleet(t *testing.T, names string) *fleet {
	f := &fleet{Cluster: nodetest.NewEmpty(t, nodetest.Options{}), secret: newSecret(t), machines: map[string]*nodetest.Node{}}
	for name := range strings.SplitSeq(names, "") {
		f.add(name)
	}
	return f
}

func newSecret(t *testing.T) string { return hex.EncodeToString(seed.Bytes(t, 32)) }

func (f *fleet) add(name string) {
	m := f.NewNode(name)
	entry := fmt.Sprintf("%s=%s,zone=zone-%[1]s", name, m.Peer)
	if name == "w" {
		entry += ",witness"
	}
	f.machines[name], f.list = m, append(f.list, entry)
}

type outcome struct {
	code        int
	out, errOut string
}

// run runs a command on a machine, whose service manager can start the node.
func (f *fleet) run(name, input string, args ...string) outcome {
	var out, errOut bytes.Buffer
	m := f.machines[name]
	code := execute(m.Machine.Context(f.T.Context()), &options{
		release: "test", in: strings.NewReader(input), out: &out, errOut: &errOut, progressDelay: time.Hour, poll: defaultPoll, localFile: m.File,
		machine: machine{systemctl: func(_ context.Context, args ...string) (string, error) {
			f.booting.Lock()
			defer f.booting.Unlock()
			if (slices.Contains(args, "--now") || args[0] == "restart") && !m.Running() {
				f.Start(m)
			}
			return "loaded", nil
		}},
	}, args)
	return outcome{code, out.String(), errOut.String()}
}

// on returns a function that runs a command on a machine, checks its exit code and returns all its
// output.
func (f *fleet) on(name string) func(code int, args ...string) string {
	return func(code int, args ...string) string {
		f.T.Helper()
		r := f.run(name, "", args...)
		if r.code != code {
			f.T.Fatalf("%q: %+v", args, r)
		}
		return r.out + r.errOut
	}
}

// must runs a command and decodes its output.
func (f *fleet) must(name string, result any, args ...string) {
	f.T.Helper()
	r := f.run(name, "", append(args, "-o", "json")...)
	if err := json.Unmarshal([]byte(r.out), result); r.code != ExitOK || err != nil {
		f.T.Fatalf("%q: %+v, %v", args, r, err)
	}
}

// await repeats a command until it succeeds with output that matches a pattern.
func (f *fleet) await(name, pattern string, args ...string) {
	f.T.Helper()
	var r outcome
	nodetest.Await(f.T, func() bool {
		r = f.run(name, "", args...)
		return r.code == ExitOK && regexp.MustCompile(`(?s)`+pattern).MatchString(r.out)
	}, func() string { return fmt.Sprintf("%q: %+v", args, r) })
}

// initAndJoin creates a cluster on the machine a, and lets the others join it. The flags are
// those of `holdfast init`.
func (f *fleet) initAndJoin(flags ...string) *fleet {
	f.T.Helper()
	f.on("a")(ExitOK, append([]string{"init", "--name", "a", "--cluster", "office"}, flags...)...)
	f.await("a", "", "status")
	for _, m := range f.Nodes[1:] {
		if m.Name == "w" {
			m.Role = cluster.RoleWitness
		}
		var token api.TokenResult
		f.must("a", &token, "node", "add", "--role", string(m.Role))
		f.on(m.Name)(ExitOK, "join", token.Address, "--token", token.Token, "--name", m.Name)
		f.await(m.Name, "", "node", "list") // status does not report OK while there are only two voters
	}
	return f
}

func (f *fleet) wipe(name string) {
	f.Kill(f.machines[name])
	f.Must(os.RemoveAll(f.machines[name].Dir))
}
