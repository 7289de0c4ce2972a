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
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/memory"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/exportfs"
)

const (
	// scratchPrefix starts the path of a dataset that receives files before they are moved into
	// place.
	scratchPrefix = "/.holdfast-restore-"
	scratchName   = dataset.PartName
	// restoreOwner owns the snapshots that mark the finished parts of an unfinished restore.
	restoreOwner = "restore"
)

// part is the restore of one export, directory or file.
type part struct {
	source      repository.Selection
	destination string
	// id identifies the part's transfer, and is the same when the request is repeated. dataset is
	// the path of the dataset that receives the files: either destination, or a scratch dataset.
	id, dataset string
	nested      bool  // it lies in an earlier part
	damage      error // if it is set, nothing of the part can be restored
}

// inPlace reports whether the part is received by its destination, rather than by a scratch
// dataset.
func (p *part) inPlace() bool { return p.dataset == p.destination }

// destinationOf returns the path at or below which a restore creates files.
func destinationOf(request *api.BackupRestoreRequest) string {
	return cmp.Or(request.To, request.Path, "/")
}

// contains reports whether p is dir or lies below it.
func contains(dir, p string) bool { return dir == p || exportfs.IsBelow(p, dir) }

// inExport reports whether a path is, or lies in, a configured export.
func (js *Jobs) inExport(p string) bool {
	return slices.ContainsFunc(js.Spec().Exports, func(e config.Export) bool { return contains(e.Path, p) })
}

// Restore restores files from a backup. It never replaces any, and continues past damage.
func (js *Jobs) Restore(
	ctx context.Context, request api.BackupRestoreRequest, say func(string),
) (result api.RestoredBackup, err error) {
	if !hasValidPaths(&request) {
		return result, refusedError{api.Errorf(http.StatusBadRequest,
			"specify what to restore and where as absolute paths in the volume, such as /data/report.txt")}
	}

	progress := &restoreProgress{destination: destinationOf(&request), say: say}
	done := js.announce(progress)
	defer done()

	hasBegun := false
	restore := func(ctx context.Context, repo *repository.Repository, found func(finding)) error {
		releaseMemory, err := repository.Reserve(ctx, memory.Restore)
		if err != nil {
			return err
		}
		defer releaseMemory()

		reader, err := js.openBackup(ctx, repo, &request, found)
		if err != nil {
			return err
		}
		result.Backup = describe(reader.Backup)

		parts, err := js.plan(ctx, reader, &request)
		if err != nil {
			return err
		}
		for i := range parts {
			release := js.reserveDataset(parts[i].dataset)
			if release == nil {
				return conflict("%s is already being restored", parts[i].destination)
			}
			defer release()
		}

		hasBegun = true
		result.BackupLosses, err = js.restoreParts(ctx, reader, parts, found, progress)
		if err != nil {
			return err
		}
		if err := js.finishParts(ctx, parts, &result); err != nil {
			return err
		}
		result.Missing = js.missingExports(ctx, reader, parts, destinationOf(&request), &result)
		return nil
	}
	if err := js.read(ctx, &request.BackupSource, restore); err != nil {
		if !hasBegun && isObjection(err) {
			err = refusedError{Classify(err)}
		}
		return result, err
	}

	result.Complete = len(result.Lost) == 0
	if result.Complete {
		what := cmp.Or(request.To, request.Path, "the exports were")
		js.Note(ctx, fmt.Sprintf("%s restored from backup %s", what, result.Name))
	} else {
		what := cmp.Or(request.To, request.Path, "the exports")
		js.Warn(fmt.Sprintf("the restore of %s is incomplete, because backup %s is damaged", what, result.Name))
	}
	return result, nil
}

// hasValidPaths reports whether a request has no paths, or a source and optionally a destination.
func hasValidPaths(request *api.BackupRestoreRequest) bool {
	if request.Path == "" {
		return request.To == ""
	}

	isCanonical := func(p string) bool { return path.IsAbs(p) && path.Clean(p) == p }
	return isCanonical(request.Path) && isCanonical(destinationOf(request))
}

