package workflow

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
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
		apiserver.Handle(api.OpInspect, w.Inspect),
		apiserver.Handle(api.OpStartMaintenance, w.StartMaintenance),
		apiserver.Handle(api.OpEndMaintenance, w.EndMaintenance),
		apiserver.Handle(api.OpReportHold, w.ReportHold),
		apiserver.Handle(api.OpVolumes, w.List),
		apiserver.Handle(api.OpCreateVolume, w.Create),
		apiserver.HandleNamed(api.OpVolume, w.Get),
		apiserver.HandleNamed(api.OpUpdateVolume, w.Update),
		apiserver.HandleNamed(api.OpDeleteVolume, w.Delete),
		apiserver.HandleNamed(api.OpExports, w.Exports),
		apiserver.HandleNamed(api.OpExport, w.Export),
		apiserver.HandleNamed(api.OpAddExport, w.AddExport),
		apiserver.HandleNamed(api.OpDeleteExport, w.DeleteExport),
		apiserver.HandleNamed(api.OpUpdateExport, w.UpdateExport),
		apiserver.HandleNamed(api.OpCreateSnapshot, w.CreateSnapshot),
		apiserver.HandleNamed(api.OpDeleteSnapshots, w.DeleteSnapshots),
		apiserver.HandleNamed(api.OpLockSnapshot, w.LockSnapshot),
		apiserver.HandleNamed(api.OpRollback, w.Rollback),
		apiserver.HandleNamed(api.OpClone, w.Clone),
	}
}

// List returns the volumes.
func (w Volumes) List(ctx context.Context, _ api.None) ([]api.Volume, error) {
	state, err := w.Cluster.State(ctx)
	if err != nil {
		return nil, err
	}
	s, all := w.status(ctx), []api.Volume{}
	for _, v := range state.Volumes {
		all = append(all, describeVolume(&v, s))
	}
	return all, nil
}

func describeVolume(v *cluster.Volume, s *api.Status) api.Volume {
	mounts := namesOf(v.Spec.Exports, func(e config.Export) string { return v.Spec.MountCommand(e.Path) })
	return api.Volume{Spec: v.Spec, ID: v.ID, Status: s.Volume(v.Spec.Name), Mounts: mounts}
}

// Get returns a volume, optionally after waiting until it is served.
func (w Volumes) Get(ctx context.Context, name string, o api.VolumeOptions) (api.Volume, error) {
	if o.Wait {
		if err := w.awaitServed(ctx, name); err != nil {
			return api.Volume{}, err
		}
	}
	_, v, err := w.volume(ctx, name)
	if err != nil {
		return api.Volume{}, err
	}
	return describeVolume(v, w.status(ctx)), nil
}

// Create creates a volume after checking that some node could serve it.
func (w Volumes) Create(ctx context.Context, q api.VolumeRequest) (api.Change, error) {
	if err := cluster.CheckVolume(&q.Spec); err != nil {
		return api.Change{}, invalid("%v", err)
	}
	warnings, err := w.checkServe(ctx, q.Force, &q.Spec)
	var c api.Change
	q.TakeOver = ""
	if err == nil && len(q.Spec.Backups) > 0 {
		var state *cluster.State
		if state, err = w.Cluster.State(ctx); err == nil {
			err = w.checkBackups(ctx, state, &q, &c)
		}
		warnings = append(warnings, c.Warnings...)
	}
	if err == nil && !q.DryRun {
		c, err = w.do(ctx, cluster.Command{AddVolume: &cluster.AddVolume{Spec: q.Spec}})
		if err == nil {
			warnings = append(warnings, w.unmetSettings(ctx, q.Spec.Name)...)
		}
	}
	warnings = append(warnings, q.Spec.NestingWarnings(nil)...)
	if err == nil && extendsLock(new(config.VolumeSpec), q.Spec.Exports...) {
		warnings = append(warnings, w.lockWarnings(ctx)...)
	}
	c.NewAddresses = []string{q.Spec.Name}
	c.Warnings = warnings
	return c, err
}

