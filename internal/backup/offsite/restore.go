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

	"holdfast/client/api"
	"holdfast/internal/backup/repository"
	"holdfast/internal/base/cause"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/exportfs"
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
	nested      bool  // it lies in an earlier part
	damage      error // has cost all of it
}

func contains(dir, p string) bool { return dir == p || exportfs.IsBelow(p, dir) }

func (js *Jobs) inExport(p string) bool {
	return slices.ContainsFunc(js.Spec().Exports, func(e config.Export) bool { return contains(e.Path, p) })
}

// Restore restores files from a backup. It never replaces any, and continues past damage.
func (js *Jobs) Restore(ctx context.Context, q api.BackupRestoreRequest, say func(string)) (res api.RestoredBackup, err error) {
	for _, p := range []string{q.Path, q.To} {
		if (p != "" && (!path.IsAbs(p) || path.Clean(p) != p)) || (q.Path == "" && q.To != "") {
			return res, api.Errorf(http.StatusBadRequest, "specify what to restore and where as absolute paths in the volume, such as /data/report.txt")
		}
	}
	defer js.announce(&q)()
	err = js.read(ctx, &q.BackupSource, func(ctx context.Context, r *repository.Repository, found func(finding)) error {
		if q.Backup == "" {
			if q.Backup, err = js.unfinished(ctx, r, &q); err != nil {
				return err
			}
		}
		rd, err := r.Read(ctx, q.Backup)
		if rd != nil && errors.Is(err, repository.ErrDamaged) {
			found(finding{backup: rd.Backup, err: err})
			return fmt.Errorf("%w: choose another with --backup", err)
		} else if err != nil {
			return err
		}
		res.Backup = describe(rd.Backup)
		parts, err := js.plan(ctx, rd, &q)
		for i := range parts {
			release := js.claim(parts[i].dataset)
			if release == nil {
				return conflict("%s is already being restored", parts[i].to)
			}
			defer release()
		}
		room := maxLosses
		for i := 0; i < len(parts) && err == nil; i++ {
			p := &parts[i]
			top := path.Join(p.from.Export, p.from.Path)
			p.from.Lost = func(l repository.Loss) {
				if room == maxLosses {
					found(finding{backup: rd.Backup, err: l.Err})
				}
				l.Path = path.Join(p.to, strings.TrimPrefix(l.Path, top))
				addLoss(&res.BackupLosses, l, &room)
			}
			if p.damage != nil {
				p.from.Lost(repository.Loss{Kind: repository.LostFile, Path: top, Err: p.damage})
			} else {
				err = js.restore(ctx, rd, p, say)
			}
		}
		parts = slices.DeleteFunc(parts, func(p part) bool { return p.damage != nil })
		for i := 0; i < len(parts) && err == nil; i++ {
			p := &parts[i]
			res.Paths = append(res.Paths, p.to)
			if p.dataset == p.to && js.Spec().Export(p.to) == nil {
				res.Unexported = append(res.Unexported, p.to)
			}
			res.Warnings = append(res.Warnings, js.lossWarnings(p)...)
			if p.dataset == p.to {
				err = js.dropSnapshots(ctx, p.to, func(s *dataset.Snapshot) bool { return s.Owner == restoreOwner })
			} else {
				js.discard(ctx, p)
			}
		}
		return err
	})
	if err != nil {
		return res, err
	}
	for _, e := range js.Spec().Exports {
		if contains(cmp.Or(q.To, q.Path, "/"), e.Path) && !slices.Contains(res.Paths, e.Path) && !slices.ContainsFunc(res.Lost, func(l api.BackupLoss) bool { return l.Path == e.Path }) {
			res.Missing = append(res.Missing, e.Path)
		}
	}
	res.Complete = len(res.Lost) == 0
	if res.Complete {
		js.Note(fmt.Sprintf("%s restored from backup %s", cmp.Or(q.To, q.Path, "the exports were"), res.Name))
	} else {
		js.Note(fmt.Sprintf("the restore of %s is incomplete, because backup %s is damaged", cmp.Or(q.To, q.Path, "the exports"), res.Name))
	}
	return res, nil
}

