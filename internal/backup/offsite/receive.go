package offsite

import (
	"cmp"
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
	"holdfast/internal/server/quarantine"
	"holdfast/internal/volume"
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
	serve := func(ctx context.Context, name, export string, f func(ctx context.Context, m *mirrorJob) error) error {
		js, err := find(name)
		if err != nil {
			return err
		}
		m, err := js.findMirror(ctx, export)
		if caller := apiserver.CallerOf(ctx); err != nil || m.spec.Accept == "" || caller.Mirror != m.spec.Accept {
			return api.Errorf(http.StatusForbidden, "volume %s has no mirror of %s that accepts %s: run `holdfast mirror set --accept` there", name, export, caller.Name)
		}
		return m.answer(ctx, func(ctx context.Context) error { return f(ctx, m) })
	}
	return []apiserver.Route{
		apiserver.HandleNamed(opState, func(ctx context.Context, name string, o stateOptions) (s peerState, err error) {
			err = serve(ctx, name, o.Export, func(ctx context.Context, m *mirrorJob) (err error) {
				s, err = m.describe(ctx)
				return err
			})
			return s, err
		}),
		apiserver.HandleNamed(opBegin, func(ctx context.Context, name string, q beginRequest) (res beginResult, err error) {
			err = serve(ctx, name, q.Export, func(ctx context.Context, m *mirrorJob) (err error) {
				res, err = m.begin(ctx, &q)
				return err
			})
			return res, err
		}),
		apiserver.HandleStream(opStream, func(w http.ResponseWriter, r *http.Request, o streamOptions) {
			err := serve(r.Context(), r.PathValue("volume"), o.Export, func(ctx context.Context, m *mirrorJob) error { return m.noteRoom(m.receive(ctx, &o, r.Body)) })
			apiserver.Answer(w, api.None{}, err)
		}),
	}
}

// answer handles a request of the other side. That side repeats a failed request for ever, so one
// that crashes this node is as harmful as a job of its own.
func (m *mirrorJob) answer(ctx context.Context, handle func(ctx context.Context) error) error {
	err := quarantine.Run(m.ctx, "the receiver of "+m.title, func() error {
		return within(ctx, m.ctx, handle)
	})
	return Classify(err)
}

func (m *mirrorJob) describe(ctx context.Context) (peerState, error) {
	d, own, err := m.look()
	s := peerState{Cluster: m.Cluster, ReadOnly: d.Mirror, Matches: d.Matches}
	for i := range own {
		s.Snapshots = append(s.Snapshots, own[i].ID)
	}
	if d.Transfer != nil {
		s.Transfer = d.Transfer.ID
	} else if d.Mirror && len(own) > 0 && d.Matches != own[len(own)-1].ID {
		s.Changed, err = m.changedSince(ctx, &own[len(own)-1])
	}
	return s, err
}

func (m *mirrorJob) changedSince(ctx context.Context, s *dataset.Snapshot) (bool, error) {
	found, more, err := m.Volume.Diff(ctx, m.spec.Export, s.Name, "", 1)
	return len(found) > 0 || more, err
}

// whileReadOnly executes a command unless the export has been promoted.
func (m *mirrorJob) whileReadOnly(ctx context.Context, c dataset.Command) error {
	m.role.Lock()
	defer m.role.Unlock()
	if d, err := m.Volume.Dataset(m.spec.Export); err != nil {
		return err
	} else if !d.Mirror {
		return conflict("%s has been promoted, and accepts no changes", m.spec.Export)
	}
	return m.command(ctx, c)
}

func (m *mirrorJob) begin(ctx context.Context, q *beginRequest) (res beginResult, err error) {
	d, err := m.settled(ctx, q.Export)
	if err != nil || (d.Mirror && d.Matches == q.Target && q.Target != "") {
		return beginResult{Complete: true}, err
	}
	if err := m.checkQuota(&d, exportfs.Usage{Bytes: q.Bytes, Files: q.Files}); err != nil {
		return res, err
	}
	resumed := d.Transfer != nil && d.Transfer.ID == q.Target && d.Matches == q.Base
	switch {
	case resumed:
	case q.Base != "" && (d.Matches != q.Base || d.Transfer != nil):
		err = m.rollBack(ctx, &d, q.Base)
	case q.Base == "" && (d.Matches != "" || (d.Transfer == nil && d.Usage.Files > 1)):
		err = conflict("%s has files, but no snapshot in common with its source: mirror into an empty export", q.Export)
	case q.Base == "" && d.Mirror:
		err = m.dropEmptySnapshots(ctx, q.Export)
	}
	if err == nil {
		err = m.whileReadOnly(ctx, dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: q.Export, ID: q.Target, Base: q.Base, Mirror: true}})
	}
	if err == nil {
		d, err = m.Volume.Dataset(q.Export)
	}
	if err == nil && d.Transfer != nil {
		res.Cursor = d.Transfer.Cursor
	}
	return res, err
}