// unmetSettings returns a warning for each setting of a new volume that the cluster cannot honor.
func (w Volumes) unmetSettings(ctx context.Context, name string) []string {
	state, v, err := w.volume(ctx, name)
	if err != nil {
		return nil // it has already been deleted
	}

	var warnings []string
	for _, unmet := range state.UnmetSettings(v) {
		warning := fmt.Sprintf("volume %s: %s is not in effect: %s", name, unmet.Setting, unmet.Why)
		warnings = append(warnings, warning)
	}
	return warnings
}

// Update replaces a volume's configuration. It returns when clients see the change or are about to.
func (w Volumes) Update(ctx context.Context, name string, q api.VolumeRequest) (api.Change, error) {
	state, v, err := w.volume(ctx, name)
	if err != nil {
		return api.Change{}, err
	}
	if q.Spec.Name != name {
		return api.Change{}, invalid("volume %s cannot be renamed to %q", name, q.Spec.Name)
	}
	if err := cluster.CheckVolume(&q.Spec); err != nil {
		return api.Change{}, invalid("%v", err)
	}
	// A relative change that another caller has just made too would otherwise look like no change.
	if q.Base != 0 && q.Base < state.Revision {
		return api.Change{}, api.Errorf(http.StatusPreconditionFailed, "the configuration has changed since revision %d; read it again", q.Base)
	}
	q.Spec.KeepNewSettings(&v.Spec)
	next := &config.Spec{Volumes: []config.VolumeSpec{q.Spec}}
	c, err := w.plan(ctx, &config.Spec{Volumes: []config.VolumeSpec{v.Spec}}, next, q.Force)
	c.Revision = state.Revision
	if err == nil {
		err = w.checkBackups(ctx, state, &q, &c)
	}
	best := w.rankCopies(ctx, state, next, &c)
	if err != nil || len(c.Changes) == 0 || q.DryRun {
		return c, err
	}
	return w.commit(ctx, state, c, q.Base, cluster.Command{SetVolume: &cluster.SetVolume{Base: q.Base, Spec: q.Spec, Best: best}}, name)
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
	s, err := w.Cluster.State(ctx)
	if err != nil {
		return api.Config{}, err
	}
	c := api.Config{Revision: s.Revision, Spec: *s.Spec()}
	for _, n := range s.Nodes {
		c.Members = append(c.Members, api.Member{Name: n.Name, Role: string(n.Role), Peer: n.Peer})
	}
	return c, nil
}

