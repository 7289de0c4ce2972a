package node_test

import (
	"os"
	"path/filepath"
	"testing"

	"holdfast/internal/cluster"
	"holdfast/test/nodetest"
)

// TestReplicaNewerThanSavedState starts a node whose saved cluster state does not have a volume
// yet, as after a crash between creating the replica and saving that state. The node looks for
// replicas of deleted volumes while it replays the log, and must not take this one for such a
// replica.
func TestReplicaNewerThanSavedState(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}})
		only := c.Nodes[0]
		stateFile := filepath.Join(only.Dir, "cluster", "state.json")
		c.MustStop(only)
		withoutVolume, err := os.ReadFile(stateFile)
		c.Must(err)

		c.Start(only)
		c.AddVolume()
		c.Leader()
		content := []byte("the only copy")
		c.MustWrite(c.Mount("3", "/data"), "file", content)

		// The search and the replay run concurrently, so each start may order them differently.
		for range 20 {
			c.MustStop(only)
			c.Must(os.WriteFile(stateFile, withoutVolume, 0o600))
			c.Start(only)
			c.Leader()
			c.MustRead(c.Mount("3", "/data"), "file", content)
		}
	})
}
