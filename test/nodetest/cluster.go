package nodetest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/workflow"
	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/join"
	"holdfast/internal/node"
)

// DefaultExports lets every client write to /data.
const DefaultExports = `
      - path: /data
        mode: "1777"
        clients:
          - {match: 10.0.0.0/8, options: [rw, no_root_squash, insecure]}
          - {match: 127.0.0.0/8, options: [rw, no_root_squash, insecure]}`

// SmallLogs truncates the log early, so that a node that was down for a few seconds needs a full
// copy.
var SmallLogs = node.Tuning{SegmentBytes: 1 << 20, CheckpointBytes: 512 << 10, RetainBytes: 1 << 20, RetainMaxBytes: 2 << 20}

// Options describe a cluster. The zero value means three data nodes.
type Options struct {
	// Roles lists the nodes' roles. The first must be a data node.
	Roles []cluster.Role
	// Exports and Extra are the YAML of the volume's exports, and of its additional keys.
	Exports, Extra string
	// Local holds additional lines for the nodes' configuration files.
	Local string
	// Tuning is SmallLogs unless it sets SegmentBytes.
	Tuning node.Tuning
	// OneMachine puts all nodes and clients on one machine, where the volume has a loopback address
	// of the kind "listen". Otherwise its address floats.
	OneMachine bool
	// Beside is a cluster on the same network.
	Beside *Cluster
	// Tmpfs gives each node a file system with these tmpfs(5) options, which refuses writes when it
	// is full. It requires root; see also Disk.
	Tmpfs string
	// Prepare is called for each new node.
	Prepare func(*Node)
	// Panics allows stack traces of recovered panics in the logs.
	Panics bool
	// Program, if set, is a holdfast binary that runs each node in a process of its own. It
	// requires real time, and ignores Tuning and Node.Disk.
	Program string
}

// Cluster is a set of nodes, most of whose methods concern one volume, named v.
type Cluster struct {
	T       testing.TB
	Options Options
	Dir     string
	Nodes   []*Node
	// Network holds the first three bytes of the cluster's addresses. The nodes are at .1 and up,
	// the volume is at .100, and the clients are at .200.
	Network string
	// Addr is the volume's address and port.
	Addr string
	// Net and Clients, the clients' machine, are nil in real time.
	Net     *platformtest.Network
	Clients *platformtest.Machine

	all     []*Node // includes forgotten nodes
	ctx     context.Context
	exiting *wait.Mutex // synctest.Wait allows one caller
}

// New forms a cluster of running nodes, named a, b, c and so on. It has no volume until AddVolume
// is called.
func New(t testing.TB, o Options) *Cluster {
	t.Helper()
	c := NewEmpty(t, o)
	first := c.NewNode("a")
	_, err := join.Init(first.Context(), join.Options{Data: first.Dir, Name: first.Name, Peer: first.Peer, Cluster: "test"})
	c.Must(err)
	c.Start(first)
	for i, role := range c.Options.Roles[1:] {
		c.Join(c.NewNode(string(rune('b'+i))), role, "")
	}
	return c
}

// NewEmpty returns a Cluster without nodes, for a test that forms the cluster itself.
func NewEmpty(t testing.TB, o Options) *Cluster {
	t.Helper()
	o.Exports = cmp.Or(o.Exports, DefaultExports)
	if o.Roles == nil {
		o.Roles = []cluster.Role{cluster.RoleData, cluster.RoleData, cluster.RoleData}
	}
	if o.Tuning.SegmentBytes == 0 {
		o.Tuning = SmallLogs
	}
	c := &Cluster{T: t, Options: o, ctx: context.Background(), exiting: new(wait.Mutex)}
	c.makeDir()
	switch {
	case !wait.Virtual():
		c.Network = c.reserveLoopback()
		c.Options.OneMachine = true
	case o.Beside != nil:
		c.Net = o.Beside.Net
		c.Network = "10.0.1"
		c.exiting = o.Beside.exiting
	case o.OneMachine:
		c.Net = platformtest.NewNetwork(t)
		c.Network = "127.0.0"
	default:
		c.Net = platformtest.NewNetwork(t)
		c.Network = "10.0.0"
	}
	c.Addr = c.Network + ".100:2049"
	if c.Net != nil {
		c.Clients = c.NewMachine(200)
		c.ctx = c.Clients.Context(c.ctx)
	}
	t.Cleanup(c.close)
	return c
}

// reserveLoopback returns a loopback network that no other test uses, by naming it after a port.
func (c *Cluster) reserveLoopback() string {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	c.Must(err)
	c.T.Cleanup(func() { ln.Close() })
	port := ln.Addr().(*net.TCPAddr).Port
	return fmt.Sprintf("127.%d.%d", port>>8, port&0xff)
}

