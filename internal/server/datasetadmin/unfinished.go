package datasetadmin

import (
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
)

// resumeGrace is how long a new leader gives a running command to find it and to continue.
const resumeGrace = 30 * time.Second

// addUnfinished adds the running or interrupted copies and restores of the given exports to the
// summary. Their commands start and end without a change to the volume, which the survey would not
// notice. leadingFor is how long this node has been the leader.
func (k *Keeper) addUnfinished(summary *api.DatasetSummary, paths []string, leadingFor time.Duration) {
	// The list is cloned because earlier summaries, which others may be reading, share it.
	summary.Stalled = slices.DeleteFunc(slices.Clone(summary.Stalled), k.hasFinished)
	for _, path := range paths {
		if len(summary.Stalled) == api.MaxSummarized {
			return
		}
		if err := k.transferTrouble(path, leadingFor); err != nil {
			summary.Stalled = addTrouble(summary.Stalled, path, err)
		}
	}
}

// hasFinished reports whether a clone or a rollback has ended since the survey found it. On a large
// volume the next survey may be minutes away, and the advice to discard a clone must not last.
func (k *Keeper) hasFinished(trouble api.ExportTrouble) bool {
	info, err := k.cfg.Volume.Dataset(trouble.Path)
	return err == nil && info.Transfer == nil
}

// transferTrouble returns an error that describes an export's interrupted copy, or its interrupted
// or unfinished restore, or else nil. leadingFor is how long this node has been the leader: nothing
// counts as interrupted before resumeGrace has passed.
func (k *Keeper) transferTrouble(path string, leadingFor time.Duration) error {
	// Asking before and after the read keeps a command that starts or ends just now from being
	// taken for an interrupted one.
	before := k.cfg.Receiving(path)
	info, err := k.cfg.Volume.Dataset(path)
	if err != nil {
		return nil // it was deleted, or the survey reports the error
	}
	running := before != "" || k.cfg.Receiving(path) != ""
	interrupted := !running && leadingFor >= resumeGrace

	transfer := info.UnfinishedTransfer()
	fields := cause.Fields{Path: path, Transfer: transfer}
	switch {
	case transfer == cause.Copy && interrupted:
		const text = "the last pass was interrupted: run `holdfast switch copy` again"
		return cause.Errorf(cause.Interrupted, text).With(fields)
	case transfer == cause.Restore && interrupted:
		const text = "its restore was interrupted: repeat the command to continue"
		return cause.Errorf(cause.Interrupted, text).With(fields)
	case transfer == cause.Restore:
		return cause.Errorf(cause.Running, "its restore has not finished yet").With(fields)
	}
	return nil // during a pass, the clients are still using the old server
}
