package workflow

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/base/cause"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
)

// nameLayout formats the time in the default names of snapshots.
const nameLayout = "2006-01-02_150405"

// CreateSnapshot takes a snapshot of one export, or of all at one instant.
func (w Volumes) CreateSnapshot(ctx context.Context, name string, request api.SnapshotRequest) ([]api.Snapshot, error) {
	create := &dataset.CreateSnapshot{SnapshotSpec: schema.SnapshotSpec{Name: request.Name, ID: rand.Text()}}
	if request.ForClone {
		// Having this owner hides the snapshot from clients.
		create.Owner = "clone"
	}
	if request.Name == "" {
		create.Name = "manual." + time.Now().UTC().Format(nameLayout)
	}
	if err := checkManualName(create.Name); err != nil {
		return nil, err
	}

	if request.Path != "" {
		// An export that shares the dataset of another may get its own by this command.
		if err := w.refuseMirror(ctx, name, request.Path); ignoreNotFound(err) != nil {
			return nil, err
		}
		create.Paths = []string{request.Path}
	} else {
		// A name that matches an export was probably meant as its path.
		_, volume, err := w.volume(ctx, name)
		if err == nil && request.Name != "" && volume.Spec.Export("/"+request.Name) != nil {
			return nil, invalid(
				"%q would name a snapshot of all exports: write /%[1]s for that export, or choose another name",
				request.Name)
		}
	}

	lockNote := ""
	wantsLock := !request.LockedUntil.IsZero()
	if wantsLock {
		if err := checkMayLock(ctx); err != nil {
			return nil, err
		}
		if err := checkLockTime(request.LockedUntil); err != nil {
			return nil, err
		}
		create.LockedUntil = request.LockedUntil.UnixNano()
		lockNote = ", locked until " + lockText(request.LockedUntil)
	}

	separation := w.separationWarnings(ctx, name, request.Path)
	if err := w.Exec(ctx, name, dataset.Command{CreateSnapshot: create}); err != nil {
		return nil, err
	}
	for _, warning := range separation {
		apiserver.Warn(ctx, "%s", warning)
	}
	where := cmp.Or(request.Path, "all exports")
	w.recordEvent(ctx, name, "snapshot %s of %s was taken%s", create.Name, where, lockNote)

	// The snapshot exists now, so its lock is published even if it cannot be listed.
	taken, err := onLeader(ctx, w.Env, api.OpSnapshots, name, api.SnapshotOptions{
		Path: request.Path,
		Name: create.Name,
	})
	if lockErr := w.publishLock(ctx, name, request.LockedUntil); lockErr != nil {
		err = lockErr
	}
	if err != nil {
		return nil, fmt.Errorf("snapshot %s was taken, but %w", create.Name, err)
	}

	if wantsLock {
		w.warnOfLeftovers(ctx, taken)
	}
	return taken, nil
}

// separationWarnings names the protections that the export at path loses by a snapshot of its own,
// if it has shared the dataset of an enclosing export so far.
func (w Volumes) separationWarnings(ctx context.Context, name, path string) []string {
	_, volume, err := w.volume(ctx, name)
	if err != nil || path == "" {
		return nil
	}
	spec := &volume.Spec
	export := spec.Export(path)
	if export == nil || export.IsClaim() {
		return nil
	}

	holder := spec.Holder(export, w.sharing(ctx, spec, spec))
	if holder == export {
		return nil
	}
	separate := fmt.Sprintf("volume %s: %s has snapshots of its own now, so it is no longer in those of %s",
		name, path, holder.Path)
	return append([]string{separate}, spec.LossWarnings(holder, export)...)
}

// checkManualName returns an error if a snapshot that is taken on request may not have the name.
func checkManualName(name string) error {
	if err := schema.CheckSnapshotName(name); err != nil {
		return invalid("%v", err)
	}
	if period, _, ok := strings.Cut(name, "."); ok && slices.Contains(config.SnapshotPeriods[:], period) {
		return invalid("names that start with %q are reserved for schedules: choose another name", period+".")
	}
	return nil
}

