package damage

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"holdfast/test/nodetest"
)

// TestNodeRolledBack rolls a node back to Monday while the only other node with Tuesday's files is
// off. The third node is not misled, and reports what it is waiting for.
func TestNodeRolledBack(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		client := c.Mount("3", "/data")
		newest := c.Nodes[0]
		behind := c.Nodes[1]
		rolledBack := c.Nodes[2]

		c.MustStop(rolledBack)
		monday := filepath.Join(c.Dir, "monday")
		nodetest.MustCopyDir(t, rolledBack.Dir, monday)
		c.Start(rolledBack)
		c.AwaitInSync(3)
		c.AwaitInSync(3)

		// The latest acknowledged writes are not yet known to all nodes.
		began := time.Now()
		for time.Since(began) < 500*time.Millisecond {
			c.MustWrite(client, "tuesday1", []byte("acknowledged"))
		}
		c.MustStop(behind)
		c.MustWrite(client, "tuesday2", []byte("acknowledged"))

		c.MustStop(rolledBack)
		nodetest.MustCopyDir(t, monday, rolledBack.Dir)
		c.MustStop(newest)
		c.Start(behind)
		c.Start(rolledBack)

		var text string
		nodetest.Await(t, func() bool {
			status, err := behind.API().Status(c.Context(), false)
			text = strings.Join(status.Warnings(), "\n")
			if err == nil && status.Volumes[0].Serving {
				t.Fatal("the volume is served without what was acknowledged")
			}
			return err == nil && strings.Contains(text, "the copy on node c was rolled back")
		}, func() string { return "the status does not say that node c was rolled back: " + text })
		c.ExpectAlert(behind, "replica-rolled-back")

		c.Start(newest)
		c.MustRead(client, "tuesday2", []byte("acknowledged"))
		c.ExpectEqualReplicas()
	})
}
