package offsite

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/base/memory"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
)

// mirrorOwner owns a mirror's snapshots on both sides.
const mirrorOwner = schema.MirrorOwner

// mirrorJob is this cluster's side of the mirror of one export.
type mirrorJob struct {
	*job
	spec config.Mirror
	// roleMu orders the changes of Dataset.Mirror with the commands of the other side.
	roleMu   wait.Mutex
	readOnly atomic.Bool
	// noRoomErr says why the read-only side had no room for the last transfer. mu guards it.
	noRoomErr      error
	nextTransferAt time.Time // when the next transfer is due
	// endStream ends the last incoming stream, and may be nil. mu guards it.
	endStream context.CancelFunc
}

func (m *mirrorJob) status() api.MirrorStatus {
	return api.MirrorStatus{Export: m.spec.Export, ReadOnly: m.readOnly.Load(), JobState: m.state(m.spec.LagLimit())}
}

// readState returns the export's dataset and the mirror's snapshots, and updates the status from
// them.
func (m *mirrorJob) readState() (info dataset.Info, own []dataset.Snapshot, err error) {
	info, err = m.Volume.Dataset(m.spec.Export)
	if err != nil {
		return info, nil, err
	}
	own, err = m.ownedSnapshots(m.spec.Export, mirrorOwner)
	if err != nil {
		return info, nil, err
	}

	m.readOnly.Store(info.Mirror)
	m.noteOldestAttempt(own)
	if received := findSnapshot(own, info.MatchingSnapshotID); received != nil && info.Mirror {
		m.withLock(func() { m.newestTime = timeOf(received) })
	}
	return info, own, nil
}

// step is the body of the job's loop; see job.start.
func (m *mirrorJob) step(ctx context.Context) (time.Duration, error) {
	info, own, err := m.readState()
	switch {
	case err != nil:
		return maxRetry, err
	case info.Mirror:
		// The read-only side has nothing to do but to keep reporting a lack of room.
		m.withLock(func() { err = m.noRoomErr })
		return maxRetry, err
	case len(m.spec.To) == 0:
		return 0, conflict("the export is writable, but the mirror names no cluster to send to: to receive changes, "+
			"run `holdfast mirror demote %s %s`; "+
			"to send them, run `holdfast mirror set %[1]s %[2]s --to NODES --certificate-file FILE`",
			m.Spec().Name, m.spec.Export)
	case time.Until(m.nextTransferAt) > 0 && !m.holdsUpWrites(own...):
		return time.Until(m.nextTransferAt), nil
	}

	err = m.withPeer(ctx, func(other *peer) error { return m.send(ctx, other, false /* upToNow */) })
	return 0, err
}

// holdsUpWrites reports whether overwrites are waiting for space that one of the mirror's
// snapshots holds. Only a transfer can free the one that both sides have: without it, the mirror
// could continue only once the other side had been emptied.
func (m *mirrorJob) holdsUpWrites(own ...dataset.Snapshot) bool {
	_, writesWait := m.Headroom()
	holdsMuch := func(snapshot dataset.Snapshot) bool { return snapshot.UniqueBytes >= worthYielding }
	return writesWait && slices.ContainsFunc(own, holdsMuch)
}

// ownIDPrefix returns the prefix of the IDs of the snapshots that this side takes.
func (m *mirrorJob) ownIDPrefix() string { return fmt.Sprintf("%.8x-", sha256.Sum256([]byte(m.ID))) }

// newestCommon returns the newest snapshot that both sides have, or nil.
func newestCommon(own []dataset.Snapshot, theirs []string) *dataset.Snapshot {
	for i := range slices.Backward(own) {
		if slices.Contains(theirs, own[i].ID) {
			return &own[i]
		}
	}
	return nil
}

