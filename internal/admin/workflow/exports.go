package workflow

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/shell"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/wire/exportfs"
)

// Exports returns a volume's exports.
func (w Volumes) Exports(ctx context.Context, name string, _ api.None) ([]config.Export, error) {
	_, volume, err := w.volume(ctx, name)
	if err != nil {
		return nil, err
	}
	return volume.Spec.Exports, nil
}

// Export returns an export with the revision of the configuration.
func (w Volumes) Export(ctx context.Context, name string, options api.PathOptions) (api.ExportRequest, error) {
	state, volume, err := w.volume(ctx, name)
	if err != nil {
		return api.ExportRequest{}, err
	}

	export := volume.Spec.Export(options.Path)
	if export == nil {
		return api.ExportRequest{}, api.ErrorFrom(cause.Missing("export", options.Path,
			"volume %s does not export %.200q", name, options.Path))
	}
	return api.ExportRequest{Export: *export, Base: state.Revision}, nil
}

// AddExport adds an export to a volume.
func (w Volumes) AddExport(ctx context.Context, name string, export config.Export) (api.Change, error) {
	set := &cluster.SetExport{Volume: name, Path: export.Path, Export: &export, Add: true}
	return w.setExport(ctx, set, false /* dryRun */)
}

// OuterExport returns the export in which a new one would lie.
func (w Volumes) OuterExport(
	ctx context.Context, name string, options api.OuterExportOptions,
) (api.OuterExport, error) {
	_, volume, err := w.volume(ctx, name)
	if err != nil {
		return api.OuterExport{}, err
	}
	outer := volume.Spec.ExportOf(options.Path)
	if outer == nil || outer.Path == options.Path {
		return api.OuterExport{}, nil
	}

	export := config.NewExport(options.Path)
	for _, match := range options.Clients {
		export.Clients = append(export.Clients, config.Client{Match: match})
	}
	return api.OuterExport{Path: outer.Path, ShutOut: volume.Spec.ShutOut(&export)}, nil
}

// UpdateExport replaces the configuration of an export.
func (w Volumes) UpdateExport(ctx context.Context, name string, request api.ExportRequest) (api.Change, error) {
	if request.New && !request.DryRun {
		return api.Change{}, invalid("new is only for a dry run: add the export with a POST request")
	}
	return w.setExport(ctx, &cluster.SetExport{
		Volume: name,
		Path:   request.Export.Path,
		Export: &request.Export,
		Base:   request.Base,
		Add:    request.New,
	}, request.DryRun)
}

// DeleteExport removes an export, and deletes its files if asked to.
func (w Volumes) DeleteExport(ctx context.Context, name string, options api.ExportOptions) (api.Change, error) {
	// The export can appear while its absence is being confirmed.
	return api.RetryStale(func() (api.Change, error) {
		if options.DeleteData {
			return w.DestroyExport(ctx, name, options.Path)
		}

		// A SetExport without an Export removes the one at its path.
		return w.setExport(ctx, &cluster.SetExport{Volume: name, Path: options.Path}, false /* dryRun */)
	})
}

// confirmExport is confirmUnchanged for the named volume's export at path, or for its absence.
func (w Volumes) confirmExport(ctx context.Context, before *cluster.State, name, path string) error {
	return confirmUnchanged(ctx, w.Env, before, func(state *cluster.State) *config.Export {
		if volume := state.Volume(name); volume != nil {
			return volume.Spec.Export(path)
		}
		return nil
	})
}

