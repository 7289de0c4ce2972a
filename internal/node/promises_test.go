package node_test

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/cluster"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
	"holdfast/test/tier"
)

// These are the waits that the README promises, with default settings.
const (
	failoverLimit = time.Second
	transferLimit = 200 * time.Millisecond
)

// longestWait has a client of each protocol write every 10 ms while event runs, and for two seconds
// afterward. It returns the longest time that a write took. No write or lock may be lost.
func (c *testCluster) longestWait(event func()) time.Duration {
	c.T.Helper()
	ctx := c.Context()
	var stop atomic.Bool
	var clients errgroup.Group
	waits := make([]time.Duration, 2)

	for i, version := range []string{"3", "4.1"} {
		// Like Linux, the client leaves it to TCP to repeat a lost connection request.
		client, err := c.TryMount(ctx, nfsclient.Config{Export: "/data", Version: version, DialTimeout: time.Minute})
		c.Must(err)
		file, err := client.Open(ctx, client.Root(), version, nfsclient.OpenOptions{Create: nfsclient.Unchecked})
		c.Must(err)
		locked, _ := file.(*nfsclient.V4File)
		if locked != nil {
			c.Must(locked.Lock(ctx, "p", nfsclient.WriteLock, 0, 1))
		}

		clients.Go(func() error {
			var err error
			var want []byte
			record := bytes.Repeat([]byte("x"), 1500) // more than a packet
			for err == nil && !stop.Load() {
				began := time.Now()
				err = file.Write(ctx, record, uint64(len(want)))
				want = append(want, record...)
				waits[i] = max(waits[i], time.Since(began))
				time.Sleep(10 * time.Millisecond)
			}

			got := make([]byte, len(want))
			if _, _, readErr := file.Read(ctx, got, 0); readErr != nil || !bytes.Equal(got, want) {
				c.T.Errorf("version %s does not read back what it wrote (error: %v)", version, readErr)
			}

			if locked != nil {
				err = errors.Join(err, locked.Unlock(ctx, "p", 0, 1))
			}
			closeErr := file.Close(ctx)
			unmountErr := client.Close(ctx)
			return errors.Join(err, closeErr, unmountErr)
		})
	}

	delay := seed.Rand(c.T).Int64N(int64(500 * time.Millisecond))
	time.Sleep(time.Duration(delay))
	event()
	time.Sleep(2 * time.Second)
	stop.Store(true)
	c.Must(clients.Wait())
	return slices.Max(waits)
}

// TestPromisedWaits measures how long clients wait at a floating address, in virtual time.
func TestPromisedWaits(t *testing.T) {
	for _, tt := range []struct {
		name  string
		limit time.Duration
		moves bool
		event func(c *testCluster, leader *nodetest.Node)
	}{
		{"leader killed", failoverLimit, true, func(c *testCluster, n *nodetest.Node) { c.Kill(n) }},
		{"leader powered off", failoverLimit, true, func(c *testCluster, n *nodetest.Node) { c.PowerOff(n) }},
		{"leader cut off", failoverLimit, true, func(c *testCluster, n *nodetest.Node) { c.Isolate(n) }},
		{"leader cut off from the nodes", failoverLimit, true, func(c *testCluster, n *nodetest.Node) {
			n.Machine.SetLink(platformtest.Cut, c.Nodes[0].Machine, c.Nodes[1].Machine, c.Nodes[2].Machine)
		}},
		{"leader loses large packets", failoverLimit, false, func(c *testCluster, n *nodetest.Node) {
			tunnel := platformtest.Link{Delay: platformtest.Normal.Delay, MTU: 1400}
			n.Machine.SetLink(tunnel, c.Nodes[0].Machine, c.Nodes[1].Machine, c.Nodes[2].Machine)
		}},
		{"follower powered off", failoverLimit, false, func(c *testCluster, n *nodetest.Node) {
			c.PowerOff(c.Other(n))
		}},
		{"move", transferLimit, true, func(c *testCluster, n *nodetest.Node) { c.Transfer(c.Other(n)) }},
		{"leader stopped", transferLimit, true, func(c *testCluster, n *nodetest.Node) { c.MustStop(n) }},
		{"standby", transferLimit, true, func(c *testCluster, n *nodetest.Node) {
			c.MustDo(cluster.Command{SetNode: &cluster.SetNode{Name: n.Name, Standby: new(true)}})
		}},
	} {
		for _, third := range []cluster.Role{cluster.RoleData, cluster.RoleWitness} {
			for round := range tier.Size(1, 10) {
				nodetest.Subtest(t, fmt.Sprintf("%s/%s/%d", tt.name, third, round), func(t *testing.T) {
					roles := []cluster.Role{cluster.RoleData, cluster.RoleData, third}
					c := newCluster(t, nodetest.Options{Roles: roles}).startAll()
					leader := c.Leader()

					waited := c.longestWait(func() { tt.event(c, leader) })
					t.Logf("a client waited %v", waited)
					if waited > tt.limit {
						t.Errorf("a client waited %v, want at most %v", waited, tt.limit)
					}
					if now := c.Leader(); (now != leader) != tt.moves {
						t.Errorf("node %s leads after node %s, want moved = %t", now.Name, leader.Name, tt.moves)
					}
				})
			}
		}
	}
}

// TestBadLinks runs a workload while the links between the nodes are slow and lose packets.
func TestBadLinks(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{}).startAll()
		workload := c.Workload()

		for _, link := range []platformtest.Link{
			{Delay: 20 * time.Millisecond}, {Delay: time.Millisecond, Loss: 0.2}, platformtest.Normal,
		} {
			for i, n := range c.Nodes {
				n.Machine.SetLink(link, c.Nodes[(i+1)%3].Machine)
			}
			c.AwaitOps(workload, 300)
			if link.Loss > 0 {
				c.ExpectAlert(c.Nodes[0], "packets-lost")
			}
		}

		c.Verify(workload)
		c.ExpectEqualReplicas()
	})
}
