package demo

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/rpc"
)

// program is an imitated application, which reads and overwrites one file.
type program struct {
	file         string
	uid          uint32
	requestBytes int
	interval     time.Duration // between requests, on average
	writes       float64       // the share of requests that write
	lock         bool
}

// programs keep a cluster visibly busy, for days if need be: they use little CPU and a fixed amount
// of space.
var programs = []program{
	{"orders.db", 999, 8 << 10, 10 * time.Millisecond, 0.4, true},
	{"video.mp4", 1001, 256 << 10, 50 * time.Millisecond, 0.05, false},
	{"build.log", 1002, 4 << 10, 30 * time.Millisecond, 0.9, false},
	{"backup.tar", 34, 128 << 10, 80 * time.Millisecond, 1, true},
}

// programBlocks is the size of a program's file, in requests.
const programBlocks = 32

// Load runs the programs, each as a client with its own address, until ctx is done or one fails.
func (c *Cluster) Load(ctx context.Context) error {
	g, running := errgroup.WithContext(ctx)
	for i, p := range programs {
		cfg := nfsclient.Config{
			Address: c.Addr, Export: Export, From: netip.AddrFrom4([4]byte{127, 0, 0, byte(11 + i)}),
			Auth: &rpc.Auth{Flavor: rpc.AuthSys, Machine: "demo", UID: p.uid, GID: p.uid},
		}
		g.Go(func() error { return p.run(running, cfg) })
	}
	if err := g.Wait(); ctx.Err() == nil {
		return fmt.Errorf("the load failed: %w", err)
	}
	return nil
}

func (p program) run(ctx context.Context, cfg nfsclient.Config) error {
	m, err := nfsclient.MountV4(ctx, cfg)
	if err != nil {
		return err
	}
	defer m.Close(ctx)
	f, err := m.OpenFile(ctx, m.Root(), p.file, nfsclient.OpenOptions{Create: nfsclient.Unchecked})
	if err == nil && p.lock {
		err = f.Lock(ctx, p.file, nfsclient.WriteLock, 0, nfsclient.ToEnd)
	}
	buf := make([]byte, p.requestBytes)
	for n, began := 0, time.Now(); err == nil; n++ {
		if offset := uint64(n % programBlocks * p.requestBytes); n < programBlocks || rand.Float64() < p.writes {
			err = f.Write(ctx, buf, offset)
		} else {
			_, _, err = f.Read(ctx, buf, offset)
		}
		// Each program's rate swells and ebbs with its own period.
		swell := 1 + 0.5*math.Sin(time.Since(began).Seconds()/float64(7+p.uid%11))
		if !wait.Pause(ctx, time.Duration(float64(p.interval)*swell)) {
			return ctx.Err()
		}
	}
	return err
}

// PageNode returns the node whose web page the demo offers: the last data node, because the first
// one starts as the leader.
func (c *Cluster) PageNode() *Node {
	last := c.Nodes[0]
	for _, n := range c.Nodes {
		if !n.Witness {
			last = n
		}
	}
	return last
}

// Link returns a link that logs a browser in to the node's web page.
func (n *Node) Link(ctx context.Context) (api.Link, error) {
	return n.api.CreateLink(ctx, api.LinkRequest{})
}

// KillLeader kills the leader. It spares PageNode, from which the user is watching.
func (c *Cluster) KillLeader(ctx context.Context, note func(format string, args ...any)) error {
	if slices.ContainsFunc(c.Nodes, (*Node).dead) {
		return errors.New("a node is still down: wait until it has restarted")
	}
	leader, err := c.AwaitInSync(ctx, eventTimeout)
	if err == nil && leader == c.PageNode() {
		note("moving the volume away from node %s first, because it serves your page", leader.Name)
		if _, err = leader.api.MoveVolume(ctx, Volume, ""); err == nil {
			leader, err = c.AwaitInSync(ctx, eventTimeout)
		}
	}
	if err != nil {
		return err
	}
	note("sending SIGKILL to node %s, the leader", leader.Name)
	return c.Kill(leader)
}

func (n *Node) dead() bool { return n.cmd == nil || n.checkAlive() != nil }

// Revive restarts the nodes that have been dead for the given time, whatever killed them. It must
// be called regularly.
func (c *Cluster) Revive(downtime time.Duration, note func(format string, args ...any)) error {
	for _, n := range c.Nodes {
		switch {
		case !n.dead():
		case n.died.IsZero():
			n.died = time.Now()
			note("node %s is down, and restarts in %v", n.Name, downtime)
		case time.Since(n.died) >= downtime:
			n.died = time.Time{}
			note("restarting node %s", n.Name)
			if err := c.Start(n); err != nil {
				return err
			}
		}
	}
	return nil
}