// setExport checks the addition, change or removal of one export and, except in a dry run, commits
// it.
func (w Volumes) setExport(ctx context.Context, set *cluster.SetExport, dryRun bool) (api.Change, error) {
	state, volume, err := w.volume(ctx, set.Volume)
	if err != nil {
		return api.Change{}, err
	}

	// A base of 0 means that the caller accepts any revision.
	if set.Base != 0 && set.Base < state.Revision {
		return api.Change{}, api.Errorf(http.StatusPreconditionFailed,
			"the configuration has changed since revision %d; read it again", set.Base)
	}
	removes := set.Export == nil
	if !set.Add && volume.Spec.Export(set.Path) == nil {
		if removes {
			if err := w.confirmExport(ctx, state, set.Volume, set.Path); err != nil {
				return api.Change{}, err
			}
		}
		return api.Change{}, api.NotFound("export", set.Path, volume.Spec.ExportPaths())
	}

	if set.Add {
		set.Export.InheritAudit(volume.Spec.ExportOf(set.Path))
	} else if set.Export != nil {
		sent := config.VolumeSpec{Exports: []config.Export{*set.Export}}
		keepUnknownSettings(ctx, &sent, &volume.Spec)
		*set.Export = sent.Exports[0]
	}
	if err := w.checkExport(ctx, &volume.Spec, set); err != nil {
		return api.Change{}, err
	}

	unchanged := !removes && len(volume.Spec.DiffExport(set.Path, set.Export)) == 0
	if unchanged && dryRun {
		return api.Change{Revision: state.Revision}, nil
	}
	if unchanged {
		if err := w.confirmExport(ctx, state, set.Volume, set.Path); err != nil {
			return api.Change{}, err
		}
		w.awaitSettings(ctx, state, volume) // an earlier request may not have taken effect yet
		return api.Change{Revision: state.Revision}, nil
	}

	// This must be found out before the change creates the directory.
	warnings := w.directoryWarnings(ctx, set.Volume, surveyed(&volume.Spec, set))
	if set.Add {
		warnings = append(warnings, w.shutOutWarnings(ctx, &volume.Spec, set.Export)...)
	}
	if dryRun {
		change, err := w.dryRun(ctx, set.Base, cluster.Command{SetExport: set})
		sharing := w.sharingAfter(ctx, &volume.Spec, set)
		change.Warnings = append(w.exportWarnings(ctx, &volume.Spec, set, sharing), warnings...)
		if set.Add {
			change.PartOf = partOf(&volume.Spec, set, sharing)
			if exists, err := w.directoryExists(ctx, set.Volume, set.Path); err == nil {
				change.DirectoryExists, change.DirectoryIsNew = exists, !exists
			}
		}
		return change, err
	}

	change, err := w.commitExport(ctx, &volume.Spec, set)
	if err != nil {
		return change, err
	}
	change.Warnings = append(change.Warnings, warnings...)

	inEffect := !slices.Contains(change.Warnings, notYetInEffect(set.Volume))
	if inEffect && set.Add && isNested(&volume.Spec, set.Path) && !set.Export.IsClaim() {
		return change, w.awaitOldHandles(ctx, set.Volume, []string{set.Path})
	}
	return change, nil
}

// shutOutWarnings names the clients that a new export in another one takes an existing directory
// from. If the leader cannot be asked, the directory is assumed to exist.
func (w Volumes) shutOutWarnings(ctx context.Context, before *config.VolumeSpec, export *config.Export) []string {
	clients := before.ShutOut(export)
	if len(clients) == 0 || export.IsClaim() {
		return nil
	}

	if exists, err := w.directoryExists(ctx, before.Name, export.Path); err == nil && !exists {
		return nil
	}

	var matches []string
	command := []string{"holdfast export set", before.Name, shell.Quote(export.Path)}
	for _, client := range clients {
		matches = append(matches, client.Match)
		command = append(command, "--add-client", shell.Quote(client.Flag()))
	}
	return []string{fmt.Sprintf(
		"volume %s: only its own client list applies in %s, so the other clients of %s (%s) can no longer use it. "+
			"To keep their access, run `%s`",
		before.Name, export.Path, before.ExportOf(export.Path).Path, api.List(matches), strings.Join(command, " "))}
}

// directoryExists asks the leader of the named volume whether there is a directory at path.
func (w Volumes) directoryExists(ctx context.Context, name, path string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	survey, err := onLeader(ctx, w.Env, peerapi.OpSurveyExports, name, peerapi.ExportsChange{Add: []string{path}})
	return len(survey.Existing) > 0, err
}

// partOf returns api.Change.PartOf for the export that set adds to the volume before.
func partOf(before *config.VolumeSpec, set *cluster.SetExport, sharing config.Sharing) string {
	if holder := before.Holder(set.Export, sharing); holder.Path != set.Path {
		return holder.Path
	}
	return ""
}

