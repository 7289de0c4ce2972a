package workflow

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
)

// Checker asks a volume's current and potential nodes whether they could serve it.
type Checker interface {
	CanServe(ctx context.Context, spec config.VolumeSpec) ([]api.ServeCheck, error)
}

// Volumes implements the operations on the configuration of volumes and their exports.
type Volumes struct {
	Env
	Checker      Checker
	Inspector    Inspector
	Repositories Repositories
	NotifyDir    string // see config.Local.NotifyDir
	// FullStatus is like Cluster.Status, with the lists of clients that an api.Volume includes.
	FullStatus func(ctx context.Context, local bool) api.Status
}

// Inspector asks the data nodes whether their machines have what a configuration names.
type Inspector interface {
	// Inspect returns the findings of all data nodes. It changes nothing.
	Inspect(ctx context.Context, spec *config.Spec) []api.Finding
}

// Routes returns the routes of the operations.
func (w Volumes) Routes() []apiserver.Route {
	return []apiserver.Route{
		apiserver.Handle(api.OpFailovers, w.Failovers),
		apiserver.Handle(api.OpConfig, w.Config),
		apiserver.Handle(api.OpApply, w.Apply),
		apiserver.Handle(api.OpEdit, w.Edit),
		apiserver.Handle(api.OpInspect, w.Inspect),
		apiserver.Handle(api.OpStartMaintenance, w.StartMaintenance),
		apiserver.Handle(api.OpEndMaintenance, w.EndMaintenance),
		apiserver.Handle(api.OpReportHold, w.ReportHold),
		apiserver.Handle(api.OpSetChecklist, w.SetChecklist),
		apiserver.HandleNamed(api.OpReportDrill, w.ReportDrill),
		apiserver.Handle(api.OpVolumes, w.List),
		apiserver.Handle(api.OpCreateVolume, w.Create),
		apiserver.HandleNamed(api.OpVolume, w.Get),
		apiserver.HandleNamed(api.OpUpdateVolume, w.Update),
		apiserver.HandleNamed(api.OpDeleteVolume, w.Delete),
		apiserver.HandleNamed(api.OpExports, w.Exports),
		apiserver.HandleNamed(api.OpExport, w.Export),
		apiserver.HandleNamed(api.OpAddExport, w.AddExport),
		apiserver.HandleNamed(api.OpOuterExport, w.OuterExport),
		apiserver.HandleNamed(api.OpDeleteExport, w.DeleteExport),
		apiserver.HandleNamed(api.OpUpdateExport, w.UpdateExport),
		apiserver.HandleNamed(api.OpCreateSnapshot, w.CreateSnapshot),
		apiserver.HandleNamed(api.OpDeleteSnapshots, w.DeleteSnapshots),
		apiserver.HandleNamed(api.OpLockSnapshot, w.LockSnapshot),
		apiserver.HandleNamed(api.OpRollback, w.Rollback),
		apiserver.HandleNamed(api.OpClone, w.Clone),
		apiserver.HandleNamed(api.OpChangeBackupKey, w.ChangeBackupKey),
	}
}

// List returns the volumes.
func (w Volumes) List(ctx context.Context, _ api.None) ([]api.Volume, error) {
	state, err := w.Cluster.State(ctx)
	if err != nil {
		return nil, err
	}

	status := w.FullStatus(ctx, false /* local */)
	all := []api.Volume{} // not nil, so that its JSON is always a list
	for _, volume := range state.Volumes {
		all = append(all, describeVolume(&volume, &status))
	}
	return all, nil
}

func describeVolume(volume *cluster.Volume, status *api.Status) api.Volume {
	known := volume.Keys.ServerNames()
	mounts := namesOf(volume.Spec.Exports, func(e config.Export) string {
		return volume.Spec.MountCommand(e.Path, known)
	})
	return api.Volume{Spec: volume.Spec, ID: volume.ID, Status: status.Volume(volume.Spec.Name), Mounts: mounts}
}

