package workflow

import (
	"context"
	"slices"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// withUndecided returns an environment whose log holds a command that has timed out. That command
// takes effect, through commit, as soon as a request waits for it.
func withUndecided(fake *fakeCluster, commit func()) Env {
	drain := func(context.Context) (*cluster.State, error) {
		commit()
		return &fake.state, nil
	}
	return Env{Cluster: fake, Poll: DefaultPoll, Drain: drain}
}

func TestMoveBehindUndecidedMove(t *testing.T) {
	for name, moved := range map[string]cluster.FailoverGroup{
		"stopping": {Spec: config.NewGroup("web"), Holder: 1, Ending: true, Next: 2},
		"arrived":  {Spec: config.NewGroup("web"), Holder: 2},
	} {
		t.Run(name, func(t *testing.T) {
			fake := &fakeCluster{}
			fake.state.Nodes = []cluster.Node{
				{Number: 1, Name: "a", Role: cluster.RoleData},
				{Number: 2, Name: "b", Role: cluster.RoleData},
			}
			fake.state.Failover = []cluster.FailoverGroup{{Spec: config.NewGroup("web"), Holder: 1}}
			fake.status.Groups = []api.GroupStatus{{Name: "web", State: api.GroupRunning, Node: "a"}}
			env := withUndecided(fake, func() { fake.state.Failover[0] = moved })

			_, err := Groups{Env: env}.Move(t.Context(), "web", api.MoveRequest{To: "a"})
			if err != nil || len(fake.done) != 1 || fake.done[0].EndGroup.Next != 1 {
				t.Errorf("got the commands %+v and %v, want a move back to node a", fake.done, err)
			}
		})
	}
}

// Someone who is told that the job still has its old key may throw the new one away.
func TestKeyChangeBehindUndecidedChange(t *testing.T) {
	job := config.Backup{Name: "nightly", Repository: config.Repository{KeyFile: "old.key"}}
	fake := &fakeCluster{}
	fake.state.Version = clusterversion.Newest
	fake.state.Volumes = []cluster.Volume{{Spec: config.VolumeSpec{Name: "main", Backups: []config.Backup{job}}}}

	env := withUndecided(fake, func() { fake.state.Volumes[0].Spec.Backups[0].Repository.KeyFile = "new.key" })
	env.OnLeader = func(_ context.Context, op *api.Operation, _ string, _, _ any) error {
		if op == peerapi.OpOfferBackupKey.Operation {
			return conflict("the repository does not take that key back")
		}
		return nil
	}

	result, err := Volumes{Env: env}.ChangeBackupKey(t.Context(), "main", api.BackupKeyRequest{NewKeyFile: "old.key"})
	if err == nil {
		t.Errorf("got %+v, want the repository's refusal", result)
	}
}

func TestFinishBehindUndecidedRotation(t *testing.T) {
	fake := &fakeCluster{}
	fake.state.Rotation.Generation = 1
	env := withUndecided(fake, func() {
		fake.state.Rotation = cluster.Rotation{Generation: 2, Former: &cluster.FormerKeys{Generation: 1}}
	})

	_, err := Rotations{Env: env}.Rotate(t.Context(), api.RotateRequest{Finish: true})
	finishes := func(cmd cluster.Command) bool { return cmd.FinishRotation != nil }
	if err != nil || !slices.ContainsFunc(fake.done, finishes) {
		t.Errorf("got the commands %+v and %v, want the rotation finished", fake.done, err)
	}
}
