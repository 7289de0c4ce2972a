package damage

import (
	"bytes"
	"context"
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
	"holdfast/internal/node/replicas"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// damageMetadata flips a bit in a stopped node's stored copy of text. It first compacts all tables
// into a single table without deleted keys, so that no compaction runs soon after the start.
func damageMetadata(t *testing.T, n *nodetest.Node, text string) {
	t.Helper()
	dirs, err := filepath.Glob(filepath.Join(n.Dir, datadir.Volumes, "v-*", nodetest.StoreDir, "meta", "db-*"))
	if err != nil || len(dirs) != 1 {
		t.Fatalf("metadata databases: got %v, %v, want one", dirs, err)
	}
	compactMetadata(t, dirs[0])

	tables, err := filepath.Glob(filepath.Join(dirs[0], "*.sst"))
	if err != nil {
		t.Fatal(err)
	}

	damaged := 0
	for _, name := range tables {
		table, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		offset := indexOfFragment(table, text)
		if offset < 0 {
			continue
		}

		table[offset] ^= 1
		if err := os.WriteFile(name, table, 0o600); err != nil {
			t.Fatal(err)
		}
		damaged++
	}
	if damaged == 0 {
		t.Fatalf("none of %d tables holds the text to damage", len(tables))
	}
}

// compactMetadata rewrites the database in dir with one record in each block, so that a flipped bit
// damages only that record.
func compactMetadata(t *testing.T, dir string) {
	t.Helper()
	options := &pebble.Options{
		DisableWAL:         true,
		Logger:             quietLogger{},
		FormatMajorVersion: pebble.FormatFlushableIngestExcises,
	}
	for i := range options.Levels {
		options.Levels[i].BlockSize = 1
		options.Levels[i].IndexBlockSize = 1 << 20
	}
	db, err := pebble.Open(dir, options)
	if err != nil {
		t.Fatal(err)
	}

	// A table that overlaps no other table would be moved rather than rewritten.
	for _, change := range []func() error{
		func() error { return db.Set([]byte{0}, nil, pebble.NoSync) },
		func() error { return db.Delete([]byte{0}, pebble.NoSync) },
	} {
		changeErr := change()
		flushErr := db.Flush()
		compactErr := db.Compact(context.Background(), []byte{0}, []byte{0xff}, false /* parallelize */)
		if err := errors.Join(changeErr, flushErr, compactErr); err != nil {
			t.Fatal(err)
		}
	}

	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
}

// indexOfFragment returns the offset of a part of text in a table, or -1. Compression may have
// replaced the rest of the text with a back-reference.
func indexOfFragment(table []byte, text string) int {
	const length = 12
	for from := 0; from+length <= len(text); from += 4 {
		if offset := bytes.Index(table, []byte(text[from:from+length])); offset >= 0 {
			return offset
		}
	}
	return -1
}

// quietLogger is a logger for Pebble.
type quietLogger struct{}

func (quietLogger) Infof(string, ...any) {}

func (quietLogger) Errorf(string, ...any) {}

func (quietLogger) Fatalf(format string, args ...any) { panic(fmt.Sprintf(format, args...)) }

// damagedCluster is a cluster whose leader has damaged metadata: either a file's directory entry or
// the contents of a small file.
type damagedCluster struct {
	*nodetest.Cluster
	client  nfsclient.Client
	names   []string
	content map[string]string
	victim  string
	bad     *nodetest.Node
}

// newDamagedCluster adds a volume with small files to base, and damages the text that target
// returns. If stopOther is not nil, it is called before the damage and may stop one follower.
func newDamagedCluster(
	base *nodetest.Cluster, version string, target func(c *damagedCluster) string, stopOther func(c *damagedCluster),
) *damagedCluster {
	base.T.Helper()
	base.AddVolume()
	c := &damagedCluster{Cluster: base, content: map[string]string{}}
	c.client = c.Mount(version, "/data")
	c.SetMaintenance(true) // suspends the automatic rebuild

	for range 40 {
		name := nodetest.RandomText(c.T, 30)
		c.names = append(c.names, name)
		c.content[name] = nodetest.RandomText(c.T, 300)
		c.MustWrite(c.client, name, []byte(c.content[name]))
	}
	c.victim = c.names[20]
	c.AwaitInSync(3)
	c.bad = c.Leader()

	running := 3
	if stopOther != nil {
		stopOther(c)
		running = 2
	}

	c.MustStop(c.bad)
	damageMetadata(c.T.(*testing.T), c.bad, target(c))
	c.Start(c.bad)
	c.AwaitInSync(running)
	c.Transfer(c.bad)
	return c
}

// handedOver checks that leadership has moved, and that the node reports the reason and the remedy.
func (c *damagedCluster) handedOver() {
	c.T.Helper()
	if c.Leader() == c.bad {
		c.T.Errorf("node %s leads with a damaged copy, want another leader", c.bad.Name)
	}
	c.warned("is damaged")

	encoded, err := os.ReadFile(c.markFile())
	var mark struct {
		Since time.Time
		What  string
	}
	if err == nil {
		err = json.Unmarshal(encoded, &mark)
	}
	if err != nil || mark.What == "" || mark.Since.IsZero() {
		c.T.Errorf("%s holds %q, %v, want a description and a time", nodetest.DamagedFile, encoded, err)
	}

	nodetest.Await(c.T, func() bool {
		events, err := c.Other(c.bad).API().Events(c.Context(), 0, false)
		return err == nil && slices.ContainsFunc(events, func(e event.Event) bool {
			return e.Node == c.bad.Name && strings.Contains(e.Text, "is damaged") &&
				strings.Contains(e.Text, "rebuilt automatically")
		})
	}, func() string { return "the events do not tell of the damage" })
}

// markFile returns the path of the file that marks the bad node's copy as damaged.
func (c *damagedCluster) markFile() string {
	c.T.Helper()
	dirs, err := filepath.Glob(filepath.Join(c.bad.Dir, datadir.Volumes, "v-*"))
	if err != nil || len(dirs) != 1 {
		c.T.Fatalf("directories of the volume: got %v, %v, want one", dirs, err)
	}
	return filepath.Join(dirs[0], nodetest.DamagedFile)
}

// warned waits until the cluster status reports the given text about the bad node.
func (c *damagedCluster) warned(what string) {
	c.T.Helper()
	var got []string
	nodetest.Await(c.T, func() bool {
		status, err := c.Other(c.bad).API().Status(c.Context(), false)
		got = status.Warnings()
		text := strings.Join(got, "\n")
		namesCopy := strings.Contains(text, "the copy on node "+c.bad.Name+" is damaged or cannot be opened")
		namesRemedy := strings.Contains(text, "holdfast volume check v --repair")
		return err == nil && strings.Contains(text, what) && namesCopy && namesRemedy
	}, func() string {
		return fmt.Sprintf("the status warns %q, want %q with the copy and the remedy", got, what)
	})
}

// rebuild rebuilds the bad replica.
func (c *damagedCluster) rebuild() {
	c.T.Helper()
	c.RebuildCopy(c.bad)
	c.ExpectEqualReplicas()
	for _, name := range c.names {
		c.MustRead(c.client, name, []byte(c.content[name]))
	}

	if _, err := os.Stat(c.markFile()); !errors.Is(err, os.ErrNotExist) {
		c.T.Errorf("stat of the new copy's %s: got %v, want ErrNotExist", nodetest.DamagedFile, err)
	}
	nodetest.Await(c.T, func() bool {
		status, err := c.Leader().API().Status(c.Context(), false)
		return err == nil && !strings.Contains(strings.Join(status.Warnings(), "\n"), "damaged")
	}, func() string { return "the status still calls the rebuilt copy damaged" })
}

// checked runs a check and returns its result for the bad node.
func (c *damagedCluster) checked() (result api.CheckResult, bad api.ReplicaDigest) {
	c.T.Helper()
	result, err := c.Leader().API().Check(c.Context(), "v")
	if err != nil {
		c.T.Fatal(err)
	}

	for _, replica := range result.Replicas {
		if replica.Node == c.bad.Name {
			bad = replica
		}
	}
	return result, bad
}

func theEntry(c *damagedCluster) string { return c.victim }

func theContent(c *damagedCluster) string { return c.content[c.victim] }

// TestDamagedLeader reads data that the leader's disk can no longer return. The client gets the
// data from another node and sees no error.
func TestDamagedLeader(t *testing.T) {
	list := func(c *damagedCluster) error {
		seen := 0
		err := c.client.ReadDir(c.Context(), c.client.Root(), false, func(nfsclient.DirEntry) error {
			seen++
			return nil
		})
		if err == nil && seen != len(c.names) {
			err = fmt.Errorf("listed %d entries, want %d", seen, len(c.names))
		}
		return err
	}
	lookup := func(c *damagedCluster) error {
		_, _, err := c.client.Lookup(c.Context(), c.client.Root(), c.victim)
		return err
	}
	read := func(c *damagedCluster) error {
		c.MustRead(c.client, c.victim, []byte(c.content[c.victim]))
		return nil
	}

	for _, tt := range []struct {
		name, version string
		what          func(c *damagedCluster) string
		do            func(c *damagedCluster) error
	}{
		{"lookup, version 4.1", "4.1", theEntry, lookup},
		{"readdir, version 3", "3", theEntry, list},
		{"read, version 4.1", "4.1", theContent, read},
		{"lookup, version 3", "3", theEntry, lookup},
		{"read, version 3", "3", theContent, read},
	} {
		nodetest.Subtest(t, tt.name, func(t *testing.T) {
			c := newDamagedCluster(nodetest.New(t, nodetest.Options{}), tt.version, tt.what, nil)
			if err := tt.do(c); err != nil {
				t.Fatalf("a client gets an error: %v", err)
			}

			c.handedOver()
			result, bad := c.checked()
			if result.Equal || len(result.Missing) > 0 || !bad.Damaged || bad.Error == "" || len(result.Replicas) != 3 {
				t.Errorf("Check: got %+v, want 3 unequal replicas, none missing, and node %s damaged with an error",
					result, c.bad.Name)
			}

			// The mark survives a restart, and the node does not become leader.
			c.MustStop(c.bad)
			c.Start(c.bad)
			c.AwaitInSync(3)
			c.warned("is damaged")
			if c.Leader() == c.bad {
				t.Error("the node with the damaged copy leads after its restart, want another leader")
			}

			c.rebuild()
			c.Transfer(c.bad)
		})
	}
}

// TestDamagedCheck starts a check on a leader that does not know yet that its replica is damaged.
func TestDamagedCheck(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newDamagedCluster(nodetest.New(t, nodetest.Options{}), "4.1", theContent, nil)
		result, bad := c.checked()
		if result.Equal || len(result.Missing) > 0 || !bad.Damaged || len(result.Replicas) != 3 {
			t.Errorf("Check: got %+v, want 3 unequal replicas, none missing, and node %s damaged", result, c.bad.Name)
		}
		c.handedOver()
	})
}

