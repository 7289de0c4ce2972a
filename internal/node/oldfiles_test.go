package node

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"holdfast/internal/wire/nfsclient"
)

// withoutFiles returns three nodes, the last of which has continued without its replica files. The
// returned function restores the files while that node is stopped.
func withoutFiles(t *testing.T) (c *testCluster, cl nfsclient.Client, n *testNode, back func()) {
	t.Helper()
	c = newCluster(t, clusterOptions{}).startAll()
	cl = c.mount("3", "/data")
	c.mustWrite(cl, "f", []byte("old"))
	c.inSync(3)
	n = c.nodes[2]
	c.mustStop(n)
	back = takeFiles(t, n)
	c.start(n)
	c.inSync(3)
	return c, cl, n, back
}

// refusesFiles waits until a node's status explains why it rejects its replica files, and how to
// proceed.
func (c *testCluster) refusesFiles(n *testNode, why string) {
	c.t.Helper()
	var text string
	await(c.t, testTimeout, func() bool {
		s, err := n.api().Status(c.context(), false)
		text = strings.Join(s.Warnings, "\n")
		return err == nil && strings.Contains(text, why) && strings.Contains(text, "`holdfast check v --repair --wrong "+n.name+"`")
	}, func() string { return "status does not say it: " + text })
}

// TestOldFiles restores a node's old files after it has continued without them, as a remounted disk
// would. Using them would make the node forget its promises since then. With the newer files it
// continues, and with no files it is rebuilt.
func TestOldFiles(t *testing.T) {
	long(t)
	c, cl, n, back := withoutFiles(t)
	c.mustWrite(cl, "f", []byte("new"))
	c.inSync(3)
	c.mustStop(n)
	newer, kept := volumeDir(t, n), filepath.Join(n.dir, "newer")
	if err := errors.Join(os.Rename(newer, kept), os.Mkdir(newer, 0o700)); err != nil {
		t.Fatal(err)
	}
	back()
	c.start(n)
	c.refusesFiles(n, "its files are older than the promises it has made since")
	c.mustRead(cl, "f", []byte("new"))

	c.mustStop(n)
	if err := errors.Join(os.RemoveAll(newer), os.Rename(kept, newer)); err != nil {
		t.Fatal(err)
	}
	c.start(n)
	c.inSync(3)
	c.mustStop(n)
	takeFiles(t, n)
	c.start(n)
	c.inSync(3)
	c.equal()
	c.mustRead(cl, "f", []byte("new"))
}

// TestOldFilesAgain restores the files of an earlier generation of the same node after the replica
// was rebuilt.
func TestOldFilesAgain(t *testing.T) {
	long(t)
	c, cl, n, back := withoutFiles(t)
	c.remake(n)
	c.mustWrite(cl, "f", []byte("new"))
	c.inSync(3)
	c.mustStop(n)
	back()
	c.start(n)
	c.refusesFiles(n, "its files belong to another member")
	c.remake(n)
	c.inSync(3)
	c.equal()
	c.mustRead(cl, "f", []byte("new"))
}
