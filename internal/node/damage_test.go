package node_test

import (
	"bytes"
	"context"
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

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/node"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// text returns random text that does not compress well.
func text(t testing.TB, n int) string { return base64.RawURLEncoding.EncodeToString(seed.Bytes(t, n)) }

// damageMetadata flips a bit in a stopped node's stored copy of text. It first compacts all tables
// into a single table without deleted keys, so that no compaction runs soon after the start.
func damageMetadata(t *testing.T, n *nodetest.Node, text string) {
	t.Helper()
	dirs, err := filepath.Glob(filepath.Join(n.Dir, datadir.Volumes, "v-*", storeDir, "meta", "db-*"))
	if err != nil || len(dirs) != 1 {
		t.Fatalf("databases: %v, %v", dirs, err)
	}
	o := &pebble.Options{DisableWAL: true, Logger: quietLogger{}, FormatMajorVersion: pebble.FormatFlushableIngestExcises}
	for i := range o.Levels {
		o.Levels[i].BlockSize, o.Levels[i].IndexBlockSize = 1, 1<<20 // so that only one record is damaged
	}
	db, err := pebble.Open(dirs[0], o)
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
	bad     *nodetest.Node
}

// newDamagedCluster creates a damagedCluster. It calls absent before doing the damage.
func newDamagedCluster(c *testCluster, version string, what func(r *damagedCluster) string, absent func(r *damagedCluster)) *damagedCluster {
	c.T.Helper()
	r := &damagedCluster{testCluster: c.startAll(), content: map[string]string{}}
	r.cl = c.Mount(version, "/data")
	c.maintenance(true) // suspends the automatic rebuild
	for range 40 {
		name := text(c.T, 30)
		r.names, r.content[name] = append(r.names, name), text(c.T, 300)
		c.MustWrite(r.cl, name, []byte(r.content[name]))
	}
	r.victim = r.names[20]
	c.InSync(3)
	r.bad = c.Leader()
	if absent != nil {
		absent(r)
	}
	c.MustStop(r.bad)
	damageMetadata(r.T.(*testing.T), r.bad, what(r))
	c.Start(r.bad)
	if absent == nil {
		c.InSync(3)
	} else {
		c.InSync(2)
	}
	c.Transfer(r.bad)
	return r
}

// handedOver checks that leadership has moved, and that the node reports the reason and the remedy.
func (r *damagedCluster) handedOver() {
	r.T.Helper()
	if l := r.Leader(); l == r.bad {
		r.T.Errorf("node %s leads, whose copy is damaged", l.Name)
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
		r.T.Errorf("the mark: %s, %v", b, err)
	}
	nodetest.Await(r.T, func() bool {
		events, err := r.Other(r.bad).API().Events(r.Context(), 0, false)
		return err == nil && slices.ContainsFunc(events, func(e event.Event) bool {
			return e.Node == r.bad.Name && strings.Contains(e.Text, "is damaged") && strings.Contains(e.Text, "rebuilt automatically")
		})
	}, func() string { return "the events do not tell of the damage" })
}

func (r *damagedCluster) markFile() string {
	r.T.Helper()
	dirs, err := filepath.Glob(filepath.Join(r.bad.Dir, datadir.Volumes, "v-*"))
	if err != nil || len(dirs) != 1 {
		r.T.Fatalf("directories of the volume: %v, %v", dirs, err)
	}
	return filepath.Join(dirs[0], damagedFile)
}

// warned waits until the cluster status reports the given text about the bad node.
func (r *damagedCluster) warned(what string) {
	r.T.Helper()
	var got []string
	nodetest.Await(r.T, func() bool {
		s, err := r.Other(r.bad).API().Status(r.Context(), false)
		got = s.Warnings()
		text := strings.Join(got, "\n")
		return err == nil && strings.Contains(text, what) && strings.Contains(text, "the copy on node "+r.bad.Name+" is damaged or cannot be opened") && strings.Contains(text, "holdfast volume check v --repair")
	}, func() string { return fmt.Sprintf("status does not warn: %q", got) })
}

// rebuild rebuilds the bad replica.
func (r *damagedCluster) rebuild() {
	r.T.Helper()
	r.remake(r.bad)
	r.Equal()
	for _, name := range r.names {
		r.MustRead(r.cl, name, []byte(r.content[name]))
	}
	if _, err := os.Stat(r.markFile()); !errors.Is(err, os.ErrNotExist) {
		r.T.Errorf("the new copy is marked: %v", err)
	}
	nodetest.Await(r.T, func() bool {
		s, err := r.Leader().API().Status(r.Context(), false)
		return err == nil && !strings.Contains(strings.Join(s.Warnings(), "\n"), "damaged")
	}, func() string { return "status warns of a copy that was made anew" })
}

// remake rebuilds a replica and waits until it is rebuilt or replaced. It returns the resulting
// state.
func (c *testCluster) remake(bad *nodetest.Node) (state *cluster.State) {
	c.T.Helper()
	via := c.Other(bad).API()
	before, err := via.State(c.Context())
	if err != nil {
		c.T.Fatal(err)
	}
	c.MustDo(cluster.Command{RebuildCopy: &cluster.RebuildCopy{Volume: "v", Node: bad.Name, Why: "it is wrong"}})
	nodetest.Await(c.T, func() bool {
		if state, err = via.State(c.Context()); err != nil {
			return false
		}
		v := state.Volume("v")
		return v.Changes > before.Volume("v").Changes && len(v.Rebuild) == 0 && len(v.Former) == 0 && len(v.Members) == 3
	}, func() string { return "the copy is not made anew" })
	return state
}

// checked runs a check and returns its result for the bad node.
func (r *damagedCluster) checked() (res api.CheckResult, bad api.ReplicaDigest) {
	r.T.Helper()
	res, err := r.Leader().API().Check(r.Context(), "v")
	if err != nil {
		r.T.Fatal(err)
	}
	for _, d := range res.Replicas {
		if d.Node == r.bad.Name {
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
	list := func(r *damagedCluster) error {
		seen := 0
		err := r.cl.ReadDir(r.Context(), r.cl.Root(), false, func(nfsclient.DirEntry) error { seen++; return nil })
		if err == nil && seen != len(r.names) {
			err = fmt.Errorf("%d entries of %d", seen, len(r.names))
		}
		return err
	}
	lookup := func(r *damagedCluster) error {
		_, _, err := r.cl.Lookup(r.Context(), r.cl.Root(), r.victim)
		return err
	}
	read := func(r *damagedCluster) error {
		r.MustRead(r.cl, r.victim, []byte(r.content[r.victim]))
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
		nodetest.Subtest(t, tt.name, func(t *testing.T) {
			r := newDamagedCluster(newCluster(t, nodetest.Options{}), tt.version, tt.what, nil)
			if err := tt.do(r); err != nil {
				t.Fatalf("a client gets an error: %v", err)
			}
			r.handedOver()
			res, bad := r.checked()
			if res.Equal || len(res.Missing) > 0 || !bad.Damaged || bad.Error == "" || len(res.Replicas) != 3 {
				t.Errorf("check: %+v", res)
			}
			// The mark survives a restart, and the node does not become leader.
			r.MustStop(r.bad)
			r.Start(r.bad)
			r.InSync(3)
			r.warned("is damaged")
			if r.Leader() == r.bad {
				t.Error("the damaged one leads again")
			}
			r.rebuild()
			r.Transfer(r.bad)
		})
	}
}

// TestDamagedCheck starts a check on a leader that does not know yet that its replica is damaged.
func TestDamagedCheck(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		r := newDamagedCluster(newCluster(t, nodetest.Options{}), "4.1", theContent, nil)
		res, bad := r.checked()
		if res.Equal || len(res.Missing) > 0 || !bad.Damaged || len(res.Replicas) != 3 {
			t.Errorf("check: %+v", res)
		}
		r.handedOver()
	})
}

// TestDamagedSender brings back a member that needs a snapshot, which the leader cannot read.
func TestDamagedSender(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		var away *nodetest.Node
		r := newDamagedCluster(newCluster(t, nodetest.Options{}), "4.1", theContent, func(r *damagedCluster) {
			away = r.Other(r.bad)
			_, before, err := r.View(r.bad)
			if err != nil {
				t.Fatal(err)
			}
			r.MustStop(away)
			r.content[r.victim] = text(t, 300) // a snapshot has only what has changed
			r.MustWrite(r.cl, r.victim, []byte(r.content[r.victim]))
			for i := range 80 {
				r.MustWrite(r.cl, fmt.Sprintf("f%d", i), make([]byte, 64<<10))
			}
			for _, n := range []*nodetest.Node{r.bad, r.Other(r.bad)} {
				nodetest.Await(t, func() bool {
					_, v, err := r.View(n)
					return err == nil && v.Raft.First > before.Raft.Last+1
				}, func() string { return "the log does not go" })
			}
		})
		r.Start(away)
		r.InSync(3)
		r.handedOver()
		r.rebuild()
	})
}

