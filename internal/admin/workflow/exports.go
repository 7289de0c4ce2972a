package workflow

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/cause"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/wire/exportfs"
)

// Exports returns a volume's exports.
func (w Volumes) Exports(ctx context.Context, name string, _ api.None) ([]config.Export, error) {
	_, v, err := w.volume(ctx, name)
	if err != nil {
		return nil, err
	}
	return v.Spec.Exports, nil
}

// Export returns an export with the revision of the configuration.
func (w Volumes) Export(ctx context.Context, name string, o api.PathOptions) (api.ExportRequest, error) {
	state, v, err := w.volume(ctx, name)
	if err != nil {
		return api.ExportRequest{}, err
	}
	e := v.Spec.Export(o.Path)
	if e == nil {
		return api.ExportRequest{}, api.ErrorFrom(cause.Missing("export", o.Path,
			"volume %s does not export %.200q", name, o.Path))
	}
	return api.ExportRequest{Export: *e, Base: state.Revision}, nil
}

// AddExport adds an export to a volume.
func (w Volumes) AddExport(ctx context.Context, name string, e config.Export) (api.Change, error) {
	return w.setExport(ctx, &cluster.SetExport{Volume: name, Path: e.Path, Export: &e, Add: true})
}

// UpdateExport replaces the configuration of an export.
func (w Volumes) UpdateExport(ctx context.Context, name string, q api.ExportRequest) (api.Change, error) {
	return w.setExport(ctx, &cluster.SetExport{Volume: name, Path: q.Export.Path, Export: &q.Export, Base: q.Base})
}

// DeleteExport removes an export, and deletes its files if asked to.
func (w Volumes) DeleteExport(ctx context.Context, name string, o api.ExportOptions) (api.Change, error) {
	if o.DeleteData {
		return w.destroy(ctx, name, o.Path)
	}
	return w.setExport(ctx, &cluster.SetExport{Volume: name, Path: o.Path})
}

func (w Volumes) setExport(ctx context.Context, set *cluster.SetExport) (api.Change, error) {
	state, v, err := w.volume(ctx, set.Volume)
	if err != nil {
		return api.Change{}, err
	}
	if set.Base != 0 && set.Base < state.Revision {
		return api.Change{}, api.Errorf(http.StatusPreconditionFailed, "the configuration has changed since revision %d; read it again", set.Base)
	}
	if !set.Add && v.Spec.Export(set.Path) == nil {
		return api.Change{}, api.NotFound("export", set.Path, v.Spec.ExportPaths())
	}
	if set.Add {
		set.Export.InheritAudit(v.Spec.ExportOf(set.Path))
	}
	if err := w.checkExport(ctx, &v.Spec, set); err != nil {
		return api.Change{}, err
	}
	if set.Export != nil && len(v.Spec.DiffExport(set.Path, set.Export)) == 0 {
		return api.Change{Revision: state.Revision}, nil
	}
	return w.commitExport(ctx, &v.Spec, set)
}

// checkExport checks a change to one export against the configuration and the volume's datasets.
func (w Volumes) checkExport(ctx context.Context, spec *config.VolumeSpec, set *cluster.SetExport) error {
	if set.Export != nil {
		if err := set.Export.Validate(); err != nil {
			return invalid("export %s: %v", set.Path, err)
		}
		if until, old := set.Export.Snapshots, spec.Export(set.Path); until.LockedUntil != "" && (old == nil || old.Snapshots != until) {
			if err := mayLock(ctx); err != nil {
				return err
			}
		}
	}
	switch _, err := set.Result(spec); {
	case err != nil:
		return err
	case set.Add:
		return w.checkDatasets(ctx, spec.Name, peerapi.ExportsChange{Add: []string{set.Path}})
	case set.Export == nil:
		return w.checkDatasets(ctx, spec.Name, peerapi.ExportsChange{Remove: []string{set.Path}})
	}
	return nil
}

// commitExport executes a change to one export, and waits briefly until clients see it.
func (w Volumes) commitExport(ctx context.Context, before *config.VolumeSpec, set *cluster.SetExport) (api.Change, error) {
	c, err := w.doAt(ctx, set.Base, cluster.Command{SetExport: set})
	if err != nil {
		return c, err
	}
	c.Changes = before.DiffExport(set.Path, set.Export)
	if set.Add {
		c.Mount = before.MountCommand(set.Path)
	}
	if exports, err := set.Result(before); err == nil { // checkExport has reported any error
		after := *before
		after.Exports = exports
		c.Warnings = after.NestingWarnings(before)
	}

	limited, cancel := context.WithTimeout(ctx, effectTimeout+w.slack(ctx))
	defer cancel()
	switch problem, err := onLeader(limited, w.Env, peerapi.OpAwaitExport, set.Volume, peerapi.ExportRevision{Path: set.Path, Revision: c.Revision}); {
	case err != nil:
		c.Warnings = append(c.Warnings, "volume "+set.Volume+": the change is accepted, but clients do not see it yet; see `holdfast status`")
	case problem != "" && set.Add:
		return c, errUnexported(set.Volume, set.Path, problem)
	case problem != "":
		c.Warnings = append(c.Warnings, fmt.Sprintf("volume %s: %s is not in effect: %s", set.Volume, api.ExportSetting(set.Path), problem))
	}
	if set.Export != nil && extendsLock(before, *set.Export) {
		c.Warnings = append(c.Warnings, w.lockWarnings(ctx)...)
	}
	return c, nil
}

