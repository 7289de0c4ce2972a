package disks

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/fastpart"
	"holdfast/test/nodetest"
)

// TestFastPart follows a volume with fast parts through a crash, a rebuild, a backup of the kept
// copy, deletion and a restore.
func TestFastPart(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{Fast: true})
		c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: c.Spec()}})
		c.AwaitInSync(3)
		first, last := c.Nodes[0], c.Nodes[2]
		nodetest.AwaitFastPart(t, last)

		content := []byte(nodetest.RandomText(t, 1<<20))
		c.MustWrite(c.Mount("4.1", "/data"), "f", content)
		c.Kill(c.Nodes...)
		c.Start(c.Nodes...)
		c.AwaitInSync(3)
		c.MustRead(c.Mount("4.1", "/data"), "f", content)

		c.RebuildCopy(last)
		c.AwaitInSync(3)
		kept := nodetest.AwaitFiles(t, 1, last.Dir, datadir.Kept, "v-*")
		repository, _ := c.BackUpCopy(last, "v", api.CopyBackupRequest{Kept: filepath.Base(kept[0])})

		c.MustDo(cluster.Command{RemoveVolume: &cluster.RemoveVolume{Name: "v"}})
		nodetest.AwaitFiles(t, 0, first.Fast, datadir.FastParts, "*")
		nodetest.AwaitFiles(t, 0, first.Fast, datadir.Trash, "*")
		nodetest.AwaitFiles(t, 1, last.Fast, datadir.FastParts, "*")

		admin := client.Local(first.Dir)
		defer admin.Close()
		_, err := admin.TakeOver(c.Context(), "v", api.TakeOverRequest{Repository: repository})
		c.Must(err)
		c.AwaitInSync(3)
		nodetest.AwaitFastPart(t, first)
		c.MustRead(c.Mount("4.1", "/data"), "f", content)
	})
}

// restartWithFast restarts a node with the fast part in dir, or without one if dir is empty.
func restartWithFast(c *nodetest.Cluster, n *nodetest.Node, dir string, lines ...string) {
	c.T.Helper()
	c.MustStop(n)
	if dir != "" {
		c.Must(os.MkdirAll(dir, 0o700))
	}
	n.Fast = dir
	n.Configure(lines...)
	c.Start(n)
}

// TestFastPartMoves gives the only copy a fast part, then another, then none, while a client
// writes.
func TestFastPartMoves(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		var tooSmall atomic.Bool
		tune := nodetest.SmallLogs
		tune.Space = func(dir string) (free, total uint64, err error) {
			if tooSmall.Load() && strings.HasSuffix(dir, "-ssd") {
				return 16 << 20, 1 << 40, nil
			}
			return 1 << 40, 1 << 40, nil
		}
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}, Tuning: tune})
		only := c.Nodes[0]
		mounted := c.Mount("4.1", "/data")
		content := []byte(nodetest.RandomText(t, 200<<10))
		c.MustWrite(mounted, "0", content)

		tooSmall.Store(true)
		restartWithFast(c, only, only.Dir+"-ssd")
		awaitAlertText(c, "not-in-effect", "do not fit in "+only.Fast)
		nodetest.AwaitFiles(t, 0, only.Fast, datadir.Restored, "*")
		tooSmall.Store(false)

		files := 1
		for _, dir := range []string{only.Fast, only.Dir + "-nvme", ""} {
			if dir != only.Fast {
				restartWithFast(c, only, dir)
			}
			c.AwaitStatus(only, func(s *api.Status) bool { return len(s.Nodes[0].Disks[0].Moves) == 1 })
			c.AwaitStatus(only, func(s *api.Status) bool {
				c.MustWrite(mounted, strconv.Itoa(files), content)
				files++
				time.Sleep(time.Second)
				return len(s.Nodes[0].Disks[0].Moves) == 0
			})
			nodetest.AwaitFastPart(t, only)

			c.Kill(only)
			c.Start(only)
			for file := range files {
				c.MustRead(mounted, strconv.Itoa(file), content)
			}
		}
	})
}

// TestFastPartEncryption keeps a volume that requires encryption off an SSD that lacks it.
func TestFastPartEncryption(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{
			Roles:   []cluster.Role{cluster.RoleData},
			Prepare: func(n *nodetest.Node) { n.Configure("encrypted: [" + n.Dir + "]") },
		})
		only := c.Nodes[0]
		c.ChangeVolume(func(spec *config.VolumeSpec) { spec.Encryption = config.EncryptionRequired })

		restartWithFast(c, only, only.Dir+"-ssd", "encrypted: ["+only.Dir+"]")
		awaitAlertText(c, "not-in-effect", only.Fast+" is not known to be encrypted")
		time.Sleep(15 * time.Second)
		nodetest.AwaitFiles(t, 0, only.Fast, datadir.FastParts, "*")

		restartWithFast(c, only, only.Fast, "encrypted: ["+only.Dir+", "+only.Fast+"]")
		nodetest.AwaitFastPart(t, only)
	})
}

// TestFastPartShared makes the data directory the fast part of a named disk.
func TestFastPartShared(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newFastCluster(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}}, "a")
		only := c.Nodes[0]
		c.MustWrite(c.Mount("4.1", "/data"), "f", []byte("kept"))

		restartWithFast(c, only, "", "disks: {fast: "+fast(only)+"}", "fast: {fast: "+only.Dir+"}")
		nodetest.AwaitFiles(t, 1, only.Dir, datadir.FastParts, "*", fastpart.LogDir)
		c.MustRead(c.Mount("4.1", "/data"), "f", []byte("kept"))

		// A release needs the whole copy on the large disk.
		dir := nodetest.AwaitFiles(t, 1, fast(only), datadir.Volumes, "*")[0]
		c.Must(os.WriteFile(filepath.Join(dir, datadir.ReleaseMark), nil, 0o600))
		nodetest.AwaitFiles(t, 0, dir, fastpart.Pointer)
		c.MustRead(c.Mount("4.1", "/data"), "f", []byte("kept"))
	})
}