// Get returns a volume, optionally after waiting until it is served.
func (w Volumes) Get(ctx context.Context, name string, options api.VolumeOptions) (api.Volume, error) {
	if options.Wait {
		if err := w.awaitServed(ctx, name); err != nil {
			return api.Volume{}, err
		}
	}

	_, volume, err := w.volume(ctx, name)
	if err != nil {
		return api.Volume{}, err
	}
	status := w.FullStatus(ctx, false /* local */)
	return describeVolume(volume, &status), nil
}

// Create creates a volume after checking that some node could serve it.
func (w Volumes) Create(ctx context.Context, request api.VolumeRequest) (api.Change, error) {
	if err := cluster.CheckVolume(&request.Spec); err != nil {
		return api.Change{}, invalid("%v", err)
	}

	// Only an existing volume can take over a backup repository, because it must be restored first.
	request.TakeOver = ""
	change := api.Change{NewAddresses: []string{request.Spec.Name}}
	err := w.addVolume(ctx, &request, &change)
	if apiserver.StatusOf(err) == http.StatusConflict && w.hasVolume(ctx, request.Spec.Name) {
		err = api.Blame(err, "a volume with this name exists already", "name")
	}

	change.Warnings = append(change.Warnings, request.Spec.NestingWarnings(nil /* old */, nil /* sharing */)...)
	change.Warnings = append(change.Warnings, w.volumeReferralWarnings(ctx, nil /* before */, &request.Spec)...)

	// Compared with an empty volume, every lock is new.
	if err == nil && extendsLock(new(config.VolumeSpec), request.Spec.Exports...) {
		change.Warnings = append(change.Warnings, w.lockWarnings(ctx)...)
	}
	return change, err
}

func (w Volumes) hasVolume(ctx context.Context, name string) bool {
	_, _, err := w.volume(ctx, name)
	return err == nil
}

// addVolume checks a new volume on the nodes and, except in a dry run, adds it. It records the
// revision and the warnings in change.
func (w Volumes) addVolume(ctx context.Context, request *api.VolumeRequest, change *api.Change) error {
	warnings, err := w.checkServe(ctx, request.Force, &request.Spec)
	if err != nil {
		return err
	}
	change.Warnings = warnings

	if len(request.Spec.Backups) > 0 || len(request.Spec.Mirrors) > 0 {
		state, err := w.Cluster.State(ctx)
		if err != nil {
			return err
		}
		if err := w.checkBackups(ctx, state, request, change); err != nil {
			return err
		}
	}

	cmd := cluster.Command{AddVolume: &cluster.AddVolume{Spec: request.Spec}}
	if request.DryRun {
		planned, err := w.dryRun(ctx, 0 /* any revision */, cmd)
		change.Revision = planned.Revision
		change.Changes = planned.Changes
		return err
	}

	added, err := w.do(ctx, cmd)
	change.Revision = added.Revision
	if err != nil {
		return err
	}
	change.Warnings = append(change.Warnings, w.unmetSettings(ctx, request.Spec.Name)...)
	return nil
}

// unmetSettings returns a warning for each setting of a new volume that the cluster cannot honor.
func (w Volumes) unmetSettings(ctx context.Context, name string) []string {
	state, volume, err := w.volume(ctx, name)
	if err != nil {
		return nil // The volume has already been deleted.
	}

	var warnings []string
	for _, unmet := range state.UnmetSettings(volume) {
		warning := fmt.Sprintf("volume %s: %s: %s", name, cluster.UnmetText(unmet.Setting), unmet.Why)
		warnings = append(warnings, warning)
	}
	return warnings
}