// openBackup opens the backup to restore from. If the request names none, that of an interrupted
// restore is preferred.
func (js *Jobs) openBackup(
	ctx context.Context, repo *repository.Repository, request *api.BackupRestoreRequest, found func(finding),
) (reader *repository.Reader, err error) {
	name := request.Backup
	if name == "" {
		name, err = js.interruptedBackupName(ctx, repo, request)
		if err != nil {
			return nil, err
		}
	}

	reader, err = repo.Read(ctx, name)
	if reader != nil && errors.Is(err, repository.ErrDamaged) {
		found(finding{backup: reader.Backup, err: err})
		return nil, fmt.Errorf("%w: choose another with --backup", err)
	}
	return reader, err
}

// restoreParts restores the parts in order, and returns their losses with the paths in the
// destination. It passes the first damage to found.
func (js *Jobs) restoreParts(
	ctx context.Context, reader *repository.Reader, parts []part, found func(finding), progress *restoreProgress,
) (api.BackupLosses, error) {
	defer progress.stop()
	for i := range parts {
		if parts[i].damage == nil {
			progress.expectRestore(reader, parts[i].source)
		}
	}

	var losses api.BackupLosses
	room := maxLosses
	for i := range parts {
		piece := &parts[i]
		top := path.Join(piece.source.Export, piece.source.Path)
		piece.source.OnLoss = func(loss repository.Loss) {
			isFirst := room == maxLosses
			if isFirst {
				found(finding{backup: reader.Backup, err: loss.Err})
			}
			loss.Path = path.Join(piece.destination, strings.TrimPrefix(loss.Path, top))
			addLoss(&losses, loss, &room)
		}

		if piece.damage != nil {
			piece.source.OnLoss(repository.Loss{Kind: repository.LostFile, Path: top, Err: piece.damage})
			continue
		}
		if err := js.restore(ctx, reader, piece, progress); err != nil {
			return losses, err
		}
	}
	return losses, nil
}

// finishParts adds the restored parts to result, and deletes the snapshots and scratch datasets by
// which a repeated request would have known that they are done.
func (js *Jobs) finishParts(ctx context.Context, parts []part, result *api.RestoredBackup) error {
	isMark := func(snapshot *dataset.Snapshot) bool { return snapshot.Owner == restoreOwner }
	for i := range parts {
		piece := &parts[i]
		if piece.damage != nil {
			continue
		}

		result.Paths = append(result.Paths, piece.destination)
		if piece.inPlace() && js.Spec().Export(piece.destination) == nil {
			result.Unexported = append(result.Unexported, piece.destination)
		}
		result.Warnings = append(result.Warnings, js.lossWarnings(piece, parts)...)

		if !piece.inPlace() {
			js.discard(ctx, piece)
			continue
		}
		if err := js.dropSnapshots(ctx, piece.destination, isMark); err != nil {
			return err
		}
	}
	return nil
}

// missingExports returns the exports at or below destination that were neither restored nor lost.
func (js *Jobs) missingExports(
	ctx context.Context, reader *repository.Reader, parts []part, destination string, result *api.RestoredBackup,
) (missing []string) {
	for _, export := range js.Spec().Exports {
		if !contains(destination, export.Path) || slices.Contains(result.Paths, export.Path) {
			continue
		}

		lost := slices.ContainsFunc(result.Lost, func(loss api.BackupLoss) bool { return loss.Path == export.Path })
		inOuter := slices.ContainsFunc(parts, func(piece part) bool { return piece.brings(ctx, reader, export.Path) })
		if !lost && !inOuter {
			missing = append(missing, export.Path)
		}
	}
	return missing
}

