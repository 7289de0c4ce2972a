package offsite

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/memory"
	"holdfast/internal/server/quarantine"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/exportfs"
)

// keptSnapshots is how many of its snapshots a mirror's read-only side keeps. The newest is enough,
// unless the other side is recovered from a copy that was behind.
const keptSnapshots = 2

// mirrorRoutes returns the routes for the other side of mirrors. find returns the jobs of a volume
// that this node leads.
func mirrorRoutes(find func(volume string) (*Jobs, error)) []apiserver.Route {
	server := mirrorServer{find: find}
	return []apiserver.Route{
		apiserver.HandleNamed(opState, server.state),
		apiserver.HandleNamed(opBegin, server.begin),
		apiserver.HandleStream(opStream, server.stream),
	}
}

// mirrorServer passes the requests of other clusters to the mirrors that they name.
type mirrorServer struct {
	find func(volume string) (*Jobs, error)
}

// serve calls handle with the mirror of an export, if that accepts the caller.
func (s mirrorServer) serve(
	ctx context.Context, name, export string, handle func(context.Context, *mirrorJob) error,
) error {
	jobs, err := s.find(name)
	if err != nil {
		return err
	}

	// A missing mirror gets the same refusal, so the caller does not learn which mirrors there are.
	mirror, err := jobs.findMirror(ctx, export)
	caller := apiserver.CallerOf(ctx)
	accepted := err == nil && mirror.spec.Accept != "" && caller.Mirror == mirror.spec.Accept
	if !accepted {
		return api.Errorf(http.StatusForbidden,
			"volume %s has no mirror of %s that accepts %s: run `holdfast mirror set --accept` there",
			name, export, caller.Name)
	}

	return mirror.answer(ctx, func(ctx context.Context) error { return handle(ctx, mirror) })
}

// state implements opState.
func (s mirrorServer) state(ctx context.Context, name string, options stateOptions) (state peerState, err error) {
	err = s.serve(ctx, name, options.Export, func(ctx context.Context, mirror *mirrorJob) (err error) {
		state, err = mirror.describe(ctx)
		return err
	})
	return state, err
}

// begin implements opBegin.
func (s mirrorServer) begin(ctx context.Context, name string, request beginRequest) (result beginResult, err error) {
	err = s.serve(ctx, name, request.Export, func(ctx context.Context, mirror *mirrorJob) (err error) {
		result, err = mirror.begin(ctx, &request)
		return err
	})
	return result, err
}

// stream implements opStream.
func (s mirrorServer) stream(w http.ResponseWriter, r *http.Request, options streamOptions) {
	err := s.serve(r.Context(), r.PathValue("volume"), options.Export,
		func(ctx context.Context, mirror *mirrorJob) error {
			err := mirror.receive(ctx, &options, r.Body)
			return mirror.noteRoom(err)
		})
	apiserver.Answer(w, api.None{}, err)
}

// answer handles a request of the other side, unless such requests are in quarantine. That side
// repeats a failed request forever, so one that crashes this node would do so again and again.
func (m *mirrorJob) answer(ctx context.Context, handle func(ctx context.Context) error) error {
	err := quarantine.Run(m.ctx, "the receiver of "+m.title, func() error {
		return runInterruptible(ctx, m.ctx, handle)
	})
	return Classify(err)
}

// describe returns what the other side needs to know of this one.
func (m *mirrorJob) describe(ctx context.Context) (peerState, error) {
	info, own, err := m.readState()
	state := peerState{Cluster: m.Cluster, ReadOnly: info.Mirror, Matches: info.MatchingSnapshotID}
	for i := range own {
		state.Snapshots = append(state.Snapshots, own[i].ID)
	}

	if info.Transfer != nil {
		state.Transfer = info.Transfer.ID
	} else if info.Mirror && len(own) > 0 {
		// A side that was demoted may have changes that it has never sent.
		newest := &own[len(own)-1]
		if info.MatchingSnapshotID != newest.ID {
			state.Changed, err = m.changedSince(ctx, newest)
		}
	}
	return state, err
}

// changedSince reports whether the export differs from one of its snapshots.
func (m *mirrorJob) changedSince(ctx context.Context, snapshot *dataset.Snapshot) (bool, error) {
	found, more, err := m.Volume.Diff(ctx, m.spec.Export, snapshot.Name, "" /* to */, 1 /* limit */)
	return len(found) > 0 || more, err
}

// execIfReadOnly executes a command unless the export has been promoted.
func (m *mirrorJob) execIfReadOnly(ctx context.Context, command dataset.Command) error {
	m.roleMu.Lock()
	defer m.roleMu.Unlock()

	info, err := m.Volume.Dataset(m.spec.Export)
	if err != nil {
		return err
	}
	if !info.Mirror {
		return conflict("%s has been promoted, and accepts no changes", m.spec.Export)
	}
	return m.command(ctx, command)
}