// Update replaces a volume's configuration. It returns when clients see the change or are about to.
func (w Volumes) Update(ctx context.Context, name string, request api.VolumeRequest) (api.Change, error) {
	state, volume, err := w.volume(ctx, name)
	if err != nil {
		return api.Change{}, err
	}
	if request.Spec.Name != name {
		return api.Change{}, invalid("volume %s cannot be renamed to %q, because its copies, keys and backups "+
			"are bound to its name; clients never see that name", name, request.Spec.Name)
	}
	if err := cluster.CheckVolume(&request.Spec); err != nil {
		return api.Change{}, invalid("%v", err)
	}

	// The cluster's state machine checks the base revision too, but a request that changes nothing
	// is never sent to it. If two callers raise a value by the same amount from the same base, the
	// second request would seem to change nothing, and its increase would be lost.
	if request.Base != 0 && request.Base < state.Revision {
		return api.Change{}, api.Errorf(http.StatusPreconditionFailed,
			"the configuration has changed since revision %d; read it again", request.Base)
	}

	keepUnknownSettings(ctx, &request.Spec, &volume.Spec)
	old := &config.Spec{Volumes: []config.VolumeSpec{volume.Spec}}
	next := &config.Spec{Volumes: []config.VolumeSpec{request.Spec}}

	change, err := w.plan(ctx, old, next, request.Force)
	change.Revision = state.Revision
	if err == nil {
		err = w.checkBackups(ctx, state, &request, &change)
	}
	best := w.rankCopies(ctx, state, next, &change)
	if err != nil {
		return change, err
	}
	if len(change.Changes) == 0 && request.DryRun {
		return change, nil
	}
	if len(change.Changes) == 0 {
		specIn := func(state *cluster.State) *config.VolumeSpec { return state.Spec().Volume(volume.Spec.Name) }
		if err := confirmUnchanged(ctx, w.Env, state, specIn); err != nil {
			return change, err
		}
		w.awaitSettings(ctx, state, volume) // an earlier request may not have taken effect yet
		return change, nil
	}

	set := &cluster.SetVolume{Base: request.Base, Spec: request.Spec, Best: best}
	cmd := cluster.Command{SetVolume: set}
	switch {
	case request.DryRun && volume.Spec.Parked():
		// A switch takes any conflict for an address in use, and keeps clients waiting.
		return change, nil
	case request.DryRun:
		return change, tryCommand(ctx, state, cmd)
	}
	return w.commit(ctx, state, change, request.Base, cmd, name)
}

// Delete deletes a volume and its data.
func (w Volumes) Delete(ctx context.Context, name string, _ api.None) (api.Change, error) {
	if err := w.checkUnlocked(ctx, name); err != nil {
		return api.Change{}, err
	}
	return w.do(ctx, cluster.Command{RemoveVolume: &cluster.RemoveVolume{Name: name}})
}

// Config returns the whole configuration.
func (w Volumes) Config(ctx context.Context, _ api.None) (api.Config, error) {
	state, err := w.Cluster.State(ctx)
	if err != nil {
		return api.Config{}, err
	}

	result := api.Config{Revision: state.Revision, Spec: *state.Spec()}
	for _, node := range state.Nodes {
		result.Members = append(result.Members, api.Member{Name: node.Name, Role: string(node.Role), Peer: node.Peer})
	}
	return result, nil
}

// Apply replaces the whole configuration.
func (w Volumes) Apply(ctx context.Context, request api.ApplyRequest) (api.Change, error) {
	state, err := w.Cluster.State(ctx)
	if err != nil {
		return api.Change{}, err
	}

	if request.DryRun {
		// Asking whether a lock would be in the way is no attempt to break it. w is a copy.
		w.Record = func(event.Event) {}
	}

	// The checks below must see the configuration that the command will replace.
	if request.Base != state.Revision {
		return api.Change{}, api.Errorf(http.StatusPreconditionFailed,
			"the configuration is at revision %d, but the change was planned for %d: plan it again",
			state.Revision, request.Base)
	}

	for i := range request.Spec.Volumes {
		spec := &request.Spec.Volumes[i]
		if old := state.Volume(spec.Name); old != nil {
			keepUnknownSettings(ctx, spec, &old.Spec)
		}
	}
	apply := &cluster.ApplySpec{
		Base:   request.Base,
		Spec:   *request.Spec.WithClaimsOf(state.Spec()),
		Delete: request.Delete,
	}
	cmd := cluster.Command{ApplySpec: apply}

	if err := cmd.Check(); err != nil {
		return api.Change{}, invalid("%v", err)
	}
	if err := w.checkClusterFile(state, &request.Spec); err != nil {
		return api.Change{}, err
	}
	old := state.Spec()
	next := &apply.Spec
	if err := w.checkDeletions(ctx, old, next, request.Delete); err != nil {
		return api.Change{}, err
	}

	change, err := w.planApply(ctx, state, old, next, &request)
	apply.Best = w.rankCopies(ctx, state, next, &change)
	if err != nil {
		return change, err
	}

	if request.DryRun {
		return change, tryCommand(ctx, state, cmd)
	}
	if len(change.Changes) == 0 {
		return change, confirmUnchanged(ctx, w.Env, state, (*cluster.State).Spec)
	}

	for _, step := range change.Changes {
		if step.Danger != "" && !request.Confirm {
			return change, invalid(
				"nothing was applied, because the change to %s can do harm and was not confirmed: %s",
				step.Key, step.Danger)
		}
	}
	return w.commit(ctx, state, change, request.Base, cmd, "" /* all volumes */)
}

