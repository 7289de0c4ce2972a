package node

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/wire/nfsclient"
)

// text returns random text that does not compress well.
func text(n int) string {
	b := make([]byte, n)
	_, _ = rand.Read(b) // never fails
	return base64.RawURLEncoding.EncodeToString(b)
}

// damageMetadata flips a bit in a stopped node's stored copy of text. It first compacts all tables
// into a single table without deleted keys, so that no compaction runs soon after the start.
func damageMetadata(t *testing.T, n *testNode, text string) {
	t.Helper()
	dirs, err := filepath.Glob(filepath.Join(n.dir, datadir.Volumes, "v-*", storeDir, "meta", "db-*"))
	if err != nil || len(dirs) != 1 {
		t.Fatalf("databases: %v, %v", dirs, err)
	}
	db, err := pebble.Open(dirs[0], &pebble.Options{DisableWAL: true, Logger: quietLogger{}, FormatMajorVersion: pebble.FormatFlushableIngestExcises})
	if err != nil {
		t.Fatal(err)
	}
	for _, change := range []func() error{
		func() error { return db.Set([]byte{0}, nil, pebble.NoSync) },
		func() error { return db.Delete([]byte{0}, pebble.NoSync) },
	} {
		// A table that overlaps no other table would be moved rather than rewritten.
		if err := errors.Join(change(), db.Flush(), db.Compact(context.Background(), []byte{0}, []byte{0xff}, false)); err != nil {
			t.Fatal(err)
		}
	}
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	tables, err := filepath.Glob(filepath.Join(dirs[0], "*.sst"))
	if err != nil {
		t.Fatal(err)
	}
	hit := 0
	for _, name := range tables {
		b, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		// Search for a substring, because compression may have replaced the rest with a
		// back-reference.
		for from := 0; from+12 <= len(text); from += 4 {
			at := bytes.Index(b, []byte(text[from:from+12]))
			if at < 0 {
				continue
			}
			b[at] ^= 1
			if err := os.WriteFile(name, b, 0o600); err != nil {
				t.Fatal(err)
			}
			hit++
			break
		}
	}
	if hit == 0 {
		t.Fatalf("none of %d tables holds the text", len(tables))
	}
}

// quietLogger is a logger for Pebble.
type quietLogger struct{}

func (quietLogger) Infof(string, ...any)              {}
func (quietLogger) Errorf(string, ...any)             {}
func (quietLogger) Fatalf(format string, args ...any) { panic(fmt.Sprintf(format, args...)) }

// damagedCluster is a cluster whose leader has damaged metadata: either a file's directory entry or
// the contents of a small file.
type damagedCluster struct {
	*testCluster
	cl      nfsclient.Client
	names   []string
	content map[string]string
	victim  string
	bad     *testNode
}

// newDamagedCluster creates a damagedCluster. It calls absent before doing the damage.
func newDamagedCluster(c *testCluster, version string, what func(r *damagedCluster) string, absent func(r *damagedCluster)) *damagedCluster {
	c.t.Helper()
	r := &damagedCluster{testCluster: c.startAll(), content: map[string]string{}}
	r.cl = c.mount(version, "/data")
	c.maintenance(true) // suspends the automatic rebuild
	for range 40 {
		name := text(30)
		r.names, r.content[name] = append(r.names, name), text(300)
		c.mustWrite(r.cl, name, []byte(r.content[name]))
	}
	r.victim = r.names[20]
	c.inSync(3)
	r.bad = c.leader()
	if absent != nil {
		absent(r)
	}
	if c.options.processes {
		r.mustEnd(r.bad)
	} else {
		c.mustStop(r.bad)
	}
	damageMetadata(r.t.(*testing.T), r.bad, what(r))
	c.start(r.bad)
	if absent == nil {
		c.inSync(3)
	} else {
		c.inSync(2)
	}
	c.transfer(r.bad)
	return r
}

// mustEnd stops a node that is a process.
func (c *testCluster) mustEnd(n *testNode) {
	c.t.Helper()
	if err := c.stop(n); err != nil {
		c.t.Fatalf("node %s: %v", n.name, err)
	}
}

