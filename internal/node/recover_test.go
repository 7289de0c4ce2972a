package node

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/volume/backup"
	"holdfast/internal/wire/nfsclient"
)

// mustRecover runs a recovery on a node and returns the result.
func (c *testCluster) mustRecover(n *testNode, r api.RecoverRequest) api.Recovery {
	c.t.Helper()
	var plan api.Recovery
	var err error
	await(c.t, testTimeout, func() bool {
		plan, err = n.api().Recover(c.context(), r)
		return err == nil || !strings.Contains(err.Error(), "no node is running")
	}, func() string { return fmt.Sprint(err) })
	if err != nil {
		c.t.Fatal(err)
	}
	return plan
}

// TestRecoverAlone permanently loses two of three nodes. The third backs up its data and continues
// alone, and so do its clients. The lost nodes cannot rejoin.
func TestRecoverAlone(t *testing.T) {
	long(t)
	checkGoroutines(t)
	c := newCluster(t, clusterOptions{}).startAll()
	cl := c.mount("3", "/data")
	before := time.Now()
	c.mustWrite(cl, "f", []byte("acknowledged"))
	c.inSync(3)
	if r := c.mustRecover(c.nodes[1], api.RecoverRequest{Do: true}); !r.Empty() {
		t.Errorf("there is something to recover where nothing is wrong: %+v", r)
	}
	last, lost := c.nodes[0], c.nodes[1:]
	for _, n := range lost {
		c.mustStop(n)
	}

	// The backup may not be the newest state, and is marked accordingly.
	stream, err := last.api().SaveVolume(c.context(), "v", api.SaveOptions{AsIs: true})
	if err != nil {
		t.Fatal(err)
	}
	saved, err := backup.Verify(stream)
	if err := errors.Join(err, stream.Close()); err != nil || saved.AsIs.Before(before.Add(-time.Second)) {
		t.Errorf("a backup of the last copy: %+v, %v", saved, err)
	}

	plan := c.mustRecover(last, api.RecoverRequest{})
	if plan.Survivor != last.name || strings.Join(plan.Abandoned, " ") != "b c" || len(plan.Up)+len(plan.Lost)+len(plan.Objections) != 0 || len(plan.Volumes) != 1 ||
		plan.Volumes[0].Until.Before(before.Add(-time.Second)) {
		t.Errorf("the plan is %+v", plan)
	}
	if _, v, err := c.view(last); err != nil || v.Serving {
		t.Fatalf("it serves before it was told to: %+v, %v", v, err)
	}
	c.mustRecover(last, api.RecoverRequest{Do: true})
	c.nodes = c.nodes[:1]
	c.mustRead(cl, "f", []byte("acknowledged"))
	c.mustWrite(cl, "g", []byte("afterwards"))

	s, err := last.api().State(c.context())
	if err != nil || len(s.Nodes) != 1 || s.Volumes[0].ID == plan.Volumes[0].Group {
		t.Errorf("the state is %+v, %v", s, err)
	}
	c.start(lost[0])
	await(t, testTimeout, func() bool {
		s, err := lost[0].api().Status(c.context(), false)
		return err == nil && strings.Contains(strings.Join(s.Warnings, "\n"), "rejects this node's certificate")
	}, func() string { return "a lost node that comes back is not told" })
	await(t, testTimeout, func() bool {
		s, err := last.api().Status(c.context(), false)
		return err == nil && strings.Contains(strings.Join(s.Warnings, "\n"), "node b, which was removed by `holdfast recover`, is running again")
	}, func() string { return "the return of a lost node is not reported" })
	c.mustStop(lost[0])

	// The disk of a lost node can be read on another node.
	if err := os.MkdirAll(filepath.Join(last.dir, datadir.Kept), 0o700); err != nil {
		t.Fatal(err)
	}
	copyDir(t, volumeDir(t, lost[1]), filepath.Join(last.dir, datadir.Kept, "found-1"))
	stream, err = last.api().SaveVolume(c.context(), "found", api.SaveOptions{KeptDir: "found-1"})
	if err != nil {
		t.Fatal(err)
	}
	saved, err = backup.Verify(stream)
	if err := errors.Join(err, stream.Close()); err != nil || saved.VolumeID != 1 || saved.Pieces == 0 {
		t.Errorf("a backup of a directory that was found: %+v, %v", saved, err)
	}

	// Grow the cluster again.
	c.join(c.newNode("d"), cluster.RoleData, "")
	c.options.roles = []cluster.Role{cluster.RoleData, cluster.RoleData}
	c.equal()
	c.mustRead(cl, "g", []byte("afterwards"))
	c.mustStop(last)
	c.start(last)
	c.mustRead(cl, "g", []byte("afterwards"))

	// Nodes that joined later do not count the abandoned nodes, so two of three are enough.
	c.join(c.newNode("e"), cluster.RoleData, "")
	c.inSync(3)
	c.mustStop(last)
	c.nodes = c.nodes[1:]
	c.mustDo(cluster.Command{SetNode: &cluster.SetNode{Name: c.nodes[0].name, Zone: new("rack")}})
	c.mustRead(cl, "g", []byte("afterwards"))
}