// refuseMirror returns an error for the read-only side of a mirror, whose next transfer must start
// from the state that the other cluster has sent.
func (w Volumes) refuseMirror(ctx context.Context, name, path string) error {
	datasets, err := onLeader(ctx, w.Env, api.OpDatasets, name, api.DatasetOptions{Path: path})
	if err != nil {
		return err
	}

	// A query for a path returns exactly one dataset, or an error.
	if datasets[0].Mirror {
		return conflict(
			"%s is a mirror, which only the other cluster changes: clone one of its snapshots, or promote it", path)
	}
	return nil
}

// checkMayLock returns an error if the caller is not allowed to lock snapshots.
func checkMayLock(ctx context.Context) error {
	if apiserver.CallerOf(ctx).Party == cluster.PartyProvisioner {
		return api.Errorf(http.StatusForbidden,
			"a provisioner cannot lock snapshots, because no administrator could undo that")
	}
	return nil
}

// checkLockTime returns an error if a lock would end in the past, or too far in the future.
func checkLockTime(until time.Time) error {
	now := time.Now()
	switch {
	case !until.After(now):
		return invalid("the lock would end at %s, which is in the past", lockText(until))
	case until.After(now.AddDate(cluster.MaxLockYears, 0, 0)):
		return invalid("the lock would end at %s, but the limit is %d years", lockText(until), cluster.MaxLockYears)
	}
	return nil
}

func lockText(until time.Time) string { return until.UTC().Format(time.RFC3339) }

// snapshotsNamed returns the named volume's snapshots that are called snapshot, in the export at
// path or, if path is empty, in all. It returns an error if there is none.
func (w Volumes) snapshotsNamed(ctx context.Context, name, path, snapshot string) ([]api.Snapshot, error) {
	if snapshot == "" {
		return nil, invalid("specify the name of a snapshot")
	}

	found, err := onLeader(ctx, w.Env, api.OpSnapshots, name, api.SnapshotOptions{Path: path, Name: snapshot})
	if err == nil && len(found) == 0 {
		listCommand := strings.TrimSpace("holdfast snapshot list " + name + " " + path)
		err = api.ErrorFrom(cause.Missing("snapshot", snapshot,
			"snapshot %q not found; see `%s`", snapshot, listCommand))
	}
	return found, err
}

// exportsText names the exports that have the given snapshots.
func exportsText(snapshots []api.Snapshot) string {
	const maxNamed = 3

	paths := slices.Compact(namesOf(snapshots, func(s api.Snapshot) string { return s.Path }))
	if len(paths) > maxNamed {
		return fmt.Sprintf("%d exports", len(paths))
	}
	return api.List(paths)
}

// refuseLocked returns an error if one of the snapshots is locked.
func (w Volumes) refuseLocked(ctx context.Context, name string, snapshots []api.Snapshot) error {
	// The time need not be compared with the clock, because the volume clears it when a lock ends.
	for _, snapshot := range snapshots {
		if !snapshot.LockedUntil.IsZero() {
			return w.recordLockRefusal(ctx, name, "nothing was deleted, because snapshot %s of %s is locked until %s",
				snapshot.Name, snapshot.Path, lockText(snapshot.LockedUntil))
		}
	}
	return nil
}

// eachSnapshot calls exec for each snapshot in all, and stops at the first error. It returns the
// snapshots for which exec succeeded, even with an error. name is the volume's name, and doing is a
// phrase such as "the deletion". Both are only for messages.
func (w Volumes) eachSnapshot(
	ctx context.Context, name, doing string, all []api.Snapshot, exec func(s api.Snapshot) error,
) ([]api.Snapshot, error) {
	for i, snapshot := range all {
		err := exec(snapshot)
		switch {
		case err != nil && i > 0:
			return all[:i], fmt.Errorf("%s stopped at %s of %s in volume %s, after %d of %d: %w",
				doing, snapshot.Name, snapshot.Path, name, i, len(all), err)
		case err != nil:
			return nil, err
		case len(all) > 1:
			apiserver.Progress(ctx, fmt.Sprintf("%s: %d %%", doing, 100*i/len(all)))
		}
	}
	return all, nil
}

