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
func (w Volumes) CreateSnapshot(ctx context.Context, name string, q api.SnapshotRequest) ([]api.Snapshot, error) {
	create := &dataset.CreateSnapshot{SnapshotSpec: schema.SnapshotSpec{Name: q.Name, ID: rand.Text()}}
	if q.ForClone {
		create.Owner = "clone"
	}
	if q.Name == "" {
		create.Name = "manual." + time.Now().UTC().Format(nameLayout)
	}
	if err := schema.CheckSnapshotName(create.Name); err != nil {
		return nil, invalid("%v", err)
	}
	if period, _, ok := strings.Cut(create.Name, "."); ok && slices.Contains(config.SnapshotPeriods[:], period) {
		return nil, invalid("names that start with %q are reserved for schedules: choose another name", period+".")
	}
	if q.Path != "" {
		if err := w.refuseMirror(ctx, name, q.Path); err != nil {
			return nil, err
		}
		create.Paths = []string{q.Path}
	} else if _, v, err := w.volume(ctx, name); err == nil && v.Spec.Export("/"+q.Name) != nil && q.Name != "" {
		return nil, invalid("%q would name a snapshot of all exports: write /%[1]s for that export, or choose another name", q.Name)
	}
	lock := ""
	if !q.LockedUntil.IsZero() {
		if err := cmp.Or(mayLock(ctx), checkLockTime(q.LockedUntil)); err != nil {
			return nil, err
		}
		create.LockedUntil, lock = q.LockedUntil.UnixNano(), ", locked until "+lockText(q.LockedUntil)
	}
	if err := w.Exec(ctx, name, dataset.Command{CreateSnapshot: create}); err != nil {
		return nil, err
	}
	where := q.Path
	if where == "" {
		where = "all exports"
	}
	w.record(ctx, name, "snapshot %s of %s was taken%s", create.Name, where, lock)
	taken, err := onLeader(ctx, w.Env, api.OpSnapshots, name, api.SnapshotOptions{Path: q.Path, Name: create.Name})
	err = cmp.Or(w.publishLock(ctx, name, q.LockedUntil), err)
	if err != nil {
		return nil, fmt.Errorf("snapshot %s was taken, but %w", create.Name, err)
	}
	if !q.LockedUntil.IsZero() {
		w.warnOfLeftovers(ctx, taken)
	}
	return taken, nil
}

// refuseMirror returns an error for the read-only side of a mirror, whose next transfer must start
// from the state that the other cluster has sent.
func (w Volumes) refuseMirror(ctx context.Context, name, path string) error {
	list, err := onLeader(ctx, w.Env, api.OpDatasets, name, api.DatasetOptions{Path: path})
	if err == nil && list[0].Mirror {
		return conflict("%s is a mirror, which only the other cluster changes: clone one of its snapshots, or promote it", path)
	}
	return err
}

func mayLock(ctx context.Context) error {
	if apiserver.CallerOf(ctx).Party == cluster.PartyProvisioner {
		return api.Errorf(http.StatusForbidden, "a provisioner cannot lock snapshots, because no administrator could undo that")
	}
	return nil
}

func checkLockTime(until time.Time) error {
	switch now := time.Now(); {
	case !until.After(now):
		return invalid("the lock would end at %s, which is in the past", lockText(until))
	case until.After(now.AddDate(cluster.MaxLockYears, 0, 0)):
		return invalid("the lock would end at %s, but the limit is %d years", lockText(until), cluster.MaxLockYears)
	}
	return nil
}

func lockText(until time.Time) string { return until.UTC().Format(time.RFC3339) }

// named returns the snapshots with a name, in one export or in all. There is at least one.
func (w Volumes) named(ctx context.Context, name, path, snapshot string) ([]api.Snapshot, error) {
	if snapshot == "" {
		return nil, invalid("specify the name of a snapshot")
	}
	found, err := onLeader(ctx, w.Env, api.OpSnapshots, name, api.SnapshotOptions{Path: path, Name: snapshot})
	if err == nil && len(found) == 0 {
		err = api.ErrorFrom(cause.Missing("snapshot", snapshot,
			"snapshot %q not found; see `%s`", snapshot, strings.TrimSpace("holdfast snapshot list "+name+" "+path)))
	}
	return found, err
}

// exportsText names the exports that have the given snapshots.
func exportsText(snapshots []api.Snapshot) string {
	paths := slices.Compact(namesOf(snapshots, func(s api.Snapshot) string { return s.Path }))
	if len(paths) > 3 {
		return fmt.Sprintf("%d exports", len(paths))
	}
	return api.List(paths)
}

// refuseLocked returns an error if one of the snapshots is locked.
func (w Volumes) refuseLocked(ctx context.Context, name string, snapshots []api.Snapshot) error {
	for _, s := range snapshots {
		if !s.LockedUntil.IsZero() {
			return w.refuse(ctx, name, "nothing was deleted, because snapshot %s of %s is locked until %s", s.Name, s.Path, lockText(s.LockedUntil))
		}
	}
	return nil
}

