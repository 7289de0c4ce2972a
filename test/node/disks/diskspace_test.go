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

// filled creates a one-node cluster with a volume of about 40 MB. Node b is to receive a
// replica when it joins.
func filled(t *testing.T, diskSize uint64) *nodetest.Cluster {
	c := nodetest.NewWithVolume(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}})
	client := c.Mount("4.1", "/data")
	for _, name := range []string{"f", "g", "h", "i"} {
		c.MustWrite(client, name, bytes.Repeat([]byte(name), 10<<20))
	}

	nodeB := c.NewNode("b")
	nodeB.Disk.Resize(diskSize)
	c.Join(nodeB, cluster.RoleData, "")
	c.Options.Roles = append(c.Options.Roles, cluster.RoleData)
	return c
}

// awaitNoSpace waits until the leader reports that node b is out of space.
func awaitNoSpace(c *nodetest.Cluster, what string) {
	c.T.Helper()
	var alerts []api.Alert
	nodetest.Await(c.T, func() bool {
		_, v, err := c.View(c.Nodes[0])
		alerts = c.Alerts(c.Nodes[0], "no-space")
		alerted := len(alerts) == 1 && strings.Contains(alerts[0].Text, "node b has too little disk space for a copy")
		return err == nil && reportsNoSpace(&v, what) && alerted
	}, func() string { return fmt.Sprintf("the alerts are %v, want node b out of space with %q", alerts, what) })
}

// reportsNoSpace reports whether a volume has exactly one fault about space, which contains text.
func reportsNoSpace(volume *api.VolumeStatus, text string) bool {
	faults := volume.FaultTexts(api.FaultNoSpace)
	return len(faults) == 1 && strings.Contains(faults[0], text)
}

// TestNoSpace joins a node whose disk has no space for its replica. The copy must not start until
// there is space.
func TestNoSpace(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := filled(t, 60<<20)
		disk := &c.Nodes[1].Disk

		awaitNoSpace(c, "the volume's data (40 MiB), ")
		c.ExpectAlert(c.Nodes[0], "no-space")
		nodetest.Await(t, func() bool {
			s, err := c.Nodes[0].API().State(c.Context())
			return err == nil && slices.ContainsFunc(s.Events, func(e event.Event) bool {
				return e.Node == "b" && strings.Contains(e.Text, "not starting a copy on node b: ")
			})
		}, func() string { return "no event says that the copy on node b is not started" })

		if _, v, err := c.View(c.Nodes[0]); err != nil || len(v.Replicas) != 1 || v.Changing {
			t.Errorf("got replicas %+v, changing %t, %v, want one replica and no change", v.Replicas, v.Changing, err)
		}
		if got := nodetest.Usage(filepath.Join(c.Nodes[1].Dir, datadir.Volumes)); got > 20<<20 {
			t.Errorf("node b has %d bytes of the volume, want at most 20 MiB", got)
		}

		disk.Resize(1 << 30)
		c.ExpectEqualReplicas()
		if _, v, err := c.View(c.Leader()); err != nil || len(v.FaultTexts(api.FaultNoSpace)) != 0 {
			t.Errorf("faults with the enlarged disk: got %v, %v, want none", v.FaultTexts(api.FaultNoSpace), err)
		}
	})
}

// TestNoLogSpace joins a node whose disk cannot even hold the volume's log.
func TestNoLogSpace(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := filled(t, 30<<20)
		disk := &c.Nodes[1].Disk
		awaitNoSpace(c, "30 MiB is free")

		var v api.VolumeStatus
		var err error
		nodetest.Await(t, func() bool { // the leader knows before node b has learned of the volume
			_, v, err = c.View(c.Nodes[1])
			if err != nil || v.Role != "none" {
				return false
			}
			damaged := len(v.FaultTexts(api.FaultDamaged)) > 0
			return !damaged && reportsNoSpace(&v, "even an empty copy needs 34 MiB")
		}, func() string {
			return fmt.Sprintf("node b says %+v, %v, want no role, no damage and a need for 34 MiB", v, err)
		})

		disk.Resize(1 << 30)
		c.ExpectEqualReplicas()
	})
}

// TestNoSpaceNoLongerNeeded takes a volume away from a node that could never create its copy.
func TestNoSpaceNoLongerNeeded(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := filled(t, 30<<20)
		nodeB := c.Nodes[1]
		c.AwaitLogged(nodeB, "even an empty copy needs")

		c.ChangeVolume(func(spec *config.VolumeSpec) { spec.Copies = 1 })
		c.AwaitStatus(nodeB, func(s *api.Status) bool {
			volume := s.Volume("v")
			return volume != nil && len(volume.FaultTexts(api.FaultNoSpace)) == 0
		})
	})
}