// lossWarnings compares the protections of a part's destination with those that the export from
// which it was backed up has now.
func (js *Jobs) lossWarnings(p *part) []string {
	spec := js.Spec()
	origin := spec.Export(p.from.Export)
	if origin == nil {
		return nil
	}

	destination := spec.ExportOf(p.to)
	if destination == nil {
		// It is yet to be exported, presumably to the same clients, and will inherit nothing.
		destination = &config.Export{Path: p.to}
		for _, client := range origin.Clients {
			destination.Clients = append(destination.Clients, config.Client{Match: client.Match})
		}
	}
	return spec.LossWarnings(origin, destination)
}

func digest(texts ...string) string {
	return fmt.Sprintf("%.8x", sha256.Sum256(fmt.Appendf(nil, "%q", texts)))
}

// restoreID starts the IDs of all parts of a restore.
func restoreID(b repository.Backup, q *api.BackupRestoreRequest) string {
	return digest(b.ID, q.Path, cmp.Or(q.To, q.Path))
}

// unfinished returns the name of the backup from which an interrupted restore of the same paths
// read, if there is one. Newer backups may have been made since.
func (js *Jobs) unfinished(ctx context.Context, r *repository.Repository, q *api.BackupRestoreRequest) (string, error) {
	datasets, err := js.Volume.Datasets()
	if err != nil {
		return "", err
	}
	var ids []string
	for _, d := range datasets {
		if id, ok := strings.CutPrefix(d.Path, scratchPrefix); ok {
			ids = append(ids, id)
		} else if d.Transfer != nil {
			ids = append(ids, d.Transfer.ID)
		} else if d.Snapshots > 0 && contains(cmp.Or(q.To, q.Path, "/"), d.Path) {
			marks, _ := js.owned(d.Path, restoreOwner) // the export may have been removed
			for i := range marks {
				ids = append(ids, marks[i].ID)
			}
		}
	}
	all, err := r.Backups(ctx)
	for _, b := range slices.Backward(all) {
		if prefix := restoreID(b, q); slices.ContainsFunc(ids, func(id string) bool { return strings.HasPrefix(id, prefix) }) {
			return b.Name, nil
		}
	}
	return "", err
}

// plan returns the parts of a restore, outer exports first, after checking that none is in the way.
func (js *Jobs) plan(ctx context.Context, rd *repository.Reader, q *api.BackupRestoreRequest) (parts []part, err error) {
	exports := rd.Exports()
	from := cmp.Or(q.Path, "/")
	to := cmp.Or(q.To, q.Path, "/")
	for _, x := range exports {
		if contains(x, from) { // the innermost comes last, and before those below from
			parts = []part{{from: repository.Selection{Export: x, Path: strings.TrimPrefix(from, x)}, to: to}}
		} else if contains(from, x) {
			parts = append(parts, part{from: repository.Selection{Export: x}, to: path.Join(to, strings.TrimPrefix(x, from))})
		}
	}
	if len(parts) == 0 {
		return nil, api.Errorf(http.StatusNotFound, "%s is not in backup %s, which has the exports %s", q.Path, rd.Name, api.List(exports))
	}
	for i := range parts {
		p := &parts[i]
		p.id = restoreID(rd.Backup, q) + digest(p.to)
		d, err := js.Volume.Dataset(p.to)
		if err != nil && !errors.Is(err, cause.NotFound) {
			return nil, err
		}
		isDataset := err == nil
		// An export in a restored export stays a dataset. Once it is merged, the snapshots of the
		// outer one could keep it from being exported.
		apart := isDataset || !js.inExport(p.to) || p.to == p.from.Export
		for _, o := range parts[:i] {
			if contains(o.to, p.to) {
				p.nested = true
				apart = isDataset || o.dataset == o.to
			}
		}
		p.dataset = p.to
		if p.from.Path != "" || !apart {
			p.dataset = scratchPrefix + p.id
			p.from.As = scratchName
		}
		if p.from.Path != "" && !js.inExport(p.to) {
			return nil, conflict("no client could reach %s: restore it to a path in an export with --to", p.to)
		}
		if err := rd.Check(ctx, p.from); errors.Is(err, repository.ErrDamaged) {
			p.damage = err
			continue
		} else if err != nil {
			return nil, err
		}
		switch {
		case p.dataset != p.to && !p.nested && !js.grafted(p):
			err = js.Volume.CheckVacant(p.to)
		case p.dataset != p.to || !isDataset || js.finished(p):
			continue
		case d.Mirror:
			err = fmt.Errorf("%s is a mirror", p.to)
		case d.Transfer != nil && d.Transfer.ID != p.id:
			return nil, js.errOccupied(&d)
		case d.Transfer == nil && d.Usage.Files > 1:
			err = fmt.Errorf("%s is not empty", p.to)
			if slices.ContainsFunc(js.Spec().Exports, func(e config.Export) bool { return exportfs.IsBelow(e.Path, p.to) }) {
				err = fmt.Errorf("%w (the directories that lead to a nested export count too, so add such an export after the restore)", err)
			}
		default:
			if err = js.checkNested(ctx, rd, p); err == nil {
				continue
			}
		}
		if errors.Is(err, cause.NotFound) {
			return nil, conflict("%v: create that directory, or restore to another path with --to", err)
		} else if err != nil {
			return nil, conflict("%v, and a restore replaces nothing: restore to another path with --to", err)
		}
	}
	return parts, nil
}

