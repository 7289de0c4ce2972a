package offsite

import (
	"context"
	"fmt"
	"sync/atomic"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/pace"
	"holdfast/internal/cluster/event"
	"holdfast/internal/server/feature"
	"holdfast/internal/server/leader"
	"holdfast/internal/volume"
	"holdfast/internal/volume/browse"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/snapdiff"
)

// Plugin adds backups and mirrors to a node.
type Plugin struct {
	Host    *Host
	Storage Storage
	// Run calls a function in a goroutine, with a context that ends when the node stops.
	Run func(func(ctx context.Context))
}

// Open implements feature.Plugin.
func (p Plugin) Open(ctx context.Context, replica *feature.Replica) feature.Feature {
	return &runner{host: p.Host, replica: replica, volume: openVolume{ctx: ctx, replica: replica}}
}

// Routes implements feature.Plugin.
func (p Plugin) Routes(node *feature.Node) []apiserver.Route {
	manual := &manualBackups{host: p.Host, node: node, storage: p.Storage}
	files := fileRoutes{node: node}
	own := []apiserver.Route{
		fileRoute(node, api.OpFiles, files.list),
		fileRoute(node, api.OpFileVersions, files.versions),
		fileRoute(node, api.OpRestoreFile, files.restore),
		feature.OnLeader(node, api.OpBackups, onJobs((*Jobs).List)),
		feature.OnLeader(node, api.OpRunBackup, onJobs((*Jobs).Backup)),
		feature.OnLeader(node, api.OpVerifyBackup, onJobs((*Jobs).Verify)),
		feature.OnLeader(node, api.OpMirror, onJobs((*Jobs).Mirror)),
		feature.OnLeader(node, peerapi.OpOfferBackupKey, onJobs((*Jobs).offerKey)),
		feature.OnLeader(node, peerapi.OpConfirmBackupKey, onJobs((*Jobs).confirmKey)),
		apiserver.Handle(api.OpChangeRepositoryKey, manual.changeKey),
		apiserver.HandleNamed(api.OpBackUpCopy, manual.backUp),
		apiserver.Handle(peerapi.OpCheckRepository, Repositories{Host: p.Host, Node: node}.checkHere),
	}

	spawn := func(work func(context.Context)) bool {
		p.Run(work)
		return true
	}
	restores := restoreRoutes{node: node, manual: manual, takeOvers: &tracker{spawn: spawn}}
	own = append(own, restores.routes()...)

	find := func(name string) (*Jobs, error) { return jobsForMirror(node, name) }
	return append(own, mirrorRoutes(find)...)
}

// onJobs adapts an operation on the backup jobs or mirrors.
func onJobs[In, Out any](
	method func(*Jobs, context.Context, In, func(string)) (Out, error),
) func(*runner, context.Context, In) (Out, error) {
	return func(r *runner, ctx context.Context, options In) (result Out, err error) {
		jobs, err := r.servingJobs()
		if err != nil {
			return result, err
		}

		result, err = method(jobs, ctx, options, ProgressReporter(ctx))
		return result, Classify(err)
	}
}

// jobsForMirror returns the jobs of a volume that another cluster names, if this node serves it.
func jobsForMirror(node *feature.Node, name string) (*Jobs, error) {
	vol := node.Cluster.State().Volume(name)
	if vol == nil {
		// The error suggests no other names, because the caller may not learn them.
		return nil, api.ErrorFrom(cause.Missing("volume", name, "volume %.80q not found", name))
	}

	local, open := feature.ByID[*runner](node, vol.ID)
	if !open {
		return nil, notLeading(name)
	}
	return local.servingJobs()
}

func notLeading(name string) error {
	return api.Errorf(leader.StatusNotLeader, "the node does not lead volume %s", name)
}

// runner runs the backup jobs and mirrors of a replica while it leads.
type runner struct {
	feature.Base
	host    *Host
	replica *feature.Replica
	volume  Volume

	jobs   atomic.Pointer[Jobs] // nil unless this node leads
	visits visits
}

