package node_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/internal/node"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/store"
	"holdfast/test/nodetest"
)

// filled creates a one-node cluster with a volume of about 40 MB. Node b is to receive a replica
// when it joins.
func filled(t *testing.T, size uint64) *testCluster {
	c := newCluster(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}}).startAll()
	cl := c.Mount("4.1", "/data")
	for _, name := range []string{"f", "g", "h", "i"} {
		c.MustWrite(cl, name, bytes.Repeat([]byte(name), 10<<20))
	}
	b := c.NewNode("b")
	b.Disk.Resize(size)
	c.Join(b, cluster.RoleData, "")
	c.Options.Roles = append(c.Options.Roles, cluster.RoleData)
	return c
}

// awaitNoSpace waits until the leader reports that node b is out of space.
func (c *testCluster) awaitNoSpace(what string) {
	c.T.Helper()
	var said []api.Alert
	nodetest.Await(c.T, func() bool {
		_, v, err := c.View(c.Nodes[0])
		said = c.Alerts(c.Nodes[0], "no-space")
		return err == nil && len(v.FaultTexts(api.FaultNoSpace)) == 1 && strings.Contains(v.FaultTexts(api.FaultNoSpace)[0], what) && len(said) == 1 && strings.Contains(said[0].Text, "node b has too little disk space for a copy")
	}, func() string { return fmt.Sprintf("status does not say that there is no room: %v", said) })
}

// TestNoSpace joins a node whose disk has no space for its replica. The copy must not start until
// there is space.
func TestNoSpace(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := filled(t, 60<<20)
		d := &c.Nodes[1].Disk
		c.awaitNoSpace("the volume's data (40 MiB), ")
		c.ExpectAlert(c.Nodes[0], "no-space")
		nodetest.Await(t, func() bool {
			s, err := c.Nodes[0].API().State(c.Context())
			return err == nil && slices.ContainsFunc(s.Events, func(e event.Event) bool {
				return e.Node == "b" && strings.Contains(e.Text, "not starting a copy on node b: ")
			})
		}, func() string { return "there is no event" })
		if _, v, err := c.View(c.Nodes[0]); err != nil || len(v.Replicas) != 1 || v.Changing {
			t.Errorf("the group has changed: %+v, %v", v.Replicas, err)
		}
		if got := nodetest.Usage(filepath.Join(c.Nodes[1].Dir, datadir.Volumes)); got > 20<<20 {
			t.Errorf("node b has %d bytes of it", got)
		}
		d.Resize(1 << 30)
		c.Equal()
		if _, v, err := c.View(c.Leader()); err != nil || len(v.FaultTexts(api.FaultNoSpace)) != 0 {
			t.Errorf("there is room now: %v, %v", v.FaultTexts(api.FaultNoSpace), err)
		}
	})
}

// TestNoLogSpace joins a node whose disk cannot even hold the volume's log.
func TestNoLogSpace(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := filled(t, 30<<20)
		d := &c.Nodes[1].Disk
		c.awaitNoSpace("30 MiB is free")
		var v api.VolumeStatus
		var err error
		nodetest.Await(t, func() bool { // the leader knows before node b has learned of the volume
			_, v, err = c.View(c.Nodes[1])
			return err == nil && v.Role == "none" && len(v.FaultTexts(api.FaultDamaged)) == 0 && len(v.FaultTexts(api.FaultNoSpace)) == 1 && strings.Contains(v.FaultTexts(api.FaultNoSpace)[0], "even an empty copy needs 34 MiB")
		}, func() string { return fmt.Sprintf("node b says %+v, %v", v, err) })
		d.Resize(1 << 30)
		c.Equal()
	})
}

// TestOutgrown fills a disk while a copy is being received. The node keeps what it has received,
// and waits. The copy succeeds once the disk is enlarged.
func TestOutgrown(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := filled(t, 200<<20)
		d := &c.Nodes[1].Disk
		d.ResizeWhen(15<<20, 65<<20)
		b := c.Nodes[1]
		c.Logged(b, "not enough disk space for this volume's copy")
		c.awaitNoSpace("node b: ")
		if used := nodetest.Usage(filepath.Join(b.Dir, datadir.Volumes)); used > 35<<20 {
			t.Errorf("node b has gone on to %d bytes", used)
		}
		w := c.Workload()
		c.Busy(w, 100)
		if _, _, err := c.View(b); err != nil {
			t.Fatalf("node b does not go on: %v", err)
		}
		d.Resize(1 << 30)
		c.InSync(2)
		c.Verify(w)
		c.Equal()
		c.MustStop(b)
		c.Start(b)
		c.Equal()
	})
}

