//go:build integration

package fulldisks

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/node"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// beyondBundles is an offset at which a small write gives its file a host file of its own.
const beyondBundles = 2 << 20

// writeAt creates a file, and writes size bytes at an offset.
func writeAt(c *nodetest.Cluster, client nfsclient.Client, name string, off uint64, size int) error {
	ctx := c.Context()
	file, err := client.Open(ctx, client.Root(), name, nfsclient.OpenOptions{Create: nfsclient.Unchecked})
	if err != nil {
		return err
	}
	if err := file.Write(ctx, make([]byte, size), off); err != nil {
		return err
	}
	return file.Close(ctx)
}

// fill has several clients write files with size bytes at an offset, until each gets a no-space
// error. It returns the names of the files written.
func fill(c *nodetest.Cluster, off uint64, size, clients int) (names []string) {
	c.T.Helper()
	var mu sync.Mutex
	var wg sync.WaitGroup
	for i := range clients {
		client := c.Mount("4.1", "/data")
		wg.Go(func() {
			for k := 0; ; k++ {
				name := fmt.Sprintf("%d-%d", i, k)
				err := writeAt(c, client, name, off, size)
				if errors.Is(err, nfsstatus.ErrNoSpace) {
					return
				}
				if err != nil {
					c.T.Errorf("write %s: %v", name, err)
					return
				}

				mu.Lock()
				names = append(names, name)
				mu.Unlock()
			}
		})
	}

	wg.Wait()
	return names
}

// allRun fails the test if a node has exited.
func allRun(c *nodetest.Cluster) {
	c.T.Helper()
	for _, n := range c.Nodes {
		if _, _, err := c.View(n); err != nil {
			c.T.Fatalf("node %s does not run: %v", n.Name, err)
		}
	}
}

// awaitRoom waits until a file of the given size can be written.
func awaitRoom(c *nodetest.Cluster, client nfsclient.Client, name string, size int) {
	c.T.Helper()
	var err error
	nodetest.Await(c.T, func() bool {
		err = c.Write(client, name, make([]byte, size))
		return err == nil
	}, func() string { return fmt.Sprintf("writing %d bytes: got %v, want room for them", size, err) })
}

// TestFullOfSmallFiles fills the disks with bundles. Removing every other file empties no bundle,
// and must make room all the same.
func TestFullOfSmallFiles(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		const size = 30_000
		c := nodetest.NewWithVolume(t, nodetest.Options{Tmpfs: "size=140m"})
		names := fill(c, 0 /* off */, size, 8)
		if len(names) < 500 {
			t.Fatalf("%d files were written, want at least 500", len(names))
		}

		client := c.Mount("4.1", "/data")
		for i := 0; i < len(names); i += 2 {
			c.Must(client.Remove(c.Context(), client.Root(), names[i]))
		}
		awaitRoom(c, client, "again", len(names)/3*size)
		c.ExpectEqualReplicas()
	})
}

// TestFewInodes has clients create files until the nodes' disks run out of inodes. The clients get
// an error, all nodes keep running, even after a restart, and removing files frees space again.
func TestFewInodes(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Tmpfs: "size=400m,nr_inodes=3000"})
		names := fill(c, beyondBundles, 5000, 8)
		if len(names) < 500 || len(names) > 3000 {
			t.Errorf("%d files were written, want 500 to 3000", len(names))
		}
		allRun(c)
		if all := c.Alerts(c.Leader(), "volume-full"); len(all) != 1 {
			t.Errorf("volume-full alerts: got %v, want one", all)
		}

		c.MustStop(c.Nodes...)
		c.Start(c.Nodes...)
		c.AwaitInSync(3)
		client := c.Mount("4.1", "/data")
		for _, name := range names {
			if err := client.Remove(c.Context(), client.Root(), name); err != nil {
				t.Fatalf("remove %s: %v", name, err)
			}
		}

		// A leader that stops last has no majority with which to log its opens. Its successor then
		// keeps removed files for one lease, in case they are open.
		awaitRoom(c, client, "again", 5000)
		c.ExpectEqualReplicas()
	})
}

