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
	"holdfast/test/lab/slow"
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
	// FastDisk is the file system of that disk's fast part, if any; see AddFastPart.
	FastDisk *Disk
	// SlowDisk is the device below Data, and Cgroup the group of the process; see ClusterOptions.
	SlowDisk *slow.Mounted
	Cgroup   *Cgroup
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
	lab := c.lab
	made := c.options.MachinesBefore + len(c.machines)
	node := &Node{Name: string(rune('a' + made)), Addr: fmt.Sprintf("10.94.0.%d", firstNodeAddr+made), cluster: c}
	c.machines = append(c.machines, node)
	node.Data = filepath.Join(lab.Dir, "node-"+node.Name)
	node.config = filepath.Join(lab.Dir, "node-"+node.Name+".yaml")
	node.api = peerapi.NewClient(node.Data)

	var err error
	if node.netns, err = lab.Net.AddNode(node.Name, node.Addr); err != nil {
		return nil, err
	}
	node.PeerAddr = node.Addr
	node.PeerPort = node.Name
	if c.options.TwoNetworks {
		if node.PeerAddr, node.PeerPort, err = lab.Net.addPeerLink(node.Name, node.netns, node.Addr); err != nil {
			return nil, err
		}
	}

	if c.options.DiskBytes > 0 {
		if node.Disk, err = lab.AddDisk("node-"+node.Name, c.options.DiskBytes); err != nil {
			return nil, err
		}
	}
	if c.options.SlowDisks {
		if node.SlowDisk, err = lab.MountSlowDisk(node.Data); err != nil {
			return nil, err
		}
	}
	if c.options.LargeDiskBytes > 0 {
		if node.SlowDisk, err = lab.mountLargeDisk(node.Data, c.options.LargeDiskBytes); err != nil {
			return nil, err
		}
	}
	if c.options.Cgroups {
		if err := node.addCgroup(c.options.MemoryBytes); err != nil {
			return nil, err
		}
	}

	config := fmt.Appendf(nil, nodeConfig, node.Data, nodePort, healthPort)
	return node, os.WriteFile(node.config, config, 0o644)
}

// AddFastPart gives the data directory a fast part on a new file system, from the node's next
// start.
func (n *Node) AddFastPart(size int64) (err error) {
	if n.FastDisk, err = n.cluster.lab.AddDisk("fast-"+n.Name, size); err != nil {
		return err
	}

	// The lab closes in reverse order, and cannot unmount the new disk while the node runs.
	n.cluster.lab.onClose(func() error { return n.Process.Kill() })

	config := fmt.Appendf(nil, nodeConfig+"fast: {data: %s}\n", n.Data, nodePort, healthPort, n.FastDisk.Dir)
	return os.WriteFile(n.config, config, 0o644)
}

// restartScript runs its arguments again whenever they have ended with SIGKILL.
const restartScript = `while setpriv --pdeathsig KILL "$@"; [ $? = 137 ]; do sleep 1; done`

// addCgroup makes the node run in a cgroup of its own, with a memory limit unless that is 0.
func (n *Node) addCgroup(memoryBytes int64) (err error) {
	if n.Cgroup, err = n.cluster.lab.AddCgroup(n.Name); err != nil {
		return err
	}
	n.wrapper = n.Cgroup.Wrap()
	if memoryBytes == 0 {
		return nil
	}

	n.wrapper = append([]string{"sh", "-c", restartScript, "sh"}, n.wrapper...)
	return n.Cgroup.LimitMemory(memoryBytes)
}

// peer returns the address at which other nodes reach the node.
func (n *Node) peer() string { return fmt.Sprintf("%s:%d", n.PeerAddr, nodePort) }

// init creates the cluster and starts its first node.
func (c *Cluster) init(ctx context.Context, node *Node) error {
	node.Role = cluster.RoleData
	tick := cmp.Or(c.options.Tick, calmTick)
	_, err := node.Holdfast(ctx, "init", "--cluster", "lab", "--tick", tick.String(),
		"--name", node.Name, "--peer", node.peer(), "--no-start")
	if err != nil {
		return err
	}
	return c.firstStart(ctx, node)
}

// Join adds a machine to the cluster with the given role and starts it.
func (c *Cluster) Join(ctx context.Context, node *Node, role cluster.Role) error {
	node.Role = role
	return c.join(ctx, node, "node", "add", "--role", string(role))
}

// Replace replaces a member with a machine, which may be the member's own machine without its data.
// For another machine it is forced, or it would have to wait a minute for the member to restart.
func (c *Cluster) Replace(ctx context.Context, old, replacement *Node) error {
	replacement.Role = old.Role
	c.drop(old)
	if replacement.peer() != old.peer() {
		return c.join(ctx, replacement, "node", "replace", old.Name, "--force")
	}
	return c.join(ctx, replacement, "node", "replace", old.Name)
}

// Remove removes a node from the cluster and stops it.
func (c *Cluster) Remove(ctx context.Context, node *Node) error {
	c.drop(node)
	if _, err := c.adminNode().Holdfast(ctx, "node", "remove", node.Name); err != nil {
		return err
	}
	return node.Process.Kill()
}

// adminNode returns the node on which to run administrative commands. A witness cannot make
// changes.
func (c *Cluster) adminNode() *Node {
	for _, node := range c.Nodes {
		if node.Role == cluster.RoleData {
			return node
		}
	}
	return c.Nodes[0]
}

func (c *Cluster) drop(node *Node) {
	c.Nodes = slices.DeleteFunc(c.Nodes, func(member *Node) bool { return member == node })
}

