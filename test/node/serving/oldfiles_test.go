package serving

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
)

// withoutFiles returns three nodes, the last of which has continued without its replica files. The
// returned function restores the files while that node is stopped.
func withoutFiles(t *testing.T) (c *nodetest.Cluster, client nfsclient.Client, last *nodetest.Node, restore func()) {
	t.Helper()
	c = nodetest.NewWithVolume(t, nodetest.Options{})
	client = c.Mount("3", "/data")
	c.MustWrite(client, "f", []byte("old"))
	c.AwaitInSync(3)

	last = c.Nodes[2]
	c.MustStop(last)
	restore = nodetest.TakeFiles(t, last)
	c.Start(last)
	c.AwaitInSync(3)
	return c, client, last, restore
}

// refusesFiles waits until a node's status explains why it rejects its replica files, and how to
// proceed.
func refusesFiles(c *nodetest.Cluster, n *nodetest.Node, why string) {
	c.T.Helper()
	remedy := "`holdfast volume check v --repair --wrong " + n.Name + "`"
	var text string
	nodetest.Await(c.T, func() bool {
		status, err := n.API().Status(c.Context(), false)
		text = strings.Join(status.Warnings(), "\n")
		return err == nil && strings.Contains(text, why) && strings.Contains(text, remedy)
	}, func() string { return fmt.Sprintf("the status warns %q, want %q and %s", text, why, remedy) })
}

// TestOldFiles restores a node's old files after it has continued without them, as a remounted disk
// would. Using them would make the node forget its promises since then. With the newer files it
// continues, and with no files it is rebuilt.
func TestOldFiles(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, client, last, restore := withoutFiles(t)
		c.MustWrite(client, "f", []byte("new"))
		c.AwaitInSync(3)

		c.MustStop(last)
		newer := nodetest.VolumeDir(t, last)
		kept := filepath.Join(last.Dir, "newer")
		c.Must(os.Rename(newer, kept))
		c.Must(os.Mkdir(newer, 0o700))
		restore()
		c.Start(last)
		refusesFiles(c, last, "its files are older than the promises it has made since")
		c.MustRead(client, "f", []byte("new"))

		c.MustStop(last)
		c.Must(os.RemoveAll(newer))
		c.Must(os.Rename(kept, newer))
		c.Start(last)
		c.AwaitInSync(3)

		c.MustStop(last)
		nodetest.TakeFiles(t, last)
		c.Start(last)
		c.AwaitInSync(3)
		c.ExpectEqualReplicas()
		c.MustRead(client, "f", []byte("new"))
	})
}

// TestOldFilesAgain restores the files of an earlier generation of the same node after the replica
// was rebuilt.
func TestOldFilesAgain(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, client, last, restore := withoutFiles(t)
		c.RebuildCopy(last)
		c.MustWrite(client, "f", []byte("new"))
		c.AwaitInSync(3)

		c.MustStop(last)
		restore()
		c.Start(last)
		refusesFiles(c, last, "its files belong to another member")

		c.RebuildCopy(last)
		c.AwaitInSync(3)
		c.ExpectEqualReplicas()
		c.MustRead(client, "f", []byte("new"))
	})
}
