package lab

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
)

// Node is one Holdfast process, the machine that it runs on, and its data.
type Node struct {
	// Name is the name of the node and of its bridge port.
	Name string
	Addr string
	// PeerAddr is the address at which other nodes reach the node, and PeerPort is the
	// corresponding bridge port. They equal Addr and Name unless the nodes have a private network.
	PeerAddr, PeerPort string
	// Data is the node's data directory.
	Data string
	Role cluster.Role
	// Disk is the dedicated file system of Data, if any.
	Disk *Disk
	// Process is the current process. It changes on every start.
	Process *Process

	cluster *Cluster
	wrapper []string // the command that starts the node, if any
	netns   string
	config  string // path of the configuration file
	ahead   time.Duration
	api     *peerapi.Client
}

// nodeConfig is a node's local configuration file; see config.Local.
const nodeConfig = `data: %s
listen: ":%d"
health: ":%d"
log: {format: text, level: info}
`

// AddMachine creates a machine that does not belong to a cluster yet.
func (c *Cluster) AddMachine() (*Node, error) {
	l := c.lab
	n := &Node{Name: string(rune('a' + c.made)), Addr: fmt.Sprintf("10.94.0.%d", firstNodeAddr+c.made), cluster: c}
	c.made++
	n.Data = filepath.Join(l.Dir, "node-"+n.Name)
	n.config = filepath.Join(l.Dir, "node-"+n.Name+".yaml")
	n.api = peerapi.NewClient(n.Data)
	var err error
	if n.netns, err = l.Net.AddNode(n.Name, n.Addr); err != nil {
		return nil, err
	}
	n.PeerAddr = n.Addr
	n.PeerPort = n.Name
	if c.options.TwoNetworks {
		if n.PeerAddr, n.PeerPort, err = l.Net.addPeerLink(n.Name, n.netns, n.Addr); err != nil {
			return nil, err
		}
	}
	if c.options.DiskBytes > 0 {
		if n.Disk, err = l.AddDisk("node-"+n.Name, c.options.DiskBytes); err != nil {
			return nil, err
		}
	}
	return n, os.WriteFile(n.config, fmt.Appendf(nil, nodeConfig, n.Data, nodePort, healthPort), 0o644)
}

// peer returns the address at which other nodes reach the node.
func (n *Node) peer() string { return fmt.Sprintf("%s:%d", n.PeerAddr, nodePort) }

// init creates the cluster and starts its first node.
func (c *Cluster) init(ctx context.Context, n *Node) error {
	n.Role = cluster.RoleData
	if _, err := n.Holdfast(ctx, "init", "--cluster", "lab", "--tick", cmp.Or(c.options.Tick, calmTick).String(), "--name", n.Name, "--peer", n.peer(), "--no-start"); err != nil {
		return err
	}
	return c.firstStart(ctx, n)
}

// Join adds a machine to the cluster with the given role and starts it.
func (c *Cluster) Join(ctx context.Context, n *Node, role cluster.Role) error {
	n.Role = role
	return c.join(ctx, n, "node", "add", "--role", string(role))
}

// Replace replaces a member with a machine, which may be the member's own machine without its data.
func (c *Cluster) Replace(ctx context.Context, old, n *Node) error {
	n.Role = old.Role
	c.drop(old)
	return c.join(ctx, n, "node", "replace", old.Name)
}

// Remove removes a node from the cluster and stops it.
func (c *Cluster) Remove(ctx context.Context, n *Node) error {
	c.drop(n)
	if _, err := c.adminNode().Holdfast(ctx, "node", "remove", n.Name); err != nil {
		return err
	}
	return n.Process.Kill()
}

// adminNode returns the node on which to run administrative commands. A witness cannot make
// changes.
func (c *Cluster) adminNode() *Node {
	return c.Nodes[max(0, slices.IndexFunc(c.Nodes, func(n *Node) bool { return n.Role == cluster.RoleData }))]
}

func (c *Cluster) drop(n *Node) {
	c.Nodes = slices.DeleteFunc(c.Nodes, func(o *Node) bool { return o == n })
}

// join runs a command on a running member to get a token, joins with the token, and starts the
// node.
func (c *Cluster) join(ctx context.Context, n *Node, command ...string) error {
	out, err := c.adminNode().Holdfast(ctx, append(command, "-o", "json")...)
	if err != nil {
		return err
	}
	var token api.TokenResult
	if err := json.Unmarshal([]byte(out), &token); err != nil {
		return fmt.Errorf("decode the token %q: %w", out, err)
	}
	if _, err := n.Holdfast(ctx, "join", token.Address, "--token", token.Token, "--name", n.Name, "--peer", n.peer(), "--no-start"); err != nil {
		return err
	}
	return c.firstStart(ctx, n)
}

