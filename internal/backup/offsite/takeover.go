package offsite

import (
	"context"
	"encoding/json"
	"errors"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/backup/repository"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume"
	"holdfast/internal/volume/snapdiff"
)

// Successor is a volume that is to take the place of the one in a backup.
type Successor struct {
	Spec     config.VolumeSpec
	Identity *volume.Identity
	backup   *repository.Reader
}

// OpenSuccessor opens the backup for a take-over.
func (h *Host) OpenSuccessor(ctx context.Context, name string, request *api.TakeOverRequest) (*Successor, error) {
	repo, err := h.open(ctx, &request.Repository)
	if err != nil {
		return nil, err
	}
	reader, err := repo.Read(ctx, request.Backup)
	if err != nil {
		return nil, err
	}
	if reader.Source == nil {
		return nil, conflict(
			"backup %s is too old to have file handles: create the volume, and restore without --take-over",
			reader.Name)
	}

	successor := &Successor{Identity: &reader.Source.Identity, backup: reader}
	if request.Spec != nil {
		successor.Spec = *request.Spec
	} else {
		if err := json.Unmarshal(reader.Source.Settings, &successor.Spec); err != nil {
			return nil, conflict("backup %s has no usable settings of its volume: specify them with --file",
				reader.Name)
		}
		if successor.Spec.Address.Agent != "" {
			return nil, conflict("the volume's address needs an agent, which runs as root and is never taken from a " +
				"backup: specify the volume's settings with --file")
		}
	}

	successor.Spec.Name = name
	// The repositories belong to the former volume, and the mirrors need its snapshots.
	successor.Spec.Backups = nil
	successor.Spec.Mirrors = nil

	// The files come from the backup, and not from where the former volume got its own.
	successor.Spec.Adopt = ""
	successor.Spec.CopyFrom = ""
	return successor, nil
}

// Bytes returns the size of the files in the backup. Data that clones shared counts for each.
func (s *Successor) Bytes() uint64 { return s.backup.Bytes }

// Fill restores all files, and continues past damage. It calls admit before it adds bytes.
func (s *Successor) Fill(
	ctx context.Context, restorer *volume.Restorer, admit func(bytes int) error, say func(string),
) (result api.RestoredBackup, _ error) {
	const recordBytes = 256 // about what a change takes without its data

	result.Backup = describe(s.backup.Backup)
	result.Paths = s.backup.Exports()
	room := maxLosses
	lost := func(loss repository.Loss) { addLoss(&result.BackupLosses, loss, &room) }

	var sent tally
	defer sent.stop()
	for _, export := range result.Paths {
		sent.expectRestore(s.backup, repository.Selection{Export: export})
	}

	for _, export := range result.Paths {
		put := func(changes []snapdiff.Change, _ repository.Position) error {
			canceled := context.Cause(ctx)
			amount := amountOf(changes)
			sent.add(ctx, amount)
			admitErr := admit(int(amount.Bytes) + recordBytes*len(changes))
			if canceled != nil {
				return canceled
			}
			if admitErr != nil {
				return admitErr
			}

			say("restoring " + export + ": " + sent.String())
			return restorer.Put(export, changes)
		}

		err := s.backup.Changes(ctx, repository.Selection{Export: export, FilesFirst: true, OnLoss: lost}, put)
		if errors.Is(err, repository.ErrDamaged) {
			lost(repository.Loss{Kind: repository.LostFile, Path: export})
		} else if err != nil {
			return result, err
		}

		if s.Spec.Export(export) == nil {
			result.Unexported = append(result.Unexported, export)
		}
	}

	parts := splitByExport(result.Paths, "/", "/")
	isRestored := func(export string) bool {
		inOuter := slices.ContainsFunc(parts, func(piece part) bool { return piece.brings(ctx, s.backup, export) })
		return inOuter || slices.Contains(result.Paths, export)
	}
	result.Missing = slices.DeleteFunc(s.Spec.ExportPaths(), isRestored)
	result.Complete = len(result.Lost) == 0
	return result, nil
}
