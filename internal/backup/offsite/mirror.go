package offsite

import (
	"cmp"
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
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
)

// mirrorOwner owns a mirror's snapshots on both sides.
const mirrorOwner = schema.MirrorOwner

type mirrorJob struct {
	*job
	spec config.Mirror
	// role orders the changes of Dataset.Mirror with the commands of the other side.
	role     wait.Mutex
	readOnly atomic.Bool
	// refused says why the read-only side had no room for the last transfer. mu guards it.
	refused error
	next    time.Time // when the next transfer is due
}

func (m *mirrorJob) status() api.MirrorStatus {
	return api.MirrorStatus{Export: m.spec.Export, ReadOnly: m.readOnly.Load(), JobState: m.state(m.spec.LagLimit())}
}

// look returns the export's dataset and the mirror's snapshots, and updates the status from them.
func (m *mirrorJob) look() (d dataset.Info, own []dataset.Snapshot, err error) {
	if d, err = m.Volume.Dataset(m.spec.Export); err == nil {
		own, err = m.owned(m.spec.Export, mirrorOwner)
	}
	if err != nil {
		return d, nil, err
	}
	m.readOnly.Store(d.Mirror)
	m.triedSince(own)
	if s := findSnapshot(own, d.Matches); s != nil && d.Mirror {
		m.update(func() { m.newest = timeOf(s) })
	}
	return d, own, nil
}

func (m *mirrorJob) step(ctx context.Context) (time.Duration, error) {
	d, _, err := m.look()
	switch {
	case err != nil:
		return maxRetry, err
	case d.Mirror:
		m.update(func() { err = m.refused })
		return maxRetry, err
	case len(m.spec.To) == 0:
		return 0, conflict("the export is writable, but the mirror names no cluster to send to: to receive changes, run `holdfast mirror demote %s %s`; to send them, run `holdfast mirror set %[1]s %[2]s --to NODES --certificate-file FILE`", m.Spec().Name, m.spec.Export)
	case time.Until(m.next) > 0:
		return time.Until(m.next), nil
	}
	return 0, m.withPeer(ctx, func(p *peer) error { return m.send(ctx, p, false) })
}

// origin starts the IDs of the snapshots that this side takes.
func (m *mirrorJob) origin() string { return fmt.Sprintf("%.8x-", sha256.Sum256([]byte(m.ID))) }

// newestCommon returns the newest snapshot that both sides have, or nil.
func newestCommon(own []dataset.Snapshot, theirs []string) *dataset.Snapshot {
	for i := range slices.Backward(own) {
		if slices.Contains(theirs, own[i].ID) {
			return &own[i]
		}
	}
	return nil
}

// send continues an interrupted transfer, or else sends a new snapshot. With current, it does both.
func (m *mirrorJob) send(ctx context.Context, p *peer, current bool) error {
	d, own, err := m.look()
	if err != nil {
		return err
	}
	if !p.state.ReadOnly {
		return conflict("the export is writable in cluster %s too, so nothing is sent. Run `holdfast mirror demote` in the cluster that should receive; its own changes are kept in a snapshot", p.state.Cluster)
	}
	var base string
	var baseBytes uint64
	if s := newestCommon(own, p.state.Snapshots); s != nil {
		base, baseBytes = s.ID, s.Usage.Bytes
		m.update(func() { m.newest = timeOf(s) })
	}
	if s := findSnapshot(own, p.state.Transfer); s != nil && s.ID != base && p.state.Matches == base {
		err := m.transfer(ctx, p, base, s.SnapshotSpec)
		// Starting over discards what was sent, so the export must have lost a good part of it.
		shrunk := d.Usage.Bytes+(max(s.Usage.Bytes, baseBytes)-baseBytes)/16 < s.Usage.Bytes
		newerMayFit := errors.Is(err, errOverQuota) || (errors.Is(err, errFull) && shrunk)
		if (!current || (err != nil && !isUnreadable(err))) && !newerMayFit {
			return err
		} else if err == nil {
			base = s.ID
		}
	}
	if err := m.keepOnly(ctx, base); err != nil {
		return err
	}
	now := time.Now()
	next := schema.SnapshotSpec{Name: mirrorOwner + "-" + now.UTC().Format("2006-01-02T15:04:05.000Z"), ID: m.origin() + rand.Text(), Owner: mirrorOwner, Time: now.UnixNano()}
	if err := m.command(ctx, dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{Paths: []string{m.spec.Export}, SnapshotSpec: next}}); err != nil {
		return fmt.Errorf("take a snapshot: %w", err)
	}
	if err := m.transfer(ctx, p, base, next); err != nil {
		return err
	}
	m.next = now.Add(m.spec.Interval())
	return nil
}