// TestFullDisk starts a node whose disk is full. Its replica is opened once there is space.
func TestFullDisk(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}}).startAll()
		d := &c.Nodes[0].Disk
		d.Resize(1 << 30)
		a := c.Nodes[0]
		c.MustStop(a)
		d.Resize(1)
		c.Start(a)
		c.Logged(a, "the disk is full, 0 B is free")
		if _, v, err := c.View(a); err != nil || len(v.FaultTexts(api.FaultNoSpace)) != 1 || !strings.Contains(v.FaultTexts(api.FaultNoSpace)[0], "node a: ") {
			t.Errorf("node a says %+v, %v", v, err)
		}
		d.Resize(1 << 30)
		c.Equal()
	})
}

// TestSpaceAgain has a node find its disk nearly full while it leads, and find free space when it
// leads again. The earlier shortage must not cause any refusal.
func TestSpaceAgain(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{}).startAll()
		d := &c.Nodes[0].Disk
		d.Resize(1 << 30)
		a, b := c.Nodes[0], c.Nodes[1]
		c.InSync(3)
		c.Transfer(a)
		cl := c.Mount("4.1", "/data")
		full := func(n *nodetest.Node, want bool) {
			t.Helper()
			nodetest.Await(t, func() bool { _, v, err := c.View(n); return err == nil && v.Space.Full == want }, func() string {
				return fmt.Sprintf("node %s does not come to say that growth is refused: %v", n.Name, want)
			})
		}
		free, total, err := d.Space(a.Dir)
		if err != nil {
			t.Fatal(err)
		}
		d.Resize(total - free + 8<<20) // the reserve is 16 MiB
		full(a, true)
		if err := c.Write(cl, "f", make([]byte, 100<<10)); err == nil {
			t.Error("growth is not refused")
		}
		c.Transfer(b)
		full(b, true)
		for _, local := range []bool{false, true} { // also check the local view of node a
			if s, err := a.API().Status(c.Context(), local); err != nil || !s.Volumes[0].Space.Full || !slices.Equal(s.Volumes[0].Space.LowNodes, []string{"a"}) {
				t.Errorf("node a, whose disk is full, does not say so: %+v, %v", s.Volumes, err)
			}
		}
		d.Resize(1 << 30)
		full(b, false)
		c.Transfer(a)
		c.MustWrite(cl, "g", make([]byte, 100<<10))
	})
}

// TestOutgrownByLog nearly fills a disk while a replica is catching up from the log. The replica
// waits for more space, and the node continues.
func TestOutgrownByLog(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}, Tuning: node.Tuning{SegmentBytes: 1 << 20, RetainBytes: 1 << 30, RetainMaxBytes: 1 << 30}}).startAll()
		cl := c.Mount("4.1", "/data")
		c.MustWrite(cl, "f", bytes.Repeat([]byte("f"), 20<<20))
		b := c.NewNode("b")
		d := &b.Disk
		d.Resize(200 << 20)
		d.ResizeWhen(6<<20, 38<<20)
		c.Join(b, cluster.RoleData, "")
		c.Options.Roles = append(c.Options.Roles, cluster.RoleData)
		c.Logged(b, "which is waiting for more")
		c.awaitNoSpace("node b: ")
		nodetest.Await(t, func() bool {
			_, v, err := c.View(c.Nodes[0])
			return err == nil && len(v.Replicas) == 1
		}, func() string { return "the group waits for node b" })
		c.awaitNoSpace("the copy is waiting for more space")
		c.MustWrite(cl, "g", []byte("meanwhile"))
		d.Resize(1 << 30)
		c.Equal()
	})
}

// TestNoStore starts a node that cannot open a volume's store. The node continues and retries.
func TestNoStore(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}}).startAll()
		a := c.Nodes[0]
		c.MustStop(a)
		meta := filepath.Join(a.Dir, datadir.Volumes, "v-1", storeDir, "meta")
		if err := errors.Join(os.Rename(meta, meta+".away"), os.WriteFile(meta, nil, 0o600)); err != nil {
			t.Fatal(err)
		}
		c.Start(a)
		c.Logged(a, "failed to open this node's replica of a volume; retrying")
		if err := errors.Join(os.Remove(meta), os.Rename(meta+".away", meta)); err != nil {
			t.Fatal(err)
		}
		c.Equal()
	})
}

