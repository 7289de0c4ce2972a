package node_test

import (
	"path/filepath"
	"testing"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/fastpart"
	"holdfast/test/nodetest"
)

// awaitFastPart waits until the log and the metadata of the only replica in a node's data directory
// are where Node.Fast says, and nowhere else. It returns the directory that has them.
func awaitFastPart(t *testing.T, n *nodetest.Node) string {
	t.Helper()
	if n.Fast == "" {
		awaitFiles(t, 0, n.Dir, datadir.Volumes, "*", fastpart.Pointer)
		awaitFiles(t, 0, n.Dir+"-*", datadir.FastParts, "*")
		return awaitFiles(t, 1, n.Dir, datadir.Volumes, "*")[0]
	}

	for _, name := range []string{fastpart.LogDir, fastpart.MetadataDir, fastpart.MemberFile} {
		awaitFiles(t, 1, n.Fast, datadir.FastParts, "*", name)
		awaitFiles(t, 0, n.Dir, datadir.Volumes, "*", name)
	}
	return awaitFiles(t, 1, n.Dir+"-*", datadir.FastParts, "*")[0]
}

// TestFastPart follows a volume with fast parts through a crash, a rebuild, a backup of the kept
// copy, deletion and a restore.
func TestFastPart(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Fast: true})
		c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: c.Spec()}})
		c.AwaitInSync(3)
		first, last := c.Nodes[0], c.Nodes[2]
		awaitFastPart(t, last)

		content := []byte(text(t, 1<<20))
		c.MustWrite(c.Mount("4.1", "/data"), "f", content)
		c.Kill(c.Nodes...)
		c.Start(c.Nodes...)
		c.AwaitInSync(3)
		c.MustRead(c.Mount("4.1", "/data"), "f", content)

		c.remake(last)
		c.AwaitInSync(3)
		kept := awaitFiles(t, 1, last.Dir, datadir.Kept, "v-*")
		repository, _ := c.backUpCopy(last, "v", api.CopyBackupRequest{Kept: filepath.Base(kept[0])})

		c.MustDo(cluster.Command{RemoveVolume: &cluster.RemoveVolume{Name: "v"}})
		awaitFiles(t, 0, first.Fast, datadir.FastParts, "*")
		awaitFiles(t, 0, first.Fast, datadir.Trash, "*")
		awaitFiles(t, 1, last.Fast, datadir.FastParts, "*")

		admin := client.Local(first.Dir)
		defer admin.Close()
		_, err := admin.TakeOver(c.Context(), "v", api.TakeOverRequest{Repository: repository})
		c.Must(err)
		c.AwaitInSync(3)
		c.MustRead(c.Mount("4.1", "/data"), "f", content)
	})
}