// DeleteSnapshots deletes snapshots and returns them. It deletes none if one is locked.
func (w Volumes) DeleteSnapshots(
	ctx context.Context, name string, options api.DeleteSnapshotOptions,
) ([]api.Snapshot, error) {
	found, err := w.snapshotsNamed(ctx, name, options.Path, options.Name)
	if err != nil {
		return nil, err
	}

	doomed := found
	if options.Older {
		doomed = nil
		for _, last := range found {
			all, err := onLeader(ctx, w.Env, api.OpSnapshots, name, api.SnapshotOptions{Path: last.Path})
			if err != nil {
				return nil, err
			}

			// The list is sorted oldest first, so this takes the named snapshot and all before it.
			position := slices.IndexFunc(all, func(s api.Snapshot) bool { return s.Name == options.Name })
			doomed = append(doomed, all[:position+1]...)
		}
	}

	for _, snapshot := range doomed {
		if snapshot.Owner == schema.MirrorOwner && snapshot.Name != options.Name {
			return nil, conflict("nothing was deleted, because the mirror of %s may need a full copy without the "+
				"older snapshot %s: run `holdfast mirror sync`, which replaces it, or delete it by name first",
				snapshot.Path, snapshot.Name)
		}
	}
	if err := w.refuseLocked(ctx, name, doomed); err != nil {
		return nil, err
	}

	done, err := w.eachSnapshot(ctx, name, "the deletion", doomed, func(s api.Snapshot) error {
		deletion := &dataset.DeleteSnapshot{Path: s.Path, Name: s.Name}
		err := w.Exec(ctx, name, dataset.Command{DeleteSnapshot: deletion})
		return ignoreNotFound(err)
	})

	includesOlder := len(doomed) > len(found)
	switch {
	case len(done) > 0 && includesOlder:
		w.recordEvent(ctx, name, "%d snapshots of %s, up to %s, were deleted",
			len(done), exportsText(done), done[len(done)-1].Name)
	case len(done) > 0:
		w.recordEvent(ctx, name, "snapshot %s of %s was deleted", options.Name, exportsText(done))
	}
	return done, err
}

// ignoreNotFound returns err, or nil if err means "not found". A deletion gets that error if it has
// succeeded, but was repeated because its reply was lost.
func ignoreNotFound(err error) error {
	if apiserver.StatusOf(err) == http.StatusNotFound {
		return nil
	}
	return err
}

// LockSnapshot protects a snapshot from deletion until a time.
func (w Volumes) LockSnapshot(ctx context.Context, name string, request api.LockRequest) ([]api.Snapshot, error) {
	if err := checkLockTime(request.Until); err != nil {
		return nil, err
	}

	found, err := w.snapshotsNamed(ctx, name, request.Path, request.Name)
	if err != nil {
		return nil, err
	}
	for i, snapshot := range found {
		if snapshot.LockedUntil.After(request.Until) {
			return nil, w.recordLockRefusal(ctx, name,
				"snapshot %s of %s is already locked until %s, and a lock cannot be shortened",
				snapshot.Name, snapshot.Path, lockText(snapshot.LockedUntil))
		}
		found[i].LockedUntil = request.Until.UTC()
	}

	done, err := w.eachSnapshot(ctx, name, "the locking", found, func(s api.Snapshot) error {
		lock := &dataset.LockSnapshot{Path: s.Path, Name: s.Name, Until: request.Until.UnixNano()}
		return w.Exec(ctx, name, dataset.Command{LockSnapshot: lock})
	})

	// The locks that were set remain even if a later one has failed.
	if len(done) > 0 {
		w.recordEvent(ctx, name, "snapshot %s of %s was locked until %s",
			request.Name, exportsText(done), lockText(request.Until))
		publishErr := w.publishLock(ctx, name, request.Until)
		if err == nil {
			err = publishErr
		}
		w.warnOfLeftovers(ctx, done)
	}
	return done, err
}

