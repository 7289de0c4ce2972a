package offsite

import (
	"cmp"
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

// Successor opens the backup for a take-over.
func (h *Host) Successor(ctx context.Context, name string, q *api.TakeOverRequest) (*Successor, error) {
	r, err := Open(ctx, &q.Repository, h.secret)
	if err != nil {
		return nil, err
	}
	rd, err := r.Read(ctx, q.Backup)
	if err != nil {
		return nil, err
	} else if rd.Source == nil {
		return nil, conflict("backup %s is too old to have file handles: create the volume, and restore without --take-over", rd.Name)
	}
	s := &Successor{Identity: &rd.Source.Identity, backup: rd}
	if q.Spec != nil {
		s.Spec = *q.Spec
	} else if json.Unmarshal(rd.Source.Settings, &s.Spec) != nil {
		return nil, conflict("backup %s has no usable settings of its volume: specify them with --file", rd.Name)
	} else if s.Spec.Address.Agent != "" {
		return nil, conflict("the volume's address needs an agent, which runs as root and is never taken from a backup: specify the volume's settings with --file")
	}
	// The repositories belong to the former volume, and the mirrors need its snapshots.
	s.Spec.Name = name
	s.Spec.Backups = nil
	s.Spec.Mirrors = nil
	s.Spec.Adopt = ""
	s.Spec.CopyFrom = ""
	return s, nil
}

// Bytes returns the size of the files in the backup. Data that clones shared counts for each.
func (s *Successor) Bytes() uint64 { return s.backup.Bytes }

// Fill restores all files, and continues past damage. It calls admit before it adds bytes.
func (s *Successor) Fill(ctx context.Context, to *volume.Restorer, admit func(bytes int) error, say func(string)) (res api.RestoredBackup, _ error) {
	const recordBytes = 256 // about what a change takes without its data
	room, sent := maxLosses, tally{}
	lost := func(l repository.Loss) { addLoss(&res.BackupLosses, l, &room) }
	res.Backup, res.Paths = describe(s.backup.Backup), s.backup.Exports()
	for _, export := range res.Paths {
		err := s.backup.Changes(ctx, repository.Selection{Export: export, Lost: lost}, func(changes []snapdiff.Change, _ repository.Position) error {
			if err := cmp.Or(context.Cause(ctx), admit(int(sent.add(changes))+recordBytes*len(changes))); err != nil {
				return err
			}
			say("restoring " + export + ": " + sent.String())
			return to.Put(export, changes)
		})
		if errors.Is(err, repository.ErrDamaged) {
			lost(repository.Loss{Kind: repository.LostFile, Path: export})
		} else if err != nil {
			return res, err
		}
		if s.Spec.Export(export) == nil {
			res.Unexported = append(res.Unexported, export)
		}
	}
	res.Missing = slices.DeleteFunc(s.Spec.ExportPaths(), func(p string) bool { return slices.Contains(res.Paths, p) })
	res.Complete = len(res.Lost) == 0
	return res, nil
}