// checkQuota refuses a snapshot that will not fit. The state machine enforces the quota whatever
// the other side has announced.
func (m *mirrorJob) checkQuota(d *dataset.Info, next exportfs.Usage) error {
	own, err := m.owned(d.Path, mirrorOwner)
	if err != nil || !d.Mirror || d.Limit.Allows(cmp.Or(findSnapshot(own, d.Matches), &dataset.Snapshot{}).Usage, next) {
		return err
	}
	flag := "--size SIZE"
	if d.Limit.Files > 0 && next.Files > d.Limit.Files {
		flag = "--files COUNT"
	}
	return m.noteRoom(cause.Errorf(cause.NoSpace, "%s and %d files exceed the quota of %s in cluster %s: raise it there with `holdfast quota set %s %[3]s %[6]s`, or delete files on the writable side",
		humanize.IBytes(next.Bytes), next.Files, d.Path, m.Cluster, m.Spec().Name, flag).
		With(cause.Fields{Volume: m.Spec().Name, Path: d.Path, Limit: cause.LimitQuota}))
}

// noteRoom shows a lack of room in this side's status, until a transfer succeeds. It returns err.
func (m *mirrorJob) noteRoom(err error) error {
	if err == nil || errors.Is(err, cause.NoSpace) {
		m.update(func() { m.refused = err })
		return m.report(err)
	}
	return err
}

// rollBack returns the export to the snapshot with the given ID, and keeps what that would lose.
func (m *mirrorJob) rollBack(ctx context.Context, d *dataset.Info, id string) error {
	own, err := m.owned(d.Path, mirrorOwner)
	if err != nil {
		return err
	}
	base := findSnapshot(own, id)
	if base == nil {
		return conflict("the common snapshot of %s was deleted", d.Path)
	}
	if d.Transfer != nil && d.Matches != id && findSnapshot(own, d.Matches) != nil {
		// The state before the unfinished transfer is the one to keep.
		if err := m.rollBack(ctx, d, d.Matches); err != nil {
			return err
		}
	}
	undo := schema.SnapshotSpec{ID: rand.Text()}
	if d.Matches != id {
		if changed, err := m.changedSince(ctx, base); err != nil {
			return err
		} else if changed {
			undo.Name = "unsent-" + timeText(time.Now())
		}
	}
	if err := m.whileReadOnly(ctx, dataset.Command{Rollback: &dataset.Rollback{Path: d.Path, Name: base.Name, Undo: undo}}); err != nil {
		return err
	}
	if undo.Name != "" {
		m.Note(fmt.Sprintf("export %s had changes after %s that its mirror's other side lacks; they are kept in its snapshot %s", d.Path, timeText(timeOf(base)), undo.Name))
	}
	_, err = m.settled(ctx, d.Path)
	return err
}

// receive applies the batches of a transfer that has begun. The state machine refuses them if the
// export is promoted meanwhile, or if a former sender is still at work.
func (m *mirrorJob) receive(ctx context.Context, o *streamOptions, r io.Reader) error {
	d, err := m.Volume.Dataset(o.Export)
	if err != nil {
		return err
	} else if !d.Mirror || d.Transfer == nil || d.Transfer.ID != o.Target {
		return conflict("%s is not receiving this snapshot", o.Export)
	}
	defer m.say("")
	cursor := d.Transfer.Cursor
	got := tally{d.Transfer.Files, d.Transfer.Bytes}
	if err := readBatches(r, func(b *snapdiff.Batch) error {
		b.Path = o.Export
		b.Transfer = o.Target
		cursor = b.Cursor
		m.count("receiving", &got, b.Changes)
		return m.exec(ctx, volume.EntryReceive, b.Encode())
	}); err != nil {
		return err
	}
	snapshot := &schema.SnapshotSpec{Name: o.Name, ID: o.Target, Owner: mirrorOwner, Time: int64(o.Time)}
	if err := m.whileReadOnly(ctx, dataset.Command{FinishTransfer: &dataset.FinishTransfer{Path: o.Export, ID: o.Target, Cursor: cursor, Snapshot: snapshot}}); err != nil {
		return err
	}
	if _, err := m.settled(ctx, o.Export); err != nil {
		return err
	}
	_, own, err := m.look()
	if err != nil {
		return err
	}
	if findSnapshot(own, o.Target) == nil {
		return conflict("the transfer to %s was abandoned, because the export was promoted or the files exceed its quota", o.Export)
	}
	old := own[:max(0, len(own)-keptSnapshots)]
	return m.dropSnapshots(ctx, o.Export, func(s *dataset.Snapshot) bool { return s.ID != o.Target && findSnapshot(old, s.ID) != nil })
}
