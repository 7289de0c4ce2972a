package node_test

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/storage/datadir"
	"holdfast/test/nodetest"
)

// TestWitnessHoldsNoData writes a file with a recognizable name and content, both while all nodes
// are up and while the witness's vote is needed. Name and content must appear in the data nodes'
// directories and nowhere in the witness's directory.
func TestWitnessHoldsNoData(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		roles := []cluster.Role{cluster.RoleData, cluster.RoleData, cluster.RoleWitness}
		c := newCluster(t, nodetest.Options{Roles: roles}).startAll()
		witness := c.Nodes[2]
		cl := c.Mount("4.1", "/data")
		small, large := []byte("a few words that only copies may hold"), bytes.Repeat([]byte("data that only a copy may store."), 32<<10)
		name := "a-name-that-only-copies-know"
		degraded := "a-name-from-the-night"
		c.MustWrite(cl, name, small)
		c.MustWrite(cl, name+".large", large)

		leader := c.Leader()
		lost := c.Nodes[0]
		if lost == leader {
			lost = c.Nodes[1]
		}
		c.Kill(lost)
		c.MustWrite(cl, degraded, small) // stored on one disk, with the witness's vote
		c.Start(lost)
		c.InSync(3)
		c.Transfer(lost)
		c.reported(lost, func(f api.Failover) bool { return f.From == leader.Name && f.To == lost.Name })
		c.MustStop(c.Nodes...)

		for _, marker := range [][]byte{small, large[:32], []byte(name), []byte(degraded)} {
			for _, n := range c.Nodes[:2] {
				if file := findIn(t, n.Dir, marker); file == "" {
					t.Errorf("%q is not in the directory of node %s: it cannot be recognised", marker, n.Name)
				}
			}
			if file := findIn(t, witness.Dir, marker); file != "" {
				t.Errorf("%q is in %s of the witness", marker, file)
			}
		}
		found, err := filepath.Glob(filepath.Join(witness.Dir, datadir.Volumes, "*", storeDir))
		if err != nil || len(found) > 0 {
			t.Errorf("the witness has %v, %v", found, err)
		}
	})
}

// findIn returns a file under dir that contains text, or "".
func findIn(t *testing.T, dir string, text []byte) string {
	t.Helper()
	found := ""
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		b, err := os.ReadFile(path)
		if err == nil && bytes.Contains(b, text) {
			found = path
			return filepath.SkipAll
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return found
}
