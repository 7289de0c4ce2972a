package node_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/test/nodetest"
)

// TestRemoved requests the status of a node that is still running after it was removed.
func TestRemoved(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{})
		gone := c.Nodes[2]
		nodetest.Await(t, func() bool {
			s, err := gone.API().Status(c.Context(), true)
			return err == nil && len(s.Nodes) == 3
		}, func() string { return "the node does not know the others" })
		c.MustDo(cluster.Command{RemoveNode: &cluster.RemoveNode{Name: gone.Name}})
		nodetest.Await(t, func() bool {
			s, err := c.Nodes[0].API().State(c.Context())
			return err == nil && s.NodeNamed(gone.Name) == nil
		}, func() string { return "the node is not removed" })
		var s api.Status
		nodetest.Await(t, func() bool {
			var err error
			s, err = gone.API().Status(c.Context(), false)
			return err == nil && s.Verdict.Severity == api.SeverityRemoved
		}, func() string { return strings.Join(s.Warnings(), "\n") })
		if len(s.Warnings()) != 1 || !strings.Contains(s.Warnings()[0], "node c was removed from the cluster") || !strings.Contains(s.Warnings()[0], "its data directory "+gone.Dir) {
			t.Errorf("warnings: %q", s.Warnings())
		}
		for _, n := range s.Nodes {
			if n.Name != gone.Name && n.State != api.NodeRefuses {
				t.Errorf("node %s: %s", n.Name, n.State)
			}
		}
		if s, err := c.Nodes[0].API().Status(c.Context(), false); err != nil || s.Verdict.Severity == api.SeverityRemoved {
			t.Errorf("node a says %q, %v", s.Verdict, err)
		}
	})
}

// TestNoGroups starts a node without the file that lists its group memberships. That is valid only
// before the node's first run.
func TestNoGroups(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}}).startAll()
		n := c.Nodes[0]
		c.MustStop(n)
		b, err := os.ReadFile(n.Log)
		if err != nil || !strings.Contains(string(b), "no other node holds a copy") || strings.Contains(string(b), "another node takes over") {
			t.Errorf("the only node stops otherwise: %v", err)
		}
		file := filepath.Join(n.Dir, "groups.json")
		whole, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.Remove(file); err != nil {
			t.Fatal(err)
		}
		state := filepath.Join(n.Dir, "cluster", "state.json")
		for _, move := range []bool{false, true} { // with the state, and with the log alone
			if move {
				if err := os.Rename(state, state+".away"); err != nil {
					t.Fatal(err)
				}
			}
			c.Start(n)
			if err := c.Ended(n); err == nil || !strings.Contains(err.Error(), file) || !strings.Contains(err.Error(), "restore the file") {
				t.Errorf("it starts, with %v", err)
			}
			if _, err := os.Lstat(file); err == nil {
				t.Fatal("the file was made")
			}
		}
		if err := os.Rename(state+".away", state); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, whole, 0o600); err != nil {
			t.Fatal(err)
		}
		c.Start(n)
		c.Leader()
	})
}
