package node

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/vfs"
)

// smallDisk simulates the disk of one node, ignoring unrelated files. The other nodes' disks are
// large.
type smallDisk struct {
	node string
	size atomic.Uint64
	// shrunk is the size to which the disk shrinks, once, when more than after bytes of a replica
	// have arrived. This simulates another program using the space.
	after, shrunk uint64
	full          atomic.Bool
}

func (d *smallDisk) space(data string) (free, total uint64, err error) {
	const large = 1 << 40
	if filepath.Base(data) != d.node {
		return large, large, nil
	}
	used := usage(filepath.Join(data, datadir.Volumes)) + usage(filepath.Join(data, datadir.Trash))
	if d.after > 0 && used > d.after && d.full.CompareAndSwap(false, true) {
		d.size.Store(d.shrunk)
	}
	size := d.size.Load()
	return size - min(size, used), size, nil
}

// usage returns the total size of the files in a directory, in bytes.
func usage(dir string) (n uint64) {
	_ = filepath.WalkDir(dir, func(_ string, e fs.DirEntry, err error) error {
		if err != nil {
			return nil // the file was removed in the meantime
		}
		if info, err := e.Info(); err == nil && info.Mode().IsRegular() {
			n += uint64(info.Sys().(*syscall.Stat_t).Blocks) * 512
		}
		return nil
	})
	return n
}

// filled creates a one-node cluster with a volume of about 40 MB. Node b is to receive a replica
// when it joins.
func filled(t *testing.T, d *smallDisk) *testCluster {
	c := newCluster(t, clusterOptions{roles: []cluster.Role{cluster.RoleData}, space: d.space}).startAll()
	cl := c.mount("4.1", "/data")
	for _, name := range []string{"f", "g", "h", "i"} {
		c.mustWrite(cl, name, bytes.Repeat([]byte(name), 10<<20))
	}
	c.join(c.newNode("b"), cluster.RoleData, "")
	c.options.roles = append(c.options.roles, cluster.RoleData)
	return c
}

// awaitNoSpace waits until the leader reports that node b is out of space.
func (c *testCluster) awaitNoSpace(what string) {
	c.t.Helper()
	var said []api.Alert
	await(c.t, testTimeout, func() bool {
		_, v, err := c.view(c.nodes[0])
		said = c.alerts(c.nodes[0], "no-space")
		return err == nil && len(v.NoSpace) == 1 && strings.Contains(v.NoSpace[0], what) && len(said) == 1 && strings.Contains(said[0].Text, "node b has too little disk space for a copy")
	}, func() string { return fmt.Sprintf("status does not say that there is no room: %v", said) })
}

// TestNoSpace joins a node whose disk has no space for its replica. The copy must not start until
// there is space.
func TestNoSpace(t *testing.T) {
	long(t)
	checkGoroutines(t)
	d := &smallDisk{node: "b"}
	d.size.Store(60 << 20)
	c := filled(t, d)
	c.awaitNoSpace("the volume's data (40 MiB), ")
	await(t, testTimeout, func() bool {
		s, err := c.nodes[0].api().State(c.context())
		return err == nil && slices.ContainsFunc(s.Events, func(e cluster.Event) bool {
			return e.Node == "b" && strings.Contains(e.Text, "not starting a copy on node b: ")
		})
	}, func() string { return "there is no event" })
	if _, v, err := c.view(c.nodes[0]); err != nil || len(v.Replicas) != 1 || v.Changing {
		t.Errorf("the group has changed: %+v, %v", v.Replicas, err)
	}
	if got := usage(filepath.Join(c.nodes[1].dir, datadir.Volumes)); got > 20<<20 {
		t.Errorf("node b has %d bytes of it", got)
	}
	d.size.Store(1 << 30)
	c.equal()
	if _, v, err := c.view(c.leader()); err != nil || len(v.NoSpace) != 0 {
		t.Errorf("there is room now: %v, %v", v.NoSpace, err)
	}
}

// TestNoLogSpace joins a node whose disk cannot even hold the volume's log.
func TestNoLogSpace(t *testing.T) {
	long(t)
	d := &smallDisk{node: "b"}
	d.size.Store(30 << 20)
	c := filled(t, d)
	c.awaitNoSpace("30 MiB is free")
	var v api.VolumeStatus
	var err error
	await(t, testTimeout, func() bool { // the leader knows before node b has learned of the volume
		_, v, err = c.view(c.nodes[1])
		return err == nil && v.Role == "none" && len(v.Problems) == 0 && len(v.NoSpace) == 1 && strings.Contains(v.NoSpace[0], "its log alone needs 34 MiB")
	}, func() string { return fmt.Sprintf("node b says %+v, %v", v, err) })
	d.size.Store(1 << 30)
	c.equal()
}