// each executes a command for each snapshot. It returns those for which that succeeded.
func (w Volumes) each(ctx context.Context, name, doing string, all []api.Snapshot, exec func(s api.Snapshot) error) ([]api.Snapshot, error) {
	for i, s := range all {
		switch err := exec(s); {
		case err != nil && i > 0:
			return all[:i], fmt.Errorf("%s stopped at %s of %s in volume %s, after %d of %d: %w", doing, s.Name, s.Path, name, i, len(all), err)
		case err != nil:
			return nil, err
		case len(all) > 1:
			apiserver.Progress(ctx, fmt.Sprintf("%s: %d %%", doing, 100*i/len(all)))
		}
	}
	return all, nil
}

// DeleteSnapshots deletes snapshots and returns them. It deletes none if one is locked.
func (w Volumes) DeleteSnapshots(ctx context.Context, name string, o api.DeleteSnapshotOptions) ([]api.Snapshot, error) {
	found, err := w.named(ctx, name, o.Path, o.Name)
	if err != nil {
		return nil, err
	}
	doomed := found
	if o.Older {
		doomed = nil
		for _, last := range found {
			all, err := onLeader(ctx, w.Env, api.OpSnapshots, name, api.SnapshotOptions{Path: last.Path})
			if err != nil {
				return nil, err
			}
			doomed = append(doomed, all[:1+slices.IndexFunc(all, func(s api.Snapshot) bool { return s.Name == o.Name })]...)
		}
	}
	if i := slices.IndexFunc(doomed, func(s api.Snapshot) bool { return s.Owner == schema.MirrorOwner && s.Name != o.Name }); i >= 0 {
		return nil, api.Errorf(http.StatusConflict, "nothing was deleted, because the mirror of %s may need a full copy without the older snapshot %s: run `holdfast mirror sync`, which replaces it, or delete it by name first", doomed[i].Path, doomed[i].Name)
	}
	if err := w.refuseLocked(ctx, name, doomed); err != nil {
		return nil, err
	}
	done, err := w.each(ctx, name, "the deletion", doomed, func(s api.Snapshot) error {
		return unlessGone(w.Exec(ctx, name, dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: s.Path, Name: s.Name}}))
	})
	switch {
	case len(done) > 0 && len(doomed) > len(found):
		w.record(ctx, name, "%d snapshots of %s, up to %s, were deleted", len(done), exportsText(done), done[len(done)-1].Name)
	case len(done) > 0:
		w.record(ctx, name, "snapshot %s of %s was deleted", o.Name, exportsText(done))
	}
	return done, err
}

// unlessGone ignores the error of a deletion that was repeated because its reply was lost.
func unlessGone(err error) error {
	if apiserver.StatusOf(err) == http.StatusNotFound {
		return nil
	}
	return err
}

// LockSnapshot protects a snapshot from deletion until a time.
func (w Volumes) LockSnapshot(ctx context.Context, name string, q api.LockRequest) ([]api.Snapshot, error) {
	if err := checkLockTime(q.Until); err != nil {
		return nil, err
	}
	found, err := w.named(ctx, name, q.Path, q.Name)
	if err != nil {
		return nil, err
	}
	for i, s := range found {
		if s.LockedUntil.After(q.Until) {
			return nil, w.refuse(ctx, name, "snapshot %s of %s is already locked until %s, and a lock cannot be shortened", s.Name, s.Path, lockText(s.LockedUntil))
		}
		found[i].LockedUntil = q.Until.UTC()
	}
	done, err := w.each(ctx, name, "the locking", found, func(s api.Snapshot) error {
		return w.Exec(ctx, name, dataset.Command{LockSnapshot: &dataset.LockSnapshot{Path: s.Path, Name: s.Name, Until: q.Until.UnixNano()}})
	})
	if len(done) > 0 {
		w.record(ctx, name, "snapshot %s of %s was locked until %s", q.Name, exportsText(done), lockText(q.Until))
		err = cmp.Or(err, w.publishLock(ctx, name, q.Until))
		w.warnOfLeftovers(ctx, done)
	}
	return done, err
}

// publishLock makes a new lock protect the volume before its request is answered. The volume's
// leader reports locks too, but only after some seconds.
func (w Volumes) publishLock(ctx context.Context, name string, until time.Time) error {
	_, v, err := w.volume(ctx, name)
	if err == nil && until.After(v.LockedUntil) {
		if _, err = w.do(ctx, cluster.Command{SetLock: &cluster.SetLock{Volume: v.ID, Until: until.UTC(), Extend: true}}); err != nil {
			return fmt.Errorf("the lock will protect the whole volume only once the cluster has recorded it: %w", err)
		}
	}
	return err
}