// checkNested checks that no file of a part has the name of a dataset that lies in its destination.
func (js *Jobs) checkNested(ctx context.Context, rd *repository.Reader, p *part) error {
	all, err := js.Volume.Datasets()
	for _, d := range all {
		if d.Path != p.to && path.Dir(d.Path) == p.to && rd.Check(ctx, repository.Selection{Export: p.from.Export, Path: "/" + path.Base(d.Path)}) == nil {
			return fmt.Errorf("%s is an export, but the backup has it as a part of %s", d.Path, p.from.Export)
		}
	}
	return err
}

func (js *Jobs) finished(p *part) bool {
	marks, _ := js.owned(p.dataset, restoreOwner) // the next step reports an error
	return findSnapshot(marks, p.id) != nil
}

// grafted reports whether a part has been moved into place. Its empty scratch dataset proves that,
// and therefore stays until all parts are done.
func (js *Jobs) grafted(p *part) bool {
	d, err := js.Volume.Dataset(p.dataset)
	return err == nil && d.Transfer == nil && js.Volume.CheckVacant(path.Join(p.dataset, scratchName)) == nil &&
		errors.Is(js.Volume.CheckVacant(p.to), cause.Conflict)
}

// discard deletes a part's scratch dataset.
func (js *Jobs) discard(ctx context.Context, p *part) {
	js.warn("failed to clean up after a restore", js.command(ctx, dataset.Command{Destroy: &dataset.Destroy{Path: p.dataset}}))
}

// announce records a running restore, until done is called. Opening a repository may take long, and
// the restore claims its datasets only after that.
func (js *Jobs) announce(q *api.BackupRestoreRequest) (done func()) {
	destination := cmp.Or(q.To, q.Path, "/")

	js.mu.Lock()
	defer js.mu.Unlock()
	js.destinations = append(js.destinations, destination)

	return func() {
		js.mu.Lock()
		defer js.mu.Unlock()
		i := slices.Index(js.destinations, destination)
		js.destinations = slices.Delete(js.destinations, i, i+1)
	}
}

// Restoring reports whether a restore is running that may write to a dataset.
func (js *Jobs) Restoring(dataset string) bool {
	js.mu.Lock()
	defer js.mu.Unlock()
	covers := func(destination string) bool { return contains(destination, dataset) }
	return js.restoring[dataset] || slices.ContainsFunc(js.destinations, covers)
}