// checkClusterFile refuses a configuration that is meant for another cluster, has a channel that
// this node cannot use, or lacks its secrets.
func (w Volumes) checkClusterFile(state *cluster.State, spec *config.Spec) error {
	if err := spec.CheckCluster(state.Name); err != nil {
		return invalid("%v", err)
	}
	if err := w.checkChannels(state, spec); err != nil {
		return invalid("%v", err)
	}

	// Redaction leaves [hidden] after an equals sign or at the end of a string. Encoding cannot
	// fail, because the configuration has arrived as JSON.
	text, _ := json.Marshal(spec)
	if bytes.Contains(text, []byte("=[hidden]")) || bytes.Contains(text, []byte(`[hidden]"`)) {
		return invalid("the configuration has [hidden] in place of a secret, because a read-only credential exported " +
			"it: export it as an administrator")
	}
	return nil
}

// checkDeletions refuses a configuration that omits volumes, unless their deletion is allowed and
// none has a locked snapshot.
func (w Volumes) checkDeletions(ctx context.Context, old, next *config.Spec, allowed bool) error {
	var omitted []string
	for i := range old.Volumes {
		if name := old.Volumes[i].Name; next.Volume(name) == nil {
			omitted = append(omitted, name)
		}
	}
	if len(omitted) > 0 && !allowed {
		return invalid("the file is missing %s: add --delete to delete missing volumes with all their data, "+
			"or see `holdfast config show` to keep them", api.List(omitted))
	}

	for _, name := range omitted {
		if err := w.checkUnlocked(ctx, name); err != nil {
			return fmt.Errorf("volume %s: %w", name, err)
		}
	}
	return nil
}

// planApply is plan for the whole configuration. It also inspects the nodes' machines and tries out
// the backup repositories.
func (w Volumes) planApply(
	ctx context.Context, state *cluster.State, old, next *config.Spec, request *api.ApplyRequest,
) (api.Change, error) {
	change, err := w.plan(ctx, old, next, request.Force)
	change.Revision = state.Revision
	if err != nil {
		return change, err
	}

	change.Findings = w.inspect(ctx, old, next)
	if !request.Force {
		if err := refuseProblems(change.Findings); err != nil {
			return change, err
		}
	}

	for i := range next.Volumes {
		update := &api.VolumeRequest{
			Spec:    next.Volumes[i],
			Force:   request.Force,
			Confirm: request.Confirm,
			DryRun:  request.DryRun,
		}
		if err := w.checkBackups(ctx, state, update, &change); err != nil {
			return change, err
		}
	}
	return change, nil
}

// checkChannels returns an error if this node would refuse to use a new or changed channel.
func (w Volumes) checkChannels(state *cluster.State, next *config.Spec) (err error) {
	for i := range next.Notify {
		channel := &next.Notify[i]
		if old := state.Channel(channel.Name); old == nil || !old.Spec.Equal(channel) {
			err = errors.Join(err, channel.CheckFiles(w.NotifyDir))
		}
	}
	return err
}

