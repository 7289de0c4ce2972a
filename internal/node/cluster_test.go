package node_test

import (
	"testing"
	"time"

	"holdfast/internal/base/platform"
	"holdfast/internal/node"
	"holdfast/test/nodetest"
)

// These are the files in a volume's directory.
const (
	storeDir    = "store"
	damagedFile = "damage.json" // present if the replica is damaged
)

// testCluster adds the helpers that only this package's tests need.
type testCluster struct{ *nodetest.Cluster }

func newCluster(t testing.TB, options nodetest.Options) *testCluster {
	t.Helper()
	return &testCluster{nodetest.New(t, options)}
}

// startAll adds the volume.
func (c *testCluster) startAll() *testCluster {
	c.T.Helper()
	c.AddVolume()
	return c
}

// occupy has another program on a node's machine listen on an address, until free is called.
func (c *testCluster) occupy(n *nodetest.Node, addr string) (free func()) {
	c.T.Helper()
	listener, err := platform.Listen(n.Context(), "tcp", addr)
	c.Must(err)
	return func() { listener.Close() }
}

// withSpace returns the tuning of nodes whose disks report the given space.
func withSpace(space func(data string) (free, total uint64, err error)) node.Tuning {
	tuning := nodetest.SmallLogs
	tuning.Space = space
	return tuning
}

// isolateFor cuts a node off for a while.
func (c *testCluster) isolateFor(n *nodetest.Node, duration time.Duration) {
	reconnect := c.Isolate(n)
	defer reconnect()
	time.Sleep(duration)
}