// TestDamagedSender brings back a member that needs a snapshot, which the leader cannot read.
func TestDamagedSender(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		var away *nodetest.Node
		c := newDamagedCluster(nodetest.New(t, nodetest.Options{}), "4.1", theContent, func(c *damagedCluster) {
			away = c.Other(c.bad)
			_, before, err := c.View(c.bad)
			if err != nil {
				t.Fatal(err)
			}

			c.MustStop(away)
			c.content[c.victim] = nodetest.RandomText(t, 300) // a snapshot has only what has changed
			c.MustWrite(c.client, c.victim, []byte(c.content[c.victim]))
			for i := range 80 {
				c.MustWrite(c.client, fmt.Sprintf("f%d", i), make([]byte, 64<<10))
			}

			for _, n := range []*nodetest.Node{c.bad, c.Other(c.bad)} {
				nodetest.Await(t, func() bool {
					_, v, err := c.View(n)
					return err == nil && v.Raft.First > before.Raft.Last+1
				}, func() string { return "the log is not truncated" })
			}
		})

		c.Start(away)
		c.AwaitInSync(3)
		c.handedOver()
		c.rebuild()
	})
}

// TestDamagedAlone has no node that could take over. The client gets the error, and the status
// shows it.
func TestDamagedAlone(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}})
		client := c.Mount("3", "/data")
		leader := c.Leader()
		var names []string
		for range 20 {
			names = append(names, nodetest.RandomText(t, 30))
			c.MustWrite(client, names[len(names)-1], []byte(nodetest.RandomText(t, 900)))
		}

		c.MustStop(leader)
		damageMetadata(t, leader, names[10])
		c.Start(leader)
		c.Leader()

		ctx := c.Context()
		_, _, err := client.Lookup(ctx, client.Root(), names[10])
		var status nfsstatus.Status
		if !errors.As(err, &status) || status != nfsstatus.ErrIO {
			t.Fatalf("LOOKUP of the damaged entry: got %v, want ErrIO", err)
		}

		c.AwaitLogged(leader, "is damaged, but no other node is able to lead")
		if _, v, err := c.View(leader); err != nil || !v.Serving {
			t.Errorf("serving: got %t, %v, want true", v.Serving, err)
		}
		if found := c.Alerts(leader, "replica-damaged"); len(found) != 1 {
			t.Errorf("replica-damaged alerts: got %v, want one", found)
		}

		if _, err := client.GetAttr(ctx, client.Root()); err != nil {
			t.Errorf("GETATTR of the undamaged root: %v", err)
		}
		result, err := leader.API().Check(ctx, "v")
		if err != nil || len(result.Replicas) != 1 || !result.Replicas[0].Damaged || result.Equal {
			t.Errorf("Check: got %+v, %v, want one replica, damaged and not equal", result, err)
		}
	})
}

