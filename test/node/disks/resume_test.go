package disks

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/storage/datadir"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

const (
	// interruptedFiles have interruptedFileBytes each. The crash comes once interruptedAtBytes have
	// reached the target, which is after its first sync.
	interruptedFiles     = 12
	interruptedFileBytes = 2 << 20
	interruptedAtBytes   = 19 << 20
)

// crashWhileMoving returns a cluster whose only node has crashed while it was copying its volume to
// the disk named "fast". free is the space that the node measures on that disk.
func crashWhileMoving(t *testing.T, free *atomic.Uint64) (c *nodetest.Cluster, files map[string][]byte) {
	t.Helper()
	const size = 1 << 40
	free.Store(size)

	var holds atomic.Bool
	holds.Store(true)
	reached := make(chan struct{}, 1)
	tuning := nodetest.WithSpace(func(dir string) (uint64, uint64, error) {
		if !strings.HasSuffix(dir, "-fast") {
			return size, size, nil
		}
		if holds.Load() && nodetest.Usage(filepath.Join(dir, datadir.Restored)) >= interruptedAtBytes {
			select {
			case reached <- struct{}{}:
			default:
			}
			time.Sleep(time.Second)
		}
		return free.Load(), size, nil
	})
	c = newMovingCluster(t, nodetest.Options{Roles: nodetest.OneDataNode, Tuning: tuning})

	mounted := c.Mount("3", "/data")
	files = map[string][]byte{}
	for i := range interruptedFiles {
		name := fmt.Sprint(i)
		files[name] = append(seed.Bytes(t, interruptedFileBytes-1), byte(i))
		c.MustWrite(mounted, name, files[name])
	}

	c.Must(setDisk(c, "fast", false /* force */))
	<-reached
	c.Kill(c.Nodes...)
	holds.Store(false)
	nodetest.AwaitFiles(t, 1, fast(c.Nodes[0]), datadir.Restored, "*")
	return c, files
}

func TestMoveResumesAfterCrash(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, files := crashWhileMoving(t, new(atomic.Uint64))
		only := c.Nodes[0]
		objectsIn := func(dir string) []string {
			paths, err := filepath.Glob(filepath.Join(fast(only), dir, "*", "store", "objects", "*", "*"))
			c.Must(err)
			return paths
		}
		longAgo := time.Unix(1, 0)
		for _, path := range objectsIn(datadir.Restored) {
			c.Must(os.Chtimes(path, longAgo, longAgo))
		}

		// The volume changes while its target is away.
		away := fast(only) + ".away"
		c.Must(os.Rename(fast(only), away))
		c.Start(only)
		mounted := c.Mount("3", "/data")
		files["new"] = bytes.Repeat([]byte("new"), 30<<10)
		copy(files["0"], files["new"])
		c.MustWrite(mounted, "new", files["new"])
		c.MustWrite(mounted, "0", files["new"])
		c.Must(os.Rename(away, fast(only)))
		awaitMoved(c, t, "fast")

		var keptBytes int64
		for _, path := range objectsIn(datadir.Volumes) {
			if info, err := os.Stat(path); err == nil && info.ModTime().Equal(longAgo) {
				keptBytes += info.Size()
			}
		}
		// The bundle of the first blocks is partly kept too, but has been written to.
		if want := int64(2 * interruptedFileBytes); keptBytes < want {
			t.Errorf("got %d bytes in objects from the first attempt, want at least %d", keptBytes, want)
		}
		for name, content := range files {
			c.MustRead(mounted, name, content)
		}
		expectNoDamage(c)
	})
}

func TestAbandonedMoveIsDeleted(t *testing.T) {
	// Each of these runs while the target is away.
	for name, abandon := range map[string]func(t *testing.T, c *nodetest.Cluster, free *atomic.Uint64){
		"the move is called off": func(t *testing.T, c *nodetest.Cluster, _ *atomic.Uint64) {
			c.Must(setDisk(c, "", false /* force */))
			nodetest.AwaitFiles(t, 0, c.Nodes[0].Dir, datadir.Volumes, "*", "store", "trash", "*")
		},
		"the volume is deleted": func(t *testing.T, c *nodetest.Cluster, _ *atomic.Uint64) {
			c.MustDo(cluster.Command{RemoveVolume: &cluster.RemoveVolume{Name: "v"}})
			nodetest.AwaitFiles(t, 0, c.Nodes[0].Dir, datadir.Volumes, "*")
		},
		"the rest does not fit": func(_ *testing.T, _ *nodetest.Cluster, free *atomic.Uint64) { free.Store(64 << 20) },
		"the target is full":    func(_ *testing.T, _ *nodetest.Cluster, free *atomic.Uint64) { free.Store(0) },
	} {
		nodetest.Subtest(t, name, func(t *testing.T) {
			var free atomic.Uint64
			c, _ := crashWhileMoving(t, &free)
			only := c.Nodes[0]

			away := fast(only) + ".away"
			c.Must(os.Rename(fast(only), away))
			c.Start(only)
			c.AwaitInSync(1)
			abandon(t, c, &free)
			c.Must(os.Rename(away, fast(only)))

			nodetest.AwaitFiles(t, 0, fast(only), datadir.Restored, "*")
			nodetest.AwaitFiles(t, 0, fast(only), datadir.Trash, "*")
		})
	}
}