// handedOver checks that leadership has moved, and that the node reports the reason and the remedy.
func (r *damagedCluster) handedOver() {
	r.t.Helper()
	if l := r.leader(); l == r.bad {
		r.t.Errorf("node %s leads, whose copy is damaged", l.name)
	}
	r.warned("is damaged")
	b, err := os.ReadFile(r.markFile())
	var m struct {
		Since time.Time
		What  string
	}
	if err == nil {
		err = json.Unmarshal(b, &m)
	}
	if err != nil || m.What == "" || m.Since.IsZero() {
		r.t.Errorf("the mark: %s, %v", b, err)
	}
	await(r.t, testTimeout, func() bool {
		events, err := r.other(r.bad).api().Events(r.context(), 0, false)
		return err == nil && slices.ContainsFunc(events, func(e cluster.Event) bool {
			return e.Node == r.bad.name && strings.Contains(e.Text, "is damaged") && strings.Contains(e.Text, "rebuilt automatically")
		})
	}, func() string { return "the events do not tell of the damage" })
}

func (r *damagedCluster) markFile() string {
	r.t.Helper()
	dirs, err := filepath.Glob(filepath.Join(r.bad.dir, datadir.Volumes, "v-*"))
	if err != nil || len(dirs) != 1 {
		r.t.Fatalf("directories of the volume: %v, %v", dirs, err)
	}
	return filepath.Join(dirs[0], damagedFile)
}

// warned waits until the cluster status reports the given text about the bad node.
func (r *damagedCluster) warned(what string) {
	r.t.Helper()
	var got []string
	await(r.t, testTimeout, func() bool {
		s, err := r.other(r.bad).api().Status(r.context(), false)
		got = s.Warnings
		text := strings.Join(got, "\n")
		return err == nil && strings.Contains(text, what) && strings.Contains(text, "the copy on node "+r.bad.name+" is damaged or cannot be opened") && strings.Contains(text, "holdfast check v --repair")
	}, func() string { return fmt.Sprintf("status does not warn: %q", got) })
}

// rebuild rebuilds the bad replica.
func (r *damagedCluster) rebuild() {
	r.t.Helper()
	r.remake(r.bad)
	r.equal()
	for _, name := range r.names {
		r.mustRead(r.cl, name, []byte(r.content[name]))
	}
	if _, err := os.Stat(r.markFile()); !errors.Is(err, os.ErrNotExist) {
		r.t.Errorf("the new copy is marked: %v", err)
	}
	await(r.t, testTimeout, func() bool {
		s, err := r.leader().api().Status(r.context(), false)
		return err == nil && !strings.Contains(strings.Join(s.Warnings, "\n"), "damaged")
	}, func() string { return "status warns of a copy that was made anew" })
}

// remake rebuilds a replica and waits until it is rebuilt or replaced. It returns the resulting
// state.
func (c *testCluster) remake(bad *testNode) (state *cluster.State) {
	c.t.Helper()
	via := c.other(bad).api()
	before, err := via.State(c.context())
	if err != nil {
		c.t.Fatal(err)
	}
	c.mustDo(cluster.Command{RebuildCopy: &cluster.RebuildCopy{Volume: "v", Node: bad.name, Why: "it is wrong"}})
	await(c.t, testTimeout, func() bool {
		if state, err = via.State(c.context()); err != nil {
			return false
		}
		v := state.Volume("v")
		return v.Changes > before.Volume("v").Changes && len(v.Rebuild) == 0 && len(v.Former) == 0 && len(v.Members) == 3
	}, func() string { return "the copy is not made anew" })
	return state
}

// checked runs a check and returns its result for the bad node.
func (r *damagedCluster) checked() (res api.CheckResult, bad api.ReplicaDigest) {
	r.t.Helper()
	res, err := r.leader().api().Check(r.context(), "v")
	if err != nil {
		r.t.Fatal(err)
	}
	for _, d := range res.Replicas {
		if d.Node == r.bad.name {
			bad = d
		}
	}
	return res, bad
}

func theEntry(r *damagedCluster) string   { return r.victim }
func theContent(r *damagedCluster) string { return r.content[r.victim] }