// checkTimeout limits a check on a volume's leader. The configuration of a volume that is down must
// remain changeable, so the change then proceeds.
const checkTimeout = 2 * time.Second

// checkDatasets refuses a change of exports that a volume's snapshots are in the way of. What it
// misses, the status reports.
func (w Volumes) checkDatasets(ctx context.Context, name string, c peerapi.ExportsChange) error {
	if len(c.Add)+len(c.Remove) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	if _, err := onLeader(ctx, w.Env, peerapi.OpCheckExports, name, c); apiserver.StatusOf(err) == http.StatusConflict {
		return conflict("nothing was changed in volume %s: %v", name, err)
	}
	return nil
}

// exportsChange compares the paths that two configurations export.
func exportsChange(old, next *config.VolumeSpec) peerapi.ExportsChange {
	only := func(in, notIn *config.VolumeSpec) []string {
		others := notIn.ExportPaths()
		slices.Sort(others)
		return slices.DeleteFunc(in.ExportPaths(), func(path string) bool {
			_, found := slices.BinarySearch(others, path)
			return found
		})
	}
	return peerapi.ExportsChange{Add: only(next, old), Remove: only(old, next)}
}

// checkUnlocked refuses the deletion of a volume that has a locked snapshot. The cluster does too,
// but learns of a lock that no request has set only after some seconds.
func (w Volumes) checkUnlocked(ctx context.Context, name string) error {
	if v := w.status(ctx).Volume(name); v == nil || v.Leader == "" {
		return nil
	}
	all, err := onLeader(ctx, w.Env, api.OpSnapshots, name, api.SnapshotOptions{})
	if apiserver.StatusOf(err) == http.StatusServiceUnavailable {
		return ctx.Err()
	}
	if err != nil {
		return err
	}
	return w.refuseLocked(ctx, name, all)
}

// destroy removes the export at path if there is one, and deletes everything at and below path.
func (w Volumes) destroy(ctx context.Context, name, path string) (api.Change, error) {
	state, v, err := w.volume(ctx, name)
	if err != nil {
		return api.Change{}, err
	}
	exported := v.Spec.Export(path) != nil
	if err := w.checkDestroy(ctx, &v.Spec, path, exported); err != nil {
		return api.Change{}, err
	}
	ctx = context.WithoutCancel(ctx)
	c := api.Change{Revision: state.Revision}
	if exported && slices.ContainsFunc(v.Spec.ExportPaths(), func(outer string) bool { return exportfs.IsBelow(path, outer) }) {
		if err := w.Exec(ctx, name, dataset.Command{Destroy: &dataset.Destroy{Path: path, Prepare: true}}); err != nil {
			return c, fmt.Errorf("nothing was deleted: %w", err)
		}
	}
	if exported {
		if c, err = w.doAt(ctx, 0, cluster.Command{SetExport: &cluster.SetExport{Volume: name, Path: path}}); err != nil {
			return c, err
		}
	}
	limited, cancel := context.WithTimeout(ctx, serveTimeout+w.slack(ctx))
	defer cancel()
	if _, err = onLeader(limited, w.Env, peerapi.OpAwaitExport, name, peerapi.ExportRevision{Path: path, Revision: c.Revision}); err == nil {
		err = unlessGone(w.Exec(ctx, name, dataset.Command{Destroy: &dataset.Destroy{Path: path}}))
	}
	if err != nil && !exported {
		// A node that has just started may not have known of the export.
		w.AwaitEffect(ctx)
		if _, v, stateErr := w.volume(ctx, name); stateErr == nil && v.Spec.Export(path) != nil {
			return w.destroy(ctx, name, path)
		}
	}
	if err != nil {
		return c, fmt.Errorf("%s is not exported, but its files may remain, so repeat the command: %w", path, err)
	}
	w.record(ctx, name, "the files and snapshots of %s were deleted", path)
	return c, nil
}

// checkDestroy finds the reasons not to delete a directory while its export is still in place.
func (w Volumes) checkDestroy(ctx context.Context, spec *config.VolumeSpec, path string, exported bool) error {
	if path == "/" {
		return invalid("/ is the whole volume: delete it with `holdfast volume delete %s`", spec.Name)
	}
	for i := range spec.Exports {
		if inner := spec.Exports[i].Path; path != "" && exportfs.IsBelow(inner, path) {
			return conflict("nothing was deleted, because the export %s lies in %s: remove it first", inner, path)
		}
	}
	held, err := onLeader(ctx, w.Env, api.OpDatasets, spec.Name, api.DatasetOptions{Path: path, Below: true})
	if err != nil {
		return err
	}
	// Without a dataset, the path is a file or directory of a client that an export merely names.
	if !slices.ContainsFunc(held, func(d api.Dataset) bool { return d.Path == path }) {
		if exported {
			return conflict("nothing was deleted, because the export %s is not in effect: remove it without --delete-data", path)
		}
		return api.NotFound("export", path, spec.ExportPaths())
	}
	if err := peerapi.CheckNotReceiving(held); err != nil {
		return err
	}
	for _, d := range held {
		if d.Snapshots == 0 {
			continue
		}
		snapshots, err := onLeader(ctx, w.Env, api.OpSnapshots, spec.Name, api.SnapshotOptions{Path: d.Path})
		if err == nil {
			err = w.refuseLocked(ctx, spec.Name, snapshots)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