// publishLock records in the cluster state that the named volume has a snapshot that is locked
// until the given time. The volume's leader reports locks too, but only after some seconds, and the
// volume must be protected by the time the caller gets its response. If until is zero, or no later
// than the recorded lock, nothing changes.
func (w Volumes) publishLock(ctx context.Context, name string, until time.Time) error {
	_, volume, err := w.volume(ctx, name)
	if err != nil {
		return err
	}
	if !until.After(volume.LockedUntil) {
		return nil
	}

	lock := &cluster.SetLock{Volume: volume.ID, Until: until.UTC(), Extend: true}
	if _, err := w.do(ctx, cluster.Command{SetLock: lock}); err != nil {
		return fmt.Errorf("the lock will protect the whole volume only once the cluster has recorded it: %w", err)
	}
	return nil
}

// Rollback returns exports to the state of a snapshot, and waits until clients can use them again.
// The previous state is kept as a snapshot.
func (w Volumes) Rollback(ctx context.Context, name string, request api.RollbackRequest) (api.Rollback, error) {
	found, err := w.snapshotsNamed(ctx, name, request.Path, request.Name)
	if err != nil {
		return api.Rollback{}, err
	}

	for _, snapshot := range found {
		if err := w.refuseMirror(ctx, name, snapshot.Path); err != nil {
			return api.Rollback{}, err
		}
	}

	// The random suffix keeps two rollbacks in the same second from choosing the same name.
	id := rand.Text()
	timestamp := time.Now().UTC().Format(nameLayout)
	suffix := strings.ToLower(id[:4])
	undo := schema.SnapshotSpec{ID: id, Name: "before-rollback." + timestamp + "." + suffix}

	// Canceling ctx can stop only the command for the first export. Once that export's rollback has
	// begun, the others must follow even if the caller has gone, because they belong together.
	begun, err := w.eachSnapshot(ctx, name, "the rollback", found, func(snapshot api.Snapshot) error {
		ctx := ctx
		if snapshot.Path != found[0].Path {
			ctx = context.WithoutCancel(ctx)
		}
		rollback := &dataset.Rollback{Path: snapshot.Path, Name: snapshot.Name, Undo: undo}
		return w.Exec(ctx, name, dataset.Command{Rollback: rollback})
	})
	if len(begun) > 0 {
		w.recordEvent(ctx, name, "the rollback of %s to snapshot %s was started; snapshot %s has the previous state",
			exportsText(begun), request.Name, undo.Name)
	}
	if err != nil {
		return api.Rollback{}, err
	}

	for _, snapshot := range begun {
		if err := w.awaitOperation(ctx, name, snapshot.Path, id); err != nil {
			return api.Rollback{}, fmt.Errorf(
				"the rollback of %s has begun (snapshot %s has the previous state), but %w",
				snapshot.Path, undo.Name, err)
		}
	}

	paths := namesOf(begun, func(s api.Snapshot) string { return s.Path })
	return api.Rollback{Paths: paths, Undo: undo.Name}, nil
}

