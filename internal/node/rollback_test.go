package node_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"holdfast/test/nodetest"
)

// copyDir copies the data directory of a stopped node.
func copyDir(t *testing.T, from, to string) {
	t.Helper()
	if err := os.RemoveAll(to); err != nil {
		t.Fatal(err)
	}
	if err := nodetest.CopyDir(from, to); err != nil {
		t.Fatal(err)
	}
}

// TestNodeRolledBack rolls a node back to Monday while the only other node with Tuesday's files is
// off. The third node is not misled, and reports what it is waiting for.
func TestNodeRolledBack(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{}).startAll()
		cl := c.Mount("3", "/data")
		a := c.Nodes[0]
		b := c.Nodes[1]
		set := c.Nodes[2]
		c.MustStop(set)
		monday := filepath.Join(c.Dir, "monday")
		copyDir(t, set.Dir, monday)
		c.Start(set)
		c.InSync(3)
		c.InSync(3)
		for began := time.Now(); time.Since(began) < 500*time.Millisecond; { // the latest acknowledged writes are not yet known to all nodes
			c.MustWrite(cl, "tuesday1", []byte("acknowledged"))
		}
		c.MustStop(b)
		c.MustWrite(cl, "tuesday2", []byte("acknowledged"))
		c.MustStop(set)
		copyDir(t, monday, set.Dir)
		c.MustStop(a)
		c.Start(b)
		c.Start(set)
		var text string
		nodetest.Await(t, func() bool {
			s, err := b.API().Status(c.Context(), false)
			text = strings.Join(s.Warnings(), "\n")
			if err == nil && s.Volumes[0].Serving {
				t.Fatal("the volume is served without what was acknowledged")
			}
			return err == nil && strings.Contains(text, "the copy on node c was rolled back")
		}, func() string { return "status does not say it: " + text })
		c.ExpectAlert(b, "replica-rolled-back")
		c.Start(a)
		c.MustRead(cl, "tuesday2", []byte("acknowledged"))
		c.Equal()
	})
}
