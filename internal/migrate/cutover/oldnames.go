package cutover

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
)

// An adopted file has two hard links: one in the volume, and its old name, which an undo needs.
// The old names would keep the space of deleted files in use, so they are replaced by a list.

func (s *Switch) removeOldNames(ctx context.Context) error {
	for _, volume := range s.record.Volumes {
		if err := s.strip(ctx, &volume, false /* written */); err != nil {
			return fmt.Errorf("volume %s is served, but the old names of its files still take up space: %w",
				volume.Spec.Name, err)
		}
	}
	return nil
}

// strip removes the names that a volume's files had before their adoption. It keeps a list of them
// for an undo, unless written says that a client's write has ruled that out.
func (s *Switch) strip(ctx context.Context, volume *volumeRecord, written bool) error {
	dir, err := s.env.Storage.Lock(ctx, &volume.Spec, volume.Old)
	if err != nil {
		return err
	}
	defer dir.Unlock()

	attempt, replica, err := dir.Previous(ctx)
	if err != nil {
		return err
	}
	if attempt == nil || replica == "" { // without a volume, any old names are the only ones
		return nil
	}

	return s.env.Console.Busy(ctx, "removing the old names of the files", func(ctx context.Context) error {
		if written {
			return attempt.Forget()
		}
		return attempt.Strip(ctx)
	})
}

// restoreOldNames is the inverse of removeOldNames. It runs while the volumes are still served, so
// that a failure costs nothing.
func (s *Switch) restoreOldNames(ctx context.Context) error {
	for _, volume := range s.adoptedVolumes {
		if err := s.relink(ctx, &volume); err != nil {
			return errors.Join(err, s.giveUpUndo(ctx))
		}
	}
	return nil
}

// relink gives the files of a volume the names back that strip has removed.
func (s *Switch) relink(ctx context.Context, volume *volumeRecord) error {
	dir, err := s.lockDirectoryHere(ctx, volume)
	if err != nil {
		return err
	}
	defer dir.Unlock()

	attempt, replica, err := dir.Previous(ctx)
	if err != nil {
		return err
	}
	if attempt == nil {
		return fmt.Errorf("the old directories of volume %s are gone, so the switch cannot be undone: "+
			"unmount the clients, and use `holdfast volume release`", volume.Spec.Name)
	}

	return s.env.Console.Busy(ctx, "restoring the old names of the files", func(ctx context.Context) error {
		return attempt.Relink(ctx, filepath.Base(replica))
	})
}