// brings reports whether the part has a file for a path below its destination.
func (p *part) brings(ctx context.Context, reader *repository.Reader, target string) bool {
	if p.damage != nil || !exportfs.IsBelow(target, p.destination) {
		return false
	}
	inExport := path.Join("/", p.source.Path, strings.TrimPrefix(target, p.destination))
	return reader.Check(ctx, repository.Selection{Export: p.source.Export, Path: inExport}) == nil
}

// lossWarnings compares the protections of a part's destination with those that the export from
// which it was backed up has now, and with those of the nested exports whose files it includes.
func (js *Jobs) lossWarnings(piece *part, all []part) []string {
	spec := js.Spec()
	origin := spec.Export(piece.source.Export)
	if origin == nil {
		return nil
	}

	destination := spec.ExportOf(piece.destination)
	if destination == nil {
		// It is yet to be exported, presumably to the same clients, and will inherit nothing.
		destination = &config.Export{Path: piece.destination}
		for _, client := range origin.Clients {
			destination.Clients = append(destination.Clients, config.Client{Match: client.Match})
		}
	}
	warnings := spec.LossWarnings(origin, destination)

	// Files that return to their own paths come under their own exports again.
	source := path.Join(piece.source.Export, piece.source.Path)
	if source == piece.destination {
		return warnings
	}
	included := spec.MayShare()
	for i := range all {
		delete(included, all[i].source.Export)
	}
	if around := spec.ExportOf(source); included[around.Path] {
		source = around.Path
	}
	return append(warnings, spec.LossWarningsBelow(source, destination, included)...)
}

// digest returns a short hash of a list of texts. Quoting them keeps their boundaries apart.
func digest(texts ...string) string {
	return fmt.Sprintf("%.8x", sha256.Sum256(fmt.Appendf(nil, "%q", texts)))
}

// restoreID returns the prefix of the IDs of all parts of a restore. A repeated request has the
// same one, and so finds what an interrupted one has left.
func restoreID(backup repository.Backup, request *api.BackupRestoreRequest) string {
	return digest(backup.ID, request.Path, cmp.Or(request.To, request.Path))
}

// interruptedBackupName returns the name of the backup from which an interrupted restore of the
// same paths read, if there is one. Newer backups may have been made since.
func (js *Jobs) interruptedBackupName(
	ctx context.Context, repo *repository.Repository, request *api.BackupRestoreRequest,
) (string, error) {
	datasets, err := js.Volume.Datasets()
	if err != nil {
		return "", err
	}

	// A part leaves its ID in the path of its scratch dataset, in its transfer, or in its snapshot.
	var ids []string
	for _, info := range datasets {
		if id, ok := strings.CutPrefix(info.Path, scratchPrefix); ok {
			ids = append(ids, id)
		} else if info.Transfer != nil {
			ids = append(ids, info.Transfer.ID)
		} else if info.Snapshots > 0 && contains(destinationOf(request), info.Path) {
			marks, _ := js.ownedSnapshots(info.Path, restoreOwner) // the export may have been removed
			for i := range marks {
				ids = append(ids, marks[i].ID)
			}
		}
	}

	all, err := repo.Backups(ctx)
	for _, backup := range slices.Backward(all) {
		prefix := restoreID(backup, request)
		if slices.ContainsFunc(ids, func(id string) bool { return strings.HasPrefix(id, prefix) }) {
			return backup.Name, nil
		}
	}
	return "", err
}

// plan returns the parts of a restore, outer exports first, after checking that nothing is in the
// way at their destinations.
func (js *Jobs) plan(
	ctx context.Context, reader *repository.Reader, request *api.BackupRestoreRequest,
) (parts []part, err error) {
	exports := reader.Exports()
	parts = splitByExport(exports, cmp.Or(request.Path, "/"), destinationOf(request))
	if len(parts) == 0 {
		return nil, api.Errorf(http.StatusNotFound, "%s is not in backup %s, which has the exports %s",
			request.Path, reader.Name, api.List(exports))
	}

	for i := range parts {
		piece := &parts[i]
		piece.id = restoreID(reader.Backup, request) + digest(piece.destination)
		if err := js.planPart(ctx, reader, piece, parts[:i]); err != nil {
			return nil, err
		}
	}
	return parts, nil
}

