package volumeserver

import (
	"context"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/wait"
	"holdfast/internal/volume"
)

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
	want := v.Spec.Export(q.Path)
	have := exportIn(s.volume.Exports(), q.Path)
	if want == nil {
		return "", have == nil
	}
	if own := s.spec.Load().Export(q.Path); own != want && len(s.spec.Load().DiffExport(q.Path, want)) > 0 {
		return "", false
	}
	if faults := s.reconciler.unexported.Load(); faults != nil && have == nil {
		problem = (&api.VolumeStatus{Faults: *faults}).ExportProblem(q.Path)
	}
	limits := want.Quota.Limits()
	traits := want.Traits()
	traits.Referral = want.Referral(state.VolumeSpec)
	return problem, problem != "" || (have != nil && have.Quota.Equal(&limits) && have.Traits == traits)
}
