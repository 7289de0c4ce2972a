//go:build faults

package lab

import (
	"context"
	"errors"
	"os"
	"syscall"
	"time"

	"holdfast/internal/network/identity"
)

// chaosFault impairs one node. Two faults that affect different parts can be combined.
type chaosFault struct {
	name string
	part string // "process", "files", "network", "disk", "clock" or "role"
	// apply impairs the node and returns a function that undoes the fault.
	apply func(ctx context.Context, c *Cluster, n *Node) (heal func() error, err error)
}

// chaosFaults lists the faults, which are chosen with equal probability.
var chaosFaults = []chaosFault{
	{string(LossKill), "process", kill},
	{string(LossStop), "process", lossOf(LossStop)},
	{"SIGTERM", "process", terminate},
	{"files of its copy gone", "files", filesGone},
	{string(LossLink), "network", lossOf(LossLink)},
	{"cut off at the bridge", "network", network((*Network).Cut, (*Network).Reconnect)},
	{"loss of what it sends", "network", network((*Network).DropFrom, (*Network).Pass)},
	{"loss of what it is sent", "network", network((*Network).DropTo, (*Network).Pass)},
	{"disk below the reserve", "disk", fill(chaosReserve / 2)},
	{"disk full", "disk", fill(0)},
	{"wall clock an hour ahead", "clock", stepClock(time.Hour)},
	{"wall clock in 1970", "clock", stepClock(-time.Since(time.Unix(0, 0)))},
	{"wall clock after the end of certificates", "clock", stepClock(10 * identity.NodeValidity)},
	{string(LossTransfer), "role", transfer},
}

// chaosReserve is the reserve in the nodes' configuration.
const chaosReserve = 64 << 20

// compatibleWith reports whether a node can have both faults at the same time. A paused process
// cannot start without its files, and a node without space does not request them.
func (f chaosFault) compatibleWith(other chaosFault) bool {
	affects := func(part string) bool { return f.part == part || other.part == part }
	if f.part == other.part || affects("role") {
		return false
	}
	if affects("files") {
		return !affects("process") && !affects("disk")
	}
	return true
}

func lossOf(how Loss) func(context.Context, *Cluster, *Node) (func() error, error) {
	return func(ctx context.Context, c *Cluster, n *Node) (func() error, error) { return c.Lose(ctx, n, how) }
}

func kill(_ context.Context, _ *Cluster, n *Node) (func() error, error) {
	heal := func() error { return restart(n) }
	return heal, n.Process.Kill()
}

// terminate stops a node cleanly. If the node does not exit in time, it is killed and an error is
// returned.
func terminate(ctx context.Context, _ *Cluster, n *Node) (func() error, error) {
	heal := func() error { return restart(n) }
	return heal, n.Process.Stop(ctx)
}

// restart starts a node unless it is running.
func restart(n *Node) error {
	select {
	case <-n.Process.Done():
		return n.Start()
	default:
		return nil
	}
}

// network returns a fault that applies do to the node's port, and is healed by undo.
func network(
	do, undo func(n *Network, port string) error,
) func(context.Context, *Cluster, *Node) (func() error, error) {
	return func(_ context.Context, c *Cluster, n *Node) (func() error, error) {
		heal := func() error { return undo(c.lab.Net, n.Name) }
		return heal, do(c.lab.Net, n.Name)
	}
}

// fill leaves only the given amount of space on a node's disk. A node with no space may exit, and
// is then restarted.
func fill(leave int64) func(context.Context, *Cluster, *Node) (func() error, error) {
	return func(_ context.Context, _ *Cluster, n *Node) (func() error, error) {
		return fillDiskOf(n, n.Disk, leave)
	}
}

func fillFastPart(_ context.Context, _ *Cluster, n *Node) (func() error, error) {
	return fillDiskOf(n, n.FastDisk, 0)
}

func fillDiskOf(n *Node, disk *Disk, leave int64) (heal func() error, err error) {
	heal = func() error {
		if err := disk.Free(); err != nil {
			return err
		}
		return restart(n)
	}
	return heal, disk.Fill(leave)
}

// stepClock steps the wall clock of a node's machine.
func stepClock(ahead time.Duration) func(context.Context, *Cluster, *Node) (func() error, error) {
	return func(ctx context.Context, _ *Cluster, n *Node) (func() error, error) {
		heal := func() error { return n.SetClock(ctx, 0) }
		return heal, n.SetClock(ctx, ahead)
	}
}

// transfer moves leadership away from the node if it is the leader, and to it otherwise. There is
// nothing to undo. A cluster that is already changing leaders may refuse.
func transfer(ctx context.Context, cluster *Cluster, node *Node) (func() error, error) {
	nothing := func() error { return nil }
	leader, err := cluster.AwaitLeader(ctx, nil)
	if err != nil {
		return nothing, err
	}

	to := node
	for _, other := range cluster.Nodes {
		if leader == node && other != node {
			to = other
		}
	}
	return nothing, cluster.Transfer(ctx, leader, to)
}

// killAll kills all nodes simultaneously and restarts them.
func killAll(cluster *Cluster) error {
	var errs []error
	for _, n := range cluster.Nodes {
		if err := n.Process.Signal(syscall.SIGKILL); err != nil && !errors.Is(err, os.ErrProcessDone) {
			errs = append(errs, err)
		}
	}
	for _, n := range cluster.Nodes {
		<-n.Process.Done()
	}

	for _, n := range cluster.Nodes {
		errs = append(errs, n.Start())
	}
	return errors.Join(errs...)
}