// begin starts or resumes a transfer to this side, and tells the sender where to continue.
func (m *mirrorJob) begin(ctx context.Context, request *beginRequest) (beginResult, error) {
	// A slow node may still be reading what the other side's former leader has sent. Those batches
	// would move the cursor after this call has returned it.
	m.groupMu.Lock()
	m.replaceStream(nil)
	m.groupMu.Unlock()

	info, err := m.awaitSettled(ctx, request.Export)
	if err != nil {
		return beginResult{Complete: true}, err
	}
	hasTarget := info.Mirror && info.MatchingSnapshotID == request.Target && request.Target != ""
	if hasTarget {
		return beginResult{Complete: true}, nil
	}

	if err := m.checkQuota(&info, exportfs.Usage{Bytes: request.Bytes, Files: request.Files}); err != nil {
		return beginResult{}, err
	}
	if err := m.prepareBase(ctx, &info, request); err != nil {
		return beginResult{}, err
	}

	transfer := &dataset.BeginTransfer{Path: request.Export, ID: request.Target, Base: request.Base, Mirror: true}
	if err := m.execIfReadOnly(ctx, dataset.Command{BeginTransfer: transfer}); err != nil {
		return beginResult{}, err
	}

	info, err = m.Volume.Dataset(request.Export)
	if err != nil || info.Transfer == nil {
		return beginResult{}, err
	}
	return beginResult{Cursor: info.Transfer.Cursor}, nil
}

// replaceStream ends the incoming stream, if any, and records how to end the next. end may be nil.
func (m *mirrorJob) replaceStream(end context.CancelFunc) {
	m.withLock(func() {
		if m.endStream != nil {
			m.endStream()
		}
		m.endStream = end
	})
}

// prepareBase brings the export into the state to which the changes of a transfer apply.
func (m *mirrorJob) prepareBase(ctx context.Context, info *dataset.Info, request *beginRequest) error {
	atBase := info.MatchingSnapshotID == request.Base
	resumed := atBase && info.Transfer != nil && info.Transfer.ID == request.Target
	if resumed {
		return nil
	}

	if incremental := request.Base != ""; incremental {
		if atBase && info.Transfer == nil {
			return nil
		}
		return m.rollBack(ctx, info, request.Base)
	}

	// A transfer without a base needs an empty export.
	hasOwnFiles := info.Transfer == nil && m.isFilled(info)
	if info.MatchingSnapshotID != "" || hasOwnFiles {
		return conflict("%s has files, but no snapshot in common with its source: mirror into an empty export",
			request.Export)
	}
	if info.Mirror {
		return m.dropEmptySnapshots(ctx, request.Export)
	}
	return nil
}

// checkQuota refuses a snapshot whose announced usage, next, exceeds the export's quota. This only
// spares a futile transfer: the state machine enforces the quota whatever the other side has
// announced.
func (m *mirrorJob) checkQuota(info *dataset.Info, next exportfs.Usage) error {
	own, err := m.ownedSnapshots(info.Path, mirrorOwner)
	if err != nil || !info.Mirror {
		return err
	}

	var current exportfs.Usage
	if received := findSnapshot(own, info.MatchingSnapshotID); received != nil {
		current = received.Usage
	}
	if info.Limit.Allows(current, next) {
		return nil
	}

	flag := "--size SIZE"
	if info.Limit.Files > 0 && next.Files > info.Limit.Files {
		flag = "--files COUNT"
	}
	exceeded := cause.Errorf(cause.NoSpace,
		"%s and %d files exceed the quota of %s in cluster %s: "+
			"raise it there with `holdfast quota set %s %[3]s %[6]s`, or delete files on the writable side",
		humanize.IBytes(next.Bytes), next.Files, info.Path, m.Cluster, m.Spec().Name, flag)
	fields := cause.Fields{Volume: m.Spec().Name, Path: info.Path, Limit: cause.LimitQuota}
	return m.noteRoom(exceeded.With(fields))
}

// noteRoom records the outcome of an incoming transfer in this side's status: a lack of space is
// shown, nil clears it, and other errors change nothing. It returns err.
func (m *mirrorJob) noteRoom(err error) error {
	if err == nil || errors.Is(err, cause.NoSpace) {
		m.withLock(func() { m.noRoomErr = err })
		return m.recordOutcome(err)
	}
	return err
}

// rollBack returns the export to the snapshot with the given ID, and keeps what that would lose.
func (m *mirrorJob) rollBack(ctx context.Context, info *dataset.Info, id string) error {
	base, own, err := m.findBase(info.Path, id)
	if err != nil {
		return err
	}

	// The state before an unfinished transfer is the one to keep, so the transfer is undone first.
	receivingOnOtherBase := info.Transfer != nil && info.MatchingSnapshotID != id
	if receivingOnOtherBase && findSnapshot(own, info.MatchingSnapshotID) != nil {
		beforeTransfer, _, err := m.findBase(info.Path, info.MatchingSnapshotID)
		if err != nil {
			return err
		}
		if err := m.returnTo(ctx, info, beforeTransfer); err != nil {
			return err
		}
	}
	return m.returnTo(ctx, info, base)
}

