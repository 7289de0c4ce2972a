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
	"holdfast/internal/storage/vfs"
)

// DefaultExports lets every client write to /data.
const DefaultExports = `
      - path: /data
        mode: "1777"
        clients:
          - {match: 10.0.0.0/8, options: [rw, no_root_squash, insecure]}
          - {match: 127.0.0.0/8, options: [rw, no_root_squash, insecure]}`

// These are common values of Options.Roles.
var (
	OneDataNode   = []cluster.Role{cluster.RoleData}
	TwoAndWitness = []cluster.Role{cluster.RoleData, cluster.RoleData, cluster.RoleWitness}
)

// SmallLogs truncates the log early, so that a node that was down for a few seconds needs a full
// copy.
var SmallLogs = node.Tuning{
	SegmentBytes:    1 << 20,
	CheckpointBytes: 512 << 10,
	RetainBytes:     1 << 20,
	RetainMaxBytes:  2 << 20,
}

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
	// Fast gives the data directory of each node a fast part, in Node.Fast.
	Fast bool
	// FastTmpfs is like Tmpfs for the fast part, and requires both options.
	FastTmpfs string
	// Version, if set, is the cluster version, as after an upgrade that has not been finalized.
	Version uint32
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
func New(t testing.TB, options Options) *Cluster {
	t.Helper()
	c := NewEmpty(t, options)
	first := c.NewNode("a")
	_, err := join.Init(first.Context(), join.Options{
		Data:    first.Dir,
		Name:    first.Name,
		Peer:    first.Peer,
		Cluster: "test",
	})
	c.Must(err)
	if options.Version != 0 {
		c.Must(lowerVersion(first.Dir, options.Version))
	}
	c.Start(first)

	for i, role := range c.Options.Roles[1:] {
		name := string(rune('b' + i))
		member := c.NewNode(name)
		c.Join(member, role, "" /* replaces */)
	}
	return c
}

// lowerVersion makes a node that has not started yet create its cluster as an earlier release
// would.
func lowerVersion(data string, version uint32) error {
	first, err := join.PendingInit(data)
	if err != nil {
		return err
	}
	first.Node.MaxVersion = version
	return vfs.WriteJSON(vfs.OS(), filepath.Join(join.Dir(data), "init.json"), first)
}

// NewEmpty returns a Cluster without nodes, for a test that forms the cluster itself.
func NewEmpty(t testing.TB, options Options) *Cluster {
	t.Helper()
	options.Exports = cmp.Or(options.Exports, DefaultExports)
	if options.Roles == nil {
		options.Roles = []cluster.Role{cluster.RoleData, cluster.RoleData, cluster.RoleData}
	}
	if options.Tuning.SegmentBytes == 0 {
		options.Tuning = SmallLogs
	}

	c := &Cluster{T: t, Options: options, ctx: context.Background(), exiting: new(wait.Mutex)}
	c.makeDir()
	switch {
	case !wait.InVirtualTime():
		// In real time there is no simulated network, only this machine's loopback addresses.
		c.Network = c.reserveLoopback()
		c.Options.OneMachine = true
	case options.Beside != nil:
		c.Net = options.Beside.Net
		c.Network = "10.0.1"
		c.exiting = options.Beside.exiting
	case options.OneMachine:
		c.Net = platformtest.NewNetwork(t)
		c.Network = "127.0.0"
	default:
		c.Net = platformtest.NewNetwork(t)
		c.Network = "10.0.0"
	}

	c.Addr = c.Network + ".100:2049"
	if c.Net != nil {
		const clientsHost = 200
		c.Clients = c.NewMachine(clientsHost)
		c.ctx = c.Clients.Context(c.ctx)
	}
	t.Cleanup(c.close)
	return c
}

// reserveLoopback returns the first three bytes of a loopback network that no other test uses. It
// derives them from the number of a port, which it holds until the test ends.
func (c *Cluster) reserveLoopback() string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	c.Must(err)
	c.T.Cleanup(func() { listener.Close() })
	port := listener.Addr().(*net.TCPAddr).Port
	return fmt.Sprintf("127.%d.%d", port>>8, port&0xff)
}

// close ends the nodes, and checks their logs.
func (c *Cluster) close() {
	defer c.checkLogs()

	// No node starts again, so the crash need not preserve their files.
	for _, member := range c.all {
		member.discardFiles.Store(true)
	}
	c.Kill(c.all...)
}