var _ feature.Receiver = (*runner)(nil)

// Lead implements feature.Feature.
func (r *runner) Lead(ctx context.Context) {
	state := r.replica.Cluster.State()
	vol := state.VolumeByID(r.replica.ID)
	if vol == nil {
		return // it is being deleted
	}

	jobs := New(ctx, Config{
		Host:         r.host,
		Volume:       r.volume,
		Spec:         r.replica.Spec,
		ConfirmSpec:  r.replica.ConfirmSpec,
		TimeZone:     r.replica.TimeZone,
		MajorityTime: r.replica.Cluster.MajorityTime,
		ID:           VolumeID(state, vol),
		Cluster:      state.Name,
		Log:          r.replica.Log,
		Headroom:     r.replica.Space.Headroom,
		Admit: func(dir string, bytes int) error {
			return r.replica.Space.Guard().AdmitIn(dir, bytes)
		},
		Warn: func(text string) {
			warning := event.Event{Kind: event.Config, Severity: event.Warning, Volume: r.replica.Name, Text: text}
			r.replica.Cluster.Note(warning)
		},
		Note: func(ctx context.Context, text string) {
			user := apiserver.CallerOf(ctx).Name
			r.replica.Cluster.Note(event.Event{Kind: event.Config, Volume: r.replica.Name, By: user, Text: text})
		},
	})

	r.jobs.Store(jobs)
	defer r.jobs.CompareAndSwap(jobs, nil) // the next term may have stored its own
	jobs.Run()
}

// Configure implements feature.Feature.
func (r *runner) Configure() {
	if jobs := r.jobs.Load(); jobs != nil {
		jobs.Configure()
	}
}

// Describe implements feature.Feature.
func (r *runner) Describe(status *api.VolumeStatus, leads bool) {
	jobs := r.jobs.Load()
	if leads && jobs != nil {
		status.Backups, status.Mirrors = jobs.Status()
		status.Restores = jobs.Restores()
	}
}

// Receiving implements feature.Receiver.
func (r *runner) Receiving(path string) cause.Transfer {
	jobs := r.jobs.Load()
	if jobs != nil && jobs.Restoring(path) {
		return cause.Restore
	}
	return ""
}

// servingJobs returns the volume's backup jobs and mirrors, if this node serves it.
func (r *runner) servingJobs() (*Jobs, error) {
	jobs := r.jobs.Load()
	if jobs == nil || !r.replica.IsServing() {
		return nil, notLeading(r.replica.Name)
	}
	return jobs, nil
}

// openVolume implements Volume. It keeps the replica open during each call.
type openVolume struct {
	ctx     context.Context // canceled when the server stops
	replica *feature.Replica
}

// whileOpen calls read, and keeps the replica from being closed meanwhile.
func whileOpen[T any](o openVolume, read func() (T, error)) (result T, err error) {
	err = o.replica.Use(o.ctx, func(context.Context) (err error) {
		result, err = read()
		return err
	})
	return result, err
}

// Datasets implements Volume.
func (o openVolume) Datasets() ([]dataset.Info, error) {
	return whileOpen(o, o.replica.Volume.Datasets)
}

// Dataset implements Volume.
func (o openVolume) Dataset(path string) (dataset.Info, error) {
	return whileOpen(o, func() (dataset.Info, error) { return o.replica.Volume.Dataset(path) })
}

// Snapshots implements Volume.
func (o openVolume) Snapshots(path string) ([]dataset.Snapshot, error) {
	return whileOpen(o, func() ([]dataset.Snapshot, error) { return o.replica.Volume.Snapshots(path) })
}

// Applied implements Volume.
func (o openVolume) Applied() uint64 { return o.replica.Volume.Applied() }