// TestDamagedAlone has no node that could take over. The client gets the error, and the status
// shows it.
func TestDamagedAlone(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}}).startAll()
		cl := c.Mount("3", "/data")
		n := c.Leader()
		var names []string
		for range 20 {
			names = append(names, text(t, 30))
			c.MustWrite(cl, names[len(names)-1], []byte(text(t, 900)))
		}
		c.MustStop(n)
		damageMetadata(t, n, names[10])
		c.Start(n)
		c.Leader()
		ctx := c.Context()
		_, _, err := cl.Lookup(ctx, cl.Root(), names[10])
		var status nfsstatus.Status
		if !errors.As(err, &status) || status != 5 {
			t.Fatalf("a lookup that needs what cannot be read: %v", err)
		}
		c.Logged(n, "is damaged, but no other node is able to lead")
		if _, v, err := c.View(n); err != nil || !v.Serving {
			t.Errorf("serving %t, %v", v.Serving, err)
		}
		if found := c.Alerts(n, "replica-damaged"); len(found) != 1 {
			t.Errorf("alerts of the damage: %v", found)
		}
		if _, err := cl.GetAttr(ctx, cl.Root()); err != nil {
			t.Errorf("what is whole: %v", err)
		}
		res, err := n.API().Check(ctx, "v")
		if err != nil || len(res.Replicas) != 1 || !res.Replicas[0].Damaged || res.Equal {
			t.Errorf("check: %+v, %v", res, err)
		}
	})
}