// surveyed returns the part of a change to one export that directoryWarnings must examine.
func surveyed(before *config.VolumeSpec, set *cluster.SetExport) (change peerapi.ExportsChange) {
	export := set.Export
	if export == nil {
		if isNested(before, set.Path) {
			change.Remove = []string{set.Path}
		}
		return change
	}

	usual := config.NewExport(set.Path)
	setsAttributes := export.Owner != usual.Owner || export.Group != usual.Group || export.Mode != usual.Mode
	if set.Add && setsAttributes && !export.IsClaim() {
		change.Add = []string{set.Path}
	}
	return change
}

// isNested reports whether spec has an export above path.
func isNested(spec *config.VolumeSpec, path string) bool {
	return slices.ContainsFunc(spec.Exports, func(outer config.Export) bool {
		return exportfs.IsBelow(path, outer.Path)
	})
}

// directoryWarnings says where the state of a volume's directories defeats a change: added exports
// are to set their directory's attributes, and removed ones are to join an enclosing export. There
// are no warnings if the leader cannot be asked.
func (w Volumes) directoryWarnings(ctx context.Context, name string, change peerapi.ExportsChange) []string {
	if len(change.Add)+len(change.Remove) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	survey, _ := onLeader(ctx, w.Env, peerapi.OpSurveyExports, name, change)

	var warnings []string
	for _, path := range survey.Existing {
		warnings = append(warnings, fmt.Sprintf("volume %s: %s exists already, so it keeps its owner and mode: "+
			"use chown and chmod on a client", name, path))
	}
	for _, path := range survey.Detached {
		warnings = append(warnings, fmt.Sprintf("volume %s: %s stays closed to the enclosing export and out of its "+
			"snapshots, because an attempt to delete it was interrupted. "+
			"To open it, add its export and remove it again", name, path))
	}
	return warnings
}

// checkExport checks a change to one export against the configuration and the volume's datasets.
func (w Volumes) checkExport(ctx context.Context, spec *config.VolumeSpec, set *cluster.SetExport) error {
	removes := set.Export == nil
	if !removes {
		if err := set.Export.Validate(); err != nil {
			return invalid("export %s: %v", set.Path, err)
		}

		old := spec.Export(set.Path)
		if err := checkMayRefer(ctx, old, set.Export); err != nil {
			return err
		}

		schedule := set.Export.Snapshots
		scheduleChanges := old == nil || old.Snapshots != schedule
		if schedule.LockedUntil != "" && scheduleChanges {
			if err := checkMayLock(ctx); err != nil {
				return err
			}
		}
	}

	after, err := specAfter(spec, set)
	if err != nil {
		if set.Add && spec.Export(set.Path) != nil {
			return api.Blame(err, "this directory is exported already", "path")
		}
		return err
	}
	return w.checkDatasets(ctx, spec, after)
}

// specAfter returns a volume's configuration after a change to one export. It fails if the cluster
// would refuse the change.
func specAfter(before *config.VolumeSpec, set *cluster.SetExport) (*config.VolumeSpec, error) {
	exports, err := set.ExportsAfter(before)
	if err != nil {
		return nil, err
	}
	after := *before
	after.Exports = exports
	return &after, nil
}

// commitExport executes a change to one export, and waits briefly until clients see it. before is
// the volume's configuration without the change. If clients cannot mount a new export, it returns
// an error although the change is committed. For other changes, a problem is only a warning.
func (w Volumes) commitExport(
	ctx context.Context, before *config.VolumeSpec, set *cluster.SetExport,
) (api.Change, error) {
	// The change creates directories and separates files, so the volume is asked before it.
	sharing := w.sharingAfter(ctx, before, set)
	change, err := w.doAt(ctx, set.Base, cluster.Command{SetExport: set})
	if err != nil {
		return change, err
	}

	change.Changes = before.DiffExport(set.Path, set.Export)
	if set.Add {
		// The command depends on the new export's options, such as TLS.
		after := *before
		after.Exports = append(slices.Clone(before.Exports), *set.Export)
		change.Mount = after.MountCommand(set.Path, w.serverNames(ctx, before.Name))
		change.PartOf = partOf(before, set, sharing)
	}

	change.Warnings = w.exportWarnings(ctx, before, set, sharing)

	limited, cancel := context.WithTimeout(ctx, effectTimeout+pace.From(ctx).Slack())
	defer cancel()
	awaited := peerapi.ExportRevision{Path: set.Path, Revision: change.Revision}
	problem, err := onLeader(limited, w.Env, peerapi.OpAwaitExport, set.Volume, awaited)
	switch {
	case err != nil:
		change.Warnings = append(change.Warnings, notYetInEffect(set.Volume))
	case problem != "" && set.Add:
		return change, errUnexported(set.Volume, set.Path, problem)
	case problem != "":
		change.Warnings = append(change.Warnings,
			fmt.Sprintf("volume %s: %s is not in effect: %s", set.Volume, api.ExportSetting(set.Path), problem))
	}
	return change, nil
}

