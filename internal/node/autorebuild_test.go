package node

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
	"holdfast/internal/storage/datadir"
)

func (c *testCluster) maintenance(on bool) {
	c.t.Helper()
	c.mustDo(cluster.Command{SetMaintenance: &cluster.SetMaintenance{On: on}})
}

// awaitAutomaticRebuild waits until the cluster has replaced a replica and all are in sync.
func (c *testCluster) awaitAutomaticRebuild(bad *testNode) {
	c.t.Helper()
	await(c.t, testTimeout, func() bool {
		s, err := c.other(bad).api().State(c.context())
		if err != nil {
			return false
		}
		v := s.Volume("v")
		return len(v.Rebuilt) == 1 && len(v.Rebuild) == 0 && len(v.Former) == 0 && len(v.Members) == 3
	}, func() string { return "the copy is not rebuilt" })
	c.inSync(3)
	c.event("rebuilding its copy on node " + bad.name + ": its metadata or log is damaged")
	c.equal()
}

// garble inverts a few bytes of each file of a stopped node's replica that matches a pattern.
func garble(t *testing.T, n *testNode, pattern string, offset int) {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(volumeDir(t, n), pattern))
	if err != nil || len(names) == 0 {
		t.Fatalf("%s matches %q: %v", pattern, names, err)
	}
	for _, name := range names {
		b, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		for i := offset; i < min(offset+8, len(b)); i++ {
			b[i] ^= 0xff
		}
		if err := os.WriteFile(name, b, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// TestAutomaticRebuildAtStart damages files that a replica needs to open. It is rebuilt once, and
// the second time the alert asks for an administrator.
func TestAutomaticRebuildAtStart(t *testing.T) {
	long(t)
	for _, tt := range []struct {
		name, files string
		cramped     bool
		kept        int
	}{
		{"log", "log/*", false, 1},
		{"metadata, without space for both", "store/meta/db-*/MANIFEST-*", true, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var cramped atomic.Bool
			c := newCluster(t, clusterOptions{space: func(data string) (free, total uint64, err error) {
				if cramped.Load() && filepath.Base(data) == "c" {
					return 48 << 20, 2 << 30, nil
				}
				return 1 << 30, 2 << 30, nil
			}}).startAll()
			bad, cl := c.nodes[2], c.mount("4.1", "/data")
			damage := func() {
				c.mustWrite(cl, "f", []byte(text(20<<10)))
				c.inSync(3)
				c.mustStop(bad)
				garble(t, bad, tt.files, 12)
				c.start(bad)
			}
			cramped.Store(tt.cramped)
			damage()
			c.awaitAutomaticRebuild(bad)
			awaitFiles(t, tt.kept, bad.dir, datadir.Kept, "*")
			damage()
			c.awaitStatus(c.nodes[0], func(s *api.Status) bool {
				return slices.ContainsFunc(s.Warnings, func(w string) bool {
					return strings.Contains(w, "at most once a week") && strings.Contains(w, "--repair --wrong c")
				})
			})
		})
	}
}

// TestAutomaticRebuildInUse has a client's request find damaged metadata on the leader.
func TestAutomaticRebuildInUse(t *testing.T) {
	long(t)
	for name, find := range map[string]func(r *damagedCluster) error{
		"a read marks the copy": func(r *damagedCluster) error {
			_, _, err := r.cl.Lookup(r.context(), r.cl.Root(), r.victim)
			return err
		},
		"a change stops the copy": func(r *damagedCluster) error { return r.cl.Remove(r.context(), r.cl.Root(), r.victim) },
	} {
		t.Run(name, func(t *testing.T) {
			r := newDamagedCluster(newCluster(t, clusterOptions{}), "4.1", theEntry, nil)
			r.maintenance(false)
			if err := find(r); err != nil {
				t.Fatalf("a client gets an error: %v", err)
			}
			r.awaitAutomaticRebuild(r.bad)
			awaitFiles(t, 1, r.bad.dir, datadir.Kept, "*")
		})
	}
}