// TestUnreadableWithDiskGone expects a client to wait if data is unreadable because the whole disk
// has failed. The data may be intact, and readable through another node's path or after a repair.
func TestUnreadableWithDiskGone(t *testing.T) {
	for _, what := range []string{"block", "metadata"} {
		t.Run(what, func(t *testing.T) {
			nodetest.Run(t, func(t *testing.T) {
				c := newCluster(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}}).startAll()
				cl, n := c.Mount("3", "/data"), c.Leader()
				name := text(t, 30)
				data := seed.Bytes(t, 40<<10)
				c.MustWrite(cl, name, data)
				c.MustStop(n)
				if what == "block" {
					rot(t, n, data, 0)
				} else {
					damageMetadata(t, n, name)
				}
				c.Start(n)
				c.Leader()
				volumes := filepath.Join(n.Dir, datadir.Volumes)
				if err := os.Rename(volumes, volumes+".gone"); err != nil { // open files stay usable
					t.Fatal(err)
				}
				ctx, cancel := context.WithTimeout(c.Context(), 20*time.Second)
				defer cancel()
				f, err := cl.Open(ctx, cl.Root(), name, nfsclient.OpenOptions{Read: true})
				if err == nil {
					_, _, err = f.Read(ctx, data, 0)
				}
				if !errors.Is(err, context.DeadlineExceeded) {
					t.Fatalf("the client did not wait: %v", err)
				}
				c.Logged(n, "check the disk after a failed read")
			})
		})
	}
}