// awaitNestedExports calls awaitOldHandles for the exports that a volume has got inside those that
// it had in before. The caller has been warned already if the change is not in effect.
func (w Volumes) awaitNestedExports(ctx context.Context, before *cluster.State, live *api.VolumeStatus) error {
	state, err := w.Cluster.State(ctx)
	if err != nil {
		return err
	}
	old, now := before.VolumeByID(live.ID), state.VolumeByID(live.ID)
	if old == nil || now == nil || live.Leader == "" || live.Pending(&now.Spec) != "" {
		return nil
	}

	nested := slices.DeleteFunc(pathsOnlyIn(&now.Spec, &old.Spec), func(path string) bool {
		return !isNested(&old.Spec, path)
	})
	if len(nested) == 0 {
		return nil
	}
	return w.awaitOldHandles(ctx, live.Name, nested)
}

// awaitOldHandles waits until the handles of enclosing exports no longer reach into the new exports
// at paths, which must be in effect. For files with hard links, the volume must first read all
// directories there. So the wait has no limit, except while the volume's leader does not respond.
func (w Volumes) awaitOldHandles(ctx context.Context, name string, paths []string) error {
	answered := time.Now()
	for {
		limited, cancel := pace.WithTimeout(ctx, checkTimeout)
		survey, err := onLeader(limited, w.Env, peerapi.OpSurveyExports, name, peerapi.ExportsChange{Add: paths})
		cancel()

		switch {
		case ignoreNotFound(err) == nil && len(survey.Unmarked) == 0:
			return nil // A leader of an earlier release lacks the operation, and marks no files.
		case err == nil:
			answered = time.Now()
			paths = survey.Unmarked
			apiserver.Progress(ctx, "the export is in effect; looking for files with hard links in "+api.List(paths)+
				", which goes on if you interrupt this")
		case ctx.Err() != nil || time.Since(answered) > serveTimeout+pace.From(ctx).Slack():
			return fmt.Errorf("volume %s exports %s, but clients of the enclosing export may still reach files "+
				"with hard links there. That ends by itself while the volume is served; see `holdfast status`: %w",
				name, api.List(paths), err)
		}
		wait.Pause(ctx, w.Poll)
	}
}

// exportWarnings returns the drawbacks of a change to one export of the volume before.
func (w Volumes) exportWarnings(
	ctx context.Context, before *config.VolumeSpec, set *cluster.SetExport, sharing config.Sharing,
) []string {
	var warnings []string

	// checkExport has already reported any error.
	if after, err := specAfter(before, set); err == nil {
		warnings = append(after.NestingWarnings(before, sharing), w.volumeReferralWarnings(ctx, before, after)...)
	}

	if set.Export != nil && extendsLock(before, *set.Export) {
		warnings = append(warnings, w.lockWarnings(ctx)...)
	}
	return warnings
}

// checkTimeout limits a check on a volume's leader. The configuration of a volume that is down must
// remain changeable, so the change then proceeds.
const checkTimeout = 2 * time.Second

