package lab

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
)

const (
	clusterVolume  = "main"
	clusterAddr    = "10.94.0.100"
	clusterNFSPort = 2049
	// firstNodeAddr is the last byte of node a's address; the others follow.
	firstNodeAddr = 11
	nodePort      = 7420
	healthPort    = 7421
	// statusTimeout bounds a status request to a node that may be paused.
	statusTimeout = time.Second
	// pollEvery is the polling interval for states that have no notification.
	pollEvery = 50 * time.Millisecond
	// clockTimeout bounds the wait for a starting process to adopt its machine's clock.
	clockTimeout = time.Minute
	// formTimeout bounds cluster formation, and every wait for a state of the cluster.
	formTimeout = 5 * time.Minute
	// calmTick keeps a busy machine from causing elections.
	calmTick = 100 * time.Millisecond
	// DefaultTick is Holdfast's own default, for measurements.
	DefaultTick = 20 * time.Millisecond
)

// ClusterOptions describes the cluster to form.
type ClusterOptions struct {
	// Binary is the path of Holdfast. If it is empty, Holdfast is built.
	Binary string
	// Roles lists the nodes' roles. The first must be a data node; see DataNodes.
	Roles []cluster.Role
	// Tick is the heartbeat interval. The default is calmTick.
	Tick time.Duration
	// Copies is the volume's number of replicas. The default is 3.
	Copies int
	// DiskBytes gives each node a file system of that size. If it is 0, nodes use the lab's
	// directory.
	DiskBytes int64
	// SlowDisks gives each node a Node.SlowDisk instead.
	SlowDisks bool
	// LargeDiskBytes, if not 0, gives each node a Node.SlowDisk of that size that is not in memory.
	LargeDiskBytes int64
	// Cgroups gives each node a Node.Cgroup.
	Cgroups bool
	// MemoryBytes, if not 0, is the limit of those groups. A node that the kernel has killed
	// then starts again, as it does under a service manager.
	MemoryBytes int64
	// TwoNetworks gives the nodes a private network, separate from the client network.
	TwoNetworks bool
	// Volume holds extra flags for `holdfast volume create`.
	Volume []string
	// RPCServices runs rpcbind and rpc.statd alongside the first node, as on a machine with NFSv3
	// mounts.
	RPCServices bool
	// Prepare is a script that runs before each start of a node, in a mount namespace of its own.
	Prepare string
	// MachinesBefore is the number of machines that the lab's other clusters have.
	MachinesBefore int
}

// DataNodes returns the roles for count data nodes.
func DataNodes(count int) []cluster.Role {
	return slices.Repeat([]cluster.Role{cluster.RoleData}, count)
}

// TwoPlusWitness returns the roles of the smallest cluster that survives the loss of any node.
func TwoPlusWitness() []cluster.Role { return append(DataNodes(2), cluster.RoleWitness) }

// Cluster is a set of Holdfast nodes, each in its own namespace, that serve one volume on one
// address.
type Cluster struct {
	// Nodes lists the cluster's current members.
	Nodes []*Node

	lab      *Lab
	options  ClusterOptions
	machines []*Node
}

// StartCluster forms a cluster with the given number of data nodes and one volume, and waits until
// all nodes are in sync. It builds Holdfast unless a binary is given.
func (l *Lab) StartCluster(ctx context.Context, nodes int, binary string) (*Cluster, error) {
	return l.FormCluster(ctx, ClusterOptions{Binary: binary, Roles: DataNodes(nodes), Tick: DefaultTick})
}

// FormCluster forms a cluster with one volume, as an administrator does, and waits until all nodes
// are in sync.
func (l *Lab) FormCluster(ctx context.Context, options ClusterOptions) (*Cluster, error) {
	ctx, cancel := context.WithTimeout(ctx, formTimeout)
	defer cancel()

	formed, err := l.FormNodes(ctx, options)
	if err != nil {
		return nil, err
	}
	if err := formed.CreateVolume(ctx); err != nil {
		return nil, err
	}

	leader, err := formed.AwaitHealthy(ctx)
	if err != nil {
		return nil, err
	}
	return formed, l.AwaitPort(ctx, leader.Process, fmt.Sprintf("%s:%d", clusterAddr, clusterNFSPort))
}

// FormNodes forms a cluster without a volume.
func (l *Lab) FormNodes(ctx context.Context, options ClusterOptions) (*Cluster, error) {
	if options.Copies == 0 {
		options.Copies = 3
	}
	if options.Binary == "" {
		var err error
		if options.Binary, err = build(ctx, l.Dir, "holdfast/cmd/holdfast", "holdfast"); err != nil {
			return nil, err
		}
	}

	formed := &Cluster{lab: l, options: options}
	first, err := formed.AddMachine()
	if err != nil {
		return nil, err
	}
	if err := formed.init(ctx, first); err != nil {
		return nil, err
	}

	for _, role := range options.Roles[1:] {
		node, err := formed.AddMachine()
		if err != nil {
			return nil, err
		}
		if err := formed.Join(ctx, node, role); err != nil {
			return nil, err
		}
	}
	return formed, nil
}

// CreateVolume creates the volume and its export.
func (c *Cluster) CreateVolume(ctx context.Context) error {
	args := []string{
		"volume", "create", clusterVolume,
		"--address", clusterAddr + "/24",
		"--device", "eth0",
		"--reserve", "64MiB",
		"--copies", fmt.Sprint(c.options.Copies),
	}
	if _, err := c.Nodes[0].Holdfast(ctx, append(args, c.options.Volume...)...); err != nil {
		return err
	}

	_, err := c.Nodes[0].Holdfast(ctx, "export", "add", clusterVolume, c.Export().Path,
		"--mode", "0777", "--client", "10.94.0.0/24:rw,no_root_squash")
	return err
}

