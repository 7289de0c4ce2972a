package offsite

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"net/http"
	"path"
	"slices"
	"strings"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume"
	"holdfast/internal/volume/repository"
)

const (
	// scratchPrefix starts the path of a dataset that receives files before they are moved into
	// place.
	scratchPrefix = "/.holdfast-restore-"
	scratchName   = "restored"
	// restoreOwner owns the snapshots that mark the finished parts of an unfinished restore.
	restoreOwner = "restore"
)

// part is the restore of one export, directory or file.
type part struct {
	from repository.Selection
	to   string
	// id is the same when the request is repeated. dataset is to, or else a scratch dataset.
	id, dataset string
	nested      bool // it lies in an earlier part
}

func contains(dir, p string) bool { return dir == p || volume.IsBelow(p, dir) }

func (js *Jobs) inExport(p string) bool {
	return slices.ContainsFunc(js.Spec().Exports, func(e config.Export) bool { return contains(e.Path, p) })
}

// Restore restores files from a backup. It never replaces any.
func (js *Jobs) Restore(ctx context.Context, q api.BackupRestoreRequest, say func(string)) (res api.RestoredBackup, err error) {
	for _, p := range []string{q.Path, q.To} {
		if p != "" && (!path.IsAbs(p) || path.Clean(p) != p) || q.Path == "" && q.To != "" {
			return res, api.Errorf(http.StatusBadRequest, "specify what to restore and where as absolute paths in the volume, such as /data/report.txt")
		}
	}
	err = js.read(ctx, &q.BackupSource, func(ctx context.Context, r *repository.Repository) error {
		rd, err := r.Read(ctx, q.Backup)
		if err != nil {
			return err
		}
		res.Backup = describe(rd.Backup)
		parts, err := js.plan(ctx, rd, &q)
		for i := 0; i < len(parts) && err == nil; i++ {
			err = js.restore(ctx, rd, &parts[i], say)
		}
		for i := 0; i < len(parts) && err == nil; i++ {
			p := &parts[i]
			if res.Paths = append(res.Paths, p.to); !js.inExport(p.to) {
				res.Unexported = append(res.Unexported, p.to)
			}
			if p.dataset == p.to {
				err = js.dropSnapshots(ctx, p.to, func(s *volume.Snapshot) bool { return s.Owner == restoreOwner })
			}
		}
		return err
	})
	if err == nil {
		js.Note(fmt.Sprintf("%s restored from backup %s", cmp.Or(q.To, q.Path, "all exports"), res.Name))
	}
	return res, err
}

// plan returns the parts of a restore, outer exports first, after checking that none is in the way.
func (js *Jobs) plan(ctx context.Context, rd *repository.Reader, q *api.BackupRestoreRequest) (parts []part, err error) {
	exports := rd.Exports()
	for _, x := range exports {
		if q.Path == "" {
			parts = append(parts, part{from: repository.Selection{Export: x}, to: x})
		} else if contains(x, q.Path) { // the innermost comes last
			parts = []part{{from: repository.Selection{Export: x, Path: strings.TrimPrefix(q.Path, x)}, to: cmp.Or(q.To, q.Path)}}
		}
	}
	if len(parts) == 0 {
		return nil, api.Errorf(http.StatusNotFound, "%s is not in backup %s, which has the exports %s", q.Path, rd.Name, api.List(exports))
	}
	for i := range parts {
		p := &parts[i]
		p.id = fmt.Sprintf("%.16x", sha256.Sum256(fmt.Appendf(nil, "%q", []string{rd.ID, p.from.Export, p.from.Path, p.to})))
		d, err := js.Volume.Dataset(p.to)
		if err != nil && !errors.Is(err, volume.ErrNotFound) {
			return nil, err
		}
		isDataset := err == nil
		p.nested = slices.ContainsFunc(parts[:i], func(o part) bool { return contains(o.to, p.to) })
		if p.dataset = p.to; p.from.Path != "" || !isDataset && (p.nested || js.inExport(p.to)) {
			p.dataset, p.from.As = scratchPrefix+p.id, scratchName
		}
		if err := rd.Check(ctx, p.from); err != nil {
			return nil, err
		}
		switch {
		case p.dataset != p.to && !p.nested:
			err = js.Volume.CheckVacant(p.to)
		case p.dataset != p.to || !isDataset || js.finished(p):
			continue
		case d.Mirror:
			err = fmt.Errorf("%s is a mirror", p.to)
		case d.Transfer != nil && d.Transfer.ID != p.id:
			return nil, conflict("%s is the destination of another transfer: finish that, or discard it with `holdfast export remove --delete-data`", p.to)
		case d.Transfer == nil && d.Usage.Files > 1:
			err = fmt.Errorf("%s is not empty", p.to)
		case d.Transfer == nil && slices.ContainsFunc(js.Spec().Exports, func(e config.Export) bool { return volume.IsBelow(e.Path, p.to) }):
			return nil, conflict("%s contains other exports: delete them with `holdfast export remove --delete-data`, and add them again after the restore", p.to)
		default:
			continue
		}
		if errors.Is(err, volume.ErrNotFound) {
			return nil, conflict("%v: create that directory, or restore to another path with --to", err)
		} else if err != nil {
			return nil, conflict("%v, and a restore replaces nothing: restore to another path with --to", err)
		}
	}
	return parts, nil
}