// TestUnreadableWithDiskGone expects a client to wait if data is unreadable because the whole disk
// has failed. The data may be intact, and readable through another node's path or after a repair.
func TestUnreadableWithDiskGone(t *testing.T) {
	for _, what := range []string{"block", "metadata"} {
		t.Run(what, func(t *testing.T) {
			nodetest.Run(t, func(t *testing.T) {
				c := nodetest.NewWithVolume(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}})
				client := c.Mount("3", "/data")
				leader := c.Leader()
				name := nodetest.RandomText(t, 30)
				data := seed.Bytes(t, 40<<10)
				c.MustWrite(client, name, data)

				c.MustStop(leader)
				if what == "block" {
					rot(t, leader, data, 0)
				} else {
					damageMetadata(t, leader, name)
				}
				c.Start(leader)
				c.Leader()

				volumes := filepath.Join(leader.Dir, datadir.Volumes)
				if err := os.Rename(volumes, volumes+".gone"); err != nil { // open files stay usable
					t.Fatal(err)
				}

				ctx, cancel := context.WithTimeout(c.Context(), 20*time.Second)
				defer cancel()
				f, err := client.Open(ctx, client.Root(), name, nfsclient.OpenOptions{Read: true})
				if err == nil {
					_, _, err = f.Read(ctx, data, 0)
				}
				if !errors.Is(err, context.DeadlineExceeded) {
					t.Fatalf("reading the file: got %v, want the client to wait until its deadline", err)
				}
				c.AwaitLogged(leader, "check the disk after a failed read")
			})
		})
	}
}