// keepOnly deletes the mirror's other snapshots. Without a common one, it keeps the oldest, so that
// pointing a mirror at the wrong export does not cost a full copy.
func (m *mirrorJob) keepOnly(ctx context.Context, id string) error {
	return m.dropSnapshots(ctx, m.spec.Export, func(s *dataset.Snapshot) bool {
		if s.Owner == mirrorOwner && id == "" {
			id = s.ID
		}
		return s.Owner == mirrorOwner && s.ID != id
	})
}

func (m *mirrorJob) transfer(ctx context.Context, p *peer, base string, target schema.SnapshotSpec) error {
	m.say("waiting for cluster " + p.state.Cluster)
	own, err := m.owned(m.spec.Export, mirrorOwner)
	if err != nil || findSnapshot(own, target.ID) == nil {
		return cmp.Or(err, conflict("the mirror's snapshot of %s was deleted", m.spec.Export))
	}
	begun, err := p.begin(ctx, base, findSnapshot(own, target.ID))
	if err == nil && !begun.Complete {
		var sent tally
		err = p.stream(ctx, target, func(ctx context.Context, write func(*snapdiff.Batch) error) error {
			after := begun.Cursor
			return m.Volume.Send(ctx, snapdiff.SendOptions{Path: m.spec.Export, Base: base, Target: target.ID, Cursor: after}, func(changes []snapdiff.Change, cursor []byte) error {
				m.count("sending", &sent, changes)
				b := &snapdiff.Batch{After: after, Cursor: slices.Clone(cursor), Changes: changes}
				after = b.Cursor
				return write(b)
			})
		})
	}
	if err != nil {
		return err
	}
	m.update(func() { m.newest = time.Unix(0, target.Time).UTC() })
	return m.keepOnly(ctx, target.ID)
}

func (js *Jobs) findMirror(ctx context.Context, export string) (*mirrorJob, error) {
	return await(ctx, js, func() (*mirrorJob, error) {
		if m := js.mirrors[export]; m != nil {
			return m, nil
		}
		return nil, api.NotFound("mirror", export, slices.Sorted(maps.Keys(js.mirrors)))
	})
}

// Mirror performs an operation on a mirror.
func (js *Jobs) Mirror(ctx context.Context, q api.MirrorRequest, say func(string)) (api.MirrorResult, error) {
	act := map[api.MirrorAction]func(*mirrorJob, context.Context, bool) (string, error){
		api.MirrorSync: (*mirrorJob).sync, api.MirrorPromote: (*mirrorJob).promote, api.MirrorDemote: (*mirrorJob).demote,
	}[q.Action]
	if act == nil {
		return api.MirrorResult{}, api.Errorf(http.StatusBadRequest, "the action must be sync, promote or demote")
	}
	m, err := js.findMirror(ctx, q.Export)
	if err != nil {
		return api.MirrorResult{}, err
	}
	var note string
	if err := m.request(ctx, say, func(ctx context.Context) (err error) {
		if note, err = act(m, ctx, q.Force); err == nil {
			_ = m.report(nil)
		}
		return err
	}); err != nil {
		return api.MirrorResult{}, err
	}
	return api.MirrorResult{MirrorStatus: m.status(), Note: note}, nil
}