// TestDamagedApply issues a write that needs the damaged data. The replica that cannot apply it
// stops, and the others continue and stay equal. At its next start, the node reports the damage and
// leaves that replica closed.
func TestDamagedApply(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		r := newDamagedCluster(newCluster(t, nodetest.Options{}), "4.1", theEntry, nil)
		if err := r.cl.Remove(r.Context(), r.cl.Root(), r.victim); err != nil {
			t.Fatalf("a client gets an error: %v", err)
		}
		r.names = append(r.names[:20], r.names[21:]...)
		r.warned("it stopped")
		r.MustStop(r.bad)
		for range 2 { // the node stays up across restarts
			r.Start(r.bad)
			r.warned("is damaged or cannot be opened")
			time.Sleep(node.ReconcileRetry + 100*time.Millisecond) // the node tries to reopen the replica
			s, err := r.bad.API().Status(r.Context(), true)
			if err != nil || s.Volumes[0].Role != "none" {
				t.Fatalf("%+v, %v", s.Volumes, err)
			}
			r.MustStop(r.bad)
		}
		r.Start(r.bad)
		r.warned("is damaged or cannot be opened")
		r.rebuild()
	})
}

// TestRebuildFromGoodCopy rebuilds the leader's replica, whose file data is corrupt, while another
// node holds no replica yet. That node gets a replica immediately, but not from the corrupt source.
func TestRebuildFromGoodCopy(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData, cluster.RoleData, cluster.RoleData, cluster.RoleData}})
		c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: c.Spec()}})
		c.InSync(3)
		cl := c.Mount("4.1", "/data")
		content := []byte(text(t, 150<<10))
		c.MustWrite(cl, "f", content)
		c.InSync(3)
		bad := c.Leader()
		objects, err := filepath.Glob(filepath.Join(bad.Dir, datadir.Volumes, "v-*", storeDir, "objects", "*", "*"))
		if err != nil || len(objects) != 1 {
			t.Fatalf("objects: %v, %v", objects, err)
		}
		// Ensure that the new replica is built from a snapshot rather than from the log.
		nodetest.Await(t, func() bool {
			c.MustWrite(cl, "g", make([]byte, 256<<10))
			_, v, err := c.View(bad)
			return err == nil && v.Raft.First > 1
		}, func() string { return "the log does not go" })
		flip(t, objects[0], 100<<10)
		state := c.remake(bad)
		if kept, err := filepath.Glob(filepath.Join(bad.Dir, datadir.Kept, "v-*", storeDir, "objects", "*", "*")); err != nil || len(kept) == 0 {
			t.Errorf("what was replaced is not kept: %v", err)
		}
		// The change must not even start, because the new member might need a snapshot before
		// leadership has moved.
		if b, err := os.ReadFile(bad.Log); err != nil || strings.Contains(string(b), "the volume's members change") {
			t.Errorf("the node whose copy is wrong brought a new member in (%v)", err)
		}
		c.InSync(3)
		for _, m := range state.Volume("v").Members {
			i := slices.IndexFunc(c.Nodes, func(n *nodetest.Node) bool { return n.Name == state.NodeName(m) })
			c.Transfer(c.Nodes[i])
			c.MustRead(cl, "f", content)
		}
		if res, err := c.Leader().API().Check(c.Context(), "v"); err != nil || !res.Equal || len(res.Replicas) != 3 {
			t.Errorf("check: %+v, %v", res, err)
		}
	})
}
