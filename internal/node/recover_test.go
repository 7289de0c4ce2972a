package node_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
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

// mustRecover runs a recovery on a node and returns the result.
func (c *testCluster) mustRecover(n *nodetest.Node, r api.RecoverRequest) api.Recovery {
	c.T.Helper()
	var plan api.Recovery
	var err error
	nodetest.Await(c.T, func() bool {
		plan, err = n.API().Recover(c.Context(), r)
		return err == nil || !strings.Contains(err.Error(), "no node is running")
	}, func() string { return fmt.Sprint(err) })
	if err != nil {
		c.T.Fatal(err)
	}
	return plan
}

// TestRecoverAlone permanently loses two of three nodes. The third backs up its data and continues
// alone, and so do its clients. The lost nodes cannot rejoin.
func TestRecoverAlone(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{}).startAll()
		cl := c.Mount("3", "/data")
		before := time.Now()
		c.MustWrite(cl, "f", []byte("acknowledged"))
		c.InSync(3)
		if r := c.mustRecover(c.Nodes[1], api.RecoverRequest{Do: true}); !r.Empty() {
			t.Errorf("there is something to recover where nothing is wrong: %+v", r)
		}
		last, lost := c.Nodes[0], c.Nodes[1:]
		c.MustStop(lost...)

		// The backup may not be the newest state, and is marked accordingly.
		if _, b := c.backUpCopy(last, "v", api.CopyBackupRequest{AsIs: true}); !b.AsIs || b.Time.Before(before.Add(-time.Second)) {
			t.Errorf("a backup of the last copy: %+v", b)
		}

		plan := c.mustRecover(last, api.RecoverRequest{})
		if plan.Survivor != last.Name || strings.Join(plan.Abandoned, " ") != "b c" || len(plan.Up)+len(plan.Lost)+len(plan.Objections) != 0 || len(plan.Volumes) != 1 ||
			plan.Volumes[0].Until.Before(before.Add(-time.Second)) {
			t.Errorf("the plan is %+v", plan)
		}
		if _, v, err := c.View(last); err != nil || v.Serving {
			t.Fatalf("it serves before it was told to: %+v, %v", v, err)
		}
		c.mustRecover(last, api.RecoverRequest{Do: true})
		c.Nodes = c.Nodes[:1]
		c.MustRead(cl, "f", []byte("acknowledged"))
		c.MustWrite(cl, "g", []byte("afterwards"))

		s, err := last.API().State(c.Context())
		if err != nil || len(s.Nodes) != 1 || s.Volumes[0].ID == plan.Volumes[0].Group {
			t.Errorf("the state is %+v, %v", s, err)
		}
		c.Start(lost[0])
		nodetest.Await(t, func() bool {
			s, err := lost[0].API().Status(c.Context(), false)
			return err == nil && strings.Contains(strings.Join(s.Warnings(), "\n"), "rejects this node's certificate")
		}, func() string { return "a lost node that comes back is not told" })
		nodetest.Await(t, func() bool {
			s, err := last.API().Status(c.Context(), false)
			return err == nil && strings.Contains(strings.Join(s.Warnings(), "\n"), "node b, which was removed by `holdfast recover`, is running again")
		}, func() string { return "the return of a lost node is not reported" })
		c.MustStop(lost[0])

		// The disk of a lost node can be read on another node.
		if err := os.MkdirAll(filepath.Join(last.Dir, datadir.Kept), 0o700); err != nil {
			t.Fatal(err)
		}
		copyDir(t, volumeDir(t, lost[1]), filepath.Join(last.Dir, datadir.Kept, "found-1"))
		where, _ := c.backUpCopy(last, "found", api.CopyBackupRequest{Kept: "found-1"})
		_, err = last.API().RestoreBackup(c.Context(), "v", api.BackupRestoreRequest{BackupSource: api.BackupSource{Repository: where}, Path: "/data/f", To: "/data/found"})
		c.Must(err)
		c.MustRead(cl, "found", []byte("acknowledged"))

		// Grow the cluster again.
		c.Join(c.NewNode("d"), cluster.RoleData, "")
		c.Options.Roles = []cluster.Role{cluster.RoleData, cluster.RoleData}
		c.Equal()
		c.MustRead(cl, "g", []byte("afterwards"))
		c.MustStop(last)
		c.Start(last)
		c.MustRead(cl, "g", []byte("afterwards"))

		// Nodes that joined later do not count the abandoned nodes, so two of three are enough.
		c.Join(c.NewNode("e"), cluster.RoleData, "")
		c.InSync(3)
		c.MustStop(last)
		c.Nodes = c.Nodes[1:]
		c.MustDo(cluster.Command{SetNode: &cluster.SetNode{Name: c.Nodes[0].Name, Zone: new("rack")}})
		c.MustRead(cl, "g", []byte("afterwards"))
	})
}

