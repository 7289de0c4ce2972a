package security

import (
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster/config"
	"holdfast/test/nodetest"
)

// auditBytes returns the size of a node's audit log.
func auditBytes(c *nodetest.Cluster, node *nodetest.Node) (total int64) {
	dirs, err := filepath.Glob(filepath.Join(node.Dir, "volumes", "*", "audit"))
	c.Must(err)
	if len(dirs) != 1 {
		c.T.Fatalf("audit logs of node %s: got %q, want one", node.Name, dirs)
	}

	c.Must(filepath.WalkDir(dirs[0], func(_ string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		info, err := entry.Info()
		if err == nil {
			total += info.Size()
		}
		return err
	}))
	return total
}

// TestAuditLimitsOnNodeThatIsBehind raises audit_size before an upgrade is final, when the volume's
// log does not carry the settings to a node that has missed them.
func TestAuditLimitsOnNodeThatIsBehind(t *testing.T) {
	const oldSize = 4 << 20
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{
			Version: clusterversion.CarriedSettings - 1,
			Exports: hostileExports,
			Extra:   "    audit_size: 4MiB\n",
		})
		c.Transfer(c.Nodes[0])
		client := c.Mount("3", "/data")

		// Long paths fill the log with few requests.
		dir := client.Root()
		for range 3 {
			made, err := client.Mkdir(c.Context(), dir, strings.Repeat("d", 250), 0o700)
			c.Must(err)
			dir = made
		}
		count := 0
		record := func(records int) {
			for range records {
				count++
				_, err := client.Mkdir(c.Context(), dir, fmt.Sprint(count), 0o700)
				c.Must(err)
			}
			time.Sleep(time.Minute) // virtual time
		}

		behind := c.Nodes[2]
		behind.SystemDisk.Hang()
		c.ChangeVolume(func(spec *config.VolumeSpec) { spec.AuditSize = 1 << 30 })
		record(6000)
		if got := auditBytes(c, c.Nodes[0]); got <= oldSize {
			t.Fatalf("the leader's log: got %d bytes, want more than the old limit", got)
		}
		if got := auditBytes(c, behind); got <= oldSize {
			t.Errorf("the log of the node that is behind: got %d bytes, want more than the old limit", got)
		}

		// A node that has the current settings still obeys them.
		c.ChangeVolume(func(spec *config.VolumeSpec) { spec.AuditSize = oldSize })
		record(500)
		if got := auditBytes(c, c.Nodes[0]); got > oldSize {
			t.Errorf("the leader's log after the limit was lowered: got %d bytes, want at most %d", got, oldSize)
		}
	})
}