func (m *mirrorJob) sync(ctx context.Context, _ bool) (string, error) {
	if d, _, err := m.look(); err != nil || d.Mirror {
		return "", cmp.Or(err, conflict("%s is the read-only side of its mirror: run this command in the other cluster", m.spec.Export))
	}
	return "", m.report(m.withPeer(ctx, func(p *peer) error { return m.send(ctx, p, true) }))
}

// setRole makes the export read-only or writable.
func (m *mirrorJob) setRole(ctx context.Context, readOnly bool) error {
	m.role.Lock()
	err := m.command(ctx, dataset.Command{SetMirror: &dataset.SetMirror{Path: m.spec.Export, Mirror: readOnly}})
	m.role.Unlock()
	if err == nil {
		m.update(func() { m.refused = nil })
		m.Note(fmt.Sprintf("export %s is now the %s side of its mirror", m.spec.Export, map[bool]string{true: "read-only", false: "writable"}[readOnly]))
		_, err = m.settled(ctx, m.spec.Export)
	}
	if err == nil {
		_, _, err = m.look()
	}
	return err
}

func (m *mirrorJob) promote(ctx context.Context, force bool) (note string, _ error) {
	d, own, err := m.look()
	if err != nil || !d.Mirror {
		return "it was already writable", err
	}
	note = "changes that the other cluster has not sent are missing here"
	if s := findSnapshot(own, d.Matches); s != nil {
		note = "changes that the other cluster made after " + timeText(timeOf(s)) + " are missing here"
	}
	if len(m.spec.To) > 0 && !force {
		err := m.withPeer(ctx, func(p *peer) error {
			theirs := p.state.Snapshots
			switch {
			case !p.state.ReadOnly:
				return conflict("the export is still writable in cluster %s: run `holdfast mirror demote` there first, so that nothing is lost", p.state.Cluster)
			case p.state.Changed || (len(theirs) > 0 && findSnapshot(own, theirs[len(theirs)-1]) == nil):
				return conflict("cluster %s has changes that it has not sent: run `holdfast mirror demote` there again", p.state.Cluster)
			}
			note = "it has all changes of cluster " + p.state.Cluster
			return nil
		})
		if err != nil && !errors.Is(err, errUnreachable) {
			return "", fmt.Errorf("%w. Nothing was changed; --force promotes anyway", err)
		}
	}
	m.next = time.Time{}
	return note, m.setRole(ctx, false)
}

func (m *mirrorJob) demote(ctx context.Context, force bool) (note string, _ error) {
	d, own, err := m.look()
	if err != nil {
		return "", err
	}
	const receives = "it will be made equal to the other cluster's export, and its own changes kept in a snapshot"
	// A side that has received the newest snapshot, or is empty, has nothing to hand over.
	received := d.Mirror && (d.Transfer != nil || (len(own) > 0 && !strings.HasPrefix(own[len(own)-1].ID, m.origin()) && d.Matches != ""))
	if received {
		return "it was already read-only", nil
	} else if len(own) == 0 && d.Usage.Files <= 1 {
		return "it is ready to receive", m.setRole(ctx, true)
	} else if len(m.spec.To) == 0 || force {
		return receives, m.setRole(ctx, true)
	}
	var peerWritable bool
	err = m.withPeer(ctx, func(p *peer) error {
		if peerWritable = !p.state.ReadOnly; peerWritable || d.Mirror {
			return nil
		}
		return m.send(ctx, p, true) // shortens the time for which neither side is writable
	})
	if err != nil {
		return "", fmt.Errorf("%w. Nothing was changed; --force demotes without sending the last changes", err)
	}
	if err := m.setRole(ctx, true); err != nil || peerWritable {
		return receives, err
	}
	if err := m.withPeer(ctx, func(p *peer) error { return m.send(ctx, p, true) }); err != nil {
		return "", fmt.Errorf("%s is read-only now, but its last changes were not sent: repeat the command, or undo it with `holdfast mirror promote`: %w", m.spec.Export, err)
	}
	return "the other cluster has all its changes: run `holdfast mirror promote` there", nil
}