// TestTinyInodeTable fills file systems that have fewer inodes than a full-size ballast needs.
// Clients get an error, and can remove their files even if another program takes the last inodes.
func TestTinyInodeTable(t *testing.T) {
	for _, tt := range []struct {
		name                   string
		inodes, clients, least int
		stolen                 bool
	}{
		{"one client", 512, 1, 150, false},
		{"many clients", 512, 32, 150, false},
		{"fewer inodes than shards", 256, 1, 50, false},
		{"another program takes the rest", 512, 1, 150, true},
	} {
		nodetest.Subtest(t, tt.name, func(t *testing.T) {
			c := nodetest.NewWithVolume(t, nodetest.Options{Tmpfs: fmt.Sprint("size=400m,nr_inodes=", tt.inodes)})
			names := fill(c, beyondBundles, 5000, tt.clients)
			if len(names) < tt.least || len(names) > tt.inodes {
				t.Errorf("%d files were written, want %d to %d", len(names), tt.least, tt.inodes)
			}

			c.AwaitInSync(3)
			if tt.stolen {
				for _, n := range c.Nodes {
					steal(t, n.Dir)
				}
			}

			// Overwriting needs no space in the volume, but new files for the log.
			client := c.Mount("4.1", "/data")
			file, err := client.Open(c.Context(), client.Root(), names[0], nfsclient.OpenOptions{Write: true})
			c.Must(err)
			for range 600 {
				if err := file.Write(c.Context(), make([]byte, 4096), beyondBundles); err != nil {
					t.Fatalf("overwrite a file: %v", err)
				}
			}
			c.Must(file.Close(c.Context()))

			for _, name := range names {
				if err := client.Remove(c.Context(), client.Root(), name); err != nil {
					t.Fatalf("remove %s: %v", name, err)
				}
			}
			awaitRoom(c, client, "again", 5000)
			allRun(c)
			c.ExpectEqualReplicas()
		})
	}
}

// steal creates empty files in a directory, as another program might, until its disk runs out of
// inodes.
func steal(t *testing.T, dir string) {
	t.Helper()
	for i := 0; ; i++ {
		file, err := os.Create(filepath.Join(dir, fmt.Sprintf("stolen-%d", i)))
		if errors.Is(err, unix.ENOSPC) {
			return
		}
		if err != nil {
			t.Fatal(err)
		}
		if err := file.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// give undoes steal.
func give(t *testing.T, dir string) {
	t.Helper()
	stolen, err := filepath.Glob(filepath.Join(dir, "stolen-*"))
	for _, name := range stolen {
		err = errors.Join(err, os.Remove(name))
	}
	if err != nil {
		t.Fatal(err)
	}
}

// awaitBallast waits until all nodes have their ballast.
func awaitBallast(c *nodetest.Cluster) {
	c.T.Helper()
	for _, n := range c.Nodes {
		nodetest.Await(c.T, func() bool {
			_, err := os.Stat(filepath.Join(smallerPart(c.T, n), "ballast", "7"))
			return err == nil
		}, func() string { return "node " + n.Name + " does not have its ballast" })
	}
}

// TestStolenInodes has another program take all inodes on all nodes simultaneously. Clients get a
// no-space error and can still remove files.
func TestStolenInodes(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Tmpfs: "size=400m,nr_inodes=4000"})
		client := c.Mount("4.1", "/data")
		for i := range 10 {
			c.MustWrite(client, fmt.Sprint("old", i), make([]byte, 5000))
		}
		awaitBallast(c)

		for _, n := range c.Nodes {
			steal(t, n.Dir)
		}
		fill(c, beyondBundles, 5000, 2)
		for i := range 10 {
			if err := client.Remove(c.Context(), client.Root(), fmt.Sprint("old", i)); err != nil {
				t.Errorf("remove a file on a full disk: %v", err)
			}
		}
		allRun(c)

		for _, n := range c.Nodes {
			give(t, n.Dir)
		}
		awaitRoom(c, client, "new", 5000)
		c.ExpectEqualReplicas()
	})
}

// TestWaitsForSpace has a host refuse writes despite reporting free space, when its node has no
// ballast left. The node waits while the others serve, and it rejoins when there is space.
func TestWaitsForSpace(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		blind := nodetest.SmallLogs
		// Enough inodes for growth, but too few for a ballast. Removing the ballast instead would
		// race with the node, which recreates it.
		blind.Files = func(string) (free, total uint64) { return 2000, 4096 }
		c := nodetest.NewWithVolume(t, nodetest.Options{Tmpfs: "size=400m,nr_inodes=4000", Tuning: blind})

		bad := c.Leader()
		steal(t, bad.Dir)
		client := c.Mount("4.1", "/data")
		for i := range 20 {
			c.MustWrite(client, fmt.Sprint(i), make([]byte, 5000))
		}
		if c.Leader() == bad {
			t.Error("the node whose disk refuses all writes still leads, want another leader")
		}
		c.ExpectAlert(bad, "disk-full")

		if err := c.Stop(bad); err == nil { // it does not wait, and reports the failed write
			t.Error("a node with a full disk stopped cleanly, want the error of the failed write")
		}
		give(t, bad.Dir)
		c.Start(bad)
		c.ExpectEqualReplicas()
	})
}