// checkLogs fails the test if a node has panicked. It shows and saves the logs of a failed test.
func (c *Cluster) checkLogs() {
	const (
		stackMarker      = "[running" // in the first line of a goroutine's stack trace
		bytesBeforeStack = 300
		tailBytes        = 8000
	)

	for _, member := range c.all {
		log, _ := os.ReadFile(member.Log) // The node may never have run.
		if i := bytes.Index(log, []byte(stackMarker)); i >= 0 && !c.Options.Panics {
			c.T.Errorf("node %s has panicked, want no stack trace in its log: %.3000s",
				member.Name, log[max(0, i-bytesBeforeStack):])
		}

		if c.T.Failed() {
			c.T.Logf("log of node %s:\n%s", member.Name, log[max(0, len(log)-tailBytes):])
			artifact := filepath.Join(c.T.ArtifactDir(), c.Network+"-"+member.Name+".log")
			c.Must(os.WriteFile(artifact, log, 0o600))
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

// Join adds a node to the cluster and starts it. replaces is the name of the node whose place it
// takes, or empty.
func (c *Cluster) Join(member *Node, role cluster.Role, replaces string) {
	c.T.Helper()
	c.Admit(member, role, replaces)
	c.Start(member)
}

// Admit is like Join, but does not start the node.
func (c *Cluster) Admit(member *Node, role cluster.Role, replaces string) {
	c.T.Helper()
	via := c.runningDataNode()
	request := api.TokenRequest{Role: string(role), Lifetime: time.Hour, Replaces: replaces, Force: true}

	// The node may still be starting, or the cluster may have no leader yet.
	var token api.TokenResult
	var err error
	Await(c.T, func() bool {
		token, err = via.API().CreateToken(c.Context(), request)
		return err == nil
	}, func() string { return fmt.Sprintf("no token: %v", err) })

	member.Role = role
	_, err = join.Join(member.Context(), token.Address, token.Token, join.Options{
		Data: member.Dir,
		Name: member.Name,
		Peer: member.Peer,
	})
	c.Must(err)
}

// runningDataNode returns the first running node that is not a witness.
func (c *Cluster) runningDataNode() *Node {
	c.T.Helper()
	for _, member := range c.Nodes {
		if member.Running() && member.Role != cluster.RoleWitness {
			return member
		}
	}
	c.T.Fatal("no data node runs, want at least one")
	return nil
}

// Forget removes a permanently lost node from the test's list.
func (c *Cluster) Forget(member *Node) {
	c.Nodes = slices.DeleteFunc(slices.Clone(c.Nodes), func(other *Node) bool { return other == member })
}

// Other returns a running node that is not member.
func (c *Cluster) Other(member *Node) *Node {
	c.T.Helper()
	for _, other := range c.Nodes {
		if other != member && other.Running() {
			return other
		}
	}
	c.T.Fatal("no other node runs, want at least one")
	return nil
}

// MustDo executes a cluster command through a running data node, and fails the test on an error.
// After a command that adds or configures volumes, it also waits for the change to take effect.
func (c *Cluster) MustDo(cmd cluster.Command) cluster.Result {
	c.T.Helper()
	ctx := c.Context()
	via := c.runningDataNode()

	// Start does not wait, so the node may not have opened its socket yet.
	var result cluster.Result
	var err error
	Await(c.T, func() bool {
		result, err = via.API().Do(ctx, cmd)
		return err == nil || !strings.Contains(err.Error(), "no node is running")
	}, func() string { return fmt.Sprint(err) })
	if err != nil {
		c.T.Fatal(err)
	}

	changesVolumes := cmd.SetVolume != nil || cmd.ApplySpec != nil || cmd.AddVolume != nil
	if changesVolumes {
		workflow.Env{Cluster: throughAPI{Client: via.API()}}.AwaitEffect(ctx)
	}
	return result
}

// throughAPI is a workflow.Cluster that uses a node's API.
type throughAPI struct{ *peerapi.Client }

// Status implements workflow.Cluster.
func (c throughAPI) Status(ctx context.Context, local bool) api.Status {
	status, _ := c.Client.Status(ctx, local) // A node that is down has nothing to wait for.
	return status
}

// Do implements workflow.Cluster.
func (c throughAPI) Do(ctx context.Context, _ string, cmd cluster.Command) (cluster.Result, error) {
	return c.Client.Do(ctx, cmd)
}

// SetMaintenance turns the cluster's maintenance mode on or off.
func (c *Cluster) SetMaintenance(on bool) {
	c.T.Helper()
	c.MustDo(cluster.Command{SetMaintenance: &cluster.SetMaintenance{On: on}})
}

// MustRefuse executes a command that must be refused and returns the reason.
func (c *Cluster) MustRefuse(cmd cluster.Command) string {
	c.T.Helper()
	_, err := c.Nodes[0].API().Do(c.Context(), cmd)
	if err == nil {
		c.T.Error("an invalid command took effect, want a refusal")
		return ""
	}
	return err.Error()
}

// WithSpace returns the tuning of nodes whose disks report the given space.
func WithSpace(space func(data string) (free, total uint64, err error)) node.Tuning {
	tuning := SmallLogs
	tuning.Space = space
	return tuning
}

// Rotate takes a step in the replacement of the cluster's keys, which all nodes must confirm.
func (c *Cluster) Rotate(request api.RotateRequest) api.Rotation {
	c.T.Helper()
	result, err := c.Nodes[0].API().Rotate(c.Context(), request)
	c.Must(err)
	if !result.Changed || len(result.Unconfirmed) > 0 {
		c.T.Fatalf("%+v: got %+v, want a change that all nodes have confirmed", request, result)
	}
	return result
}