// splitByExport returns a part for the innermost export that contains from, and one for each export
// below from. In exports, the outer ones come first. from is a path in the backup, and to is the
// path that it gets in the volume.
func splitByExport(exports []string, from, to string) (parts []part) {
	for _, export := range exports {
		switch {
		case contains(export, from):
			// This replaces the part of any export further out.
			selection := repository.Selection{Export: export, Path: strings.TrimPrefix(from, export)}
			parts = []part{{source: selection, destination: to}}
		case contains(from, export):
			destination := path.Join(to, strings.TrimPrefix(export, from))
			parts = append(parts, part{source: repository.Selection{Export: export}, destination: destination})
		}
	}
	return parts
}

// planPart completes the description of a part, and checks its source and its destination. earlier
// has the parts that are restored before this one. Damage in the backup is stored in piece.damage
// instead of being returned.
func (js *Jobs) planPart(ctx context.Context, reader *repository.Reader, piece *part, earlier []part) error {
	info, err := js.Volume.Dataset(piece.destination)
	if err != nil && !errors.Is(err, cause.NotFound) {
		return err
	}
	isDataset := err == nil

	js.chooseDataset(piece, earlier, isDataset)
	wholeExport := piece.source.Path == ""
	if !wholeExport && !js.inExport(piece.destination) {
		return conflict("no client could reach %s: restore it to a path in an export with --to", piece.destination)
	}

	err = reader.Check(ctx, piece.source)
	if errors.Is(err, repository.ErrDamaged) {
		piece.damage = err
		return nil
	}
	if err != nil {
		return err
	}

	if piece.inPlace() {
		if !isDataset || js.isFinished(piece) {
			return nil
		}
		return js.checkReceiver(ctx, reader, piece, &info)
	}

	// The directory of a nested part is yet to be restored, so Jobs.restore checks its destination.
	if piece.nested || js.isGrafted(piece) {
		return nil
	}
	return adviseOtherPath(js.Volume.CheckVacant(piece.destination))
}

// chooseDataset decides whether a part is restored in place, as a dataset of its own, or through a
// scratch dataset. isDataset says whether its destination already is one.
func (js *Jobs) chooseDataset(piece *part, earlier []part, isDataset bool) {
	ownDataset := isDataset || !js.inExport(piece.destination) || piece.destination == piece.source.Export

	// An export in a restored export stays a dataset. Once it is merged, the snapshots of the
	// outer one could keep it from being exported.
	for _, outer := range earlier {
		if contains(outer.destination, piece.destination) {
			piece.nested = true
			ownDataset = isDataset || outer.inPlace()
		}
	}

	wholeExport := piece.source.Path == ""
	if wholeExport && ownDataset {
		piece.dataset = piece.destination
	} else {
		piece.dataset = scratchPrefix + piece.id
		piece.source.As = scratchName
	}
}

// checkReceiver returns an error unless an existing dataset can receive a part in place.
func (js *Jobs) checkReceiver(ctx context.Context, reader *repository.Reader, piece *part, info *dataset.Info) error {
	if info.Mirror {
		return adviseOtherPath(fmt.Errorf("%s is a mirror", piece.destination))
	}
	if info.Transfer != nil && info.Transfer.ID != piece.id {
		return js.errOccupied(info)
	}

	if info.Transfer == nil && js.isFilled(info) {
		err := fmt.Errorf("%s is not empty", piece.destination)
		isNested := func(export config.Export) bool { return exportfs.IsBelow(export.Path, piece.destination) }
		if slices.ContainsFunc(js.Spec().Exports, isNested) {
			err = fmt.Errorf(
				"%w (the directories that lead to a nested export count too, so add such an export after the restore)",
				err)
		}
		return adviseOtherPath(err)
	}

	return adviseOtherPath(js.checkNested(ctx, reader, piece))
}

