package datasetadmin

import (
	"context"
	"net/http"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/strictjson"
	"holdfast/internal/cluster"
	"holdfast/internal/server/feature"
	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
)

// publishLockTimeout is short because the schedules wait meanwhile.
const publishLockTimeout = time.Second

// Plugin adds snapshot schedules, the summary of usage and the operations on datasets to a node.
type Plugin struct{}

// Open implements feature.Plugin.
func (Plugin) Open(_ context.Context, replica *feature.Replica) feature.Feature {
	opened := &admin{replica: replica}
	opened.keeper = NewKeeper(Config{
		Volume:       replica.Volume,
		Spec:         replica.Spec,
		ConfirmSpec:  replica.ConfirmSpec,
		Exec:         opened.execScheduled,
		BytesToFree:  replica.Space.Lacks,
		Headroom:     replica.Space.Headroom,
		Receiving:    replica.Receiving,
		Now:          replica.Now,
		AgreedTime:   replica.Cluster.AgreedTime,
		MajorityTime: replica.Cluster.MajorityTime,
		TimeZone:     replica.TimeZone,
		PublishLock:  opened.publishLock,
		Log:          replica.Log,
	})
	return opened
}

// Routes implements feature.Plugin.
func (Plugin) Routes(node *feature.Node) []apiserver.Route {
	return []apiserver.Route{
		feature.OnLeader(node, peerapi.OpExec, (*admin).exec),
		feature.OnLeader(node, api.OpDatasets, (*admin).list),
		feature.OnLeader(node, api.OpSnapshots, reading(Snapshots)),
		feature.OnLeader(node, api.OpUsage, reading(Owners)),
		feature.OnLeader(node, api.OpDiff, reading(Diff)),
	}
}

// admin administers the datasets of a replica while it leads.
type admin struct {
	feature.Base
	replica *feature.Replica
	keeper  *Keeper
}

// Lead implements feature.Feature.
func (a *admin) Lead(ctx context.Context) { a.keeper.Run(ctx) }

// Tick implements feature.Feature.
func (a *admin) Tick() {
	if a.replica.HasLease() {
		a.keeper.Tick()
	}
}

// Describe implements feature.Feature.
func (a *admin) Describe(status *api.VolumeStatus, leads bool) {
	if leads {
		status.Datasets = a.keeper.Summary()
	}
}

// execScheduled implements Config.Exec. It fails rather than wait for room in the log: the same
// goroutine renews the summary, which tells the administrator what to delete to make room.
func (a *admin) execScheduled(ctx context.Context, command dataset.Command) error {
	return a.replica.TryExec(ctx, volume.EntryDataset, command.Encode())
}

// publishLock implements Config.PublishLock. It records in the cluster state when the volume's last
// snapshot lock ends. until is the zero time if there is no lock.
func (a *admin) publishLock(ctx context.Context, until time.Time) error {
	vol := a.replica.Cluster.State().VolumeByID(a.replica.ID)
	if vol == nil || vol.LockedUntil.Equal(until) {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, publishLockTimeout)
	defer cancel()

	command := cluster.Command{SetLock: &cluster.SetLock{Volume: a.replica.ID, Until: until}}
	result, err := a.replica.Cluster.Do(ctx, "volume "+a.replica.Name, command)
	if err != nil {
		return err
	}
	return result.Err()
}

// exec implements peerapi.OpExec. It refuses Unlock, which only the leader may issue, once a
// majority of the nodes has seen a lock expire.
func (a *admin) exec(ctx context.Context, encoded []byte) (api.None, error) {
	var command dataset.Command
	err := strictjson.Unmarshal(encoded, &command)
	if err != nil || command.Unlock != nil {
		return api.None{}, api.Errorf(http.StatusBadRequest,
			"the command is malformed, from a newer release, or only for the volume's leader")
	}

	// A copy or a restore may have begun since the workflow has checked.
	if command.Destroy != nil {
		affected, err := a.list(ctx, api.DatasetOptions{Path: command.Destroy.Path, Below: true})
		if err != nil {
			return api.None{}, err
		}
		if err := peerapi.CheckNotReceiving(affected); err != nil {
			return api.None{}, err
		}
	}

	command.By = apiserver.CallerOf(ctx).Name
	err = a.replica.Use(ctx, func(ctx context.Context) error {
		return a.replica.Exec(ctx, volume.EntryDataset, command.Encode())
	})
	return api.None{}, err
}

// list implements api.OpDatasets.
func (a *admin) list(ctx context.Context, options api.DatasetOptions) ([]api.Dataset, error) {
	all, err := reading(List)(a, ctx, options)
	for i := range all {
		all[i].Receiving = a.replica.Receiving(all[i].Path)
	}
	return all, err
}

// reading adapts an operation that only reads the volume's datasets.
func reading[In, Out any](
	read func(context.Context, Volume, In) (Out, error),
) func(*admin, context.Context, In) (Out, error) {
	return func(a *admin, ctx context.Context, options In) (result Out, err error) {
		err = a.replica.ReadAsLeader(ctx, func(ctx context.Context, v *volume.Volume) (err error) {
			result, err = read(ctx, v, options)
			return err
		})
		return result, err
	}
}