// TestDamagedLeader reads data that the leader's disk can no longer return. The client gets the
// data from another node and sees no error.
func TestDamagedLeader(t *testing.T) {
	long(t)
	list := func(r *damagedCluster) error {
		seen := 0
		err := r.cl.ReadDir(r.context(), r.cl.Root(), false, func(nfsclient.DirEntry) error { seen++; return nil })
		if err == nil && seen != len(r.names) {
			err = fmt.Errorf("%d entries of %d", seen, len(r.names))
		}
		return err
	}
	lookup := func(r *damagedCluster) error {
		_, _, err := r.cl.Lookup(r.context(), r.cl.Root(), r.victim)
		return err
	}
	read := func(r *damagedCluster) error {
		r.mustRead(r.cl, r.victim, []byte(r.content[r.victim]))
		return nil
	}
	for _, tt := range []struct {
		name, version string
		what          func(r *damagedCluster) string
		do            func(r *damagedCluster) error
	}{
		{"lookup, version 4.1", "4.1", theEntry, lookup},
		{"readdir, version 3", "3", theEntry, list},
		{"read, version 4.1", "4.1", theContent, read},
		{"lookup, version 3", "3", theEntry, lookup},
		{"read, version 3", "3", theContent, read},
	} {
		t.Run(tt.name, func(t *testing.T) {
			r := newDamagedCluster(newCluster(t, clusterOptions{}), tt.version, tt.what, nil)
			if err := tt.do(r); err != nil {
				t.Fatalf("a client gets an error: %v", err)
			}
			r.handedOver()
			res, bad := r.checked()
			if res.Equal || len(res.Missing) > 0 || !bad.Damaged || bad.Error == "" || len(res.Replicas) != 3 {
				t.Errorf("check: %+v", res)
			}
			// The mark survives a restart, and the node does not become leader.
			r.mustStop(r.bad)
			r.start(r.bad)
			r.inSync(3)
			r.warned("is damaged")
			if r.leader() == r.bad {
				t.Error("the damaged one leads again")
			}
			r.rebuild()
			r.transfer(r.bad)
		})
	}
}

// TestDamagedCheck starts a check on a leader that does not know yet that its replica is damaged.
func TestDamagedCheck(t *testing.T) {
	long(t)
	r := newDamagedCluster(newCluster(t, clusterOptions{}), "4.1", theContent, nil)
	res, bad := r.checked()
	if res.Equal || len(res.Missing) > 0 || !bad.Damaged || len(res.Replicas) != 3 {
		t.Errorf("check: %+v", res)
	}
	r.handedOver()
}

// TestDamagedSender brings back a member that needs a snapshot, which the leader cannot read.
func TestDamagedSender(t *testing.T) {
	long(t)
	var away *testNode
	r := newDamagedCluster(newCluster(t, clusterOptions{}), "4.1", theContent, func(r *damagedCluster) {
		away = r.other(r.bad)
		_, before, err := r.view(r.bad)
		if err != nil {
			t.Fatal(err)
		}
		r.mustStop(away)
		r.content[r.victim] = text(300) // a snapshot has only what has changed
		r.mustWrite(r.cl, r.victim, []byte(r.content[r.victim]))
		for i := range 80 {
			r.mustWrite(r.cl, fmt.Sprintf("f%d", i), make([]byte, 64<<10))
		}
		for _, n := range []*testNode{r.bad, r.other(r.bad)} {
			await(t, testTimeout, func() bool {
				_, v, err := r.view(n)
				return err == nil && v.First > before.Last+1
			}, func() string { return "the log does not go" })
		}
	})
	r.start(away)
	r.inSync(3)
	r.handedOver()
	r.rebuild()
}

// TestDamagedAlone has no node that could take over. The client gets the error, and the status
// shows it.
func TestDamagedAlone(t *testing.T) {
	c := newCluster(t, clusterOptions{roles: []cluster.Role{cluster.RoleData}}).startAll()
	cl := c.mount("3", "/data")
	n := c.leader()
	var names []string
	for range 20 {
		names = append(names, text(30))
		c.mustWrite(cl, names[len(names)-1], []byte(text(900)))
	}
	c.mustStop(n)
	damageMetadata(t, n, names[10])
	c.start(n)
	c.leader()
	ctx := c.context()
	_, _, err := cl.Lookup(ctx, cl.Root(), names[10])
	var status nfsclient.Status
	if !errors.As(err, &status) || status != 5 {
		t.Fatalf("a lookup that needs what cannot be read: %v", err)
	}
	c.logged(n, "is damaged, but no other node is able to lead")
	if _, v, err := c.view(n); err != nil || !v.Serving {
		t.Errorf("serving %t, %v", v.Serving, err)
	}
	if found := c.alerts(n, "replica-damaged"); len(found) != 1 {
		t.Errorf("alerts of the damage: %v", found)
	}
	if _, err := cl.GetAttr(ctx, cl.Root()); err != nil {
		t.Errorf("what is whole: %v", err)
	}
	res, err := n.api().Check(ctx, "v")
	if err != nil || len(res.Replicas) != 1 || !res.Replicas[0].Damaged || res.Equal {
		t.Errorf("check: %+v, %v", res, err)
	}
}