// adviseOtherPath turns the reason why a destination cannot be used, if any, into a refusal.
func adviseOtherPath(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, cause.NotFound):
		return conflict("%v: create that directory, or restore to another path with --to", err)
	default:
		return conflict("%v, and a restore replaces nothing: restore to another path with --to, "+
			"or into the existing files with `holdfast export file restore`", err)
	}
}

// checkNested checks that no file of a part has the name of a dataset that lies in its destination.
func (js *Jobs) checkNested(ctx context.Context, reader *repository.Reader, piece *part) error {
	all, err := js.Volume.Datasets()
	for _, info := range all {
		isChild := info.Path != piece.destination && path.Dir(info.Path) == piece.destination
		if !isChild {
			continue
		}

		if givesWay, _ := js.Volume.GivesWay(info.Path); givesWay {
			continue
		}

		sameName := repository.Selection{Export: piece.source.Export, Path: "/" + path.Base(info.Path)}
		if inBackup := reader.Check(ctx, sameName) == nil; inBackup {
			return fmt.Errorf("%s is an export, but the backup has it as a part of %s", info.Path, piece.source.Export)
		}
	}
	return err
}

// isFinished reports whether a part's dataset has the snapshot that marks it as restored.
func (js *Jobs) isFinished(piece *part) bool {
	marks, _ := js.ownedSnapshots(piece.dataset, restoreOwner) // the next step reports an error
	return findSnapshot(marks, piece.id) != nil
}

// isGrafted reports whether a part has been moved into place. Its empty scratch dataset proves
// that, and therefore stays until all parts are done.
func (js *Jobs) isGrafted(piece *part) bool {
	info, err := js.Volume.Dataset(piece.dataset)
	if err != nil || info.Transfer != nil {
		return false
	}

	scratchEmpty := js.Volume.CheckVacant(path.Join(piece.dataset, scratchName)) == nil
	return scratchEmpty && js.isTaken(piece.destination)
}

// isReceived reports whether the dataset of a part, which has no transfer, holds the part's files.
func (js *Jobs) isReceived(piece *part) bool {
	if js.isFinished(piece) {
		return true
	}
	return !piece.inPlace() && js.isTaken(path.Join(piece.dataset, scratchName))
}

// isTaken reports whether something is in the way of creating a path.
func (js *Jobs) isTaken(target string) bool {
	return errors.Is(js.Volume.CheckVacant(target), cause.Conflict)
}

// discard deletes a part's scratch dataset.
func (js *Jobs) discard(ctx context.Context, piece *part) {
	err := js.command(ctx, dataset.Command{Destroy: &dataset.Destroy{Path: piece.dataset}})
	js.warn("failed to clean up after a restore", err)
}

// announce records a running restore, until done is called. Opening a repository may take long, and
// the restore claims its datasets only after that.
func (js *Jobs) announce(restore *restoreProgress) (done func()) {
	js.mu.Lock()
	defer js.mu.Unlock()
	js.restores = append(js.restores, restore)

	return func() {
		js.mu.Lock()
		defer js.mu.Unlock()
		i := slices.Index(js.restores, restore)
		js.restores = slices.Delete(js.restores, i, i+1)
	}
}

// Restoring reports whether a restore is running that may write to a dataset.
func (js *Jobs) Restoring(datasetPath string) bool {
	js.mu.Lock()
	defer js.mu.Unlock()

	covers := func(restore *restoreProgress) bool { return contains(restore.destination, datasetPath) }
	return js.restoring[datasetPath] || slices.ContainsFunc(js.restores, covers)
}

