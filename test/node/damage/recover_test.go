package damage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/test/nodetest"
)

// TestRecoverAfterRest checks that the last copy still knows how recent it is after it has been
// idle for long enough to drop its whole log.
func TestRecoverAfterRest(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		// An idle copy drops only a log that has grown beyond its smallest size.
		tuning := nodetest.SmallLogs
		tuning.RetainBytes = 16 << 20
		tuning.RetainMaxBytes = 16 << 20
		c := nodetest.NewWithVolume(t, nodetest.Options{Tuning: tuning})

		// A leader would append entries after the power cut, which would stay in its log.
		c.AwaitInSync(3)
		last := c.Nodes[0]
		if last == c.Leader() {
			c.Transfer(c.Nodes[1])
		}

		client := c.Mount("3", "/data")
		earliest := time.Now()
		c.MustWrite(client, "f", slices.Repeat([]byte("data"), 2<<20))
		c.AwaitInSync(3)

		awaitRaft := func(want string, reached func(*api.RaftStatus) bool) {
			nodetest.Await(t, func() bool {
				_, v, err := c.View(last)
				return err == nil && reached(&v.Raft)
			}, func() string { return "the last copy has not " + want })
		}
		awaitRaft("applied its whole log", func(raft *api.RaftStatus) bool { return raft.Applied == raft.Last })
		c.PowerOff(c.Nodes[1:]...)
		latest := time.Now()
		awaitRaft("dropped its whole log", func(raft *api.RaftStatus) bool { return raft.First > raft.Last })

		plan := c.MustRecover(last, api.RecoverRequest{})
		if len(plan.Volumes) != 1 {
			t.Fatalf("the plan is %+v, want one volume", plan)
		}
		_, backup := c.BackUpCopy(last, "v", api.CopyBackupRequest{AsIs: true})

		for name, until := range map[string]time.Time{"plan": plan.Volumes[0].Until, "backup": backup.Time} {
			if until.Before(earliest) || until.After(latest.Add(time.Millisecond)) {
				t.Errorf("the %s is complete up to %v, want a time from %v to %v", name, until, earliest, latest)
			}
		}
	})
}

// TestRecoverAlone permanently loses two of three nodes. The third backs up its data and continues
// alone, and so do its clients. The lost nodes cannot rejoin.
func TestRecoverAlone(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		client := c.Mount("3", "/data")
		before := time.Now()
		c.MustWrite(client, "f", []byte("acknowledged"))
		c.AwaitInSync(3)

		if plan := c.MustRecover(c.Nodes[1], api.RecoverRequest{Do: true}); !plan.Empty() {
			t.Errorf("the plan for a healthy cluster is %+v, want an empty one", plan)
		}

		last, lost := c.Nodes[0], c.Nodes[1:]
		c.MustStop(lost...)

		// The backup may not be the newest state, and is marked accordingly.
		earliest := before.Add(-time.Second)
		_, backup := c.BackUpCopy(last, "v", api.CopyBackupRequest{AsIs: true})
		if !backup.AsIs || backup.Time.Before(earliest) {
			t.Errorf("a backup of the last copy: got %+v, want AsIs and a time from %v on", backup, earliest)
		}

		plan := c.MustRecover(last, api.RecoverRequest{})
		rightNodes := plan.Survivor == last.Name && strings.Join(plan.Abandoned, " ") == "b c"
		nothingElse := len(plan.Up)+len(plan.Lost)+len(plan.Objections) == 0
		recent := len(plan.Volumes) == 1 && !plan.Volumes[0].Until.Before(earliest)
		if !rightNodes || !nothingElse || !recent {
			t.Errorf("the plan is %+v, want only that node a abandons b and c, with one volume from %v or later",
				plan, earliest)
		}
		if _, v, err := c.View(last); err != nil || v.Serving {
			t.Fatalf("the volume after a dry run: got %+v, %v, want it not served", v, err)
		}

		c.MustRecover(last, api.RecoverRequest{Do: true})
		c.Nodes = c.Nodes[:1]
		c.MustRead(client, "f", []byte("acknowledged"))
		c.MustWrite(client, "g", []byte("afterwards"))

		state, err := last.API().State(c.Context())
		if err != nil || len(state.Nodes) != 1 || state.Volumes[0].ID == plan.Volumes[0].Group {
			t.Errorf("the state is %+v, %v, want one node and the volume in a new group", state, err)
		}

		c.Start(lost[0])
		nodetest.Await(t, func() bool {
			status, err := lost[0].API().Status(c.Context(), false)
			return err == nil &&
				strings.Contains(strings.Join(status.Warnings(), "\n"), "rejects this node's certificate")
		}, func() string { return "a lost node that comes back is not told" })
		nodetest.Await(t, func() bool {
			status, err := last.API().Status(c.Context(), false)
			const returned = "node b, which was removed by `holdfast recover`, is running again"
			return err == nil && strings.Contains(strings.Join(status.Warnings(), "\n"), returned)
		}, func() string { return "the return of a lost node is not reported" })
		c.MustStop(lost[0])

		// The disk of a lost node can be read on another node.
		if err := os.MkdirAll(filepath.Join(last.Dir, datadir.Kept), 0o700); err != nil {
			t.Fatal(err)
		}
		nodetest.MustCopyDir(t, nodetest.VolumeDir(t, lost[1]), filepath.Join(last.Dir, datadir.Kept, "found-1"))
		where, _ := c.BackUpCopy(last, "found", api.CopyBackupRequest{Kept: "found-1"})
		_, err = last.API().RestoreBackup(c.Context(), "v", api.BackupRestoreRequest{
			BackupSource: api.BackupSource{Repository: where},
			Path:         "/data/f",
			To:           "/data/found",
		})
		c.Must(err)
		c.MustRead(client, "found", []byte("acknowledged"))

		// Grow the cluster again.
		c.Join(c.NewNode("d"), cluster.RoleData, "")
		c.Options.Roles = []cluster.Role{cluster.RoleData, cluster.RoleData}
		c.ExpectEqualReplicas()
		c.MustRead(client, "g", []byte("afterwards"))
		c.MustStop(last)
		c.Start(last)
		c.MustRead(client, "g", []byte("afterwards"))

		// Nodes that joined later do not count the abandoned nodes, so two of three are enough.
		c.Join(c.NewNode("e"), cluster.RoleData, "")
		c.AwaitInSync(3)
		c.MustStop(last)
		c.Nodes = c.Nodes[1:]
		c.MustDo(cluster.Command{SetNode: &cluster.SetNode{Name: c.Nodes[0].Name, Zone: new("rack")}})
		c.MustRead(client, "g", []byte("afterwards"))
	})
}

