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
	machine      string // the name of its client
	file         string
	uid          uint32
	requestBytes int
	interval     time.Duration // between requests, on average
	writeShare   float64       // the share of requests that write
	locksFile    bool
}

// programs keep a cluster visibly busy, for days if need be: they use little CPU and a fixed amount
// of space.
var programs = []program{
	{
		machine:      "db-1.example.com",
		file:         "orders.db",
		uid:          999,
		requestBytes: 8 << 10,
		interval:     10 * time.Millisecond,
		writeShare:   0.4,
		locksFile:    true,
	},
	{
		machine:      "studio.example.com",
		file:         "video.mp4",
		uid:          1001,
		requestBytes: 256 << 10,
		interval:     50 * time.Millisecond,
		writeShare:   0.05,
	},
	{
		machine:      "ci-runner.example.com",
		file:         "build.log",
		uid:          1002,
		requestBytes: 4 << 10,
		interval:     30 * time.Millisecond,
		writeShare:   0.9,
	},
	{
		machine:      "mail.example.com",
		file:         "backup.tar",
		uid:          34,
		requestBytes: 128 << 10,
		interval:     80 * time.Millisecond,
		writeShare:   1,
		locksFile:    true,
	},
}

// These programs use the exports that Populate adds.
var (
	tracker = program{
		machine:      "helpdesk.example.com",
		file:         "tickets.db",
		uid:          carol,
		requestBytes: 16 << 10,
		interval:     100 * time.Millisecond,
		writeShare:   0.2,
		locksFile:    true,
	}
	player = program{
		machine:      "lobby.example.com",
		file:         "keynote.mp4",
		uid:          bob,
		requestBytes: 128 << 10,
		interval:     60 * time.Millisecond,
	}
)

// programBlocks is the size of a program's file, in requests.
const programBlocks = 32

// restartPause is how long a failed program waits before it starts again.
const restartPause = 5 * time.Second

// RunLoad runs the programs, each as a client with its own address, until ctx is done or one fails.
// After Populate, a failed program is restarted instead, because the user is invited to try things
// such as releasing its client, or making its export read-only.
func (c *Cluster) RunLoad(ctx context.Context) error {
	group, running := errgroup.WithContext(ctx)
	host := 11
	start := func(p program, address, export string) {
		cfg := clientConfig(address, export, host, p.uid)
		cfg.Name = p.machine
		host++
		group.Go(func() error {
			err := p.run(running, cfg)
			for c.populated && wait.Pause(running, restartPause) {
				err = p.run(running, cfg)
			}
			return err
		})
	}
	for _, p := range programs {
		start(p, c.Addr, Export)
	}
	if c.populated {
		start(tracker, c.Addr, "/projects")
		start(player, c.secondAddr(), "/media")
	}

	// A program always ends with an error, which is expected once ctx is done.
	err := group.Wait()
	if ctx.Err() == nil {
		return fmt.Errorf("the load failed: %w", err)
	}
	return nil
}

// clientConfig describes a user's mount from the loopback address that ends in host.
func clientConfig(address, export string, host int, uid uint32) nfsclient.Config {
	return nfsclient.Config{
		Address: address,
		Export:  export,
		From:    netip.AddrFrom4([4]byte{127, 0, 0, byte(host)}),
		Auth:    &rpc.Auth{Flavor: rpc.AuthSys, Machine: "demo", UID: uid, GID: uid},
	}
}

// run mounts the export and uses the program's file until ctx is done or a request fails.
func (p program) run(ctx context.Context, cfg nfsclient.Config) error {
	mount, err := nfsclient.MountV4(ctx, cfg)
	if err != nil {
		return err
	}
	defer mount.Close(ctx)

	file, err := mount.OpenFile(ctx, mount.Root(), p.file, nfsclient.OpenOptions{Create: nfsclient.Unchecked})
	if err != nil {
		return err
	}
	if p.locksFile {
		if err := file.Lock(ctx, p.file /* owner */, nfsclient.WriteLock, 0, nfsclient.ToEnd); err != nil {
			return err
		}
	}

	buf := make([]byte, p.requestBytes)
	began := time.Now()
	for request := 0; err == nil; request++ {
		// The requests cycle through the file. The first cycle only writes, so that reads find
		// data.
		offset := uint64(request % programBlocks * p.requestBytes)
		filling := request < programBlocks
		if filling || rand.Float64() < p.writeShare {
			err = file.Write(ctx, buf, offset)
		} else {
			_, _, err = file.Read(ctx, buf, offset)
		}

		// Each program's rate swells and ebbs with its own period.
		secondsPerRadian := float64(7 + p.uid%11)
		swell := 1 + 0.5*math.Sin(time.Since(began).Seconds()/secondsPerRadian)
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
	for _, node := range c.Nodes {
		if !node.Witness {
			last = node
		}
	}
	return last
}

// Link returns a link that logs a browser in to the node's web page.
func (n *Node) Link(ctx context.Context) (api.Link, error) {
	return n.api.CreateLink(ctx, api.LinkRequest{Role: api.UserOwner})
}

// KillLeader kills the leader. It spares PageNode, from which the user is watching.
func (c *Cluster) KillLeader(ctx context.Context, note func(format string, args ...any)) error {
	if slices.ContainsFunc(c.Nodes, (*Node).dead) {
		return errors.New("a node is still down: wait until it has restarted")
	}

	leader, err := c.AwaitInSync(ctx, eventTimeout)
	if err != nil {
		return err
	}
	if leader == c.PageNode() {
		note("moving the volume away from node %s first, because it serves your page", leader.Name)
		if _, err := leader.api.MoveVolume(ctx, Volume, bestNode); err != nil {
			return err
		}
		leader, err = c.AwaitInSync(ctx, eventTimeout)
		if err != nil {
			return err
		}
	}

	note("sending SIGKILL to node %s, the leader", leader.Name)
	return c.Kill(leader)
}

func (n *Node) dead() bool { return n.cmd == nil || n.checkAlive() != nil }

// Revive restarts the nodes that have been dead for the given time, whatever killed them. It must
// be called regularly.
func (c *Cluster) Revive(downtime time.Duration, note func(format string, args ...any)) error {
	for _, node := range c.Nodes {
		if !node.dead() {
			continue
		}

		newlyDead := node.foundDeadAt.IsZero()
		switch {
		case newlyDead:
			node.foundDeadAt = time.Now()
			note("node %s is down, and restarts in %v", node.Name, downtime)
		case time.Since(node.foundDeadAt) >= downtime:
			node.foundDeadAt = time.Time{}
			note("restarting node %s", node.Name)
			if err := c.Start(node); err != nil {
				return err
			}
		}
	}
	return nil
}