// TestDamagedApply issues a write that needs the damaged data. The replica that cannot apply it
// stops, and the others continue and stay equal. At its next start, the node reports the damage and
// leaves that replica closed.
func TestDamagedApply(t *testing.T) {
	long(t)
	r := newDamagedCluster(newCluster(t, clusterOptions{processes: true}), "4.1", theEntry, nil)
	if err := r.cl.Remove(r.context(), r.cl.Root(), r.victim); err != nil {
		t.Fatalf("a client gets an error: %v", err)
	}
	r.names = append(r.names[:20], r.names[21:]...)
	r.warned("it stopped")
	r.mustEnd(r.bad)
	for range 2 { // the node stays up across restarts
		r.start(r.bad)
		r.warned("is damaged or cannot be opened")
		time.Sleep(reconcileRetry + 100*time.Millisecond) // the node tries to reopen the replica
		s, err := r.bad.api().Status(r.context(), true)
		if err != nil || s.Volumes[0].Role != "none" {
			t.Fatalf("%+v, %v", s.Volumes, err)
		}
		r.mustEnd(r.bad)
	}
	r.start(r.bad)
	r.warned("is damaged or cannot be opened")
	r.rebuild()
}

// TestRebuildFromGoodCopy rebuilds the leader's replica, whose file data is corrupt, while another
// node holds no replica yet. That node gets a replica immediately, but not from the corrupt source.
func TestRebuildFromGoodCopy(t *testing.T) {
	long(t)
	c := newCluster(t, clusterOptions{roles: []cluster.Role{cluster.RoleData, cluster.RoleData, cluster.RoleData, cluster.RoleData}})
	c.mustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: c.spec()}})
	c.inSync(3)
	cl := c.mount("4.1", "/data")
	content := []byte(text(150 << 10))
	c.mustWrite(cl, "f", content)
	c.inSync(3)
	bad := c.leader()
	objects, err := filepath.Glob(filepath.Join(bad.dir, datadir.Volumes, "v-*", storeDir, "objects", "*", "*"))
	if err != nil || len(objects) != 1 {
		t.Fatalf("objects: %v, %v", objects, err)
	}
	// Ensure that the new replica is built from a snapshot rather than from the log.
	await(t, testTimeout, func() bool {
		c.mustWrite(cl, "g", make([]byte, 256<<10))
		_, v, err := c.view(bad)
		return err == nil && v.First > 1
	}, func() string { return "the log does not go" })
	flip(t, objects[0], 100<<10)
	state := c.remake(bad)
	if kept, err := filepath.Glob(filepath.Join(bad.dir, datadir.Kept, "v-*", storeDir, "objects", "*", "*")); err != nil || len(kept) == 0 {
		t.Errorf("what was replaced is not kept: %v", err)
	}
	// The change must not even start, because the new member might need a snapshot before
	// leadership has moved.
	if b, err := os.ReadFile(bad.log); err != nil || strings.Contains(string(b), "the volume's members change") {
		t.Errorf("the node whose copy is wrong brought a new member in (%v)", err)
	}
	c.inSync(3)
	for _, m := range state.Volume("v").Members {
		i := slices.IndexFunc(c.nodes, func(n *testNode) bool { return n.name == state.NodeName(m) })
		c.transfer(c.nodes[i])
		c.mustRead(cl, "f", content)
	}
	if res, err := c.leader().api().Check(c.context(), "v"); err != nil || !res.Equal || len(res.Replicas) != 3 {
		t.Errorf("check: %+v, %v", res, err)
	}
}
