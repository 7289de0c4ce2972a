package volumeserver

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/strictjson"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/server/datasetadmin"
	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
)

func (in *instance) execCommand(ctx context.Context, cmd dataset.Command) error {
	return in.gate.Exec(ctx, volume.EntryDataset, cmd.Encode())
}

// exec implements peerapi.OpExec.
func (s *Server) exec(ctx context.Context, command []byte) (api.None, error) {
	var c dataset.Command
	if err := strictjson.Unmarshal(command, &c); err != nil || c.Unlock != nil {
		return api.None{}, api.Errorf(http.StatusBadRequest, "the command is malformed, from a newer release, or only for the volume's leader")
	}
	if c.Destroy != nil { // a copy or a restore may have begun since the workflow has checked
		all, err := s.listDatasets(ctx, api.DatasetOptions{Path: c.Destroy.Path, Below: true})
		if err != nil {
			return api.None{}, err
		}
		if err := peerapi.CheckNotReceiving(all); err != nil {
			return api.None{}, err
		}
	}
	c.By = apiserver.CallerOf(ctx).Name
	return api.None{}, s.users.Do(ctx, func(ctx context.Context) error { return s.space.exec(ctx, volume.EntryDataset, c.Encode()) })
}

// listDatasets implements api.OpDatasets.
func (s *Server) listDatasets(ctx context.Context, o api.DatasetOptions) ([]api.Dataset, error) {
	all, err := reading(datasetadmin.List)(s, ctx, o)
	for i := range all {
		all[i].Receiving = s.receiving(all[i].Path)
	}
	return all, err
}

// receiving implements datasetadmin.Config.Receiving.
func (s *Server) receiving(path string) cause.Transfer {
	if pass := s.pass.Load(); pass != nil && pass.spec.Export(path) != nil {
		return cause.Copy
	}
	if jobs := s.offsite.Load(); jobs != nil && jobs.Restoring(path) {
		return cause.Restore
	}
	return ""
}

// publishLock implements datasetadmin.Config.PublishLock.
func (in *instance) publishLock(ctx context.Context, until time.Time) error {
	if v := in.host.State().VolumeByID(in.number); v == nil || v.LockedUntil.Equal(until) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second) // the schedules are waiting
	defer cancel()
	res, err := in.host.Do(ctx, "volume "+in.name, cluster.Command{SetLock: &cluster.SetLock{Volume: in.number, Until: until}})
	return cmp.Or(err, res.Err())
}

// readAsLeader calls f while the replica is open. It fails with gateway.ErrNotServing unless the
// replica had all acknowledged changes when f began.
func (s *Server) readAsLeader(ctx context.Context, f func(ctx context.Context, v *volume.Volume) error) error {
	return s.users.Do(ctx, func(ctx context.Context) error {
		if !s.IsServing() {
			return gateway.ErrNotServing
		}
		return f(ctx, s.volume)
	})
}

// checkExports calls Volume.CheckDatasets for the exports that a change would result in.
func (s *Server) checkExports(ctx context.Context, c peerapi.ExportsChange) (api.None, error) {
	return api.None{}, s.readAsLeader(ctx, func(_ context.Context, v *volume.Volume) error {
		slices.Sort(c.Remove)
		paths := slices.DeleteFunc(s.spec.Load().ExportPaths(), func(path string) bool {
			_, removed := slices.BinarySearch(c.Remove, path)
			return removed
		})
		paths = append(paths, c.Add...)
		slices.Sort(paths)
		return v.CheckDatasets(slices.Compact(paths))
	})
}

// awaitExport waits until clients see an export as the configuration has it at a revision or later,
// or no longer see it if it is not configured. It returns why it cannot be exported, if so.
func (s *Server) awaitExport(ctx context.Context, q peerapi.ExportRevision) (problem string, err error) {
	for done := false; !done && err == nil; {
		err = s.readAsLeader(ctx, func(ctx context.Context, _ *volume.Volume) error {
			changed := s.changes.Next()
			if problem, done = s.exportInEffect(q); !done {
				return wait.For(ctx, changed)
			}
			return nil
		})
	}
	return problem, err
}

func (s *Server) exportInEffect(q peerapi.ExportRevision) (problem string, done bool) {
	state := s.host.State()
	v := state.VolumeByID(s.number)
	if v == nil || state.Revision < q.Revision {
		return "", false
	}
	want, have := v.Spec.Export(q.Path), exportIn(s.volume.Exports(), q.Path)
	if want == nil {
		return "", have == nil
	}
	if own := s.spec.Load().Export(q.Path); own != want && len(s.spec.Load().DiffExport(q.Path, want)) > 0 {
		return "", false
	}
	if faults := s.reconciler.unexported.Load(); faults != nil && have == nil {
		problem = (&api.VolumeStatus{Faults: *faults}).ExportProblem(q.Path)
	}
	limits, traits := want.Quota.Limits(), want.Traits()
	traits.Referral = want.Referral(state.VolumeSpec)
	return problem, problem != "" || have != nil && have.Quota.Equal(&limits) && have.Traits == traits
}