// plan returns the differences between two configurations, and changes nothing. It checks that
// added and removed exports do not conflict with snapshots and, unless force is set, that the new
// addresses could be served and the volumes fit on their new disks.
func (w Volumes) plan(ctx context.Context, old, next *config.Spec, force bool) (api.Change, error) {
	change := api.Change{Changes: config.Diff(old, next)}
	if !force {
		if err := w.checkMovesFit(ctx, old, next); err != nil {
			return change, err
		}
	}

	var moved []*config.VolumeSpec
	var ofDirectories []string
	sharing := map[string]config.Sharing{}
	for i := range next.Volumes {
		spec := &next.Volumes[i]
		before := old.Volume(spec.Name)
		if before != nil {
			if err := w.checkDatasets(ctx, before, spec); err != nil {
				return change, err
			}
			sharing[spec.Name] = w.sharing(ctx, before, spec)
			merged := slices.DeleteFunc(pathsOnlyIn(before, spec), func(path string) bool {
				return !isNested(spec, path)
			})
			ofDirectories = append(ofDirectories,
				w.directoryWarnings(ctx, spec.Name, peerapi.ExportsChange{Remove: merged})...)
		}

		notServedYet := before == nil || before.Parked()
		if spec.NeedsSwitch() && notServedYet {
			// The old server may still have its address.
			continue
		}
		if before == nil || !sameEndpoint(before, spec) {
			moved = append(moved, spec)
			change.NewAddresses = append(change.NewAddresses, spec.Name)
		}
	}

	warnings, err := w.checkServe(ctx, force, moved...)
	change.Warnings = slices.Concat(warnings, ofDirectories, next.Warnings(old, sharing),
		w.referralWarnings(ctx, old, next))
	return change, err
}

// sameEndpoint reports whether two configurations of a volume have the same addresses and ports.
func sameEndpoint(a, b *config.VolumeSpec) bool {
	return a.MountAddr() == b.MountAddr() && a.Address.Equal(&b.Address) && a.NodePort == b.NodePort
}

// Inspect returns what the nodes lack for a configuration, without applying it.
func (w Volumes) Inspect(ctx context.Context, spec config.Spec) ([]api.Finding, error) {
	state, err := w.Cluster.State(ctx)
	if err != nil {
		return nil, err
	}

	cmd := cluster.Command{ApplySpec: &cluster.ApplySpec{Spec: spec}}
	if err := cmd.Check(); err != nil {
		return nil, invalid("%v", err)
	}
	if err := w.checkChannels(state, &spec); err != nil {
		return nil, invalid("%v", err)
	}

	// The result is never nil, so that its JSON is always a list.
	findings := w.inspect(ctx, state.Spec(), &cmd.ApplySpec.Spec)
	return append([]api.Finding{}, findings...), nil
}

// inspect asks the nodes about the parts of next that need something from their machines and are
// not in old.
func (w Volumes) inspect(ctx context.Context, old, next *config.Spec) []api.Finding {
	fresh := next.Clone()
	fresh.Groups = slices.DeleteFunc(fresh.Groups, func(group config.GroupSpec) bool {
		before := old.Group(group.Name)
		return before != nil && before.Same(&group) && slices.Equal(before.Nodes, group.Nodes)
	})

	fresh.Volumes = slices.DeleteFunc(fresh.Volumes, func(volume config.VolumeSpec) bool {
		return !needsInspection(old.Volume(volume.Name), &volume)
	})

	newDevice := slices.ContainsFunc(next.Nodes, func(node config.NodeSpec) bool {
		sameDevice := func(before config.NodeSpec) bool {
			return before.Name == node.Name && before.Fence.Equal(node.Fence)
		}
		return !node.Fence.IsZero() && !slices.ContainsFunc(old.Nodes, sameDevice)
	})
	anythingNew := len(fresh.Groups) > 0 || len(fresh.Volumes) > 0 || newDevice
	if !anythingNew {
		return nil
	}

	// Inspecting a group takes the fencing devices of all nodes. A node that next omits keeps its
	// device, so it is added from old.
	for _, oldNode := range old.Nodes {
		if !slices.ContainsFunc(next.Nodes, func(n config.NodeSpec) bool { return n.Name == oldNode.Name }) {
			fresh.Nodes = append(fresh.Nodes, oldNode)
		}
	}
	fresh.Nodes = slices.DeleteFunc(fresh.Nodes, func(n config.NodeSpec) bool { return n.Fence.IsZero() })
	return w.Inspector.Inspect(ctx, fresh)
}