// errOccupied returns the refusal to restore to a dataset that has another transfer.
func (js *Jobs) errOccupied(info *dataset.Info) error {
	js.mu.Lock()
	defer js.mu.Unlock()

	// Each running restore has announced itself, including the one that is being refused.
	if info.UnfinishedTransfer() == cause.Restore && len(js.restores) == 1 {
		return conflict("%s is the destination of another transfer, a restore that was interrupted: "+
			"finish that, or discard it with `holdfast export remove --delete-data`", info.Path)
	}
	return conflict("%s is the destination of another transfer: "+
		"let that finish, or restore to another path with --to", info.Path)
}

// reserveDataset marks a dataset as being restored. It returns nil if it already is.
func (js *Jobs) reserveDataset(datasetPath string) (release func()) {
	js.mu.Lock()
	defer js.mu.Unlock()

	if js.restoring[datasetPath] {
		return nil
	}
	js.restoring[datasetPath] = true

	return func() {
		js.mu.Lock()
		defer js.mu.Unlock()
		delete(js.restoring, datasetPath)
	}
}

// restore restores one part, or does what an interrupted restore has left to do.
func (js *Jobs) restore(ctx context.Context, reader *repository.Reader, piece *part, progress *restoreProgress) error {
	if piece.inPlace() {
		return js.fillDataset(ctx, reader, piece, progress)
	}

	if js.isGrafted(piece) {
		return reread(ctx, reader, piece, progress)
	}
	if err := js.Volume.CheckVacant(piece.destination); errors.Is(err, cause.Conflict) {
		return conflict("%v, so export %s of the backup was not restored: move that away, and repeat the command",
			err, piece.source.Export)
	}

	err := js.fillDataset(ctx, reader, piece, progress)
	if err == nil {
		graft := &dataset.Graft{Path: piece.dataset, Name: scratchName, To: piece.destination}
		err = js.command(ctx, dataset.Command{Graft: graft})
	}

	// The scratch dataset stays if a repeated request can continue with it.
	mustStartOver := errors.Is(err, repository.ErrDamageChanged) || errors.Is(err, cause.NoSpace) ||
		errors.Is(err, cause.Conflict)
	canceled := err != nil && errors.Is(context.Cause(ctx), errCanceled)
	if mustStartOver || canceled {
		js.discard(context.WithoutCancel(ctx), piece)
	}
	return err
}

// fillDataset gives a part's dataset its files. If it has them already, it only finds their losses.
func (js *Jobs) fillDataset(
	ctx context.Context, reader *repository.Reader, piece *part, progress *restoreProgress,
) error {
	info, err := js.awaitSettled(ctx, piece.dataset)
	complete := info.Transfer == nil && js.isReceived(piece)
	if err == nil && complete {
		return reread(ctx, reader, piece, progress)
	}
	if err != nil && !errors.Is(err, cause.NotFound) {
		return err
	}
	return js.receiveBackup(ctx, reader, piece, progress)
}

// reread reads the backup of a part that was restored before an interruption, and discards the
// changes. That makes the reader report the part's losses to piece.source.OnLoss again.
func reread(ctx context.Context, reader *repository.Reader, piece *part, progress *restoreProgress) error {
	from := piece.source
	from.FilesFirst = true
	return reader.Changes(ctx, from, func(changes []snapdiff.Change, _ repository.Position) error {
		progress.count(ctx, "checking the backup of "+piece.destination+", which is restored already",
			piece, amountOf(changes))
		return context.Cause(ctx)
	})
}

