package membership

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
		c := nodetest.New(t, nodetest.Options{})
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

		var status api.Status
		nodetest.Await(t, func() bool {
			var err error
			status, err = gone.API().Status(c.Context(), false)
			return err == nil && status.Verdict.Severity == api.SeverityRemoved
		}, func() string { return strings.Join(status.Warnings(), "\n") })

		warnings := status.Warnings()
		saysRemoved := len(warnings) == 1 && strings.Contains(warnings[0], "node c was removed from the cluster")
		if !saysRemoved || !strings.Contains(warnings[0], "its data directory "+gone.Dir) {
			t.Errorf("the warnings are %q, want one about the removal that names %s", warnings, gone.Dir)
		}
		for _, n := range status.Nodes {
			if n.Name != gone.Name && n.State != api.NodeRefuses {
				t.Errorf("the state of node %s is %s, want %s", n.Name, n.State, api.NodeRefuses)
			}
		}

		remaining, err := c.Nodes[0].API().Status(c.Context(), false)
		if err != nil || remaining.Verdict.Severity == api.SeverityRemoved {
			t.Errorf("node a says %q, %v, want it to consider itself a member", remaining.Verdict, err)
		}
	})
}

// TestNoGroups starts a node without the file that lists its group memberships. That is valid only
// before the node's first run.
func TestNoGroups(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}})
		only := c.Nodes[0]
		c.MustStop(only)
		log, err := os.ReadFile(only.Log)
		alone := strings.Contains(string(log), "no other node holds a copy")
		handsOver := strings.Contains(string(log), "another node takes over")
		if err != nil || !alone || handsOver {
			t.Errorf("the only node logs being alone: %t, a takeover: %t (error: %v), want true, false",
				alone, handsOver, err)
		}

		file := filepath.Join(only.Dir, "groups.json")
		whole, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.Remove(file); err != nil {
			t.Fatal(err)
		}

		state := filepath.Join(only.Dir, "cluster", "state.json")
		for _, move := range []bool{false, true} { // with the state, and with the log alone
			if move {
				if err := os.Rename(state, state+".away"); err != nil {
					t.Fatal(err)
				}
			}
			c.Start(only)
			err := c.AwaitExit(only)
			if err == nil || !strings.Contains(err.Error(), file) ||
				!strings.Contains(err.Error(), "restore the file") {
				t.Errorf("the node ended with %v, want the advice to restore %s", err, file)
			}
			if _, err := os.Lstat(file); err == nil {
				t.Fatal("the node has created groups.json, want it still missing")
			}
		}

		if err := os.Rename(state+".away", state); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, whole, 0o600); err != nil {
			t.Fatal(err)
		}
		c.Start(only)
		c.Leader()
	})
}
