package failover

import (
	"bytes"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/node"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
)

// largeLogs has room for entries that are large enough for their buffers to be reused.
var largeLogs = node.Tuning{SegmentBytes: 8 << 20, CheckpointBytes: 16 << 20, RetainBytes: 32 << 20}

// startStream writes about 6 MiB per second. The function that it returns ends the stream, reads
// the last data back, and returns the longest time that a write has taken.
func startStream(c *nodetest.Cluster) (end func() time.Duration) {
	const size, blocks = 256 << 10, 16
	ctx := c.Context()
	client, err := c.TryMount(ctx, nfsclient.Config{Export: "/data", Version: "4.1", IOBytes: 1 << 20})
	c.Must(err)
	options := nfsclient.OpenOptions{Create: nfsclient.Unchecked, Read: true, Write: true}
	file, err := client.Open(ctx, client.Root(), "stream", options)
	c.Must(err)

	var stop atomic.Bool
	var longestWait time.Duration
	var writer errgroup.Group
	want := make([]byte, size*blocks)
	writer.Go(func() error {
		for k := 0; k < blocks || !stop.Load(); k++ {
			block := bytes.Repeat([]byte{byte(k), byte(k >> 8)}, size/2)
			offset := k % blocks * size
			copy(want[offset:], block)

			began := time.Now()
			if err := file.Write(ctx, block, uint64(offset)); err != nil {
				return err
			}
			longestWait = max(longestWait, time.Since(began))
			time.Sleep(40 * time.Millisecond)
		}
		return nil
	})

	return func() time.Duration {
		stop.Store(true)
		c.Must(writer.Wait(), file.Close(ctx))
		c.MustRead(client, "stream", want)
		c.Must(client.Close(ctx))
		return longestWait
	}
}

// cascade returns the node that passes the volume's stream on and the one that gets it, according
// to the leader's status. Both are nil if there is no cascade.
func cascade(c *nodetest.Cluster) (head, tail *nodetest.Node) {
	named := func(name string) *nodetest.Node {
		return c.Nodes[slices.IndexFunc(c.Nodes, func(n *nodetest.Node) bool { return n.Name == name })]
	}

	_, volume, err := c.View(c.Leader())
	c.Must(err)
	for _, replica := range volume.Replicas {
		if replica.Upstream != "" {
			return named(replica.Upstream), named(replica.Node)
		}
	}
	return nil, nil
}

func awaitCascade(t *testing.T, c *nodetest.Cluster) (head, tail *nodetest.Node) {
	t.Helper()
	nodetest.Await(t, func() bool {
		head, tail = cascade(c)
		return head != nil
	}, func() string { return "no copy gets the stream from another follower" })
	return head, tail
}

// TestCascade disturbs the follower that passes a stream of writes on.
func TestCascade(t *testing.T) {
	faults := []struct {
		name   string
		inject func(c *nodetest.Cluster, head, tail *nodetest.Node)
	}{
		{"frozen", func(_ *nodetest.Cluster, head, _ *nodetest.Node) {
			head.Pause(time.Second)
			time.Sleep(time.Second)
		}},
		{"without power", func(c *nodetest.Cluster, head, _ *nodetest.Node) {
			c.PowerOff(head)
			time.Sleep(time.Second)
			c.Start(head)
		}},
		{"cut off from the other follower", func(_ *nodetest.Cluster, head, tail *nodetest.Node) {
			head.Machine.SetLinkTo(platformtest.Cut, tail.Machine)
			time.Sleep(time.Second)
			head.Machine.SetLinkTo(platformtest.Normal, tail.Machine)
		}},
	}
	for _, fault := range faults {
		nodetest.Subtest(t, fault.name, func(t *testing.T) {
			c := nodetest.NewWithVolume(t, nodetest.Options{Tuning: largeLogs})
			endStream := startStream(c)

			head, tail := awaitCascade(t, c)
			time.Sleep(time.Second)
			fault.inject(c, head, tail)

			c.AwaitInSync(3)
			awaitCascade(t, c)
			if wait := endStream(); wait > 500*time.Millisecond {
				t.Errorf("a write has taken %v", wait)
			}
			c.AwaitInSync(3)
			c.ExpectEqualReplicas()
		})
	}
}

// TestNoCascadeBeforeFinalizing checks that nodes which may still be downgraded use only the
// messages of the previous release.
func TestNoCascadeBeforeFinalizing(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Tuning: largeLogs, Version: clusterversion.Cascade - 1})
		endStream := startStream(c)
		defer endStream()

		time.Sleep(3 * time.Second)
		if head, tail := cascade(c); head != nil {
			t.Errorf("%s gets the stream from %s", tail.Name, head.Name)
		}
	})
}