// TestRecoverVolume loses one of a volume's two replica nodes while the cluster keeps running. The
// volume continues with the other replica and gets a new second replica. Because the two were
// always identical, clients notice only the pause and keep their locks. The lost node sets its old
// replica aside when it comes back.
func TestRecoverVolume(t *testing.T) {
	long(t)
	checkGoroutines(t)
	c := newCluster(t, clusterOptions{extra: "    copies: 2\n"})
	c.mustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: c.spec()}})
	c.inSync(2)
	cl := c.mount("4.1", "/data").(*nfsclient.V4)
	c.mustWrite(cl, "f", []byte("acknowledged"))
	held, err := cl.OpenFile(c.context(), cl.Root(), "f", nfsclient.OpenOptions{})
	if err == nil {
		err = held.Lock(c.context(), "p", nfsclient.WriteLock, 0, 10)
	}
	if err != nil {
		t.Fatal(err)
	}
	c.inSync(2)
	var has []*testNode
	var third *testNode
	for _, n := range c.nodes {
		if _, v, err := c.view(n); err == nil && v.Role != "none" {
			has = append(has, n)
		} else {
			third = n
		}
	}
	lost, last := has[0], has[1]
	c.mustStop(lost)
	if plan := c.mustRecover(third, api.RecoverRequest{Do: true}); plan.Survivor != "" || len(plan.Volumes) != 1 || plan.Volumes[0].Node != last.name || !plan.Volumes[0].Complete {
		t.Errorf("the plan is %+v", plan)
	}
	c.inSync(2)
	c.mustRead(cl, "f", []byte("acknowledged"))
	if err := held.Unlock(c.context(), "p", 0, 10); err != nil {
		t.Errorf("a lock from before: %v", err)
	}
	if _, v, err := c.view(third); err != nil || v.Role == "none" {
		t.Errorf("the third node gets no copy: %+v, %v", v, err)
	}
	c.start(lost)
	await(t, testTimeout, func() bool {
		kept, err := filepath.Glob(filepath.Join(lost.dir, datadir.Kept, "v-1.*", storeDir))
		return err == nil && len(kept) == 1
	}, func() string { return "the copy of the node that comes back is not kept" })
	c.mustRead(cl, "f", []byte("acknowledged"))
	dirs, err := filepath.Glob(filepath.Join(lost.dir, datadir.Kept, "v-1.*"))
	if err != nil || len(dirs) != 1 {
		t.Fatalf("%v, %v", dirs, err)
	}
	for range 2 { // repeat, as an administrator would after losing the file
		stream, err := lost.api().SaveVolume(c.context(), "v", api.SaveOptions{KeptDir: dirs[0]})
		if err != nil {
			t.Fatal(err)
		}
		saved, err := backup.Verify(stream)
		if err := errors.Join(err, stream.Close()); err != nil || saved.AsIs.IsZero() || saved.Pieces == 0 {
			t.Errorf("a backup of the copy that is kept: %+v, %v", saved, err)
		}
	}
}