// Apply replaces the whole configuration.
func (w Volumes) Apply(ctx context.Context, q api.ApplyRequest) (api.Change, error) {
	state, err := w.Cluster.State(ctx)
	if err != nil {
		return api.Change{}, err
	}
	// The checks below must see the configuration that the command will replace.
	if q.Base != state.Revision {
		return api.Change{}, api.Errorf(http.StatusPreconditionFailed, "the configuration is at revision %d, but the change was planned for %d: plan it again", state.Revision, q.Base)
	}
	for i := range q.Spec.Volumes {
		if old := state.Volume(q.Spec.Volumes[i].Name); old != nil {
			q.Spec.Volumes[i].KeepNewSettings(&old.Spec)
		}
	}
	cmd := cluster.Command{ApplySpec: &cluster.ApplySpec{Base: q.Base, Spec: *q.Spec.WithClaimsOf(state.Spec()), Delete: q.Delete}}
	if err := cmp.Or(cmd.Check(), q.Spec.CheckCluster(state.Name), w.checkChannels(state, &q.Spec)); err != nil {
		return api.Change{}, invalid("%v", err)
	}
	if text, _ := json.Marshal(&q.Spec); bytes.Contains(text, []byte("=[hidden]")) || bytes.Contains(text, []byte(`[hidden]"`)) {
		return api.Change{}, invalid("the configuration has [hidden] in place of a secret, because a read-only credential exported it: export it as an administrator")
	}
	old := state.Spec()
	next := &cmd.ApplySpec.Spec
	gone := slices.DeleteFunc(namesOf(old.Volumes, func(v config.VolumeSpec) string { return v.Name }), func(name string) bool { return next.Volume(name) != nil })
	if len(gone) > 0 && !q.Delete {
		return api.Change{}, invalid("the file is missing %s: add --delete to delete missing volumes with all their data, or see `holdfast config show` to keep them", api.List(gone))
	}
	for _, name := range gone {
		if err := w.checkUnlocked(ctx, name); err != nil {
			return api.Change{}, fmt.Errorf("volume %s: %w", name, err)
		}
	}
	c, err := w.plan(ctx, old, next, q.Force)
	c.Revision = state.Revision
	if err == nil {
		c.Findings = w.inspect(ctx, old, next)
		if !q.Force {
			err = refuseProblems(c.Findings)
		}
	}
	for i := 0; i < len(next.Volumes) && err == nil; i++ {
		err = w.checkBackups(ctx, state, &api.VolumeRequest{Spec: next.Volumes[i], Force: q.Force, Confirm: q.Confirm}, &c)
	}
	cmd.ApplySpec.Best = w.rankCopies(ctx, state, next, &c)
	if err == nil && q.DryRun {
		cmd.Remote = apiserver.CallerOf(ctx).Party.Remote()
		err = state.Try(cmd, time.Now())
	}
	if err != nil || len(c.Changes) == 0 || q.DryRun {
		return c, err
	}
	if i := slices.IndexFunc(c.Changes, func(c config.Change) bool { return c.Danger != "" }); i >= 0 && !q.Confirm {
		return c, invalid("nothing was applied, because the change to %s can do harm and was not confirmed: %s", c.Changes[i].Key, c.Changes[i].Danger)
	}
	return w.commit(ctx, state, c, q.Base, cmd, "")
}

// checkChannels returns an error if this node would refuse to use a new or changed channel.
func (w Volumes) checkChannels(state *cluster.State, next *config.Spec) (err error) {
	for i := range next.Notify {
		c := &next.Notify[i]
		if was := state.Channel(c.Name); was == nil || !was.Spec.Equal(c) {
			err = errors.Join(err, c.CheckFiles(w.NotifyDir))
		}
	}
	return err
}

// plan compares two configurations, and checks that the new addresses could be served.
func (w Volumes) plan(ctx context.Context, old, next *config.Spec, force bool) (c api.Change, err error) {
	c.Changes = config.Diff(old, next)
	var moved []*config.VolumeSpec
	for i := range next.Volumes {
		v := &next.Volumes[i]
		if was := old.Volume(v.Name); was != nil {
			if err := w.checkDatasets(ctx, v.Name, exportsChange(was, v)); err != nil {
				return c, err
			}
		}
		if was := old.Volume(v.Name); v.NeedsSwitch() && (was == nil || was.Parked()) {
			continue // the old server may still have its address
		} else if was == nil || was.MountAddr() != v.MountAddr() || !was.Address.Equal(&v.Address) || was.NodePort != v.NodePort {
			moved = append(moved, v)
			c.NewAddresses = append(c.NewAddresses, v.Name)
		}
	}
	c.Warnings, err = w.checkServe(ctx, force, moved...)
	c.Warnings = append(c.Warnings, next.NestingWarnings(old)...)
	return c, err
}

// Inspect returns what the nodes lack for a configuration, without applying it.
func (w Volumes) Inspect(ctx context.Context, spec config.Spec) ([]api.Finding, error) {
	state, err := w.Cluster.State(ctx)
	if err != nil {
		return nil, err
	}
	cmd := cluster.Command{ApplySpec: &cluster.ApplySpec{Spec: spec}}
	if err := cmp.Or(cmd.Check(), w.checkChannels(state, &spec)); err != nil {
		return nil, invalid("%v", err)
	}
	return append([]api.Finding{}, w.inspect(ctx, state.Spec(), &cmd.ApplySpec.Spec)...), nil
}