// send continues an interrupted transfer, or else sends a new snapshot. With upToNow, it does both.
func (m *mirrorJob) send(ctx context.Context, other *peer, upToNow bool) error {
	info, own, err := m.readState()
	if err != nil {
		return err
	}
	if !other.state.ReadOnly {
		return conflict("the export is writable in cluster %s too, so nothing is sent. "+
			"Run `holdfast mirror demote` in the cluster that should receive; its own changes are kept in a snapshot",
			other.state.Cluster)
	}

	var base string
	var baseBytes uint64
	if common := newestCommon(own, other.state.Snapshots); common != nil {
		base = common.ID
		baseBytes = common.Usage.Bytes
		m.withLock(func() { m.newestTime = timeOf(common) })
	}

	// A transfer can continue only if it still applies to the state that the other side has.
	interrupted := findSnapshot(own, other.state.Transfer)
	resumable := interrupted != nil && interrupted.ID != base && other.state.Matches == base
	if !resumable {
		return m.sendNew(ctx, other, base)
	}

	err = m.transfer(ctx, other, base, interrupted.SnapshotSpec)
	if err == nil && upToNow {
		return m.sendNew(ctx, other, interrupted.ID)
	}
	if err == nil {
		return nil
	}

	// The other side has just refused the snapshot, so it does not have it. Giving it up only costs
	// what was sent of it.
	if errors.Is(err, errFull) && m.holdsUpWrites(*interrupted) {
		isUnsent := func(snapshot *dataset.Snapshot) bool { return snapshot.ID == interrupted.ID }
		return errors.Join(err, m.dropSnapshots(ctx, m.spec.Export, isUnsent))
	}

	// A new snapshot may succeed where the old one has failed.
	freedSpace := errors.Is(err, errFull) && hasShrunk(baseBytes, interrupted.Usage.Bytes, info.Usage.Bytes)
	mayFit := freedSpace || errors.Is(err, errOverQuota)
	mayBeReadable := upToNow && isUnreadable(err)
	if mayFit || mayBeReadable {
		return m.sendNew(ctx, other, base)
	}
	return err
}

// hasShrunk reports whether an export is now so much smaller than the target of a transfer that it
// is worth starting over. That discards what was sent, so the export must have lost a good part of
// what it had gained since the base.
func hasShrunk(baseBytes, targetBytes, currentBytes uint64) bool {
	const share = 16
	gained := max(targetBytes, baseBytes) - baseBytes
	return currentBytes+gained/share < targetBytes
}

// sendCurrent brings the other side up to date.
func (m *mirrorJob) sendCurrent(ctx context.Context) error {
	return m.withPeer(ctx, func(other *peer) error { return m.send(ctx, other, true /* upToNow */) })
}

// sendNew takes a snapshot, and sends its changes since the one with the ID base.
func (m *mirrorJob) sendNew(ctx context.Context, other *peer, base string) error {
	if err := m.keepOnly(ctx, base); err != nil {
		return err
	}

	began := time.Now()
	now := m.now()
	next := schema.SnapshotSpec{
		Name:  mirrorOwner + "-" + now.UTC().Format("2006-01-02T15:04:05.000Z"),
		ID:    m.ownIDPrefix() + rand.Text(),
		Owner: mirrorOwner,
		Time:  now.UnixNano(),
	}
	create := &dataset.CreateSnapshot{Paths: []string{m.spec.Export}, SnapshotSpec: next}
	if err := m.command(ctx, dataset.Command{CreateSnapshot: create}); err != nil {
		return fmt.Errorf("take a snapshot: %w", err)
	}

	if err := m.transfer(ctx, other, base, next); err != nil {
		return err
	}
	m.nextTransferAt = began.Add(m.spec.Interval())
	return nil
}

// keepOnly deletes the mirror's snapshots, except the one with the given ID. If that is empty, it
// keeps the oldest, so that pointing a mirror at the wrong export does not cost a full copy.
func (m *mirrorJob) keepOnly(ctx context.Context, id string) error {
	return m.dropSnapshots(ctx, m.spec.Export, func(snapshot *dataset.Snapshot) bool {
		if snapshot.Owner != mirrorOwner {
			return false
		}
		// The snapshots are visited oldest first, so this one is kept.
		if id == "" {
			id = snapshot.ID
		}
		return snapshot.ID != id
	})
}

// transfer gives the other side the snapshot target, by sending its changes since the snapshot with
// the ID base, or all files if base is empty. It then deletes the mirror's other snapshots on this
// side.
func (m *mirrorJob) transfer(ctx context.Context, other *peer, base string, target schema.SnapshotSpec) error {
	m.setProgress("waiting for cluster " + other.state.Cluster)
	own, err := m.ownedSnapshots(m.spec.Export, mirrorOwner)
	if err != nil {
		return err
	}
	snapshot := findSnapshot(own, target.ID)
	if snapshot == nil {
		return conflict("the mirror's snapshot of %s was deleted", m.spec.Export)
	}

	release, err := memory.From(ctx).Reserve(ctx, memory.MirrorSender, streamBytes+2*readAheadBytes(ctx))
	if err != nil {
		return err
	}
	defer release()

	begun, err := other.begin(ctx, base, snapshot)
	if err != nil {
		return err
	}
	if !begun.Complete {
		options := snapdiff.SendOptions{Path: m.spec.Export, Base: base, Target: target.ID, Cursor: begun.Cursor}
		err := other.stream(ctx, target, m.throttle, func(
			ctx context.Context, write func(*snapdiff.Batch) error,
		) error {
			return m.produceBatches(ctx, options, write)
		})
		if err != nil {
			return err
		}
	}

	m.withLock(func() { m.newestTime = time.Unix(0, target.Time).UTC() })
	return m.keepOnly(ctx, target.ID)
}

