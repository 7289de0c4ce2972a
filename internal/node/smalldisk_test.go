package node

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/wire/nfsclient"
)

func (c *testCluster) mountDisk(dir string) {
	c.t.Helper()
	if os.Getuid() != 0 {
		c.t.Skip("needs root, to mount small file systems")
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		c.t.Fatal(err)
	}
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, c.options.disk); err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() {
		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil { // its node may still be running
			c.t.Error(err)
		}
	})
}

// fill has several clients write files of the given size until each gets a no-space error. It
// returns the names of the files written.
func (c *testCluster) fill(size, clients int) (names []string) {
	c.t.Helper()
	var mu sync.Mutex
	var wg sync.WaitGroup
	for i := range clients {
		cl := c.mount("4.1", "/data")
		wg.Go(func() {
			for k := 0; ; k++ {
				name := fmt.Sprintf("%d-%d", i, k)
				err := c.write(cl, name, make([]byte, size))
				if errors.Is(err, nfsclient.ErrNoSpc) {
					return
				}
				if err != nil {
					c.t.Errorf("write %s: %v", name, err)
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
func (c *testCluster) allRun() {
	c.t.Helper()
	for _, n := range c.nodes {
		if _, _, err := c.view(n); err != nil {
			c.t.Fatalf("node %s does not run: %v", n.name, err)
		}
	}
}

// TestFewInodes has clients create files until the nodes' disks run out of inodes. The clients get
// an error, all nodes keep running, even after a restart, and removing files frees space again.
func TestFewInodes(t *testing.T) {
	long(t)
	c := newCluster(t, clusterOptions{disk: "size=400m,nr_inodes=3000"}).startAll()
	names := c.fill(5000, 8)
	if len(names) < 500 {
		t.Errorf("only %d files were written", len(names))
	}
	c.allRun()
	if all := c.alerts(c.leader(), "volume-full"); len(all) != 1 {
		t.Errorf("the alerts are %v", all)
	}
	for _, n := range c.nodes {
		c.mustStop(n)
	}
	for _, n := range c.nodes {
		c.start(n)
	}
	c.inSync(3)
	cl := c.mount("4.1", "/data")
	for _, name := range names {
		if err := cl.Remove(c.context(), cl.Root(), name); err != nil {
			t.Fatalf("remove %s: %v", name, err)
		}
	}
	// A leader that stops last has no majority with which to log its opens. Its successor then
	// keeps removed files for one lease, in case they are open.
	await(t, nfs4.DefaultLease+testTimeout, func() bool { return c.write(cl, "again", make([]byte, 5000)) == nil }, func() string { return "there is no room again" })
	c.equal()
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
		t.Run(tt.name, func(t *testing.T) {
			if tt.stolen {
				long(t) // the ballast is recreated only every housekeepingInterval
			}
			c := newCluster(t, clusterOptions{disk: fmt.Sprint("size=400m,nr_inodes=", tt.inodes)}).startAll()
			names := c.fill(5000, tt.clients)
			if len(names) < tt.least {
				t.Errorf("only %d files were written", len(names))
			}
			c.inSync(3)
			if tt.stolen {
				for _, n := range c.nodes {
					steal(t, n.dir)
				}
			}
			cl := c.mount("4.1", "/data")
			// Overwriting needs no space in the volume, but new files for the log.
			file, err := cl.Open(c.context(), cl.Root(), names[0], nfsclient.OpenOptions{Write: true})
			for i := 0; i < 600 && err == nil; i++ {
				err = file.Write(c.context(), make([]byte, 4096), 0, nfsclient.FileSync)
			}
			if err == nil {
				err = file.Close(c.context())
			}
			if err != nil {
				t.Fatalf("overwrite a file: %v", err)
			}
			for _, name := range names {
				if err := cl.Remove(c.context(), cl.Root(), name); err != nil {
					t.Fatalf("remove %s: %v", name, err)
				}
			}
			await(t, testTimeout, func() bool { return c.write(cl, "again", make([]byte, 5000)) == nil }, func() string { return "there is no room again" })
			c.allRun()
			c.equal()
		})
	}
}

// steal creates empty files in a directory, as another program might, until its disk runs out of
// inodes.
func steal(t *testing.T, dir string) {
	t.Helper()
	for i := 0; ; i++ {
		f, err := os.Create(filepath.Join(dir, fmt.Sprintf("stolen-%d", i)))
		if errors.Is(err, unix.ENOSPC) {
			return
		}
		if err := errors.Join(err, f.Close()); err != nil {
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
func (c *testCluster) awaitBallast() {
	c.t.Helper()
	for _, n := range c.nodes {
		await(c.t, testTimeout, func() bool { _, err := os.Stat(filepath.Join(n.dir, "ballast.files")); return err == nil }, func() string {
			return "node " + n.name + " keeps no inodes"
		})
	}
}

// TestStolenInodes has another program take all inodes on all nodes simultaneously. Clients get a
// no-space error and can still remove files.
func TestStolenInodes(t *testing.T) {
	c := newCluster(t, clusterOptions{disk: "size=400m,nr_inodes=4000"}).startAll()
	cl := c.mount("4.1", "/data")
	for i := range 10 {
		c.mustWrite(cl, fmt.Sprint("old", i), make([]byte, 5000))
	}
	c.awaitBallast()
	for _, n := range c.nodes {
		steal(t, n.dir)
	}
	c.fill(5000, 2)
	for i := range 10 {
		if err := cl.Remove(c.context(), cl.Root(), fmt.Sprint("old", i)); err != nil {
			t.Errorf("remove a file on a full disk: %v", err)
		}
	}
	c.allRun()
	for _, n := range c.nodes {
		give(t, n.dir)
	}
	await(t, testTimeout, func() bool { return c.write(cl, "new", make([]byte, 5000)) == nil }, func() string { return "there is no room again" })
	c.equal()
}

// TestWaitsForSpace has a host refuse writes despite reporting free space, when its node has no
// ballast left. The node waits while the others serve, and it rejoins when there is space.
func TestWaitsForSpace(t *testing.T) {
	blind := testTuning
	// Enough inodes for growth, but too few for a ballast. Removing the ballast instead would race
	// with the node, which recreates it.
	blind.files = func(string) (free, total uint64) { return 2000, 4096 }
	c := newCluster(t, clusterOptions{disk: "size=400m,nr_inodes=4000", tuning: blind}).startAll()
	bad := c.leader()
	steal(t, bad.dir)
	cl := c.mount("4.1", "/data")
	for i := range 20 {
		c.mustWrite(cl, fmt.Sprint(i), make([]byte, 5000))
	}
	if c.leader() == bad {
		t.Error("the node leads whose disk refuses everything")
	}
	await(t, testTimeout, func() bool { return len(c.alerts(bad, "no-space")) == 1 }, func() string { return "no alert says so" })
	if err := c.stop(bad); err == nil { // it does not wait, and reports the failed write
		t.Error("a node whose disk is full stops as if it was not")
	}
	give(t, bad.dir)
	c.start(bad)
	c.equal()
}

// TestLogsShareDisk has clients overwrite one file in each of two volumes while a node is down. The
// log entries retained for that node must not fill the disks, even across all logs.
func TestLogsShareDisk(t *testing.T) {
	long(t)
	c := newCluster(t, clusterOptions{disk: "size=140m", tuning: tuning{segmentBytes: 1 << 20, checkpointBytes: 1 << 20, retainBytes: 1 << 20, retainMaxBytes: 1 << 30}}).startAll()
	away := c.other(c.leader())
	second := c.spec()
	second.Name, second.Listen = "w", c.network+".101:2049"
	c.mustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: second}})
	c.mustStop(away)
	var wg sync.WaitGroup
	for _, addr := range []string{c.addr, second.Listen} {
		cl, err := nfsclient.Mount(c.context(), nfsclient.Config{Address: addr, Export: "/data", Version: "4.1", IOBytes: 64 << 10})
		if err != nil {
			t.Fatal(err)
		}
		wg.Go(func() {
			for i := range 150 {
				if err := c.write(cl, "same", bytes.Repeat([]byte{byte(i)}, 1<<20)); err != nil {
					t.Errorf("overwrite a file at %s: %v", addr, err)
					return
				}
			}
		})
	}
	wg.Wait()
	for _, n := range c.nodes {
		if n == away {
			continue
		}
		if b, err := os.ReadFile(n.log); err != nil || bytes.Contains(b, []byte("THE DISK IS FULL")) {
			t.Errorf("the disk of node %s was full: %v", n.name, err)
		}
	}
	c.start(away)
	for _, volume := range []string{"v", "w"} {
		var res api.CheckResult
		await(t, testTimeout, func() (ok bool) {
			var err error
			res, err = c.nodes[0].api().Check(c.context(), volume)
			return err == nil && res.Equal && len(res.Replicas) == 3
		}, func() string { return fmt.Sprintf("the copies of volume %s: %+v", volume, res) })
	}
}

// takeAll writes a file to each disk until the disk is full, as another program might.
func (c *testCluster) takeAll(name string) {
	c.t.Helper()
	for _, n := range c.nodes {
		f, err := os.Create(filepath.Join(n.dir, name))
		for err == nil {
			_, err = f.Write(make([]byte, 64<<10))
		}
		if err = errors.Join(f.Close(), err); !errors.Is(err, unix.ENOSPC) {
			c.t.Fatal(err)
		}
	}
}

// TestFullToTheBrim has another program fill all disks twice, so that the ballast is used up, and
// then starts all nodes on full disks. Clients can still remove files.
func TestFullToTheBrim(t *testing.T) {
	long(t)
	c := newCluster(t, clusterOptions{disk: "size=200m"}).startAll()
	cl := c.mount("4.1", "/data")
	for i := range 10 {
		c.mustWrite(cl, fmt.Sprint("old", i), make([]byte, 1<<20))
	}
	c.awaitBallast()
	overwrite := func() {
		t.Helper()
		for i := range 10 {
			c.mustWrite(cl, fmt.Sprint("old", i), bytes.Repeat([]byte{1}, 1<<20))
		}
	}
	c.takeAll("stolen-1")
	overwrite()
	c.takeAll("stolen-2")
	for _, n := range c.nodes {
		_ = c.stop(n) // it reports the failed write
	}
	for _, n := range c.nodes {
		c.start(n)
	}
	for i := range 10 {
		if err := cl.Remove(c.context(), cl.Root(), fmt.Sprint("old", i)); err != nil {
			t.Fatalf("remove a file on a full disk: %v", err)
		}
	}
	c.allRun()
	for _, n := range c.nodes {
		give(t, n.dir)
	}
	await(t, testTimeout, func() bool { return c.write(cl, "new", make([]byte, 1<<20)) == nil }, func() string { return "there is no room again" })
	c.equal()
}

// TestDeleteOnFullDisk deletes a volume after another program has filled all disks, including the
// space of the ballast. The other volume then has space again.
func TestDeleteOnFullDisk(t *testing.T) {
	long(t)
	c := newCluster(t, clusterOptions{disk: "size=250m"}).startAll()
	second := c.spec()
	second.Name, second.Listen = "w", c.network+".101:2049"
	c.mustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: second}})
	cl := c.mount("4.1", "/data")
	other, err := nfsclient.Mount(c.context(), nfsclient.Config{Address: second.Listen, Export: "/data", Version: "4.1", IOBytes: 64 << 10})
	if err != nil {
		t.Fatal(err)
	}
	for i := range 10 {
		c.mustWrite(cl, fmt.Sprint("old", i), make([]byte, 1<<20))
		c.mustWrite(other, fmt.Sprint("old", i), make([]byte, 3<<20))
	}
	c.awaitBallast()
	c.takeAll("stolen-1")
	for i := range 10 {
		c.mustWrite(cl, fmt.Sprint("old", i), bytes.Repeat([]byte{1}, 1<<20))
	}
	c.takeAll("stolen-2")
	c.mustDo(cluster.Command{RemoveVolume: &cluster.RemoveVolume{Name: "w"}})
	await(t, testTimeout, func() bool { return c.write(cl, "new", make([]byte, 1<<20)) == nil }, func() string { return "there is no room" })
	c.allRun()
	c.equal()
}
