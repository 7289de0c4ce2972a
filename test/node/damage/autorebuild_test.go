package damage

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/storage/datadir"
	"holdfast/test/nodetest"
)

// garble inverts a few bytes of each file of a stopped node's replica that matches a pattern.
func garble(t *testing.T, n *nodetest.Node, pattern string, offset int) {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(nodetest.VolumeDir(t, n), pattern))
	if err != nil || len(names) == 0 {
		t.Fatalf("%s matches %q, %v, want at least one file", pattern, names, err)
	}

	for _, name := range names {
		content, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}

		for i := offset; i < min(offset+8, len(content)); i++ {
			content[i] ^= 0xff
		}
		if err := os.WriteFile(name, content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// TestAutomaticRebuildAtStart damages files that a replica needs to open. It is rebuilt once, and
// the second time the alert asks for an administrator.
func TestAutomaticRebuildAtStart(t *testing.T) {
	for _, tt := range []struct {
		name, files string
		cramped     bool
		kept        int
	}{
		{"log", "log/*", false, 1},
		{"metadata, without space for both", "store/meta/db-*/MANIFEST-*", true, 0},
	} {
		nodetest.Subtest(t, tt.name, func(t *testing.T) {
			var cramped atomic.Bool
			tuning := nodetest.WithSpace(func(data string) (free, total uint64, err error) {
				if cramped.Load() && filepath.Base(data) == "c" {
					return 48 << 20, 2 << 30, nil
				}
				return 1 << 30, 2 << 30, nil
			})
			c := nodetest.NewWithVolume(t, nodetest.Options{Tuning: tuning})

			bad := c.Nodes[2]
			client := c.Mount("4.1", "/data")
			damage := func() {
				c.MustWrite(client, "f", []byte(nodetest.RandomText(t, 20<<10)))
				c.AwaitInSync(3)
				c.MustStop(bad)
				garble(t, bad, tt.files, 12)
				c.Start(bad)
			}

			cramped.Store(tt.cramped)
			damage()
			c.AwaitAutomaticRebuild(bad)
			nodetest.AwaitFiles(t, tt.kept, bad.Dir, datadir.Kept, "*")

			damage()
			c.AwaitStatus(c.Nodes[0], func(s *api.Status) bool {
				return slices.ContainsFunc(s.Warnings(), func(w string) bool {
					return strings.Contains(w, "at most once a week") && strings.Contains(w, "--repair --wrong c")
				})
			})
			c.ExpectAlert(c.Nodes[0], "replica-damaged", "--repair --wrong c")
		})
	}
}

// TestAutomaticRebuildInUse has a client's request find damaged metadata on the leader.
func TestAutomaticRebuildInUse(t *testing.T) {
	for name, find := range map[string]func(c *damagedCluster) error{
		"a read marks the copy": func(c *damagedCluster) error {
			_, _, err := c.client.Lookup(c.Context(), c.client.Root(), c.victim)
			return err
		},
		"a change stops the copy": func(c *damagedCluster) error {
			return c.client.Remove(c.Context(), c.client.Root(), c.victim)
		},
	} {
		nodetest.Subtest(t, name, func(t *testing.T) {
			c := newDamagedCluster(nodetest.New(t, nodetest.Options{}), "4.1", theEntry, nil)
			c.SetMaintenance(false)

			if err := find(c); err != nil {
				t.Fatalf("a client gets an error: %v", err)
			}

			c.AwaitAutomaticRebuild(c.bad)
			nodetest.AwaitFiles(t, 1, c.bad.Dir, datadir.Kept, "*")
		})
	}
}