// TestDamagedApply issues a write that needs the damaged data. The replica that cannot apply it
// stops, and the others continue and stay equal. At its next start, the node reports the damage and
// leaves that replica closed.
func TestDamagedApply(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newDamagedCluster(nodetest.New(t, nodetest.Options{}), "4.1", theEntry, nil)
		if err := c.client.Remove(c.Context(), c.client.Root(), c.victim); err != nil {
			t.Fatalf("a client gets an error: %v", err)
		}
		c.names = append(c.names[:20], c.names[21:]...)
		c.warned("it stopped")

		c.MustStop(c.bad)
		for range 2 { // the node stays up across restarts
			c.Start(c.bad)
			c.warned("is damaged or cannot be opened")
			time.Sleep(replicas.RetryInterval + 100*time.Millisecond) // the node tries to reopen the replica
			status, err := c.bad.API().Status(c.Context(), true)
			if err != nil || status.Volumes[0].Role != "none" {
				t.Fatalf("volumes on the damaged node: got %+v, %v, want the role \"none\"", status.Volumes, err)
			}
			c.MustStop(c.bad)
		}

		c.Start(c.bad)
		c.warned("is damaged or cannot be opened")
		c.rebuild()
	})
}

// TestRebuildFromGoodCopy rebuilds the leader's replica, whose file data is corrupt, while another
// node holds no replica yet. That node gets a replica immediately, but not from the corrupt source.
func TestRebuildFromGoodCopy(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		roles := []cluster.Role{cluster.RoleData, cluster.RoleData, cluster.RoleData, cluster.RoleData}
		c := nodetest.New(t, nodetest.Options{Roles: roles})
		c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: c.Spec()}})
		c.AwaitInSync(3)
		client := c.Mount("4.1", "/data")
		content := []byte(nodetest.RandomText(t, 150<<10))
		c.MustWrite(client, "f", content)
		c.AwaitInSync(3)

		bad := c.Leader()
		pattern := filepath.Join(bad.Dir, datadir.Volumes, "v-*", nodetest.StoreDir, "objects", "*", "*")
		objects, err := filepath.Glob(pattern)
		if err != nil || len(objects) != 1 {
			t.Fatalf("object files: got %v, %v, want one", objects, err)
		}

		// Ensure that the new replica is built from a snapshot rather than from the log.
		nodetest.Await(t, func() bool {
			c.MustWrite(client, "g", make([]byte, 256<<10))
			_, v, err := c.View(bad)
			return err == nil && v.Raft.First > 1
		}, func() string { return "the log is not truncated" })

		flip(t, objects[0], 100<<10)
		state := c.RebuildCopy(bad)
		kept, err := filepath.Glob(filepath.Join(bad.Dir, datadir.Kept, "v-*", nodetest.StoreDir, "objects", "*", "*"))
		if err != nil || len(kept) == 0 {
			t.Errorf("kept objects of the replaced copy: got %v, %v, want at least one", kept, err)
		}

		// The change must not even start, because the new member might need a snapshot before
		// leadership has moved.
		log, err := os.ReadFile(bad.Log)
		if err != nil || strings.Contains(string(log), "the volume's members change") {
			t.Errorf("the node with the corrupt copy changed the members (error: %v), want it to hand over first", err)
		}

		c.AwaitInSync(3)
		for _, member := range state.Volume("v").Members {
			i := slices.IndexFunc(c.Nodes, func(n *nodetest.Node) bool { return n.Name == state.NodeName(member) })
			c.Transfer(c.Nodes[i])
			c.MustRead(client, "f", content)
		}

		result, err := c.Leader().API().Check(c.Context(), "v")
		if err != nil || !result.Equal || len(result.Replicas) != 3 {
			t.Errorf("Check: got %+v, %v, want 3 equal replicas", result, err)
		}
	})
}