// TestRecoverVolume loses one of a volume's two replica nodes while the cluster keeps running. The
// volume continues with the other replica and gets a new second replica. Because the two were
// always identical, clients notice only the pause and keep their locks. The lost node sets its old
// replica aside when it comes back.
func TestRecoverVolume(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{Extra: "    copies: 2\n"})
		c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: c.Spec()}})
		c.AwaitInSync(2)
		client := c.Mount("4.1", "/data").(*nfsclient.V4)
		c.MustWrite(client, "f", []byte("acknowledged"))
		held, err := client.OpenFile(c.Context(), client.Root(), "f", nfsclient.OpenOptions{})
		c.Must(err)
		c.Must(held.Lock(c.Context(), "p", nfsclient.WriteLock, 0, 10))
		c.AwaitInSync(2)

		var holders []*nodetest.Node
		var third *nodetest.Node
		for _, n := range c.Nodes {
			if _, v, err := c.View(n); err == nil && v.Role != "none" {
				holders = append(holders, n)
			} else {
				third = n
			}
		}
		lost, last := holders[0], holders[1]

		c.MustStop(lost)
		plan := c.MustRecover(third, api.RecoverRequest{Do: true})
		completeOnLast := len(plan.Volumes) == 1 && plan.Volumes[0].Node == last.Name && plan.Volumes[0].Complete
		if plan.Survivor != "" || !completeOnLast {
			t.Errorf("the plan is %+v, want no survivor and one complete volume on node %s", plan, last.Name)
		}

		c.AwaitInSync(2)
		c.MustRead(client, "f", []byte("acknowledged"))
		if err := held.Unlock(c.Context(), "p", 0, 10); err != nil {
			t.Errorf("releasing a lock from before the recovery: %v", err)
		}
		if _, v, err := c.View(third); err != nil || v.Role == "none" {
			t.Errorf("the third node says %+v, %v, want it to have a copy", v, err)
		}

		c.Start(lost)
		nodetest.Await(t, func() bool {
			kept, err := filepath.Glob(filepath.Join(lost.Dir, datadir.Kept, "v-1.*", nodetest.StoreDir))
			return err == nil && len(kept) == 1
		}, func() string { return "the copy of the node that comes back is not kept" })
		c.MustRead(client, "f", []byte("acknowledged"))

		dirs, err := filepath.Glob(filepath.Join(lost.Dir, datadir.Kept, "v-1.*"))
		if err != nil || len(dirs) != 1 {
			t.Fatalf("kept copies: got %v, %v, want one", dirs, err)
		}
		for range 2 { // repeat, as an administrator would after losing the backup
			_, backup := c.BackUpCopy(lost, "v", api.CopyBackupRequest{Kept: dirs[0]})
			if !backup.AsIs || backup.Files < 2 {
				t.Errorf("a backup of the kept copy: got %+v, want AsIs and at least 2 files", backup)
			}
		}
	})
}

