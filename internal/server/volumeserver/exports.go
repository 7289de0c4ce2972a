package volumeserver

import (
	"context"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume"
)

// surveyExports implements peerapi.OpSurveyExports.
func (s *Server) surveyExports(ctx context.Context, change peerapi.ExportsChange) (peerapi.ExportsSurvey, error) {
	var survey peerapi.ExportsSurvey
	err := s.readAsLeader(ctx, func(_ context.Context, v *volume.Volume) (err error) {
		survey.Existing, survey.Detached, err = v.SurveyExports(change.Add, change.Remove)
		if err != nil {
			return err
		}
		survey.Unmarked, err = v.Unmarked(change.Add)
		if err != nil {
			return err
		}
		survey.Sharing, err = v.Sharing(change.MayShare)
		return err
	})
	return survey, err
}

// checkExports calls Volume.CheckDatasets for the exports that a change would result in.
func (s *Server) checkExports(ctx context.Context, change peerapi.ExportsChange) (api.None, error) {
	return api.None{}, s.readAsLeader(ctx, func(_ context.Context, v *volume.Volume) error {
		for _, path := range change.Add {
			if err := checkNotDeletedClaim(v, s.spec.Load().Name, path); err != nil {
				return err
			}
		}

		slices.Sort(change.Remove)
		paths := slices.DeleteFunc(s.spec.Load().ExportPaths(), func(path string) bool {
			_, removed := slices.BinarySearch(change.Remove, path)
			return removed
		})

		paths = append(paths, change.Add...)
		slices.Sort(paths)
		return v.CheckDatasets(slices.Compact(paths), config.SharingOf(change.MayShare))
	})
}

// checkNotDeletedClaim refuses to export the files of a deleted claim that are still marked. The
// provisioner would delete them whenever it finds the mark without an export, however much later.
func checkNotDeletedClaim(v *volume.Volume, name, path string) error {
	marked, err := v.HasSnapshot(path, api.DeletedClaimMark)
	if err != nil || !marked {
		return err
	}
	return cause.Errorf(cause.Conflict, "%s is a deleted claim, whose files go with its last snapshot. "+
		"To keep them, first run `holdfast snapshot remove %s %[1]s %[3]s`", path, name, api.DeletedClaimMark)
}

// awaitExport waits until a change to an export, which was made at query.Revision of the
// configuration, is in effect for clients. If the path cannot be exported, problem says why.
func (s *Server) awaitExport(ctx context.Context, query peerapi.ExportRevision) (problem string, err error) {
	// Each round checks anew that this node still leads.
	for {
		done := false
		err = s.readAsLeader(ctx, func(ctx context.Context, _ *volume.Volume) error {
			changed := s.changes.Next()
			problem, done = s.exportInEffect(query)
			if done {
				return nil
			}
			return wait.For(ctx, changed)
		})
		if done || err != nil {
			return problem, err
		}
	}
}

// exportInEffect reports whether the change to the export at query.Path has reached clients or has
// been rejected. In both cases done is true, and in the second, problem says why.
func (s *Server) exportInEffect(query peerapi.ExportRevision) (problem string, done bool) {
	state := s.host.State()
	vol := state.VolumeByID(s.number)
	if vol == nil || state.Revision < query.Revision {
		return "", false
	}

	want := vol.Spec.Export(query.Path)
	have := exportIn(s.volume.Exports(), query.Path)
	if want == nil {
		return "", have == nil
	}

	// The server's configuration, and with it the client lists, may lag behind the cluster's.
	own := s.spec.Load().Export(query.Path)
	lagging := own != want && len(s.spec.Load().DiffExport(query.Path, want)) > 0
	if lagging {
		return "", false
	}

	if have == nil {
		// The export is either yet to be published, or the volume has rejected it.
		if faults := s.reconciler.exportFaults.Load(); faults != nil {
			status := api.VolumeStatus{Faults: *faults}
			problem = status.ExportProblem(query.Path)
		}
		return problem, problem != ""
	}

	limits := want.Quota.Limits()
	traits := want.Traits()
	traits.Referral = want.Referral(state.VolumeSpec)
	stopsSharing := have.MayShare && !vol.Spec.MayShare()[query.Path]
	return "", have.Quota.Equal(&limits) && have.Traits == traits && !stopsSharing
}

// missingPaths implements peerapi.OpMissingPaths.
func (s *Server) missingPaths(ctx context.Context, asked peerapi.Paths) (missing []string, err error) {
	err = s.readAsLeader(ctx, func(_ context.Context, v *volume.Volume) error {
		directories, _, err := v.SurveyExports(asked.Paths, nil /* removed */)
		for _, path := range asked.Paths {
			if !slices.Contains(directories, path) {
				missing = append(missing, path)
			}
		}
		return err
	})
	return missing, err
}