// TestWaitForLog writes to nearly full disks, so that requests wait for checkpoints. That is no
// reason for a failover, unless the leader's checkpoint hangs.
func TestWaitForLog(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		var slow, hung atomic.Value
		defer hung.Store("")
		tune := nodetest.SmallLogs
		tune.Store = func(dir string, st store.Store) store.Store {
			return unsyncedStore{st, func() bool {
				for waits := slow.Load() == dir; waits || hung.Load() == dir; waits = false {
					time.Sleep(3 * time.Second)
				}
				return false
			}}
		}
		c := newCluster(t, nodetest.Options{Tuning: tune}).startAll()
		c.InSync(3)
		leader := c.Leader()
		cl := c.Mount("3", "/data")
		for _, n := range c.Nodes {
			n.Disk.Resize(100 << 20)
		}
		time.Sleep(2 * time.Second)
		write := func() {
			for range 12 {
				c.MustWrite(cl, "f", bytes.Repeat([]byte("x"), 1<<20))
			}
		}
		for _, n := range []*nodetest.Node{leader, c.Other(leader)} {
			slow.Store(n.Dir)
			write()
			if c.Leader() != leader {
				t.Fatalf("slow checkpoints on node %s have moved the volume away from %s", n.Name, leader.Name)
			}
		}
		c.Logged(leader, "disk space")
		hung.Store(leader.Dir)
		write()
	})
}

// TestCopyToNamedDisk adds a copy that fits on the volume's disk, but not in the data directory.
func TestCopyToNamedDisk(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		tune := nodetest.SmallLogs
		tune.Space = func(dir string) (free, total uint64, err error) {
			if strings.HasSuffix(dir, "-fast") {
				return 1 << 40, 1 << 40, nil
			}
			return 30 << 20, 1 << 30, nil
		}
		c := newFastCluster(t, nodetest.Options{Tuning: tune}, "a", "b")
		c.InSync(2)
		late := c.Nodes[2]
		c.MustStop(late)
		addFastDisk(t, late)
		c.Start(late)
		c.InSync(3)
	})
}

// TestCreateOnFullDisk checks that the wait for a volume that cannot start ends with the reason.
func TestCreateOnFullDisk(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Roles: oneDataNode})
		c.Nodes[0].Disk.Resize(20 << 20)
		c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: c.Spec()}})
		_, err := c.Nodes[0].API().Volume(c.Context(), "v", api.VolumeOptions{Wait: true})
		wantRefusal(t, "waiting for the volume", err, "20 MiB is free")
	})
}

// TestMirrorOutgrowsDisk removes the file that the other side of a mirror has no room for.
func TestMirrorOutgrowsDisk(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		a := newSite(t, oneDataNode, nil)
		b := newSite(t, oneDataNode, a.Cluster)
		b.Nodes[0].Disk.Resize(82 << 20) // the reserve and an idle log may take 80 MiB
		onA := a.Mount("3", "/data")
		a.putSecret("b.pem", b.mirrorCertificate("a"))
		b.setOffsite(nil, []config.Mirror{{Export: "/data", Accept: "a"}})
		b.mustMirror(api.MirrorDemote)
		a.setOffsite(nil, []config.Mirror{{Export: "/data", To: []string{b.Nodes[0].Peer}, CertificateFile: "b.pem", Every: config.Duration(time.Hour)}})
		a.mustMirror(api.MirrorSync)
		a.MustWrite(onA, "large", bytes.Repeat([]byte("x"), 24<<20))
		refused := func() []string {
			time.Sleep(2 * time.Second)
			_, err := a.mirror(api.MirrorSync)
			wantRefusal(t, "sending too much", err, "is full")
			return a.snapshotNames()
		}
		if first, second := refused(), refused(); !slices.Equal(first, second) {
			t.Errorf("the transfer has started over in vain: %v, then %v", first, second)
		}
		a.Must(onA.Remove(a.Context(), onA.Root(), "large"))
		a.MustWrite(onA, "small", []byte("small"))
		var err error
		nodetest.Await(t, func() bool { // the other side frees the space in the background
			time.Sleep(5 * time.Second)
			_, err = a.mirror(api.MirrorSync)
			return err == nil
		}, func() string { return err.Error() })
		b.MustRead(b.Mount("3", "/data"), "small", []byte("small"))
	})
}
