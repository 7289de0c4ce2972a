package membership

import (
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/storage/store"
	"holdfast/test/nodetest"
)

// exhaustedStore is a store that cannot be read for lack of file descriptors.
type exhaustedStore struct{ store.Store }

func (exhaustedStore) Get([]byte) ([]byte, error) { return nil, syscall.EMFILE }

// TestReplicaNewerThanSavedState starts a node whose saved cluster state does not have a volume
// yet, as after a crash between creating the replica and saving that state. The node replays its
// log while it still acts on the saved state, and must not take the volume for a deleted one.
func TestReplicaNewerThanSavedState(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		// Another volume keeps the node busy. Its first open fails, because that one precedes the
		// replay. The second takes longer than the replay.
		var restarted atomic.Bool
		var opens atomic.Int32
		tuning := nodetest.SmallLogs
		tuning.Store = func(_, _ string, inner store.Store) store.Store {
			if !restarted.Load() {
				return inner
			}
			if opens.Add(1) == 1 {
				return exhaustedStore{inner}
			}
			time.Sleep(2 * time.Second)
			return inner
		}

		c := nodetest.New(t, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}, Tuning: tuning})
		only := c.Nodes[0]
		c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: c.SpecAt("other", c.Network+".101:2049")}})
		c.AwaitInSync(1)
		stateFile := filepath.Join(only.Dir, "cluster", "state.json")
		withoutVolume, err := os.ReadFile(stateFile)
		c.Must(err)

		c.AddVolume()
		client := c.Mount("3", "/data")
		c.MustWrite(client, "f", []byte("the only copy"))

		c.MustStop(only)
		c.Must(os.WriteFile(stateFile, withoutVolume, 0o600))
		restarted.Store(true)
		c.Start(only)
		c.MustRead(client, "f", []byte("the only copy"))
	})
}
