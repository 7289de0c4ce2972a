package node_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
)

// withoutFiles returns three nodes, the last of which has continued without its replica files. The
// returned function restores the files while that node is stopped.
func withoutFiles(t *testing.T) (c *testCluster, cl nfsclient.Client, n *nodetest.Node, back func()) {
	t.Helper()
	c = newCluster(t, nodetest.Options{}).startAll()
	cl = c.Mount("3", "/data")
	c.MustWrite(cl, "f", []byte("old"))
	c.InSync(3)
	n = c.Nodes[2]
	c.MustStop(n)
	back = takeFiles(t, n)
	c.Start(n)
	c.InSync(3)
	return c, cl, n, back
}

// refusesFiles waits until a node's status explains why it rejects its replica files, and how to
// proceed.
func (c *testCluster) refusesFiles(n *nodetest.Node, why string) {
	c.T.Helper()
	var text string
	nodetest.Await(c.T, func() bool {
		s, err := n.API().Status(c.Context(), false)
		text = strings.Join(s.Warnings(), "\n")
		return err == nil && strings.Contains(text, why) && strings.Contains(text, "`holdfast volume check v --repair --wrong "+n.Name+"`")
	}, func() string { return "status does not say it: " + text })
}

// TestOldFiles restores a node's old files after it has continued without them, as a remounted disk
// would. Using them would make the node forget its promises since then. With the newer files it
// continues, and with no files it is rebuilt.
func TestOldFiles(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, cl, n, back := withoutFiles(t)
		c.MustWrite(cl, "f", []byte("new"))
		c.InSync(3)
		c.MustStop(n)
		newer := volumeDir(t, n)
		kept := filepath.Join(n.Dir, "newer")
		if err := errors.Join(os.Rename(newer, kept), os.Mkdir(newer, 0o700)); err != nil {
			t.Fatal(err)
		}
		back()
		c.Start(n)
		c.refusesFiles(n, "its files are older than the promises it has made since")
		c.MustRead(cl, "f", []byte("new"))

		c.MustStop(n)
		if err := errors.Join(os.RemoveAll(newer), os.Rename(kept, newer)); err != nil {
			t.Fatal(err)
		}
		c.Start(n)
		c.InSync(3)
		c.MustStop(n)
		takeFiles(t, n)
		c.Start(n)
		c.InSync(3)
		c.Equal()
		c.MustRead(cl, "f", []byte("new"))
	})
}

// TestOldFilesAgain restores the files of an earlier generation of the same node after the replica
// was rebuilt.
func TestOldFilesAgain(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, cl, n, back := withoutFiles(t)
		c.remake(n)
		c.MustWrite(cl, "f", []byte("new"))
		c.InSync(3)
		c.MustStop(n)
		back()
		c.Start(n)
		c.refusesFiles(n, "its files belong to another member")
		c.remake(n)
		c.InSync(3)
		c.Equal()
		c.MustRead(cl, "f", []byte("new"))
	})
}