// needsInspection reports whether a volume needs something new from a machine: an agent for its
// address, or a directory to adopt. before is nil for a new volume.
func needsInspection(before, volume *config.VolumeSpec) bool {
	hasAgent := volume.Address.Agent != ""
	if before == nil {
		return hasAgent || volume.Adopt != ""
	}
	return hasAgent && !volume.Address.Equal(&before.Address)
}

// refuseProblems returns an error if a node could not run a configuration.
func refuseProblems(findings []api.Finding) error {
	var problems []string
	for _, finding := range findings {
		if finding.Status == api.FindingProblem {
			problems = append(problems, finding.String())
		}
	}
	if len(problems) > 0 {
		return conflict("nothing was changed, because the nodes lack what the file needs:\n  %s\n"+
			"If that is about to change, add --force", strings.Join(problems, "\n  "))
	}
	return nil
}

// commit executes cmd, and waits briefly until clients see its effect. change is the plan for cmd,
// which is returned with the new revision and further warnings. before is the state for which it
// was planned, and base is as in doAt. commit warns about settings that are not in effect, for the
// named volume or for all volumes if the name is empty. If cmd has added an export that clients
// cannot mount, commit returns an error, but the change remains.
func (w Volumes) commit(
	ctx context.Context, before *cluster.State, change api.Change, base uint64, cmd cluster.Command, volume string,
) (api.Change, error) {
	done, err := w.doAt(ctx, base, cmd)
	if err != nil {
		return change, err
	}

	change.Revision = done.Revision
	if commandExtendsLock(before, &cmd) {
		change.Warnings = append(change.Warnings, w.lockWarnings(ctx)...)
	}

	w.AwaitEffect(ctx)
	for _, live := range w.status(ctx).Volumes {
		if volume != "" && live.Name != volume {
			continue
		}

		// Only a new export makes the change fail. An old one may have had its problem before.
		var oldPaths []string
		if oldVolume := before.Volume(live.Name); oldVolume != nil {
			oldPaths = oldVolume.Spec.ExportPaths()
		}
		if err := checkMountable(&live, oldPaths); err != nil {
			return change, err
		}
		if err := w.awaitNestedExports(ctx, before, &live); err != nil {
			return change, err
		}

		// Only causes that are not specific to one node are reported here.
		for _, fault := range live.Faults {
			if fault.Kind == api.FaultNotInEffect && fault.Node == "" {
				change.Warnings = append(change.Warnings,
					fmt.Sprintf("volume %s: %s: %s", live.Name, cluster.UnmetText(fault.Setting), fault.Detail))
			}
		}
	}
	return change, nil
}

// StartMaintenance starts maintenance, or changes when it ends.
func (e Env) StartMaintenance(ctx context.Context, request api.MaintenanceRequest) (api.Change, error) {
	return e.do(ctx, cluster.Command{
		SetMaintenance: &cluster.SetMaintenance{On: true, Until: request.Until, Why: request.Why},
	})
}

// EndMaintenance ends maintenance.
func (e Env) EndMaintenance(ctx context.Context, _ api.None) (api.Change, error) {
	return e.do(ctx, cluster.Command{SetMaintenance: &cluster.SetMaintenance{}})
}

// keepUnknownSettings completes a volume that a client has sent back. A client of an earlier
// release omits the settings that it does not know, which must not reset them.
func keepUnknownSettings(ctx context.Context, spec, old *config.VolumeSpec) {
	spec.KeepNewSettings(old)
	if apiserver.CallerOf(ctx).OldClient {
		spec.KeepUnknownSettings(old)
	}
}