// Rollback returns exports to the state of a snapshot, and waits until clients can use them again.
// The previous state is kept as a snapshot.
func (w Volumes) Rollback(ctx context.Context, name string, q api.RollbackRequest) (api.Rollback, error) {
	found, err := w.named(ctx, name, q.Path, q.Name)
	if err != nil {
		return api.Rollback{}, err
	}
	for _, s := range found {
		if err := w.refuseMirror(ctx, name, s.Path); err != nil {
			return api.Rollback{}, err
		}
	}
	id := rand.Text()
	undo := schema.SnapshotSpec{ID: id, Name: "before-rollback." + time.Now().UTC().Format(nameLayout) + "." + strings.ToLower(id[:4])}
	// Exports that belong together must not be left half rolled back because the caller has gone.
	begun, err := w.each(ctx, name, "the rollback", found, func(s api.Snapshot) error {
		ctx := ctx
		if s.Path != found[0].Path {
			ctx = context.WithoutCancel(ctx)
		}
		return w.Exec(ctx, name, dataset.Command{Rollback: &dataset.Rollback{Path: s.Path, Name: s.Name, Undo: undo}})
	})
	if len(begun) > 0 {
		w.record(ctx, name, "the rollback of %s to snapshot %s was started; snapshot %s has the previous state", exportsText(begun), q.Name, undo.Name)
	}
	if err != nil {
		return api.Rollback{}, err
	}
	for _, s := range begun {
		if err := w.awaitOperation(ctx, name, s.Path, id); err != nil {
			return api.Rollback{}, fmt.Errorf("the rollback of %s has begun (snapshot %s has the previous state), but %w", s.Path, undo.Name, err)
		}
	}
	return api.Rollback{Paths: namesOf(begun, func(s api.Snapshot) string { return s.Path }), Undo: undo.Name}, nil
}

// Clone creates an export from a snapshot, and waits until clients can use it.
func (w Volumes) Clone(ctx context.Context, name string, q api.CloneRequest) (api.Change, error) {
	_, v, err := w.volume(ctx, name)
	if err != nil {
		return api.Change{}, err
	}
	if q.Path == "" {
		return api.Change{}, invalid("specify the path of the export to clone")
	}
	if _, err := w.named(ctx, name, q.Path, q.Name); err != nil {
		return api.Change{}, err
	}
	e := config.NewExport(q.To)
	e.Quota = q.Quota
	e.Limit = q.Limit
	e.Audit = q.Audit
	e.Claim = q.Claim
	source := v.Spec.Export(q.Path)
	e.InheritAudit(source, v.Spec.ExportOf(q.To))
	e.Clients = q.Clients
	if len(e.Clients) == 0 {
		if source == nil {
			return api.Change{}, invalid("%s is not exported, so specify which clients may mount the clone (--client)", q.Path)
		}
		e.Clients = source.Clients
	}
	set := &cluster.SetExport{Volume: name, Path: q.To, Export: &e, Add: true}
	if err := w.checkExport(ctx, &v.Spec, set); err != nil {
		return api.Change{}, err
	}
	// The files come first, so that no client can write to the directory while it is empty.
	id := rand.Text()
	if err := w.Exec(ctx, name, dataset.Command{Clone: &dataset.Clone{Path: q.Path, Name: q.Name, To: q.To, ID: id}}); err != nil {
		if left, _ := onLeader(ctx, w.Env, api.OpDatasets, name, api.DatasetOptions{Path: q.To}); len(left) > 0 && !left[0].Exported {
			err = fmt.Errorf("%w. Export what is at %s with `holdfast export add`, or delete it with `holdfast export remove %s %[2]s --delete-data`", err, q.To, name)
		}
		return api.Change{}, err
	}
	w.record(ctx, name, "snapshot %s of %s was cloned to %s", q.Name, q.Path, q.To)
	c, err := w.commitExport(context.WithoutCancel(ctx), &v.Spec, set)
	if err != nil {
		return c, fmt.Errorf("the clone was made, but is not exported (export it with `holdfast export add %s %s`): %w", name, q.To, err)
	}

	for _, warning := range v.Spec.LossWarnings(source, &e) {
		if !slices.Contains(c.Warnings, warning) { // the clone may be nested in its source
			c.Warnings = append(c.Warnings, warning)
		}
		if e.IsClaim() { // no administrator sees the reply to a provisioner
			w.record(ctx, name, "%s", warning)
		}
	}
	if source == nil {
		c.Warnings = append(c.Warnings, fmt.Sprintf(
			"%s is not exported, so the clone has none of its former settings, such as audit", q.Path))
	}

	if err := w.awaitOperation(ctx, name, q.To, id); err != nil {
		return c, fmt.Errorf("the clone has begun, but %w", err)
	}
	return c, nil
}