// produceBatches passes the changes of a transfer to write. Each batch has the cursor of the one
// before.
func (m *mirrorJob) produceBatches(
	ctx context.Context, options snapdiff.SendOptions, write func(*snapdiff.Batch) error,
) error {
	// A large node runs all its mirrors at once, and may have hundreds.
	release, mayReadAhead := memory.From(ctx).TryExtra(memory.MirrorSender, 2*readAheadBytes(ctx))
	defer release()
	if mayReadAhead {
		options.WindowBytes = readAheadBytes(ctx)
	}

	var sent tally
	sent.expectSend(m.Volume, options)
	defer sent.stop()

	after := options.Cursor
	return m.Volume.Send(ctx, options, func(changes []snapdiff.Change, cursor []byte) error {
		m.count(ctx, "sending", &sent, amountOf(changes))
		batch := &snapdiff.Batch{After: after, Cursor: slices.Clone(cursor), Changes: changes}
		after = batch.Cursor
		return write(batch)
	})
}

// findMirror returns the mirror of an export. It waits briefly for one that was just configured.
func (js *Jobs) findMirror(ctx context.Context, export string) (*mirrorJob, error) {
	return await(ctx, js, func() (*mirrorJob, error) {
		if m := js.mirrors[export]; m != nil {
			return m, nil
		}
		return nil, api.NotFound("mirror", export, slices.Sorted(maps.Keys(js.mirrors)))
	})
}

// Mirror performs an operation on a mirror.
func (js *Jobs) Mirror(ctx context.Context, request api.MirrorRequest, say func(string)) (api.MirrorResult, error) {
	var act func(mirror *mirrorJob, ctx context.Context, force bool) (note string, err error)
	switch request.Action {
	case api.MirrorSync:
		act = (*mirrorJob).sync
	case api.MirrorPromote:
		act = (*mirrorJob).promote
	case api.MirrorDemote:
		if err := js.checkMayDemote(ctx, request.Export); err != nil {
			return api.MirrorResult{}, err
		}
		act = (*mirrorJob).demote
	default:
		return api.MirrorResult{}, api.Errorf(http.StatusBadRequest, "the action must be sync, promote or demote")
	}

	mirror, err := js.findMirror(ctx, request.Export)
	if err != nil {
		return api.MirrorResult{}, err
	}

	var note string
	err = mirror.request(ctx, say, func(ctx context.Context) (err error) {
		note, err = act(mirror, ctx, request.Force)
		if err != nil {
			return err
		}
		return mirror.recordOutcome(nil) // clears an earlier failure from the status
	})
	if err != nil {
		return api.MirrorResult{}, err
	}
	return api.MirrorResult{MirrorStatus: mirror.status(), Note: note}, nil
}

// checkMayDemote refuses a remote caller's demotion of an export whose snapshot schedule is locked.
// A read-only side takes no scheduled snapshots, and the lock must hold against a stolen
// credential.
func (js *Jobs) checkMayDemote(ctx context.Context, path string) error {
	export := js.Spec().Export(path)
	if export == nil || export.Snapshots.LockedUntil == "" || !apiserver.CallerOf(ctx).Credential.Remote() {
		return nil
	}
	if !export.Snapshots.LockEnd().After(time.Now()) {
		return nil
	}
	return api.Errorf(http.StatusForbidden, "the snapshot schedule of %s is locked until %s, and would pause while "+
		"the export is read-only: run this command on a data node, without --node", path, export.Snapshots.LockedUntil)
}

// sync implements api.MirrorSync.
func (m *mirrorJob) sync(ctx context.Context, _ bool) (string, error) {
	info, _, err := m.readState()
	if err != nil {
		return "", err
	}
	if info.Mirror {
		return "", conflict("%s is the read-only side of its mirror: run this command in the other cluster",
			m.spec.Export)
	}

	err = m.sendCurrent(ctx)
	return "", m.recordOutcome(err)
}