// TestLogsShareDisk has clients overwrite one file in each of two volumes while a node is down. The
// log entries retained for that node must not fill the disks, even across all logs.
func TestLogsShareDisk(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		tuning := node.Tuning{
			SegmentBytes:    1 << 20,
			CheckpointBytes: 1 << 20,
			RetainBytes:     1 << 20,
			RetainMaxBytes:  1 << 30,
		}
		c := nodetest.NewWithVolume(t, nodetest.Options{Tmpfs: "size=140m", Tuning: tuning})
		away := c.Other(c.Leader())
		second := c.SpecAt("w", c.Network+".101:2049")
		c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: second}})
		c.MustStop(away)

		var wg sync.WaitGroup
		for _, addr := range []string{c.Addr, second.Listen} {
			client, err := c.TryMount(c.Context(), nfsclient.Config{
				Address: addr,
				Export:  "/data",
				Version: "4.1",
				IOBytes: 64 << 10,
			})
			if err != nil {
				t.Fatal(err)
			}
			wg.Go(func() {
				for i := range 150 {
					if err := c.Write(client, "same", bytes.Repeat([]byte{byte(i)}, 1<<20)); err != nil {
						t.Errorf("overwrite a file at %s: %v", addr, err)
						return
					}
				}
			})
		}
		wg.Wait()

		for _, n := range c.Nodes {
			if n == away {
				continue
			}
			if log, err := os.ReadFile(n.Log); err != nil || bytes.Contains(log, []byte("the disk is full")) {
				t.Errorf("the log of node %s says that its disk was full (error: %v)", n.Name, err)
			}
		}

		c.Start(away)
		for _, volume := range []string{"v", "w"} {
			var result api.CheckResult
			nodetest.Await(t, func() bool {
				var err error
				result, err = c.Nodes[0].API().Check(c.Context(), volume)
				return err == nil && result.Equal && len(result.Replicas) == 3
			}, func() string { return fmt.Sprintf("Check of %s: got %+v, want 3 equal replicas", volume, result) })
		}
	})
}

// takeAll writes a file to each disk until the disk is full, as another program might.
func takeAll(c *nodetest.Cluster, name string) {
	c.T.Helper()
	noise := seed.Bytes(c.T, 128<<10) // a file system may compress
	for _, n := range c.Nodes {
		file, err := os.Create(filepath.Join(smallerPart(c.T, n), name))
		for err == nil {
			_, err = file.Write(noise)
		}
		err = errors.Join(file.Close(), err)
		if !errors.Is(err, unix.ENOSPC) {
			c.T.Fatalf("filling the disk of node %s: got %v, want ENOSPC", n.Name, err)
		}
	}
}

func TestFullToTheBrim(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) { testFullToTheBrim(t, nodetest.Options{Tmpfs: "size=200m"}) })
}

// testFullToTheBrim has another program fill all disks twice, so that the ballast is used up, and
// then starts all nodes on full disks. Clients can still remove files.
func testFullToTheBrim(t *testing.T, options nodetest.Options) {
	c := nodetest.NewWithVolume(t, options)
	client := c.Mount("4.1", "/data")
	for i := range 10 {
		c.MustWrite(client, fmt.Sprint("old", i), make([]byte, 1<<20))
	}
	awaitBallast(c)
	overwrite := func() {
		t.Helper()
		for i := range 10 {
			c.MustWrite(client, fmt.Sprint("old", i), bytes.Repeat([]byte{1}, 1<<20))
		}
	}

	takeAll(c, "stolen-1")
	overwrite()
	takeAll(c, "stolen-2")

	for _, n := range c.Nodes {
		_ = c.Stop(n) // it reports the failed write
	}
	c.Start(c.Nodes...)
	for i := range 10 {
		if err := client.Remove(c.Context(), client.Root(), fmt.Sprint("old", i)); err != nil {
			t.Fatalf("remove a file on a full disk: %v", err)
		}
	}
	allRun(c)

	for _, n := range c.Nodes {
		give(t, smallerPart(t, n))
	}
	awaitRoom(c, client, "new", 1<<20)
	c.ExpectEqualReplicas()
}

// TestDeleteOnFullDisk deletes a volume after another program has filled all disks, including the
// space of the ballast. The other volume then has space again.
func TestDeleteOnFullDisk(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Tmpfs: "size=250m"})
		second := c.SpecAt("w", c.Network+".101:2049")
		c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: second}})
		client := c.Mount("4.1", "/data")
		other, err := c.TryMount(c.Context(), nfsclient.Config{
			Address: second.Listen,
			Export:  "/data",
			Version: "4.1",
			IOBytes: 64 << 10,
		})
		if err != nil {
			t.Fatal(err)
		}

		for i := range 10 {
			c.MustWrite(client, fmt.Sprint("old", i), make([]byte, 1<<20))
			c.MustWrite(other, fmt.Sprint("old", i), make([]byte, 10<<20))
		}
		awaitBallast(c)

		takeAll(c, "stolen-1")
		for i := range 10 {
			c.MustWrite(client, fmt.Sprint("old", i), bytes.Repeat([]byte{1}, 1<<20))
		}
		takeAll(c, "stolen-2")

		c.MustDo(cluster.Command{RemoveVolume: &cluster.RemoveVolume{Name: "w"}})
		awaitRoom(c, client, "new", 1<<20)
		allRun(c)
		c.ExpectEqualReplicas()
	})
}