// TestRecoverOlderCopy loses the replica that continued alone with the witness. The other, older
// replica can continue if an administrator decides so. Its node is also missing the newest entries
// of the cluster's Raft group, so it abandons the witness too.
func TestRecoverOlderCopy(t *testing.T) {
	checkGoroutines(t)
	c := newCluster(t, clusterOptions{roles: []cluster.Role{cluster.RoleData, cluster.RoleData, cluster.RoleWitness}}).startAll()
	cl := c.mount("3", "/data")
	c.mustWrite(cl, "f", []byte("on both"))
	c.inSync(3)
	newest, older := c.nodes[0], c.nodes[1]
	c.mustStop(older)
	c.mustWrite(cl, "g", []byte("on one"))
	c.mustDo(cluster.Command{SetNode: &cluster.SetNode{Name: newest.name, Zone: new("rack")}})
	c.mustStop(newest)
	c.start(older)
	plan := c.mustRecover(older, api.RecoverRequest{Do: true})
	if plan.Survivor != older.name || len(plan.Volumes) != 1 || plan.Volumes[0].Node != older.name {
		t.Errorf("the plan is %+v", plan)
	}
	c.mustRead(cl, "f", []byte("on both"))
	c.mustWrite(cl, "h", []byte("afterwards"))
}

// TestRecoverWithoutNewest loses the most recently acknowledged writes along with the nodes that
// had them. Clients have seen those writes, and must not treat the recovered volume as their
// continuation.
func TestRecoverWithoutNewest(t *testing.T) {
	checkGoroutines(t)
	c := newCluster(t, clusterOptions{}).startAll()
	cl := c.mount("3", "/data")
	c.mustWrite(cl, "log", []byte("everywhere"))
	dir, err := cl.Mkdir(c.context(), cl.Root(), "directory", 0o755)
	if err != nil {
		t.Fatal(err)
	}
	c.inSync(3)
	last, lost := c.nodes[0], c.nodes[1:]
	c.mustStop(last)
	log, err := cl.Open(c.context(), cl.Root(), "log", nfsclient.OpenOptions{Read: true, Write: true})
	if err != nil {
		t.Fatal(err)
	}
	if err := log.Write(c.context(), []byte(", then elsewhere"), 10, nfsclient.FileSync); err != nil {
		t.Fatal(err)
	}
	for i := range 20 {
		c.mustWrite(cl, fmt.Sprint("lost", i), nil)
	}
	seen := c.changeOfRoot()
	for _, n := range lost {
		c.mustStop(n)
	}

	c.start(last)
	c.mustRecover(last, api.RecoverRequest{Do: true})
	c.nodes = c.nodes[:1]
	c.mustRead(cl, "log", []byte("everywhere"))
	if now := c.changeOfRoot(); now <= seen {
		t.Errorf("the change attribute of the root is %d, and was %d before the loss", now, seen)
	}
	if err := log.Write(c.context(), []byte("."), 26, nfsclient.FileSync); !errors.Is(err, nfsclient.ErrStale) {
		t.Errorf("a program that appends goes on behind a hole: %v", err)
	}
	if _, err := cl.Mkdir(c.context(), dir, "new", 0o755); err != nil {
		t.Errorf("in a directory that a client has open: %v", err)
	}
}

// changeOfRoot returns the change attribute of the export's root as a newly mounted client sees it.
func (c *testCluster) changeOfRoot() uint64 {
	c.t.Helper()
	cl := c.mount("4.1", "/data")
	a, err := cl.GetAttr(c.context(), cl.Root())
	if err != nil {
		c.t.Fatal(err)
	}
	return a.Change
}

// TestRecoverThroughCrashes repeatedly kills a node while it is starting to continue alone.
func TestRecoverThroughCrashes(t *testing.T) {
	long(t)
	c := newCluster(t, clusterOptions{processes: true}).startAll()
	cl := c.mount("3", "/data")
	c.mustWrite(cl, "f", []byte("acknowledged"))
	c.inSync(3)
	last := c.nodes[0]
	for _, n := range c.nodes[1:] {
		c.kill(n)
	}
	c.mustRecover(last, api.RecoverRequest{Do: true})
	c.nodes = c.nodes[:1]
	for lives := range 12 {
		began := time.Now()
		await(t, testTimeout, func() bool { return time.Since(began) > time.Duration(lives)*40*time.Millisecond }, func() string { return "" })
		c.kill(last)
		c.start(last)
	}
	c.mustRead(cl, "f", []byte("acknowledged"))
	s, err := last.api().State(c.context())
	if err != nil || len(s.Nodes) != 1 || len(s.Volumes) != 1 || len(s.Volumes[0].FormerGroups) != 1 {
		t.Errorf("the state is %+v, %v", s, err)
	}
}