// firstStart starts a node for the first time and waits until it has learned about its cluster.
func (c *Cluster) firstStart(ctx context.Context, n *Node) error {
	if err := n.Start(); err != nil {
		return err
	}
	c.lab.onClose(func() error { return n.Process.Kill() })
	c.Nodes = append(c.Nodes, n)
	for {
		asked, cancel := context.WithTimeout(ctx, statusTimeout)
		s, err := n.api.Status(asked, true)
		cancel()
		if err == nil && slices.ContainsFunc(s.Nodes, func(m api.NodeStatus) bool { return m.Name == n.Name }) {
			return nil
		}
		if err := n.Process.pause(ctx, pollEvery); err != nil {
			return fmt.Errorf("node %s does not take part in a cluster: %w; its log:\n%s", n.Name, err, n.Log(20))
		}
	}
}

// rpcServicesScript runs its arguments alongside rpcbind and rpc.statd, in the mount namespace
// created by "ip netns exec".
const rpcServicesScript = `mount -t tmpfs none /run && mount -t tmpfs none /var/lib/nfs && mkdir /var/lib/nfs/sm /var/lib/nfs/sm.bak && { rpcbind -f & } &&
for i in $(seq 500); do [ -S /run/rpcbind.sock ] && break; sleep 0.01; done; { rpc.statd -F --no-notify & }
for i in $(seq 500); do rpcinfo -p | grep -q status && break; sleep 0.01; done; exec "$0" "$@"`

// Start starts or restarts the node's process, appending to its log.
func (n *Node) Start() (err error) {
	argv := append(slices.Clone(n.wrapper), n.cluster.options.Binary, "serve", "--config", n.config)
	if n.cluster.options.RPCServices && n.Name == "a" {
		argv = append([]string{"sh", "-c", rpcServicesScript}, argv...)
	}
	if script := n.cluster.options.Prepare; script != "" {
		argv = append([]string{"sh", "-ec", script + "\n" + `exec "$0" "$@"`}, argv...)
	}
	n.Process, err = startProcess(n.cluster.lab.spawn, n.netns, "node "+n.Name, filepath.Join(n.cluster.lab.Dir, "node-"+n.Name+".log"), argv...)
	if err != nil || n.ahead == 0 {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), clockTimeout)
	defer cancel()
	return n.startClock(ctx)
}

// Holdfast runs a command on the node's machine and returns its output.
func (n *Node) Holdfast(ctx context.Context, args ...string) (string, error) {
	return holdfast(ctx, n.cluster.options.Binary, n.netns, append([]string{"--data", n.Data}, args...)...)
}

// LoseDisk kills the node and deletes all its data.
func (n *Node) LoseDisk() error {
	if err := n.Process.Kill(); err != nil {
		return err
	}
	return os.RemoveAll(n.Data)
}

// Log returns the last lines of the node's log.
func (n *Node) Log(lines int) string { return n.Process.tail(lines) }

// volume asks the node for its view of a volume.
func (n *Node) volume(ctx context.Context, name string) (api.VolumeStatus, error) {
	s, err := n.api.Status(ctx, true)
	if err != nil {
		return api.VolumeStatus{}, err
	}
	for _, v := range s.Volumes {
		if v.Name == name {
			return v, nil
		}
	}
	return api.VolumeStatus{}, fmt.Errorf("node %s has no volume %s", n.Name, name)
}

// Loss is a way to lose a node.
type Loss string

// The ways to lose a node.
const (
	LossKill     Loss = "SIGKILL"   // its process dies
	LossStop     Loss = "SIGSTOP"   // it hangs
	LossLink     Loss = "link down" // it is cut off from nodes and clients
	LossTransfer Loss = "transfer"  // it transfers leadership
)

// Lose makes the cluster lose the node and returns a function that undoes the loss.
func (c *Cluster) Lose(ctx context.Context, n *Node, how Loss) (heal func() error, err error) {
	switch how {
	case LossKill:
		return n.Start, n.Process.Kill()
	case LossStop:
		p := n.Process
		return func() error { return p.Signal(syscall.SIGCONT) }, p.Signal(syscall.SIGSTOP)
	case LossLink:
		net := c.lab.Net
		if n.PeerPort == n.Name {
			return func() error { return net.LinkUp(n.Name) }, net.LinkDown(n.Name)
		}
		return func() error { return errors.Join(net.LinkUp(n.Name), net.LinkUp(n.PeerPort)) }, errors.Join(net.LinkDown(n.Name), net.LinkDown(n.PeerPort))
	case LossTransfer:
		data := slices.DeleteFunc(slices.Clone(c.Nodes), func(o *Node) bool { return o.Role != cluster.RoleData })
		return func() error { return nil }, c.Transfer(ctx, n, data[(slices.Index(data, n)+1)%len(data)])
	}
	return nil, errors.New("no such loss: " + string(how))
}
