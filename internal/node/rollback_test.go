package node

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// copyDir copies the data directory of a stopped node.
func copyDir(t *testing.T, from, to string) {
	t.Helper()
	if err := os.RemoveAll(to); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("cp", "-a", "--sparse=always", from, to).CombinedOutput(); err != nil {
		t.Fatalf("copy %s: %v: %s", from, err, out)
	}
}

// TestNodeRolledBack rolls a node back to Monday while the only other node with Tuesday's files is
// off. The third node is not misled, and reports what it is waiting for.
func TestNodeRolledBack(t *testing.T) {
	checkGoroutines(t)
	c := newCluster(t, clusterOptions{}).startAll()
	cl := c.mount("3", "/data")
	a, b, set := c.nodes[0], c.nodes[1], c.nodes[2]
	c.mustStop(set)
	monday := filepath.Join(c.dir, "monday")
	copyDir(t, set.dir, monday)
	c.start(set)
	c.inSync(3)
	c.inSync(3)
	for began := time.Now(); time.Since(began) < 500*time.Millisecond; { // the latest acknowledged writes are not yet known to all nodes
		c.mustWrite(cl, "tuesday1", []byte("acknowledged"))
	}
	c.mustStop(b)
	c.mustWrite(cl, "tuesday2", []byte("acknowledged"))
	c.mustStop(set)
	copyDir(t, monday, set.dir)
	c.mustStop(a)
	c.start(b)
	c.start(set)
	var text string
	await(t, testTimeout, func() bool {
		s, err := b.api().Status(c.context(), false)
		text = strings.Join(s.Warnings, "\n")
		if err == nil && s.Volumes[0].Serving {
			t.Fatal("the volume is served without what was acknowledged")
		}
		return err == nil && strings.Contains(text, "the copy on node c was rolled back")
	}, func() string { return "status does not say it: " + text })
	c.start(a)
	c.mustRead(cl, "tuesday2", []byte("acknowledged"))
	c.equal()
}