// inspect asks the nodes about the parts of next that need something from their machines and are
// not in old.
func (w Volumes) inspect(ctx context.Context, old, next *config.Spec) []api.Finding {
	fresh := next.Clone()
	fresh.Groups = slices.DeleteFunc(fresh.Groups, func(g config.GroupSpec) bool {
		was := old.Group(g.Name)
		return was != nil && was.Same(&g) && slices.Equal(was.Nodes, g.Nodes)
	})
	fresh.Volumes = slices.DeleteFunc(fresh.Volumes, func(v config.VolumeSpec) bool {
		if was := old.Volume(v.Name); was != nil {
			return v.Address.Agent == "" || v.Address.Equal(&was.Address)
		}
		return v.Adopt == "" && v.Address.Agent == ""
	})
	newDevice := slices.ContainsFunc(next.Nodes, func(n config.NodeSpec) bool {
		return !n.Fence.IsZero() && !slices.ContainsFunc(old.Nodes, func(was config.NodeSpec) bool { return was.Name == n.Name && was.Fence.Equal(n.Fence) })
	})
	if len(fresh.Groups)+len(fresh.Volumes) == 0 && !newDevice {
		return nil
	}
	// A group needs the devices of all nodes, and those that the file omits stay as they are.
	for _, was := range old.Nodes {
		if !slices.ContainsFunc(next.Nodes, func(n config.NodeSpec) bool { return n.Name == was.Name }) {
			fresh.Nodes = append(fresh.Nodes, was)
		}
	}
	fresh.Nodes = slices.DeleteFunc(fresh.Nodes, func(n config.NodeSpec) bool { return n.Fence.IsZero() })
	return w.Inspector.Inspect(ctx, fresh)
}

// refuseProblems returns an error if a node could not run a configuration.
func refuseProblems(findings []api.Finding) error {
	var problems []string
	for _, f := range findings {
		if f.Status == api.FindingProblem {
			problems = append(problems, f.String())
		}
	}
	if len(problems) > 0 {
		return conflict("nothing was changed, because the nodes lack what the file needs:\n  %s\nIf that is about to change, add --force", strings.Join(problems, "\n  "))
	}
	return nil
}

// commit executes a planned change, and waits until clients see it. It warns about settings that
// are not in effect, for the named volume or for all volumes if the name is empty. It fails if the
// change added an export that clients cannot mount.
func (w Volumes) commit(ctx context.Context, before *cluster.State, c api.Change, base uint64, cmd cluster.Command, volume string) (api.Change, error) {
	done, err := w.doAt(ctx, base, cmd)
	if err != nil {
		return c, err
	}
	c.Revision = done.Revision
	if commandExtendsLock(before, &cmd) {
		c.Warnings = append(c.Warnings, w.lockWarnings(ctx)...)
	}
	w.AwaitEffect(ctx)
	for _, v := range w.status(ctx).Volumes {
		if volume != "" && v.Name != volume {
			continue
		}
		var old []string
		if was := before.Volume(v.Name); was != nil {
			old = was.Spec.ExportPaths()
		}
		if err := unexported(&v, old); err != nil {
			return c, err
		}
		for _, f := range v.Faults {
			if f.Kind == api.FaultNotInEffect && f.Node == "" {
				c.Warnings = append(c.Warnings, fmt.Sprintf("volume %s: %s is not in effect: %s", v.Name, f.Setting, f.Detail))
			}
		}
	}
	return c, nil
}

// StartMaintenance starts maintenance, or changes when it ends.
func (e Env) StartMaintenance(ctx context.Context, q api.MaintenanceRequest) (api.Change, error) {
	return e.do(ctx, cluster.Command{SetMaintenance: &cluster.SetMaintenance{On: true, Until: q.Until, Why: q.Why}})
}

// EndMaintenance ends maintenance.
func (e Env) EndMaintenance(ctx context.Context, _ api.None) (api.Change, error) {
	return e.do(ctx, cluster.Command{SetMaintenance: &cluster.SetMaintenance{}})
}
