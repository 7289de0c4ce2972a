// Package demo runs a whole cluster as local processes and demonstrates a failover. It runs the
// workload of package loadgen over a real NFSv4.1 connection, kills the leader midway, performs a
// planned transfer, and finally checks whether anything was lost.
package demo

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/base/wait"
)

// Node is one process of the demo's cluster.
type Node struct {
	Name        string
	Dir         string // data directory
	Config      string // path of the node's configuration file
	Peer        string // host:port at which other nodes connect
	Witness     bool
	api         *client.Client
	cmd         *exec.Cmd
	exited      chan struct{} // closed when cmd exits
	foundDeadAt time.Time     // when Revive found the node dead
}

// Cluster is a set of local nodes that serve NFS on one loopback address.
type Cluster struct {
	Addr      string // where NFS is served, host:port
	Nodes     []*Node
	binary    string
	populated bool // Populate has run
}

// NewCluster prepares the given number of data nodes, plus a witness if requested, with their
// directories under dir. The cluster does not exist until Form is called. binary is the path of the
// holdfast program that the nodes run.
func NewCluster(binary, dir string, data int, witness bool) (*Cluster, error) {
	count := data
	if witness {
		count++
	}

	// Each node has a port for its peers and one for its web page. All share the port for NFS.
	ports, err := freePorts(2*count + 1)
	if err != nil {
		return nil, err
	}
	peerPorts := ports[:count]
	nfsPort := ports[count]
	webPorts := ports[count+1:]

	cluster := &Cluster{Addr: loopback(nfsPort), binary: binary}
	for i := range count {
		name := nodeName(i)
		node := &Node{
			Name:    name,
			Dir:     filepath.Join(dir, name),
			Config:  filepath.Join(dir, name+".yaml"),
			Peer:    loopback(peerPorts[i]),
			Witness: i >= data,
		}
		node.api = client.Local(node.Dir)

		text := fmt.Sprintf("data: %s\nlisten: %s\nmetrics: none\nweb: {listen: %q}\n",
			node.Dir, node.Peer, loopback(webPorts[i]))
		if err := os.WriteFile(node.Config, []byte(text), 0o600); err != nil {
			return nil, fmt.Errorf("write the configuration file of node %s: %w", name, err)
		}
		cluster.Nodes = append(cluster.Nodes, node)
	}
	return cluster, nil
}

func loopback(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }

func nodeName(i int) string { return string(rune('a' + i)) }

// The ports are below Linux's ephemeral range (ip_local_port_range), so that no outgoing connection
// takes a port while its node is briefly down.
const (
	minPort = 20000
	maxPort = 32000
)

// freePorts returns n TCP ports that are currently free on the loopback address. It holds each port
// until the last is found, so that they are distinct.
func freePorts(n int) ([]int, error) {
	const tries = 1000
	var ports []int
	var lastErr error
	for range tries {
		if len(ports) == n {
			return ports, nil
		}

		port := minPort + rand.IntN(maxPort-minPort)
		listener, err := net.Listen("tcp", loopback(port))
		if err != nil {
			lastErr = err
			continue
		}
		defer listener.Close()
		ports = append(ports, port)
	}
	return nil, fmt.Errorf("find free ports from %d to %d: %w", minPort, maxPort, lastErr)
}

// Start starts a node. The node logs to a file next to its data directory.
func (c *Cluster) Start(node *Node) error {
	logFile, err := os.OpenFile(node.Dir+".log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("open the log of node %s: %w", node.Name, err)
	}
	defer logFile.Close()

	cmd := exec.Command(c.binary, "serve", "--config", node.Config)
	cmd.Stdout = logFile
	cmd.Stderr = logFile
	cmd.Env = environment()
	// Make sure that the nodes exit even if the demo is killed.
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start node %s: %w", node.Name, err)
	}

	node.cmd = cmd
	node.exited = make(chan struct{})
	go func(done chan struct{}) {
		// Ignore the error: it is expected after Kill, and otherwise the log shows why the node
		// exited.
		_ = cmd.Wait()
		close(done)
	}(node.exited)
	return nil
}

// Kill stops a node with SIGKILL to simulate a power failure, and waits for it to exit.
func (c *Cluster) Kill(node *Node) error {
	if node.cmd == nil {
		return nil
	}
	if err := node.cmd.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("kill node %s: %w", node.Name, err)
	}

	<-node.exited
	node.cmd = nil
	return nil
}

// Close kills all nodes.
func (c *Cluster) Close() error {
	var errs []error
	for _, node := range c.Nodes {
		errs = append(errs, c.Kill(node))
		node.api.Close()
	}
	return errors.Join(errs...)
}

// PIDs returns the process ids of the running nodes.
func (c *Cluster) PIDs() []int {
	var pids []int
	for _, node := range c.Nodes {
		if node.cmd != nil {
			pids = append(pids, node.cmd.Process.Pid)
		}
	}
	return pids
}

// Leader waits until one node serves the volume and returns it.
func (c *Cluster) Leader(ctx context.Context) (*Node, api.VolumeStatus, error) {
	for {
		for _, node := range c.Nodes {
			if stopped := node.cmd == nil; stopped {
				continue
			}
			if err := node.checkAlive(); err != nil {
				return nil, api.VolumeStatus{}, err
			}

			status, err := node.api.Status(ctx, true /* local */)
			volume := demoVolume(&status)
			if err == nil && volume != nil && volume.Serving {
				return node, *volume, nil
			}
		}

		if !wait.Pause(ctx, 10*time.Millisecond) {
			return nil, api.VolumeStatus{}, fmt.Errorf("wait for a leader: %w", context.Cause(ctx))
		}
	}
}

// demoVolume returns the volume that the cluster was formed with, or nil. The user of the web page
// may have added others.
func demoVolume(s *api.Status) *api.VolumeStatus {
	if len(s.Volumes) == 0 {
		return nil
	}
	return &s.Volumes[0]
}

// checkAlive returns an error if the node has exited. The error includes the end of the node's log.
func (n *Node) checkAlive() error {
	select {
	case <-n.exited:
		return fmt.Errorf("node %s exited unexpectedly; see its log %s.log:\n%s", n.Name, n.Dir, tail(n.Dir+".log"))
	default:
		return nil
	}
}

// tail returns the last bytes of a file, for an error message.
func tail(path string) string {
	const maxBytes = 2000
	content, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	if len(content) > maxBytes {
		content = content[len(content)-maxBytes:]
	}
	return string(content)
}

// Port returns the port of Addr.
func (c *Cluster) Port() string {
	// NewCluster built Addr from a host and a port, so this cannot fail.
	_, port, _ := net.SplitHostPort(c.Addr)
	return port
}
