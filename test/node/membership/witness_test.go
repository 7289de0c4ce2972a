package membership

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
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: roles})
		witness := c.Nodes[2]

		client := c.Mount("4.1", "/data")
		small := []byte("a few words that only copies may hold")
		large := bytes.Repeat([]byte("data that only a copy may store."), 32<<10)
		name := "a-name-that-only-copies-know"
		degraded := "a-name-from-the-night"
		c.MustWrite(client, name, small)
		c.MustWrite(client, name+".large", large)

		leader := c.Leader()
		lost := c.Nodes[0]
		if lost == leader {
			lost = c.Nodes[1]
		}
		c.Kill(lost)
		c.MustWrite(client, degraded, small) // stored on one disk, with the witness's vote

		c.Start(lost)
		c.AwaitInSync(3)
		c.Transfer(lost)
		c.AwaitFailover(lost, func(f api.Failover) bool { return f.From == leader.Name && f.To == lost.Name })
		c.MustStop(c.Nodes...)

		for _, marker := range [][]byte{small, large[:32], []byte(name), []byte(degraded)} {
			for _, n := range c.Nodes[:2] {
				if file := findIn(t, n.Dir, marker); file == "" {
					t.Errorf("%q is not found on data node %s, so the search proves nothing", marker, n.Name)
				}
			}
			if file := findIn(t, witness.Dir, marker); file != "" {
				t.Errorf("%q is in %s, want it nowhere on the witness", marker, file)
			}
		}

		found, err := filepath.Glob(filepath.Join(witness.Dir, datadir.Volumes, "*", nodetest.StoreDir))
		if err != nil || len(found) > 0 {
			t.Errorf("stores on the witness: got %v, %v, want none", found, err)
		}
	})
}

// findIn returns a file under dir that contains text, or "".
func findIn(t *testing.T, dir string, text []byte) string {
	t.Helper()
	found := ""
	err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}

		content, err := os.ReadFile(path)
		if err == nil && bytes.Contains(content, text) {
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