// TestRecoverOnFullDisk recovers a volume on a node that has no space to start it. The volume must
// start once there is space.
func TestRecoverOnFullDisk(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		client := c.Mount("3", "/data")
		c.MustWrite(client, "f", []byte("acknowledged"))
		c.AwaitInSync(3)

		last := c.Nodes[0]
		c.Kill(c.Nodes[1:]...)
		c.Nodes = c.Nodes[:1]
		c.MustRecover(last, api.RecoverRequest{})

		last.Disk.Resize(1)
		c.MustRecover(last, api.RecoverRequest{Do: true})
		time.Sleep(5 * time.Second) // for the election, and several attempts to start the volume
		c.AwaitLogged(last, "failed to open this node's replica")

		last.Disk.Resize(1 << 40)
		c.MustRead(client, "f", []byte("acknowledged"))
	})
}

// TestRecoverOlderCopy loses the replica that continued alone with the witness. The other, older
// replica can continue if an administrator decides so. Its node is also missing the newest entries
// of the cluster's Raft group, so it abandons the witness too.
func TestRecoverOlderCopy(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.TwoAndWitness})
		client := c.Mount("3", "/data")
		c.MustWrite(client, "f", []byte("on both"))
		c.AwaitInSync(3)

		newest, older := c.Nodes[0], c.Nodes[1]
		c.MustStop(older)
		c.MustWrite(client, "g", []byte("on one"))
		c.MustDo(cluster.Command{SetNode: &cluster.SetNode{Name: newest.Name, Zone: new("rack")}})
		c.MustStop(newest)
		c.Start(older)

		plan := c.MustRecover(older, api.RecoverRequest{Do: true})
		if plan.Survivor != older.Name || len(plan.Volumes) != 1 || plan.Volumes[0].Node != older.Name {
			t.Errorf("the plan is %+v, want node %s to survive with the only volume", plan, older.Name)
		}
		c.MustRead(client, "f", []byte("on both"))
		c.MustWrite(client, "h", []byte("afterwards"))
	})
}

// TestRecoverWithoutNewest loses the most recently acknowledged writes along with the nodes that
// had them. Clients have seen those writes, and must not treat the recovered volume as their
// continuation.
func TestRecoverWithoutNewest(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		client := c.Mount("3", "/data")
		c.MustWrite(client, "log", []byte("everywhere"))
		dir, err := client.Mkdir(c.Context(), client.Root(), "directory", 0o755)
		if err != nil {
			t.Fatal(err)
		}
		c.AwaitInSync(3)

		last, lost := c.Nodes[0], c.Nodes[1:]
		c.MustStop(last)
		log, err := client.Open(c.Context(), client.Root(), "log", nfsclient.OpenOptions{Read: true, Write: true})
		if err != nil {
			t.Fatal(err)
		}
		if err := log.Write(c.Context(), []byte(", then elsewhere"), 10); err != nil {
			t.Fatal(err)
		}
		for i := range 20 {
			c.MustWrite(client, fmt.Sprint("lost", i), nil)
		}
		seen := changeOfRoot(c)
		c.MustStop(lost...)

		c.Start(last)
		c.MustRecover(last, api.RecoverRequest{Do: true})
		c.Nodes = c.Nodes[:1]
		c.MustRead(client, "log", []byte("everywhere"))
		if now := changeOfRoot(c); now <= seen {
			t.Errorf("the change attribute of the root is %d, want more than the %d before the loss", now, seen)
		}
		if err := log.Write(c.Context(), []byte("."), 26); !errors.Is(err, nfsstatus.ErrStale) {
			t.Errorf("appending behind a lost write: got %v, want ErrStale", err)
		}
		if _, err := client.Mkdir(c.Context(), dir, "new", 0o755); err != nil {
			t.Errorf("MKDIR with a handle from before the loss: %v", err)
		}
	})
}

// changeOfRoot returns the change attribute of the export's root as a newly mounted client sees it.
func changeOfRoot(c *nodetest.Cluster) uint64 {
	c.T.Helper()
	client := c.Mount("4.1", "/data")
	attr, err := client.GetAttr(c.Context(), client.Root())
	if err != nil {
		c.T.Fatal(err)
	}
	return attr.Change
}

// TestRecoverThroughCrashes repeatedly kills a node during its first moments alone.
func TestRecoverThroughCrashes(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		client := c.Mount("3", "/data")
		c.MustWrite(client, "f", []byte("acknowledged"))
		c.AwaitInSync(3)

		last := c.Nodes[0]
		c.Kill(c.Nodes[1:]...)
		c.MustRecover(last, api.RecoverRequest{Do: true})
		c.Nodes = c.Nodes[:1]

		for round := range 12 {
			time.Sleep(time.Duration(round) * 40 * time.Millisecond)
			c.Kill(last)
			c.Start(last)
		}

		c.MustRead(client, "f", []byte("acknowledged"))
		state, err := last.API().State(c.Context())
		if err != nil || len(state.Nodes) != 1 || len(state.Volumes) != 1 || len(state.Volumes[0].FormerGroups) != 1 {
			t.Errorf("the state is %+v, %v, want one node and one volume with one former group", state, err)
		}
	})
}
