package disks

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/store"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// receivingStore counts the file data that a replica writes.
type receivingStore struct {
	store.Store
	bytes *atomic.Int64
}

func (s receivingStore) WriteObject(id uint64, off int64, data []byte) error {
	s.bytes.Add(int64(len(data)))
	return s.Store.WriteObject(id, off, data)
}

func (s receivingStore) ShareObject(id uint64, off int64, data []byte, path string) error {
	s.bytes.Add(int64(len(data)))
	return s.Store.ShareObject(id, off, data, path)
}

// takeOverDisk runs `node disk replace` for the disk named "fast".
func takeOverDisk(c *nodetest.Cluster, n *nodetest.Node) error {
	change := peerapi.DiskChange{Action: api.DiskReplace, Name: "fast", Dir: fast(n)}
	_, err := peerapi.OpChangeDisk.Call(c.Context(), n.API().Conn, change)
	return err
}

// joinWithDiskOf adds the node d, which has the disk of a stopped node. replaces may be "".
func joinWithDiskOf(c *nodetest.Cluster, former *nodetest.Node, replaces string) *nodetest.Node {
	c.T.Helper()
	c.Forget(former)
	next := c.NewNode("d")
	next.Configure("disks: {fast: " + fast(next) + "}")
	c.Must(os.Rename(fast(former), fast(next)))
	c.Join(next, cluster.RoleData, replaces)
	awaitFailedDisk(c, "belongs to another node of this cluster")
	return next
}

// rotObject damages the block that begins with the given bytes, in the replica on a disk.
func rotObject(t *testing.T, disk string, start []byte) {
	t.Helper()
	paths, _ := filepath.Glob(filepath.Join(disk, datadir.Volumes, "*", "store", "objects", "*", "*"))
	for _, path := range paths {
		data, err := os.ReadFile(path)
		if at := bytes.Index(data, start); err == nil && at >= 0 {
			data[at]++
			if err := os.WriteFile(path, data, 0o600); err != nil {
				t.Fatal(err)
			}
			return
		}
	}
	t.Fatal("no object has the block")
}

// A node is reinstalled, and its disk has survived with one damaged block.
func TestRebuildUsesSurvivingDisk(t *testing.T) {
	const largeFiles, largeBytes, smallFiles, smallBytes = 8, 2 << 20, 50, 20 << 10
	const volumeBytes = largeFiles*largeBytes + smallFiles*smallBytes

	for _, tt := range []struct {
		name              string
		changedBytes      int
		roles             []cluster.Role
		crashes, unusable bool
	}{
		{name: "the log has the changes", changedBytes: 16 << 10},
		{name: "the log has moved on", changedBytes: 3 << 20},
		{name: "the new node crashes", changedBytes: 3 << 20, crashes: true},
		{name: "with a witness", changedBytes: 3 << 20, roles: nodetest.TwoAndWitness},
		{name: "the copy has lost its fast part", changedBytes: 16 << 10, unusable: true},
	} {
		nodetest.Subtest(t, tt.name, func(t *testing.T) {
			var received atomic.Int64
			options := nodetest.Options{Roles: tt.roles, Tuning: nodetest.SmallLogs}
			options.Tuning.Store = func(dir, _ string, st store.Store) store.Store {
				if strings.HasSuffix(dir, "d-fast") {
					return receivingStore{Store: st, bytes: &received}
				}
				return st
			}
			withDisk := []string{"a", "b", "c"}
			if tt.roles != nil {
				withDisk = withDisk[:2]
			}
			c := newFastCluster(t, options, withDisk...)
			c.AwaitInSync(3)

			mounted := c.Mount("3", "/data")
			random := seed.Bytes(t, volumeBytes+tt.changedBytes)
			files := map[string][]byte{}
			write := func(name string, size int) {
				c.MustWrite(mounted, name, random[:size])
				files[name] = slices.Concat(random[:size], files[name][min(size, len(files[name])):])
				random = random[size:]
			}
			for i := range largeFiles {
				write(fmt.Sprint("large", i), largeBytes)
			}
			for i := range smallFiles {
				write(fmt.Sprint("small", i), smallBytes)
			}
			c.AwaitInSync(3)

			former := c.Nodes[1]
			c.Kill(former)
			rotObject(t, fast(former), files["large1"][:64])
			if tt.unusable {
				pointer := filepath.Join(fast(former), datadir.Volumes, "v-1", "fast-part.json")
				c.Must(os.WriteFile(pointer, []byte(`{"path": "/gone/fast-parts/v-1.x"}`), 0o600))
			}
			write("large0", tt.changedBytes)

			next := joinWithDiskOf(c, former, former.Name)
			c.Must(takeOverDisk(c, next))
			if tt.crashes {
				c.Kill(next)
				c.Start(next)
			}
			c.AwaitStatus(next, func(s *api.Status) bool { return s.NodeNamed(former.Name) == nil })
			c.AwaitInSync(3)

			t.Logf("the new node has received %d of %d bytes", received.Load(), volumeBytes)
			if tt.unusable {
				nodetest.AwaitFiles(t, 1, fast(next), datadir.Kept, "*", "store", "objects")
			} else {
				nodetest.AwaitFiles(t, 0, fast(next), datadir.Kept, "*")
				if got, limit := received.Load(), int64(tt.changedBytes+1<<20); got == 0 || got > limit {
					t.Errorf("got %d bytes received, want some, and at most %d", got, limit)
				}
			}

			// The damaged block was fetched before the copy counted, so nothing is repaired.
			expectNoDamage(c)
			for name, content := range files {
				c.MustRead(mounted, name, content)
			}
		})
	}
}

func TestDiskIsNotTakenOver(t *testing.T) {
	expectRefusal := func(t *testing.T, c *nodetest.Cluster, next *nodetest.Node, want string) {
		t.Helper()
		if err := takeOverDisk(c, next); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
		nodetest.AwaitFiles(t, 1, fast(next), datadir.Volumes, "v-1")
	}

	nodetest.Subtest(t, "from a member", func(t *testing.T) {
		c := newFastCluster(t, nodetest.Options{}, "a", "b", "c")
		c.AwaitInSync(3)
		former := c.Nodes[2]
		c.Kill(former)
		expectRefusal(t, c, joinWithDiskOf(c, former, "" /* replaces */), "still a member")
	})

	nodetest.Subtest(t, "with what may be the last copy", func(t *testing.T) {
		c := newFastCluster(t, nodetest.Options{}, "a", "b", "c")
		c.AwaitInSync(3)
		former := c.Nodes[2]
		c.Kill(former)
		next := joinWithDiskOf(c, former, "c")

		c.Must(os.Rename(fast(c.Nodes[1]), fast(c.Nodes[1])+".away"))
		c.AwaitStatus(next, func(s *api.Status) bool { return s.Volume("v") != nil && !s.Volume("v").Serving })
		expectRefusal(t, c, next, "no other node serves")
	})
}