// TestOutgrown fills a disk while a copy is being received. The node keeps what it has received,
// and waits. The copy succeeds once the disk is enlarged.
func TestOutgrown(t *testing.T) {
	long(t)
	checkGoroutines(t)
	d := &smallDisk{node: "b", after: 15 << 20, shrunk: 65 << 20}
	d.size.Store(200 << 20)
	c := filled(t, d)
	b := c.nodes[1]
	c.logged(b, "not enough disk space for this volume's copy")
	c.awaitNoSpace("node b: ")
	if used := usage(filepath.Join(b.dir, datadir.Volumes)); used > 35<<20 {
		t.Errorf("node b has gone on to %d bytes", used)
	}
	w := c.workload()
	c.busy(w, 100)
	if _, _, err := c.view(b); err != nil {
		t.Fatalf("node b does not go on: %v", err)
	}
	d.size.Store(1 << 30)
	c.inSync(2)
	c.verify(w)
	c.equal()
	c.mustStop(b)
	c.start(b)
	c.equal()
}

// TestFreeSpace checks which files a node frees when it starts on a full disk, and that it reserves
// space for the next time.
func TestFreeSpace(t *testing.T) {
	dir := t.TempDir()
	free := uint64(1 << 30)
	var mu sync.Mutex
	log := slog.New(slog.DiscardHandler)
	d := (&Node{log: log}).newDisk("", dir)
	d.space.MeasureSpace = func(string) (uint64, uint64, error) { mu.Lock(); defer mu.Unlock(); return free, 2 << 30, nil }
	if err := d.space.KeepBallast(); err != nil {
		t.Fatal(err)
	}
	if got := usage(dir); got < 16<<20 {
		t.Fatalf("the ballast takes %d bytes", got)
	}
	// Create one partially received replica and one complete replica.
	for name, m := range map[string]durable.Meta{
		"part-1":  {Conf: durable.ConfState{Voters: []uint64{1}}, Installing: &durable.SnapshotMeta{Index: 7, Term: 1}},
		"whole-2": {Conf: durable.ConfState{Voters: []uint64{1}}},
	} {
		v := filepath.Join(dir, datadir.Volumes, name)
		if err := os.MkdirAll(filepath.Join(v, storeDir), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(v, receivingFile), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := (durable.MetaFile{FS: vfs.OS(), Name: filepath.Join(v, replicaFile)}).Save(&m); err != nil {
			t.Fatal(err)
		}
	}
	left := func() (names []string) {
		for _, name := range []string{"ballast", "volumes/part-1/store", "volumes/part-1/receiving", "volumes/whole-2/store", "volumes/whole-2/receiving"} {
			if _, err := os.Lstat(filepath.Join(dir, name)); err == nil {
				names = append(names, name)
			}
		}
		return names
	}
	if err := d.freeSpace(); err != nil || len(left()) != 5 {
		t.Fatalf("with space enough, %v is left, %v", left(), err)
	}
	free = 1 << 20
	if err := d.freeSpace(); err != nil || !slices.Equal(left(), []string{"volumes/whole-2/store"}) {
		t.Errorf("without, %v is left, %v", left(), err)
	}
	if err := d.space.KeepBallast(); err != nil || len(left()) != 1 {
		t.Errorf("the ballast is made again on a full disk: %v, %v", left(), err)
	}
	have, err := d.space.Usage()
	if err != nil || !have.Below(0) {
		t.Errorf("growth is not refused without the ballast: %+v, %v", have, err)
	}
	free = 1 << 30
	if err := d.space.KeepBallast(); err != nil || len(left()) != 2 {
		t.Errorf("with space enough again, %v is left, %v", left(), err)
	}
	if have, err := d.space.Usage(); err != nil || have.Below(0) {
		t.Errorf("growth is refused although the ballast is back: %+v, %v", have, err)
	}
	d.space.MeasureInodes = func(string) (free, total uint64) { return 10, 1000 }
	if err := d.freeSpace(); err != nil || len(left()) != 1 {
		t.Errorf("without inodes, %v is left, %v", left(), err)
	}
}

// TestFullDisk starts a node whose disk is full. Its replica is opened once there is space.
func TestFullDisk(t *testing.T) {
	checkGoroutines(t)
	d := &smallDisk{node: "a"}
	d.size.Store(1 << 30)
	c := newCluster(t, clusterOptions{roles: []cluster.Role{cluster.RoleData}, space: d.space}).startAll()
	a := c.nodes[0]
	c.mustStop(a)
	d.size.Store(1)
	c.start(a)
	c.logged(a, "the disk is full, 0 B is free")
	if _, v, err := c.view(a); err != nil || len(v.NoSpace) != 1 || !strings.Contains(v.NoSpace[0], "node a: ") {
		t.Errorf("node a says %+v, %v", v, err)
	}
	d.size.Store(1 << 30)
	c.equal()
}

// TestSpaceAgain has a node find its disk nearly full while it leads, and find free space when it
// leads again. The earlier shortage must not cause any refusal.
func TestSpaceAgain(t *testing.T) {
	checkGoroutines(t)
	d := &smallDisk{node: "a"}
	d.size.Store(1 << 30)
	c := newCluster(t, clusterOptions{space: d.space}).startAll()
	a, b := c.nodes[0], c.nodes[1]
	c.inSync(3)
	c.transfer(a)
	cl := c.mount("4.1", "/data")
	full := func(n *testNode, want bool) {
		t.Helper()
		await(t, testTimeout, func() bool { _, v, err := c.view(n); return err == nil && v.Space.Full == want }, func() string {
			return fmt.Sprintf("node %s does not come to say that growth is refused: %v", n.name, want)
		})
	}
	free, total, err := d.space(a.dir)
	if err != nil {
		t.Fatal(err)
	}
	d.size.Store(total - free + 8<<20) // the reserve is 16 MiB
	full(a, true)
	if err := c.write(cl, "f", make([]byte, 100<<10)); err == nil {
		t.Error("growth is not refused")
	}
	c.transfer(b)
	full(b, true)
	for _, local := range []bool{false, true} { // also check the local view of node a
		if s, err := a.api().Status(c.context(), local); err != nil || !s.Volumes[0].Space.Full || !slices.Equal(s.Volumes[0].Space.LowNodes, []string{"a"}) {
			t.Errorf("node a, whose disk is full, does not say so: %+v, %v", s.Volumes, err)
		}
	}
	d.size.Store(1 << 30)
	full(b, false)
	c.transfer(a)
	c.mustWrite(cl, "g", make([]byte, 100<<10))
}

// TestOutgrownByLog nearly fills a disk while a replica is catching up from the log. The replica
// waits for more space, and the node continues.
func TestOutgrownByLog(t *testing.T) {
	long(t)
	checkGoroutines(t)
	d := &smallDisk{node: "b", after: 6 << 20, shrunk: 38 << 20}
	d.size.Store(200 << 20)
	c := newCluster(t, clusterOptions{roles: []cluster.Role{cluster.RoleData}, space: d.space, tuning: tuning{segmentBytes: 1 << 20, retainBytes: 1 << 30, retainMaxBytes: 1 << 30}}).startAll()
	cl := c.mount("4.1", "/data")
	c.mustWrite(cl, "f", bytes.Repeat([]byte("f"), 20<<20))
	b := c.newNode("b")
	c.join(b, cluster.RoleData, "")
	c.options.roles = append(c.options.roles, cluster.RoleData)
	c.logged(b, "which is waiting for more")
	c.awaitNoSpace("node b: ")
	await(t, testTimeout, func() bool {
		_, v, err := c.view(c.nodes[0])
		return err == nil && len(v.Replicas) == 1
	}, func() string { return "the group waits for node b" })
	c.awaitNoSpace("the copy is waiting for more space")
	c.mustWrite(cl, "g", []byte("meanwhile"))
	d.size.Store(1 << 30)
	c.equal()
}

// TestNoStore starts a node that cannot open a volume's store. The node continues and retries.
func TestNoStore(t *testing.T) {
	checkGoroutines(t)
	c := newCluster(t, clusterOptions{roles: []cluster.Role{cluster.RoleData}}).startAll()
	a := c.nodes[0]
	c.mustStop(a)
	meta := filepath.Join(a.dir, datadir.Volumes, "v-1", storeDir, "meta")
	if err := errors.Join(os.Rename(meta, meta+".away"), os.WriteFile(meta, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	c.start(a)
	c.logged(a, "failed to open this node's replica of a volume; retrying")
	if err := errors.Join(os.Remove(meta), os.Rename(meta+".away", meta)); err != nil {
		t.Fatal(err)
	}
	c.equal()
}