// setRole makes the export read-only or writable.
func (m *mirrorJob) setRole(ctx context.Context, readOnly bool) error {
	m.roleMu.Lock()
	err := m.command(ctx, dataset.Command{SetMirror: &dataset.SetMirror{Path: m.spec.Export, Mirror: readOnly}})
	m.roleMu.Unlock()
	if err != nil {
		return err
	}

	m.withLock(func() { m.noRoomErr = nil })
	side := "writable"
	if readOnly {
		side = "read-only"
	}
	m.Note(ctx, fmt.Sprintf("export %s is now the %s side of its mirror", m.spec.Export, side))

	if _, err := m.awaitSettled(ctx, m.spec.Export); err != nil {
		return err
	}
	_, _, err = m.readState() // updates the status
	return err
}

// promote makes the export writable. Unless force is set, it refuses if the other side responds and
// is still writable or has unsent changes. note tells the administrator which of the other side's
// changes the export has.
func (m *mirrorJob) promote(ctx context.Context, force bool) (note string, _ error) {
	info, own, err := m.readState()
	if err != nil || !info.Mirror {
		return "it was already writable", err
	}

	note = "changes that the other cluster has not sent are missing here"
	if received := findSnapshot(own, info.MatchingSnapshotID); received != nil {
		note = "changes that the other cluster made after " + timeText(timeOf(received)) + " are missing here"
	}

	if len(m.spec.To) > 0 && !force {
		err := m.withPeer(ctx, func(other *peer) error {
			if err := checkHandedOver(&other.state, own); err != nil {
				return err
			}
			note = "it has all changes of cluster " + other.state.Cluster
			return nil
		})
		// A cluster that does not respond may be lost, which must not prevent the promotion.
		if err != nil && !errors.Is(err, errUnreachable) {
			return "", fmt.Errorf("%w. Nothing was changed; --force promotes anyway", err)
		}
	}

	m.nextTransferAt = time.Time{} // the first transfer from this side is due at once
	return note, m.setRole(ctx, false /* readOnly */)
}

// checkHandedOver returns an error unless the other side is read-only and has sent all its changes.
func checkHandedOver(other *peerState, own []dataset.Snapshot) error {
	if !other.ReadOnly {
		return conflict("the export is still writable in cluster %s: run `holdfast mirror demote` there first, "+
			"so that nothing is lost", other.Cluster)
	}

	theirs := other.Snapshots
	newestUnsent := len(theirs) > 0 && findSnapshot(own, theirs[len(theirs)-1]) == nil
	if other.Changed || newestUnsent {
		return conflict("cluster %s has changes that it has not sent: run `holdfast mirror demote` there again",
			other.Cluster)
	}
	return nil
}

// demote makes the export read-only, and hands its last changes to the other side if that accepts
// them. The note says what happens next. With force, the other side is not contacted.
func (m *mirrorJob) demote(ctx context.Context, force bool) (note string, _ error) {
	info, own, err := m.readState()
	if err != nil {
		return "", err
	}

	const receives = "it will be made equal to the other cluster's export, and its own changes kept in a snapshot"

	// A side that has received the newest snapshot, or is empty, has nothing to hand over.
	newestIsTheirs := len(own) > 0 && !strings.HasPrefix(own[len(own)-1].ID, m.ownIDPrefix())
	holdsTheirs := newestIsTheirs && info.MatchingSnapshotID != ""
	received := holdsTheirs || info.Transfer != nil
	switch {
	case info.Mirror && received:
		return "it was already read-only", nil
	case len(own) == 0 && !hasFiles(info.Usage):
		return "it is ready to receive", m.setRole(ctx, true /* readOnly */)
	case len(m.spec.To) == 0 || force:
		return receives, m.setRole(ctx, true /* readOnly */)
	}

	// Sending most changes beforehand shortens the time for which neither side is writable.
	var peerWritable bool
	err = m.withPeer(ctx, func(other *peer) error {
		peerWritable = !other.state.ReadOnly
		if peerWritable || info.Mirror {
			return nil
		}
		return m.send(ctx, other, true /* upToNow */)
	})
	if err != nil {
		return "", fmt.Errorf("%w. Nothing was changed; --force demotes without sending the last changes", err)
	}

	if err := m.setRole(ctx, true /* readOnly */); err != nil {
		return receives, err
	}
	if peerWritable {
		// A writable side accepts no changes, so there is nothing more to send.
		return receives, nil
	}

	if err := m.sendCurrent(ctx); err != nil {
		return "", fmt.Errorf("%s is read-only now, but its last changes were not sent: repeat the command, "+
			"or undo it with `holdfast mirror promote`: %w", m.spec.Export, err)
	}
	return "the other cluster has all its changes: run `holdfast mirror promote` there", nil
}