// errOccupied returns the refusal to restore to a dataset that has another transfer.
func (js *Jobs) errOccupied(d *dataset.Info) error {
	js.mu.Lock()
	defer js.mu.Unlock()

	// Each running restore has announced itself, including the one that is being refused.
	if d.AwaitsChanges() == cause.Restore && len(js.destinations) == 1 {
		return conflict("%s is the destination of another transfer, a restore that was interrupted: "+
			"finish that, or discard it with `holdfast export remove --delete-data`", d.Path)
	}
	return conflict("%s is the destination of another transfer: "+
		"let that finish, or restore to another path with --to", d.Path)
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
	if p.dataset != p.to {
		if js.grafted(p) {
			return reread(ctx, rd, p, say)
		} else if err := js.Volume.CheckVacant(p.to); errors.Is(err, cause.Conflict) {
			return conflict("%v, so export %s of the backup was not restored: move that away, and repeat the command", err, p.from.Export)
		}
	}
	d, err := js.settled(ctx, p.dataset)
	complete := d.Transfer == nil && (js.finished(p) || (p.dataset != p.to && errors.Is(js.Volume.CheckVacant(path.Join(p.dataset, scratchName)), cause.Conflict)))
	if errors.Is(err, cause.NotFound) || (err == nil && !complete) {
		err = js.receiveBackup(ctx, rd, p, say)
	} else if err == nil {
		err = reread(ctx, rd, p, say)
	}
	if p.dataset == p.to {
		return err
	}
	if err == nil {
		err = js.command(ctx, dataset.Command{Graft: &dataset.Graft{Path: p.dataset, Name: scratchName, To: p.to}})
	}
	if errors.Is(err, repository.ErrDamageChanged) || errors.Is(err, cause.NoSpace) || errors.Is(err, cause.Conflict) {
		js.discard(ctx, p)
	}
	return err
}

// reread finds the losses of a part that was restored before an interruption.
func reread(ctx context.Context, rd *repository.Reader, p *part, say func(string)) error {
	return rd.Changes(ctx, p.from, func([]snapdiff.Change, repository.Position) error {
		say("checking the backup of " + p.to + ", which is restored already")
		return context.Cause(ctx)
	})
}

// receiveBackup fills a part's dataset, or continues to.
func (js *Jobs) receiveBackup(ctx context.Context, rd *repository.Reader, p *part, say func(string)) error {
	if err := cmp.Or(js.dropEmptySnapshots(ctx, p.dataset), js.command(ctx, dataset.Command{BeginTransfer: &dataset.BeginTransfer{Path: p.dataset, ID: p.id}})); err != nil {
		return fmt.Errorf("restore %s: %w", p.to, err)
	}
	d, err := js.Volume.Dataset(p.dataset)
	if err != nil || d.Transfer == nil {
		return cmp.Or(err, conflict("the restore of %s was canceled", p.to))
	}
	cursor := d.Transfer.Cursor
	from := p.from
	sent := tally{d.Transfer.Files, d.Transfer.Bytes}
	if len(cursor) == 16 {
		from.After = repository.Position{Changes: binary.BigEndian.Uint64(cursor), Losses: binary.BigEndian.Uint64(cursor[8:])}
	}
	err = rd.Changes(ctx, from, func(changes []snapdiff.Change, done repository.Position) error {
		b := snapdiff.Batch{Path: p.dataset, Transfer: p.id, After: cursor, Cursor: binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, done.Changes), done.Losses), Changes: changes}
		cursor = b.Cursor
		sent.add(changes)
		say("restoring " + p.to + ": " + sent.String())
		return js.exec(ctx, volume.EntryReceive, b.Encode())
	})
	if err != nil {
		if p.dataset == p.to && errors.Is(err, repository.ErrDamageChanged) {
			err = fmt.Errorf("%w: discard %s with `holdfast export remove --delete-data`, and restore it again", err, p.to)
		} else if p.dataset == p.to && ctx.Err() == nil {
			err = fmt.Errorf("%w. %s is incomplete and unavailable: repeat the command to continue, or discard it with `holdfast export remove --delete-data`", err, p.to)
		}
		return err
	}
	finish := &dataset.FinishTransfer{Path: p.dataset, ID: p.id, Cursor: cursor}
	if p.dataset == p.to {
		finish.Snapshot = &schema.SnapshotSpec{Name: "restored-" + rd.Name, ID: p.id, Owner: restoreOwner}
	}
	if err = js.command(ctx, dataset.Command{FinishTransfer: finish}); err == nil {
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
			err = errors.Join(err, js.command(js.ctx, dataset.Command{Destroy: &dataset.Destroy{Path: d.Path}}))
			release()
		}
	}
	return err
}