// TestRecoverVolume loses one of a volume's two replica nodes while the cluster keeps running. The
// volume continues with the other replica and gets a new second replica. Because the two were
// always identical, clients notice only the pause and keep their locks. The lost node sets its old
// replica aside when it comes back.
func TestRecoverVolume(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Extra: "    copies: 2\n"})
		c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: c.Spec()}})
		c.InSync(2)
		cl := c.Mount("4.1", "/data").(*nfsclient.V4)
		c.MustWrite(cl, "f", []byte("acknowledged"))
		held, err := cl.OpenFile(c.Context(), cl.Root(), "f", nfsclient.OpenOptions{})
		if err == nil {
			err = held.Lock(c.Context(), "p", nfsclient.WriteLock, 0, 10)
		}
		if err != nil {
			t.Fatal(err)
		}
		c.InSync(2)
		var has []*nodetest.Node
		var third *nodetest.Node
		for _, n := range c.Nodes {
			if _, v, err := c.View(n); err == nil && v.Role != "none" {
				has = append(has, n)
			} else {
				third = n
			}
		}
		lost, last := has[0], has[1]
		c.MustStop(lost)
		if plan := c.mustRecover(third, api.RecoverRequest{Do: true}); plan.Survivor != "" || len(plan.Volumes) != 1 || plan.Volumes[0].Node != last.Name || !plan.Volumes[0].Complete {
			t.Errorf("the plan is %+v", plan)
		}
		c.InSync(2)
		c.MustRead(cl, "f", []byte("acknowledged"))
		if err := held.Unlock(c.Context(), "p", 0, 10); err != nil {
			t.Errorf("a lock from before: %v", err)
		}
		if _, v, err := c.View(third); err != nil || v.Role == "none" {
			t.Errorf("the third node gets no copy: %+v, %v", v, err)
		}
		c.Start(lost)
		nodetest.Await(t, func() bool {
			kept, err := filepath.Glob(filepath.Join(lost.Dir, datadir.Kept, "v-1.*", storeDir))
			return err == nil && len(kept) == 1
		}, func() string { return "the copy of the node that comes back is not kept" })
		c.MustRead(cl, "f", []byte("acknowledged"))
		dirs, err := filepath.Glob(filepath.Join(lost.Dir, datadir.Kept, "v-1.*"))
		if err != nil || len(dirs) != 1 {
			t.Fatalf("%v, %v", dirs, err)
		}
		for range 2 { // repeat, as an administrator would after losing the backup
			if _, b := c.backUpCopy(lost, "v", api.CopyBackupRequest{Kept: dirs[0]}); !b.AsIs || b.Files < 2 {
				t.Errorf("a backup of the copy that is kept: %+v", b)
			}
		}
	})
}