// checkDatasets refuses a change of a volume's configuration that conflicts with its snapshots. If
// the leader cannot be asked, the change passes, and the status reports any conflict later.
func (w Volumes) checkDatasets(ctx context.Context, old, next *config.VolumeSpec) error {
	mayShare := w.mayShare(ctx, next)
	change := peerapi.ExportsChange{
		Add:      pathsOnlyIn(next, old),
		Remove:   pathsOnlyIn(old, next),
		MayShare: mayShare.Paths(),
	}
	stopsSharing := slices.ContainsFunc(w.mayShare(ctx, old).Paths(), func(path string) bool { return !mayShare[path] })
	if len(change.Add)+len(change.Remove) == 0 && !stopsSharing {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()

	_, err := onLeader(ctx, w.Env, peerapi.OpCheckExports, next.Name, change)
	if apiserver.StatusOf(err) != http.StatusConflict {
		return nil
	}
	if len(mayShare) == 0 && len(next.MayShare()) > 0 {
		return conflict("nothing was changed in volume %s: %v. An export can share them only once you have run "+
			"`holdfast finalize-upgrade`", next.Name, err)
	}
	return conflict("nothing was changed in volume %s: %v", next.Name, err)
}

// mayShare is config.VolumeSpec.MayShare, but empty until an upgrade has been finalized.
func (w Volumes) mayShare(ctx context.Context, spec *config.VolumeSpec) config.Sharing {
	state, err := w.Cluster.State(ctx)
	if err != nil || state.Version < clusterversion.SharedDatasets {
		return nil
	}
	return spec.MayShare()
}

// sharing asks a volume's leader which exports are part of an enclosing one in old, or stay so in
// next. If it cannot be asked, none seems to, which only adds warnings.
func (w Volumes) sharing(ctx context.Context, old, next *config.VolumeSpec) config.Sharing {
	candidates := slices.Concat(w.mayShare(ctx, old).Paths(), w.mayShare(ctx, next).Paths())
	if len(candidates) == 0 {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	question := peerapi.ExportsChange{MayShare: config.SharingOf(candidates).Paths()}
	survey, _ := onLeader(ctx, w.Env, peerapi.OpSurveyExports, next.Name, question)
	return config.SharingOf(survey.Sharing)
}

// sharingAfter is like sharing for a change to one export.
func (w Volumes) sharingAfter(ctx context.Context, before *config.VolumeSpec, set *cluster.SetExport) config.Sharing {
	after, err := specAfter(before, set)
	if err != nil {
		return nil
	}
	return w.sharing(ctx, before, after)
}

// pathsOnlyIn returns the paths that spec exports and other does not.
func pathsOnlyIn(spec, other *config.VolumeSpec) []string {
	otherPaths := other.ExportPaths()
	slices.Sort(otherPaths)
	return slices.DeleteFunc(spec.ExportPaths(), func(path string) bool {
		_, found := slices.BinarySearch(otherPaths, path)
		return found
	})
}

// checkUnlocked refuses the deletion of the named volume if its leader lists a locked snapshot. The
// cluster's state machine refuses that too, but it learns of a lock that a schedule has set only
// after some seconds. If the volume has no leader to ask, the decision is left to the state
// machine.
func (w Volumes) checkUnlocked(ctx context.Context, name string) error {
	if volume := w.status(ctx).Volume(name); volume == nil || volume.Leader == "" {
		return nil
	}

	snapshots, err := onLeader(ctx, w.Env, api.OpSnapshots, name, api.SnapshotOptions{})
	if apiserver.StatusOf(err) == http.StatusServiceUnavailable {
		// The leader has just been lost. That is no error, unless the request has ended too.
		return ctx.Err()
	}
	if err != nil {
		return err
	}
	return w.refuseLocked(ctx, name, snapshots)
}

// DestroyExport removes the named volume's export at path if there is one, and deletes everything
// at and below path. Once the checks have passed, canceling ctx no longer stops it.
func (w Volumes) DestroyExport(ctx context.Context, name, path string) (api.Change, error) {
	state, volume, err := w.volume(ctx, name)
	if err != nil {
		return api.Change{}, err
	}

	exported := volume.Spec.Export(path) != nil
	if !exported {
		if err := w.confirmExport(ctx, state, name, path); err != nil {
			return api.Change{}, err
		}
	}
	if err := w.checkDestroy(ctx, &volume.Spec, path, exported); err != nil {
		return api.Change{}, err
	}

	// The deletion must not stop halfway because the caller has gone.
	ctx = context.WithoutCancel(ctx)
	change := api.Change{Revision: state.Revision}

	if exported && isNested(&volume.Spec, path) {
		// Prepare deletes nothing, but closes the directory to the clients of the enclosing export.
		// They could otherwise reach its files between the removal of its own export and the
		// deletion.
		prepare := dataset.Command{Destroy: &dataset.Destroy{Path: path, Prepare: true}}
		if err := w.Exec(ctx, name, prepare); err != nil {
			return change, fmt.Errorf("nothing was deleted: %w", err)
		}
	}
	if exported {
		// Another request may have removed the export meanwhile, or before this node learned of it.
		// The files must go all the same, and the refusal has a revision without the export.
		remove := cluster.Command{SetExport: &cluster.SetExport{Volume: name, Path: path}}
		change, err = w.doAt(ctx, 0 /* any revision */, remove)
		if ignoreNotFound(err) != nil {
			return change, err
		}
	}

	err = w.deleteFiles(ctx, name, path, change.Revision)
	if err != nil && !exported {
		// A node that has just started may not have known of the export. If the export appears once
		// the node has caught up, the deletion starts over.
		w.AwaitEffect(ctx)
		if _, current, stateErr := w.volume(ctx, name); stateErr == nil && current.Spec.Export(path) != nil {
			return w.DestroyExport(ctx, name, path)
		}
	}
	if err != nil {
		return change, fmt.Errorf("%s is not exported, but its files may remain, so repeat the command: %w", path, err)
	}

	w.recordEvent(ctx, name, "the files and snapshots of %s were deleted", path)
	return change, nil
}

// deleteFiles deletes everything at and below path, once the volume's leader has applied the
// revision in which path is no longer exported.
func (w Volumes) deleteFiles(ctx context.Context, name, path string, revision uint64) error {
	limited, cancel := context.WithTimeout(ctx, serveTimeout+pace.From(ctx).Slack())
	defer cancel()
	awaited := peerapi.ExportRevision{Path: path, Revision: revision}
	if _, err := onLeader(limited, w.Env, peerapi.OpAwaitExport, name, awaited); err != nil {
		return err
	}

	err := w.Exec(ctx, name, dataset.Command{Destroy: &dataset.Destroy{Path: path}})
	return ignoreNotFound(err)
}

// checkDestroy returns an error if the directory at path must not be deleted. It runs before the
// export is removed, so that a refusal changes nothing. exported says whether spec exports path.
func (w Volumes) checkDestroy(ctx context.Context, spec *config.VolumeSpec, path string, exported bool) error {
	if path == "/" {
		return invalid("/ is the whole volume: delete it with `holdfast volume remove %s`", spec.Name)
	}
	for i := range spec.Exports {
		if inner := spec.Exports[i].Path; path != "" && exportfs.IsBelow(inner, path) {
			return conflict("nothing was deleted, because the export %s lies in %s: remove it first", inner, path)
		}
	}

	datasets, err := onLeader(ctx, w.Env, api.OpDatasets, spec.Name, api.DatasetOptions{Path: path, Below: true})
	if err != nil {
		return err
	}

	// Only a dataset or the directory of an export may be deleted. Anything else at the path is an
	// ordinary file or directory of the clients, even if an export that is not in effect has the
	// same path.
	isDataset := slices.ContainsFunc(datasets, func(d api.Dataset) bool { return d.Path == path })
	if !isDataset && !w.sharing(ctx, spec, spec)[path] {
		if exported {
			return conflict(
				"nothing was deleted, because the export %s is not in effect: remove it without --delete-data", path)
		}
		return api.NotFound("export", path, spec.ExportPaths())
	}

	if err := peerapi.CheckNotReceiving(datasets); err != nil {
		return err
	}
	for _, doomed := range datasets {
		if doomed.Snapshots == 0 {
			continue
		}

		snapshots, err := onLeader(ctx, w.Env, api.OpSnapshots, spec.Name, api.SnapshotOptions{Path: doomed.Path})
		if err != nil {
			return err
		}
		if err := w.refuseLocked(ctx, spec.Name, snapshots); err != nil {
			return err
		}
	}
	return nil
}

// serverNames returns the names in a volume's keys, or none if the volume is unknown.
func (w Volumes) serverNames(ctx context.Context, name string) config.ServerNames {
	state, err := w.Cluster.State(ctx)
	if err != nil || state.Volume(name) == nil {
		return config.ServerNames{}
	}
	return state.Volume(name).Keys.ServerNames()
}