// Export implements Server.
func (c *Cluster) Export() Export {
	return Export{Addr: clusterAddr, Path: "/data", Port: clusterNFSPort, MountPort: clusterNFSPort}
}

// Machines returns all nodes in the order of their creation, whether or not they are members.
func (c *Cluster) Machines() []*Node { return c.machines }

// Node returns the member with the given name, or nil.
func (c *Cluster) Node(name string) *Node {
	for _, node := range c.Nodes {
		if node.Name == name {
			return node
		}
	}
	return nil
}

// volumes queries all nodes concurrently and returns an error for each node that does not respond.
func (c *Cluster) volumes(ctx context.Context) ([]api.VolumeStatus, []error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()

	statuses := make([]api.VolumeStatus, len(c.Nodes))
	errs := make([]error, len(c.Nodes))
	var wg sync.WaitGroup
	for i, node := range c.Nodes {
		wg.Go(func() { statuses[i], errs[i] = node.volume(ctx, clusterVolume) })
	}
	wg.Wait()
	return statuses, errs
}

// await polls all nodes until met returns a node, and returns that node.
func (c *Cluster) await(ctx context.Context, what string, met func([]api.VolumeStatus, []error) *Node) (*Node, error) {
	ctx, cancel := context.WithTimeout(ctx, formTimeout)
	defer cancel()
	tick := time.NewTicker(pollEvery)
	defer tick.Stop()

	for {
		statuses, errs := c.volumes(ctx)
		if node := met(statuses, errs); node != nil {
			return node, nil
		}

		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil, fmt.Errorf("wait for %s: %w\n%s", what, ctx.Err(), c.describe(statuses, errs))
		}
	}
}

// describe formats the nodes' responses and the tails of their logs.
func (c *Cluster) describe(statuses []api.VolumeStatus, errs []error) string {
	var out bytes.Buffer
	for i, node := range c.Nodes {
		status, _ := json.Marshal(statuses[i])
		fmt.Fprintf(&out, "node %s: %s (%v)\n%s\n", node.Name, status, errs[i], node.Log(15))
	}
	return out.String()
}

// AwaitLeader waits until a node other than the given node is serving, and returns it.
func (c *Cluster) AwaitLeader(ctx context.Context, except *Node) (*Node, error) {
	return c.await(ctx, "a leader", func(statuses []api.VolumeStatus, errs []error) *Node {
		for i, node := range c.Nodes {
			if errs[i] == nil && statuses[i].Serving && node != except {
				return node
			}
		}
		return nil
	})
}

// AwaitStatus waits until the status reported by the volume's leader satisfies met, and returns the
// leader.
func (c *Cluster) AwaitStatus(ctx context.Context, what string, met func(*api.VolumeStatus) bool) (*Node, error) {
	return c.await(ctx, what, func(statuses []api.VolumeStatus, errs []error) *Node {
		for i, node := range c.Nodes {
			if errs[i] == nil && statuses[i].Serving && met(&statuses[i]) {
				return node
			}
		}
		return nil
	})
}

// AwaitHealthy waits until one node is serving and all expected members are in sync with it, and
// returns the leader.
func (c *Cluster) AwaitHealthy(ctx context.Context) (*Node, error) {
	want := c.members()
	return c.await(ctx, "all nodes in sync", func(statuses []api.VolumeStatus, errs []error) *Node {
		var leader *Node
		for i, node := range c.Nodes {
			if errs[i] != nil {
				return nil
			}
			if !statuses[i].Serving {
				continue
			}
			if leader != nil {
				return nil // leadership has moved between the two answers
			}
			leader = node

			if len(statuses[i].Members) != want || len(statuses[i].Replicas) != want {
				return nil
			}
			for _, replica := range statuses[i].Replicas {
				if !replica.InSync || replica.Learner {
					return nil
				}
			}
		}
		return leader
	})
}

// members returns the expected number of members of the volume.
func (c *Cluster) members() int {
	dataNodes, witnesses := 0, 0
	for _, node := range c.Nodes {
		if node.Role == cluster.RoleWitness {
			witnesses++
		} else {
			dataNodes++
		}
	}

	// A witness is a member only as the third voter beside two copies.
	copies := min(dataNodes, c.options.Copies)
	if copies == 2 && witnesses > 0 {
		return 3
	}
	return copies
}

// Transfer hands the volume over to another node.
func (c *Cluster) Transfer(ctx context.Context, from, to *Node) error {
	_, err := from.api.MoveVolume(ctx, clusterVolume, to.Name)
	return err
}

// Check runs `holdfast volume check` on a node. It fails unless all replicas are identical.
func (c *Cluster) Check(ctx context.Context, node *Node) error {
	_, err := node.Holdfast(ctx, "volume", "check", clusterVolume)
	return err
}

// holdfast runs the program in a namespace.
func holdfast(ctx context.Context, binary, netns string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, "ip", append([]string{"netns", "exec", netns, binary}, args...)...)
	var stdout, stderr bytes.Buffer
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr

	if err := cmd.Run(); err != nil {
		return stdout.String(), fmt.Errorf("holdfast %s: %w: %s%s",
			strings.Join(args, " "), err, stdout.String(), stderr.String())
	}
	return stdout.String(), nil
}