// WaitApplied implements Volume.
func (o openVolume) WaitApplied(ctx context.Context, index uint64) error {
	return o.replica.Use(ctx, func(ctx context.Context) error { return o.replica.Volume.WaitApplied(ctx, index) })
}

// Identity implements Volume.
func (o openVolume) Identity() (volume.Identity, error) {
	return whileOpen(o, o.replica.Volume.Identity)
}

// Unfilled implements Volume.
func (o openVolume) Unfilled(path string) (bool, error) {
	return whileOpen(o, func() (bool, error) { return o.replica.Volume.Unfilled(path) })
}

// GivesWay implements Volume.
func (o openVolume) GivesWay(path string) (bool, error) {
	return whileOpen(o, func() (bool, error) { return o.replica.Volume.GivesWay(path) })
}

// CheckVacant implements Volume.
func (o openVolume) CheckVacant(path string) error {
	return o.replica.Use(o.ctx, func(context.Context) error { return o.replica.Volume.CheckVacant(path) })
}

// RestoreRecords implements Volume.
func (o openVolume) RestoreRecords() ([]byte, error) {
	return whileOpen(o, o.replica.Volume.RestoreRecords)
}

// BackupRecords implements Volume.
func (o openVolume) BackupRecords() ([]byte, error) {
	return whileOpen(o, o.replica.Volume.BackupRecords)
}

// Browse implements Volume.
func (o openVolume) Browse(ctx context.Context, path string, read func(*browse.View) error) error {
	return o.replica.Use(ctx, func(ctx context.Context) error {
		return volume.Browse(ctx, o.replica.Volume, path, read)
	})
}

// Diff implements Volume.
func (o openVolume) Diff(
	ctx context.Context, path, from, to string, limit int,
) (found []snapdiff.Difference, more bool, err error) {
	err = o.replica.Use(ctx, func(ctx context.Context) (err error) {
		found, more, err = o.replica.Volume.Diff(ctx, path, from, to, limit)
		return err
	})
	return found, more, err
}

// Send implements Volume. It repairs damaged blocks from the other replicas.
func (o openVolume) Send(
	ctx context.Context, options snapdiff.SendOptions, yield func([]snapdiff.Change, []byte) error,
) error {
	options.Repair = o.replica.Repair
	err := o.replica.Use(ctx, func(ctx context.Context) error {
		return o.replica.Volume.Send(ctx, options, func(changes []snapdiff.Change, cursor []byte) error {
			pace.TurnstileFrom(ctx).Yield(ctx)
			return yield(changes, cursor)
		})
	})

	if isUnreadable(err) {
		// The status is visible to the witness, so this error names no file.
		return fmt.Errorf("a file has no intact copy: restore or delete the files that "+
			"`holdfast volume check %s` lists, then run `holdfast backup run` or `holdfast mirror sync`: %w",
			o.replica.Name, err)
	}
	return err
}

// Exec implements Volume.
func (o openVolume) Exec(ctx context.Context, kind volume.EntryKind, payload []byte) error {
	return o.replica.Use(ctx, func(ctx context.Context) error { return o.replica.Exec(ctx, kind, payload) })
}

// TryExecAll implements Volume.
func (o openVolume) TryExecAll(ctx context.Context, kind volume.EntryKind, payloads [][]byte) (count int, err error) {
	err = o.replica.Use(ctx, func(ctx context.Context) (err error) {
		count, err = o.replica.TryExecAll(ctx, kind, payloads)
		return err
	})
	return count, err
}

// MeasureSend implements Volume.
func (o openVolume) MeasureSend(ctx context.Context, options snapdiff.SendOptions) (total snapdiff.Amount, err error) {
	err = o.replica.Use(ctx, func(ctx context.Context) (err error) {
		total, err = o.replica.Volume.MeasureSend(ctx, options)
		return err
	})
	return total, err
}

// Version implements Volume.
func (o openVolume) Version() uint32 { return o.replica.Volume.Version() }