// TestRecoverOlderCopy loses the replica that continued alone with the witness. The other, older
// replica can continue if an administrator decides so. Its node is also missing the newest entries
// of the cluster's Raft group, so it abandons the witness too.
func TestRecoverOlderCopy(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData, cluster.RoleData, cluster.RoleWitness}}).startAll()
		cl := c.Mount("3", "/data")
		c.MustWrite(cl, "f", []byte("on both"))
		c.InSync(3)
		newest, older := c.Nodes[0], c.Nodes[1]
		c.MustStop(older)
		c.MustWrite(cl, "g", []byte("on one"))
		c.MustDo(cluster.Command{SetNode: &cluster.SetNode{Name: newest.Name, Zone: new("rack")}})
		c.MustStop(newest)
		c.Start(older)
		plan := c.mustRecover(older, api.RecoverRequest{Do: true})
		if plan.Survivor != older.Name || len(plan.Volumes) != 1 || plan.Volumes[0].Node != older.Name {
			t.Errorf("the plan is %+v", plan)
		}
		c.MustRead(cl, "f", []byte("on both"))
		c.MustWrite(cl, "h", []byte("afterwards"))
	})
}

// TestRecoverWithoutNewest loses the most recently acknowledged writes along with the nodes that
// had them. Clients have seen those writes, and must not treat the recovered volume as their
// continuation.
func TestRecoverWithoutNewest(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{}).startAll()
		cl := c.Mount("3", "/data")
		c.MustWrite(cl, "log", []byte("everywhere"))
		dir, err := cl.Mkdir(c.Context(), cl.Root(), "directory", 0o755)
		if err != nil {
			t.Fatal(err)
		}
		c.InSync(3)
		last, lost := c.Nodes[0], c.Nodes[1:]
		c.MustStop(last)
		log, err := cl.Open(c.Context(), cl.Root(), "log", nfsclient.OpenOptions{Read: true, Write: true})
		if err != nil {
			t.Fatal(err)
		}
		if err := log.Write(c.Context(), []byte(", then elsewhere"), 10); err != nil {
			t.Fatal(err)
		}
		for i := range 20 {
			c.MustWrite(cl, fmt.Sprint("lost", i), nil)
		}
		seen := c.changeOfRoot()
		c.MustStop(lost...)

		c.Start(last)
		c.mustRecover(last, api.RecoverRequest{Do: true})
		c.Nodes = c.Nodes[:1]
		c.MustRead(cl, "log", []byte("everywhere"))
		if now := c.changeOfRoot(); now <= seen {
			t.Errorf("the change attribute of the root is %d, and was %d before the loss", now, seen)
		}
		if err := log.Write(c.Context(), []byte("."), 26); !errors.Is(err, nfsstatus.ErrStale) {
			t.Errorf("a program that appends goes on behind a hole: %v", err)
		}
		if _, err := cl.Mkdir(c.Context(), dir, "new", 0o755); err != nil {
			t.Errorf("in a directory that a client has open: %v", err)
		}
	})
}

// changeOfRoot returns the change attribute of the export's root as a newly mounted client sees it.
func (c *testCluster) changeOfRoot() uint64 {
	c.T.Helper()
	cl := c.Mount("4.1", "/data")
	a, err := cl.GetAttr(c.Context(), cl.Root())
	if err != nil {
		c.T.Fatal(err)
	}
	return a.Change
}

// TestRecoverThroughCrashes repeatedly kills a node during its first moments alone.
func TestRecoverThroughCrashes(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{}).startAll()
		cl := c.Mount("3", "/data")
		c.MustWrite(cl, "f", []byte("acknowledged"))
		c.InSync(3)
		last := c.Nodes[0]
		c.Kill(c.Nodes[1:]...)
		c.mustRecover(last, api.RecoverRequest{Do: true})
		c.Nodes = c.Nodes[:1]
		for lives := range 12 {
			time.Sleep(time.Duration(lives) * 40 * time.Millisecond)
			c.Kill(last)
			c.Start(last)
		}
		c.MustRead(cl, "f", []byte("acknowledged"))
		s, err := last.API().State(c.Context())
		if err != nil || len(s.Nodes) != 1 || len(s.Volumes) != 1 || len(s.Volumes[0].FormerGroups) != 1 {
			t.Errorf("the state is %+v, %v", s, err)
		}
	})
}