// findBase returns the snapshot with the given ID, and all of the mirror's snapshots.
func (m *mirrorJob) findBase(path, id string) (base *dataset.Snapshot, own []dataset.Snapshot, err error) {
	own, err = m.ownedSnapshots(path, mirrorOwner)
	if err != nil {
		return nil, nil, err
	}
	base = findSnapshot(own, id)
	if base == nil {
		return nil, nil, conflict("the common snapshot of %s was deleted", path)
	}
	return base, own, nil
}

// returnTo performs one rollback, and waits for it. Changes since base are kept in a snapshot.
func (m *mirrorJob) returnTo(ctx context.Context, info *dataset.Info, base *dataset.Snapshot) error {
	// The rollback takes a snapshot of the present state, and keeps it only if it has a name.
	undo := schema.SnapshotSpec{ID: rand.Text()}
	if info.MatchingSnapshotID != base.ID {
		changed, err := m.changedSince(ctx, base)
		if err != nil {
			return err
		}
		if changed {
			undo.Name = "unsent-" + timeText(time.Now())
		}
	}

	rollback := &dataset.Rollback{Path: info.Path, Name: base.Name, Undo: undo}
	if err := m.execIfReadOnly(ctx, dataset.Command{Rollback: rollback}); err != nil {
		return err
	}
	if undo.Name != "" {
		m.Warn(fmt.Sprintf(
			"export %s had changes after %s that its mirror's other side lacks; they are kept in its snapshot %s",
			info.Path, timeText(timeOf(base)), undo.Name))
	}

	_, err := m.awaitSettled(ctx, info.Path)
	return err
}

// receive applies the batches of a transfer that has begun. The state machine refuses them if the
// export is promoted meanwhile, or if a former sender is still at work.
func (m *mirrorJob) receive(ctx context.Context, options *streamOptions, body io.Reader) error {
	info, err := m.Volume.Dataset(options.Export)
	if err != nil {
		return err
	}
	expected := info.Mirror && info.Transfer != nil && info.Transfer.ID == options.Target
	if !expected {
		return conflict("%s is not receiving this snapshot", options.Export)
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	// The batches that have arrived are applied even if the connection breaks, which ends ctx.
	applyCtx, stopApplying := context.WithCancel(m.ctx)
	defer stopApplying()
	m.replaceStream(func() {
		cancel()
		stopApplying()
	})

	defer m.setProgress("")
	cursor := info.Transfer.Cursor
	var received tally
	received.skip(info.Transfer.Files, info.Transfer.Bytes)

	queuedBytes := (2*groupBatches(ctx) - 1) * snapdiff.MaxBatchData
	release, err := memory.From(ctx).Reserve(ctx, memory.MirrorReceiver, streamBytes+queuedBytes)
	if err != nil {
		return err
	}
	defer release()

	produce := func(write func(*snapdiff.Batch) error) error {
		return readBatches(body, func(batch *snapdiff.Batch) error {
			// The batch goes to the export that the sender was authorized for, whatever it says.
			batch.Path = options.Export
			batch.Transfer = options.Target
			cursor = batch.Cursor
			return write(batch)
		})
	}
	count := func(amount snapdiff.Amount) { m.count(ctx, "receiving", &received, amount) }
	if err := m.applyBatches(applyCtx, memory.MirrorReceiver, produce, count); err != nil {
		return err
	}

	return m.finishReceiving(ctx, options, cursor)
}

// finishReceiving turns a transfer whose last batch ended at cursor into a snapshot, and deletes
// the snapshots that are no longer needed.
func (m *mirrorJob) finishReceiving(ctx context.Context, options *streamOptions, cursor []byte) error {
	spec := &schema.SnapshotSpec{Name: options.Name, ID: options.Target, Owner: mirrorOwner, Time: int64(options.Time)}
	finish := &dataset.FinishTransfer{Path: options.Export, ID: options.Target, Cursor: cursor, Snapshot: spec}
	if err := m.execIfReadOnly(ctx, dataset.Command{FinishTransfer: finish}); err != nil {
		return err
	}

	if _, err := m.awaitSettled(ctx, options.Export); err != nil {
		return err
	}
	_, own, err := m.readState()
	if err != nil {
		return err
	}
	if findSnapshot(own, options.Target) == nil {
		return conflict(
			"the transfer to %s was abandoned, because the export was promoted or the files exceed its quota",
			options.Export)
	}

	old := own[:max(0, len(own)-keptSnapshots)]
	return m.dropSnapshots(ctx, options.Export, func(snapshot *dataset.Snapshot) bool {
		return snapshot.ID != options.Target && findSnapshot(old, snapshot.ID) != nil
	})
}