// Clone creates an export from a snapshot, and waits until clients can use it.
func (w Volumes) Clone(ctx context.Context, name string, request api.CloneRequest) (api.Change, error) {
	_, volume, err := w.volume(ctx, name)
	if err != nil {
		return api.Change{}, err
	}
	if request.Path == "" {
		return api.Change{}, invalid("specify the path of the export to clone")
	}
	if _, err := w.snapshotsNamed(ctx, name, request.Path, request.Name); err != nil {
		return api.Change{}, err
	}

	source := volume.Spec.Export(request.Path)
	export, err := cloneExport(&volume.Spec, source, &request)
	if err != nil {
		return api.Change{}, err
	}

	// The clone has the files of the exports that share the snapshot, but not their client lists.
	sharing := w.sharing(ctx, &volume.Spec, &volume.Spec)
	exposed := volume.Spec.LossWarningsBelow(request.Path, &export, sharing)
	if len(exposed) > 0 && len(request.Clients) == 0 {
		return api.Change{}, conflict("nothing was cloned, because the clone would have the files of a nested export "+
			"too: specify which clients may mount it (--client). %s", exposed[0])
	}

	set := &cluster.SetExport{Volume: name, Path: request.To, Export: &export, Add: true}
	if err := w.checkExport(ctx, &volume.Spec, set); err != nil {
		return api.Change{}, err
	}

	// The files come first, so that no client can write to the directory while it is empty.
	id := rand.Text()
	clone := &dataset.Clone{Path: request.Path, Name: request.Name, To: request.To, ID: id}
	if err := w.Exec(ctx, name, dataset.Command{Clone: clone}); err != nil {
		// This query only adds advice, so its own error is ignored.
		existing, _ := onLeader(ctx, w.Env, api.OpDatasets, name, api.DatasetOptions{Path: request.To})
		if len(existing) > 0 && !existing[0].Exported {
			err = fmt.Errorf("%w. Export what is at %s with `holdfast export add %s %[2]s --client NETWORK:rw`, "+
				"or delete it with `holdfast export remove %[3]s %[2]s --delete-data`", err, request.To, name)
		}
		return api.Change{}, err
	}
	w.recordEvent(ctx, name, "snapshot %s of %s was cloned to %s", request.Name, request.Path, request.To)

	// The clone exists now, so it is exported even if the caller has gone.
	change, err := w.exportClone(context.WithoutCancel(ctx), &volume.Spec, set)
	if err != nil {
		return change, fmt.Errorf(
			"the clone was made, but is not exported (export it with "+
				"`holdfast export add %s %s --client NETWORK:rw`): %w",
			name, request.To, err)
	}

	for _, warning := range append(volume.Spec.LossWarnings(source, &export), exposed...) {
		// If the clone is nested in its source, commitExport has given the same warning.
		if !slices.Contains(change.Warnings, warning) {
			change.Warnings = append(change.Warnings, warning)
		}

		// No administrator sees the reply to a provisioner.
		if export.IsClaim() {
			w.recordEvent(ctx, name, "%s", warning)
		}
	}
	if source == nil {
		change.Warnings = append(change.Warnings, fmt.Sprintf(
			"%s is not exported, so the clone has none of its former settings, such as audit", request.Path))
	}

	if err := w.awaitOperation(ctx, name, request.To, id); err != nil {
		return change, fmt.Errorf("the clone has begun, but %w", err)
	}
	return change, nil
}

// exportClone commits the export of a clone that has just been made.
func (w Volumes) exportClone(
	ctx context.Context, before *config.VolumeSpec, set *cluster.SetExport,
) (api.Change, error) {
	if !set.Export.IsClaim() {
		return w.commitExport(ctx, before, set)
	}

	// If this node stalls, the provisioner exports the clone through another, and may even delete
	// the claim. The export must not return then. Both steps change the revision, so the command is
	// based on one at which the files still existed.
	return api.RetryStale(func() (api.Change, error) {
		state, err := w.Cluster.State(ctx)
		if err != nil {
			return api.Change{}, err
		}
		set.Base = state.Revision

		if _, err := onLeader(ctx, w.Env, api.OpDatasets, set.Volume, api.DatasetOptions{Path: set.Path}); err != nil {
			return api.Change{}, err
		}
		// The cluster reports why it refuses the export, if it does.
		if after, err := specAfter(before, set); err == nil {
			if err := w.checkDatasets(ctx, before, after); err != nil {
				return api.Change{}, err
			}
		}
		return w.commitExport(ctx, before, set)
	})
}

// cloneExport returns the configuration of a clone's export. source is the export that is cloned,
// or nil if its path is no longer exported.
func cloneExport(spec *config.VolumeSpec, source *config.Export, request *api.CloneRequest) (config.Export, error) {
	export := config.NewExport(request.To)
	export.Quota = request.Quota
	export.Limit = request.Limit
	export.Audit = request.Audit
	export.Claim = request.Claim
	export.InheritAudit(source, spec.ExportOf(request.To))

	switch {
	case len(request.Clients) > 0:
		export.Clients = request.Clients
	case source != nil:
		export.Clients = source.Clients
	default:
		return config.Export{}, invalid("%s is not exported, so specify which clients may mount the clone (--client)",
			request.Path)
	}
	return export, nil
}
