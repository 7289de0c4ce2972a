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

func newCluster(t testing.TB, o nodetest.Options) *testCluster {
	t.Helper()
	return &testCluster{nodetest.New(t, o)}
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
	ln, err := platform.Listen(n.Context(), "tcp", addr)
	c.Must(err)
	return func() { ln.Close() }
}

// withSpace returns the tuning of nodes whose disks report the given space.
func withSpace(space func(data string) (free, total uint64, err error)) node.Tuning {
	t := nodetest.SmallLogs
	t.Space = space
	return t
}

// isolateFor cuts a node off for a while.
func (c *testCluster) isolateFor(n *nodetest.Node, d time.Duration) {
	defer c.Isolate(n)()
	time.Sleep(d)
}