// close ends the nodes, and checks their logs.
func (c *Cluster) close() {
	defer c.checkLogs()
	for _, n := range c.all {
		n.discard.Store(true)
	}
	c.Kill(c.all...)
}

func (c *Cluster) checkLogs() {
	const tail = 8000
	for _, n := range c.all {
		b, _ := os.ReadFile(n.Log) // it may never have run
		if i := bytes.Index(b, []byte("[running")); i >= 0 && !c.Options.Panics {
			c.T.Errorf("node %s has panicked: %.3000s", n.Name, b[max(0, i-300):])
		}
		if c.T.Failed() {
			c.T.Logf("log of node %s:\n%s", n.Name, b[max(0, len(b)-tail):])
			c.Must(os.WriteFile(filepath.Join(c.T.ArtifactDir(), c.Network+"-"+n.Name+".log"), b, 0o600))
		}
	}
}

// Must fails the test if there is an error.
func (c *Cluster) Must(errs ...error) {
	c.T.Helper()
	if err := errors.Join(errs...); err != nil {
		c.T.Fatal(err)
	}
}

// NewMachine adds a machine to the cluster's network. host is the last byte of its address.
func (c *Cluster) NewMachine(host int) *platformtest.Machine {
	return c.Net.NewMachine(fmt.Sprintf("%s.%d/24", c.Network, host))
}

// Context returns a context on the clients' machine, with a generous timeout.
func (c *Cluster) Context() context.Context {
	ctx, cancel := context.WithTimeout(c.ctx, 2*Timeout)
	c.T.Cleanup(cancel)
	return ctx
}

// Join adds a node to the cluster and starts it. It may replace the node with the given name.
func (c *Cluster) Join(n *Node, role cluster.Role, replaces string) {
	c.T.Helper()
	c.Admit(n, role, replaces)
	c.Start(n)
}

// Admit is like Join, but does not start the node.
func (c *Cluster) Admit(n *Node, role cluster.Role, replaces string) {
	c.T.Helper()
	via := c.Nodes[slices.IndexFunc(c.Nodes, func(o *Node) bool { return o.Running() && o.Role != cluster.RoleWitness })]
	var token api.TokenResult
	var err error
	Await(c.T, func() bool {
		token, err = via.API().CreateToken(c.Context(), api.TokenRequest{Role: string(role), Lifetime: time.Hour, Replaces: replaces, Force: true})
		return err == nil
	}, func() string { return fmt.Sprintf("no token: %v", err) })
	n.Role = role
	_, err = join.Join(n.Context(), token.Address, token.Token, join.Options{Data: n.Dir, Name: n.Name, Peer: n.Peer})
	c.Must(err)
}

// Forget removes a permanently lost node from the test's list.
func (c *Cluster) Forget(n *Node) {
	c.Nodes = slices.DeleteFunc(slices.Clone(c.Nodes), func(o *Node) bool { return o == n })
}

// Other returns a running node that is not n.
func (c *Cluster) Other(n *Node) *Node {
	c.T.Helper()
	for _, o := range c.Nodes {
		if o != n && o.Running() {
			return o
		}
	}
	c.T.Fatal("no other node runs")
	return nil
}

// MustDo executes a cluster command.
func (c *Cluster) MustDo(cmd cluster.Command) cluster.Result {
	c.T.Helper()
	ctx := c.Context()
	for _, n := range c.Nodes {
		if !n.Running() || n.Role == cluster.RoleWitness {
			continue
		}
		var r cluster.Result
		var err error
		Await(c.T, func() bool {
			r, err = n.API().Do(ctx, cmd)
			return err == nil || !strings.Contains(err.Error(), "no node is running")
		}, func() string { return fmt.Sprint(err) })
		if err != nil {
			c.T.Fatal(err)
		}
		if cmd.SetVolume != nil || cmd.ApplySpec != nil || cmd.AddVolume != nil {
			workflow.Env{Cluster: throughAPI{Client: n.API()}}.AwaitEffect(ctx)
		}
		return r
	}
	c.T.Fatal("no data node runs")
	return cluster.Result{}
}

// throughAPI is a workflow.Cluster that uses a node's API.
type throughAPI struct{ *peerapi.Client }

func (c throughAPI) Status(ctx context.Context, local bool) api.Status {
	s, _ := c.Client.Status(ctx, local) // a node that is down has nothing to wait for
	return s
}

func (c throughAPI) Do(ctx context.Context, _ string, cmd cluster.Command) (cluster.Result, error) {
	return c.Client.Do(ctx, cmd)
}