// join runs a command on a running member to get a token, joins with the token, and starts the
// node.
func (c *Cluster) join(ctx context.Context, node *Node, command ...string) error {
	out, err := c.adminNode().Holdfast(ctx, append(command, "-o", "json")...)
	if err != nil {
		return err
	}
	var token api.TokenResult
	if err := json.Unmarshal([]byte(out), &token); err != nil {
		return fmt.Errorf("decode the token %q: %w", out, err)
	}

	_, err = node.Holdfast(ctx, "join", token.Address, "--token", token.Token,
		"--name", node.Name, "--peer", node.peer(), "--no-start")
	if err != nil {
		return err
	}
	return c.firstStart(ctx, node)
}

// firstStart starts a node for the first time and waits until it has learned about its cluster.
func (c *Cluster) firstStart(ctx context.Context, node *Node) error {
	if err := node.Start(); err != nil {
		return err
	}
	c.lab.onClose(func() error { return node.Process.Kill() })
	c.Nodes = append(c.Nodes, node)

	isSelf := func(member api.NodeStatus) bool { return member.Name == node.Name }
	for {
		statusCtx, cancel := context.WithTimeout(ctx, statusTimeout)
		status, err := node.api.Status(statusCtx, true /* local */)
		cancel()
		if err == nil && slices.ContainsFunc(status.Nodes, isSelf) {
			return nil
		}

		if err := node.Process.pause(ctx, pollEvery); err != nil {
			return fmt.Errorf("node %s does not take part in a cluster: %w; its log:\n%s", node.Name, err, node.Log(20))
		}
	}
}

// rpcServicesScript runs its arguments alongside rpcbind and rpc.statd, in the mount namespace
// created by "ip netns exec".
const rpcServicesScript = `mount -t tmpfs none /run && mount -t tmpfs none /var/lib/nfs && ` +
	`mkdir /var/lib/nfs/sm /var/lib/nfs/sm.bak && { rpcbind -f & } &&
for i in $(seq 500); do [ -S /run/rpcbind.sock ] && break; sleep 0.01; done; { rpc.statd -F --no-notify & }
for i in $(seq 500); do rpcinfo -p | grep -q status && break; sleep 0.01; done; exec "$0" "$@"`

// Start starts or restarts the node's process, appending to its log.
func (n *Node) Start() (err error) {
	argv := append(slices.Clone(n.wrapper), n.cluster.options.Binary, "serve", "--config", n.config)
	if n.cluster.options.RPCServices && n.Name == "a" { // the first node
		argv = append([]string{"sh", "-c", rpcServicesScript}, argv...)
	}
	if script := n.cluster.options.Prepare; script != "" {
		argv = append([]string{"sh", "-ec", script + "\n" + `exec "$0" "$@"`}, argv...)
	}

	lab := n.cluster.lab
	logPath := filepath.Join(lab.Dir, "node-"+n.Name+".log")
	n.Process, err = startProcess(lab.spawn, n.netns, "node "+n.Name, logPath, argv...)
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

// Status asks the node for the status of the whole cluster, without the lists of clients.
func (n *Node) Status(ctx context.Context) (api.Status, error) {
	return api.OpStatus.Call(ctx, n.api.Conn, api.StatusOptions{Brief: true})
}

// Diagnostic returns one file of the node's bug report, such as its metrics or a profile.
func (n *Node) Diagnostic(ctx context.Context, request api.DiagnosticRequest) ([]byte, error) {
	file, err := api.OpDiagnostic.Call(ctx, n.api.Conn, request)
	return file.Content, err
}

// volume asks the node for its view of a volume.
func (n *Node) volume(ctx context.Context, name string) (api.VolumeStatus, error) {
	status, err := api.OpStatus.Call(ctx, n.api.Conn, api.StatusOptions{Local: true})
	if err != nil {
		return api.VolumeStatus{}, err
	}

	for _, volume := range status.Volumes {
		if volume.Name == name {
			return volume, nil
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
	LossMute     Loss = "mute"      // what it sends to other nodes is dropped
	LossTransfer Loss = "transfer"  // it transfers leadership
)

// Lose makes the cluster lose the node and returns a function that undoes the loss.
func (c *Cluster) Lose(ctx context.Context, node *Node, how Loss) (heal func() error, err error) {
	switch how {
	case LossKill:
		return node.Start, node.Process.Kill()

	case LossStop:
		process := node.Process
		heal = func() error { return process.Signal(syscall.SIGCONT) }
		return heal, process.Signal(syscall.SIGSTOP)

	case LossLink:
		network := c.lab.Net
		if node.PeerPort == node.Name { // there is only one network
			heal = func() error { return network.LinkUp(node.Name) }
			return heal, network.LinkDown(node.Name)
		}
		heal = func() error { return errors.Join(network.LinkUp(node.Name), network.LinkUp(node.PeerPort)) }
		return heal, errors.Join(network.LinkDown(node.Name), network.LinkDown(node.PeerPort))

	case LossMute:
		heal = func() error { return c.lab.Net.Pass(node.PeerPort) }
		return heal, c.lab.Net.DropFrom(node.PeerPort)

	case LossTransfer:
		hasNoData := func(member *Node) bool { return member.Role != cluster.RoleData }
		dataNodes := slices.DeleteFunc(slices.Clone(c.Nodes), hasNoData)
		next := (slices.Index(dataNodes, node) + 1) % len(dataNodes)
		heal = func() error { return nil }
		return heal, c.Transfer(ctx, node, dataNodes[next])
	}
	return nil, errors.New("no such loss: " + string(how))
}