func (js *Jobs) finished(p *part) bool {
	marks, _ := js.owned(p.dataset, restoreOwner) // the next step reports an error
	return findSnapshot(marks, p.id) != nil
}

// claim marks a dataset as being restored. It returns nil if it already is.
func (js *Jobs) claim(dataset string) (release func()) {
	js.mu.Lock()
	defer js.mu.Unlock()
	if js.restoring[dataset] {
		return nil
	}
	js.restoring[dataset] = true
	return func() {
		js.mu.Lock()
		defer js.mu.Unlock()
		delete(js.restoring, dataset)
	}
}

func (js *Jobs) restore(ctx context.Context, rd *repository.Reader, p *part, say func(string)) error {
	release := js.claim(p.dataset)
	if release == nil {
		return conflict("%s is already being restored", p.to)
	}
	defer release()
	if p.nested && p.dataset != p.to && errors.Is(js.Volume.CheckVacant(p.to), volume.ErrConflict) {
		return nil // the request was interrupted after this part
	}
	d, err := js.settled(ctx, p.dataset)
	complete := d.Transfer == nil && (js.finished(p) || p.dataset != p.to && d.Usage.Files > 1)
	if errors.Is(err, volume.ErrNotFound) || err == nil && !complete {
		err = js.receiveBackup(ctx, rd, p, say)
	}
	if p.dataset == p.to {
		return err
	}
	if err == nil {
		err = js.command(ctx, volume.Command{Graft: &volume.Graft{Path: p.dataset, Name: scratchName, To: p.to}})
	}
	if err == nil || errors.Is(err, repository.ErrDamaged) || errors.Is(err, volume.ErrFull) || errors.Is(err, volume.ErrConflict) {
		js.warn("failed to clean up after a restore", js.command(ctx, volume.Command{Destroy: &volume.Destroy{Path: p.dataset}}))
	}
	return err
}

// receiveBackup fills a part's dataset, or continues to.
func (js *Jobs) receiveBackup(ctx context.Context, rd *repository.Reader, p *part, say func(string)) error {
	if err := cmp.Or(js.dropEmptySnapshots(ctx, p.dataset), js.command(ctx, volume.Command{BeginTransfer: &volume.BeginTransfer{Path: p.dataset, ID: p.id}})); err != nil {
		return fmt.Errorf("restore %s: %w", p.to, err)
	}
	d, err := js.Volume.Dataset(p.dataset)
	if err != nil || d.Transfer == nil {
		return cmp.Or(err, conflict("the restore of %s was canceled", p.to))
	}
	cursor, from, sent := d.Transfer.Cursor, p.from, tally{d.Transfer.Files, d.Transfer.Bytes}
	if len(cursor) == 8 {
		from.Skip = binary.BigEndian.Uint64(cursor)
	}
	err = rd.Changes(ctx, from, func(changes []volume.Change, done uint64) error {
		b := volume.Batch{Path: p.dataset, Transfer: p.id, After: cursor, Cursor: binary.BigEndian.AppendUint64(nil, done), Changes: changes}
		cursor = b.Cursor
		sent.add(changes)
		say("restoring " + p.to + ": " + sent.String())
		return js.exec(ctx, volume.EntryReceive, b.Encode())
	})
	if err != nil {
		if p.dataset == p.to && ctx.Err() == nil {
			err = fmt.Errorf("%w. %s is incomplete and unavailable: repeat the command to continue, or discard it with `holdfast export remove --delete-data`", err, p.to)
		}
		return err
	}
	finish := &volume.FinishTransfer{Path: p.dataset, ID: p.id, Cursor: cursor}
	if p.dataset == p.to {
		finish.Snapshot = &volume.SnapshotSpec{Name: "restored-" + rd.Name, ID: p.id, Owner: restoreOwner}
	}
	if err = js.command(ctx, volume.Command{FinishTransfer: finish}); err == nil {
		_, err = js.settled(ctx, p.dataset)
	}
	return err
}

// dropScratch deletes what interrupted restores have left.
func (js *Jobs) dropScratch() error {
	all, err := js.Volume.Datasets()
	for _, d := range all {
		if !strings.HasPrefix(d.Path, scratchPrefix) || d.Exported {
			continue
		}
		if release := js.claim(d.Path); release != nil {
			err = errors.Join(err, js.command(js.ctx, volume.Command{Destroy: &volume.Destroy{Path: d.Path}}))
			release()
		}
	}
	return err
}