// TestOutgrown fills a disk while a copy is being received. The node keeps what it has received,
// and waits. The copy succeeds once the disk is enlarged.
func TestOutgrown(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := filled(t, 200<<20)
		disk := &c.Nodes[1].Disk
		disk.ResizeWhen(15<<20, 65<<20)
		nodeB := c.Nodes[1]
		c.AwaitLogged(nodeB, "not enough disk space for this volume's copy")
		awaitNoSpace(c, "node b: ")
		if used := nodetest.Usage(filepath.Join(nodeB.Dir, datadir.Volumes)); used > 35<<20 {
			t.Errorf("node b has %d bytes of the volume, want at most 35 MiB", used)
		}

		workload := c.Workload()
		c.AwaitOps(workload, 100)
		if _, _, err := c.View(nodeB); err != nil {
			t.Fatalf("node b does not go on: %v", err)
		}

		disk.Resize(1 << 30)
		c.AwaitInSync(2)
		c.Verify(workload)
		c.ExpectEqualReplicas()

		c.MustStop(nodeB)
		c.Start(nodeB)
		c.ExpectEqualReplicas()
	})
}

// TestFullDisk starts a node whose disk is full, and has no ballast. Its replica is opened once
// there is space.
func TestFullDisk(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}})
		disk := &c.Nodes[0].Disk
		disk.Resize(1 << 30)
		nodeA := c.Nodes[0]

		c.MustStop(nodeA)
		c.Must(os.RemoveAll(filepath.Join(nodeA.Dir, "ballast")))
		disk.Resize(1)
		c.Start(nodeA)
		c.AwaitLogged(nodeA, "the disk is full, 0 B is free")
		if _, v, err := c.View(nodeA); err != nil || !reportsNoSpace(&v, "node a: ") {
			t.Errorf("node a says %+v, %v, want one fault about its space", v, err)
		}

		disk.Resize(1 << 30)
		c.ExpectEqualReplicas()
	})
}

// TestSpaceAgain has a node find its disk nearly full while it leads, and find free space when it
// leads again. The earlier shortage must not cause any refusal.
func TestSpaceAgain(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		disk := &c.Nodes[0].Disk
		disk.Resize(1 << 30)
		nodeA, nodeB := c.Nodes[0], c.Nodes[1]
		c.AwaitInSync(3)
		c.Transfer(nodeA)
		client := c.Mount("4.1", "/data")
		awaitFull := func(n *nodetest.Node, want bool) {
			t.Helper()
			nodetest.Await(t, func() bool {
				_, v, err := c.View(n)
				return err == nil && v.Space.Full == want
			}, func() string {
				return fmt.Sprintf("node %s does not report Space.Full = %t", n.Name, want)
			})
		}

		free, total, err := disk.Space(nodeA.Dir)
		if err != nil {
			t.Fatal(err)
		}
		disk.Resize(total - free + 8<<20) // the reserve is 16 MiB
		awaitFull(nodeA, true)
		if err := c.Write(client, "f", make([]byte, 100<<10)); err == nil {
			t.Error("a write to the full volume succeeded, want an error")
		}

		c.Transfer(nodeB)
		awaitFull(nodeB, true)
		for _, local := range []bool{false, true} { // also check the local view of node a
			status, err := nodeA.API().Status(c.Context(), local)
			if err != nil || !status.Volumes[0].Space.Full ||
				!slices.Equal(status.Volumes[0].Space.LowNodes, []string{"a"}) {
				t.Errorf("node a says %+v, %v, want the volume full and only node a low on space", status.Volumes, err)
			}
		}

		disk.Resize(1 << 30)
		awaitFull(nodeB, false)
		c.Transfer(nodeA)
		c.MustWrite(client, "g", make([]byte, 100<<10))
	})
}

// TestOutgrownByLog nearly fills a disk while a replica is catching up from the log. The replica
// waits for more space, and the node continues.
func TestOutgrownByLog(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		tuning := node.Tuning{SegmentBytes: 1 << 20, RetainBytes: 1 << 30, RetainMaxBytes: 1 << 30}
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.OneDataNode, Tuning: tuning})
		client := c.Mount("4.1", "/data")
		c.MustWrite(client, "f", bytes.Repeat([]byte("f"), 20<<20))

		nodeB := c.NewNode("b")
		disk := &nodeB.Disk
		disk.Resize(200 << 20)
		disk.ResizeWhen(6<<20, 38<<20)
		c.Join(nodeB, cluster.RoleData, "")
		c.Options.Roles = append(c.Options.Roles, cluster.RoleData)

		c.AwaitLogged(nodeB, "which is waiting for more")
		awaitNoSpace(c, "node b: ")
		nodetest.Await(t, func() bool {
			_, v, err := c.View(c.Nodes[0])
			return err == nil && len(v.Replicas) == 1
		}, func() string { return "the group waits for node b" })
		awaitNoSpace(c, "the copy is waiting for more space")
		c.MustWrite(client, "g", []byte("meanwhile"))

		disk.Resize(1 << 30)
		c.ExpectEqualReplicas()
	})
}