// receiveBackup fills a part's dataset, or continues to.
func (js *Jobs) receiveBackup(
	ctx context.Context, reader *repository.Reader, piece *part, progress *restoreProgress,
) error {
	if err := js.beginTransfer(ctx, piece); err != nil {
		return fmt.Errorf("restore %s: %w", piece.destination, err)
	}
	info, err := js.Volume.Dataset(piece.dataset)
	if err != nil {
		return err
	}
	if info.Transfer == nil {
		return conflict("the restore of %s was canceled", piece.destination)
	}

	// A new transfer has no cursor yet.
	cursor := info.Transfer.Cursor
	from := piece.source
	from.FilesFirst = js.Volume.Version() >= clusterversion.TransfersInDiskOrder
	if len(cursor) >= cursorBytes {
		from.After = decodeCursor(cursor)
		from.FilesFirst = len(cursor) > cursorBytes
	}

	progress.skip(info.Transfer.Files, info.Transfer.Bytes)
	produce := func(write func(*snapdiff.Batch) error) error {
		return reader.Changes(ctx, from, func(changes []snapdiff.Change, done repository.Position) error {
			batch := snapdiff.Batch{
				Path:     piece.dataset,
				Transfer: piece.id,
				After:    cursor,
				Cursor:   encodeCursor(done, from.FilesFirst),
				Changes:  changes,
			}
			cursor = batch.Cursor
			return write(&batch)
		})
	}
	count := func(amount snapdiff.Amount) { progress.count(ctx, "restoring "+piece.destination, piece, amount) }
	if err := js.applyBatches(ctx, memory.Restore, produce, count); err != nil {
		return adviseIncomplete(ctx, err, piece)
	}

	finish := &dataset.FinishTransfer{Path: piece.dataset, ID: piece.id, Cursor: cursor}
	if piece.inPlace() {
		// The snapshot tells a repeated request that this part is done.
		finish.Snapshot = &schema.SnapshotSpec{Name: "restored-" + reader.Name, ID: piece.id, Owner: restoreOwner}
	}
	if err := js.command(ctx, dataset.Command{FinishTransfer: finish}); err != nil {
		return err
	}
	_, err = js.awaitSettled(ctx, piece.dataset)
	return err
}

// beginTransfer starts or resumes the transfer to a part's dataset.
func (js *Jobs) beginTransfer(ctx context.Context, piece *part) error {
	dropErr := js.dropEmptySnapshots(ctx, piece.dataset)
	transfer := &dataset.BeginTransfer{Path: piece.dataset, ID: piece.id}
	beginErr := js.command(ctx, dataset.Command{BeginTransfer: transfer})
	if dropErr != nil {
		return dropErr
	}
	return beginErr
}

// adviseIncomplete says what to do about an export that a failed transfer has left incomplete.
func adviseIncomplete(ctx context.Context, err error, piece *part) error {
	switch {
	case !piece.inPlace():
		return err
	case errors.Is(err, repository.ErrDamageChanged):
		return fmt.Errorf("%w: discard %s with `holdfast export remove --delete-data`, and restore it again",
			err, piece.destination)
	case ctx.Err() == nil:
		return fmt.Errorf("%w. %s is incomplete and unavailable: repeat the command to continue, "+
			"or discard it with `holdfast export remove --delete-data`", err, piece.destination)
	}
	return err
}

// cursorBytes is the length of a restore's cursor, which holds the two numbers of a
// repository.Position. One more byte stands for Selection.FilesFirst.
const cursorBytes = 16

func encodeCursor(position repository.Position, filesFirst bool) []byte {
	cursor := binary.BigEndian.AppendUint64(nil, position.Changes)
	cursor = binary.BigEndian.AppendUint64(cursor, position.Losses)
	if filesFirst {
		cursor = append(cursor, 1)
	}
	return cursor
}

func decodeCursor(cursor []byte) repository.Position {
	return repository.Position{
		Changes: binary.BigEndian.Uint64(cursor),
		Losses:  binary.BigEndian.Uint64(cursor[8:]),
	}
}

// dropScratch deletes what interrupted restores have left at the paths with a prefix.
func (js *Jobs) dropScratch(prefix string) error {
	all, err := js.Volume.Datasets()
	for _, info := range all {
		if !strings.HasPrefix(info.Path, prefix) || info.Exported {
			continue
		}

		release := js.reserveDataset(info.Path)
		if release == nil {
			continue // a running restore is using it
		}
		destroyErr := js.command(js.ctx, dataset.Command{Destroy: &dataset.Destroy{Path: info.Path}})
		release()
		err = errors.Join(err, destroyErr)
	}
	return err
}