// TestNoStore starts a node that cannot open a volume's store. The node continues and retries.
func TestNoStore(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}})
		nodeA := c.Nodes[0]
		c.MustStop(nodeA)

		meta := filepath.Join(nodeA.Dir, datadir.Volumes, "v-1", nodetest.StoreDir, "meta")
		c.Must(os.Rename(meta, meta+".away"))
		c.Must(os.WriteFile(meta, nil, 0o600))
		c.Start(nodeA)
		c.AwaitLogged(nodeA, "failed to open this node's replica of a volume; retrying")

		c.Must(os.Remove(meta))
		c.Must(os.Rename(meta+".away", meta))
		c.ExpectEqualReplicas()
	})
}

// TestWaitForLog writes to nearly full disks, so that requests wait for checkpoints. That is no
// reason for a failover, unless the leader's checkpoint hangs.
func TestWaitForLog(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		var slow, hung atomic.Value
		defer hung.Store("")
		tune := nodetest.SmallLogs
		tune.Store = func(dir, _ string, st store.Store) store.Store {
			return unsyncedStore{st, func() bool {
				if slow.Load() == dir {
					time.Sleep(3 * time.Second)
				}
				for hung.Load() == dir {
					time.Sleep(3 * time.Second)
				}
				return false
			}}
		}

		c := nodetest.NewWithVolume(t, nodetest.Options{Tuning: tune})
		c.AwaitInSync(3)
		leader := c.Leader()
		client := c.Mount("3", "/data")
		for _, n := range c.Nodes {
			n.Disk.Resize(100 << 20)
		}
		time.Sleep(2 * time.Second)

		write := func() {
			for range 12 {
				c.MustWrite(client, "f", bytes.Repeat([]byte("x"), 1<<20))
			}
		}
		for _, n := range []*nodetest.Node{leader, c.Other(leader)} {
			slow.Store(n.Dir)
			write()
			if c.Leader() != leader {
				t.Fatalf("slow checkpoints on node %s have moved the volume away from %s", n.Name, leader.Name)
			}
		}
		c.AwaitLogged(leader, "disk space")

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
		c.AwaitInSync(2)

		late := c.Nodes[2]
		c.MustStop(late)
		addFastDisk(t, late)
		c.Start(late)
		c.AwaitInSync(3)
	})
}

// TestCreateOnFullDisk checks that the wait for a volume that cannot start ends with the reason.
func TestCreateOnFullDisk(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{Roles: nodetest.OneDataNode})
		c.Nodes[0].Disk.Resize(20 << 20)
		c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: c.Spec()}})
		_, err := c.Nodes[0].API().Volume(c.Context(), "v", api.VolumeOptions{Wait: true})
		nodetest.WantRefusal(t, "waiting for the volume", err, "20 MiB is free")
	})
}

// TestMirrorOutgrowsDisk removes the file that the other side of a mirror has no room for.
func TestMirrorOutgrowsDisk(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		sender := nodetest.NewSite(t, nodetest.OneDataNode, nil)
		receiver := nodetest.NewSite(t, nodetest.OneDataNode, sender)
		receiver.Nodes[0].Disk.Resize(82 << 20) // the reserve and an idle log may take 80 MiB
		client := sender.Mount("3", "/data")

		sender.PutSecret("b.pem", receiver.MirrorCertificate("a"))
		receiver.SetOffsite(nil, []config.Mirror{{Export: "/data", Accept: "a"}})
		receiver.MustMirror(api.MirrorDemote)
		sender.SetOffsite(nil, []config.Mirror{
			{
				Export:          "/data",
				To:              []string{receiver.Nodes[0].Peer},
				CertificateFile: "b.pem",
				Every:           config.Duration(time.Hour),
			},
		})
		sender.MustMirror(api.MirrorSync)

		sender.MustWrite(client, "large", bytes.Repeat([]byte("x"), 24<<20))
		refused := func() []string {
			time.Sleep(2 * time.Second)
			_, err := sender.Mirror(api.MirrorSync)
			nodetest.WantRefusal(t, "sending too much", err, "is full")
			return sender.SnapshotNames()
		}
		first := refused()
		second := refused()
		if !slices.Equal(first, second) {
			t.Errorf("the transfer has started over: got the snapshots %v, want still %v", second, first)
		}

		sender.Must(client.Remove(sender.Context(), client.Root(), "large"))
		sender.MustWrite(client, "small", []byte("small"))
		var err error
		nodetest.Await(t, func() bool { // the other side frees the space in the background
			time.Sleep(5 * time.Second)
			_, err = sender.Mirror(api.MirrorSync)
			return err == nil
		}, func() string { return err.Error() })
		receiver.MustRead(receiver.Mount("3", "/data"), "small", []byte("small"))
	})
}
