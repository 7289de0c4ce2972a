package cutover

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/migrate/adopt"
	"holdfast/internal/migrate/console"
)

// checkUndo implements source. It also fills in Switch.adoptedVolumes for the later steps of the
// undo.
func (p *inPlace) checkUndo(ctx context.Context) error {
	run := p.run
	spec, err := run.env.Storage.Spec(ctx)
	if err != nil {
		return err
	}
	for _, volume := range run.record.Volumes {
		if spec.Volume(volume.Spec.Name) != nil {
			run.adoptedVolumes = append(run.adoptedVolumes, volume)
		}
	}

	if run.record.in(stageServed) && len(run.adoptedVolumes) < len(run.record.Volumes) {
		return errors.New("the volume has been deleted or released since the switch, so there is nothing to undo")
	}

	// The undo deletes the groups that the switch has created, so they must have no other volumes.
	for _, volume := range spec.Volumes {
		if slices.Contains(run.record.Groups, volume.Group) && run.record.identity(volume.Name) == nil {
			return fmt.Errorf("volume %s is on the storage of group %s too: release or delete it first",
				volume.Name, volume.Group)
		}
	}

	if err := p.refuseLosses(ctx); err != nil {
		return errors.Join(err, run.giveUpUndo(ctx))
	}
	return nil
}

// refuseLosses fails if a volume has writes or locks that cannot go back to the old server.
func (p *inPlace) refuseLosses(ctx context.Context) error {
	run := p.run
	for _, volume := range run.adoptedVolumes {
		status, err := run.env.predecessor(ctx, volume.Spec.Name)
		if err != nil {
			return err
		}
		if isFinal(&status) {
			return errFinal(volume.Spec.Name, &status)
		}
		if err := run.refuseV3Locks(ctx, volume.Spec.Name); err != nil {
			return err
		}
	}
	return nil
}

// withdraw implements source.
func (p *inPlace) withdraw(ctx context.Context) error {
	run := p.run
	if err := run.writeStage(ctx, stageUndoing); err != nil {
		return err
	}
	run.env.Console.Step("holding the clients back")
	if err := run.closeGateAgain(ctx); err != nil {
		return err
	}

	// checkUndo has asked already, but clients could write or lock until the gate closed. All
	// volumes are asked again before the first one stops.
	if err := p.refuseLosses(ctx); err != nil {
		return errors.Join(err, run.giveUpUndo(ctx))
	}
	if err := run.env.withdraw(ctx, run.adoptedVolumes); err != nil {
		return errors.Join(err, run.giveUpUndo(ctx))
	}
	return nil
}

// takeBack implements source. It puts the files back, and deletes the groups that the switch has
// created.
func (p *inPlace) takeBack(ctx context.Context) error {
	run := p.run
	if run.record.Adopting {
		for _, volume := range run.record.Volumes {
			if err := p.putFilesBack(ctx, &volume); err != nil {
				return fmt.Errorf("volume %s: %w", volume.Spec.Name, err)
			}
		}
	}

	// Once a group is deleted, the next run could not look at its directories.
	run.record.Adopting = false
	if err := run.writeStage(ctx, stageUndoing); err != nil {
		return err
	}

	for _, group := range run.record.Groups {
		err := p.deleteGroup(ctx, group)
		// The group may never have been created, or an earlier undo may have deleted it.
		if err != nil && api.HTTPStatus(err) != http.StatusNotFound {
			return err
		}
	}
	return nil
}

// deleteGroup deletes a failover group, and waits until it has stopped.
func (p *inPlace) deleteGroup(ctx context.Context, group string) error {
	env := &p.run.env
	_, err := console.Change(ctx, env.Console, func(ctx context.Context) (api.Change, error) {
		return env.Cluster.DeleteGroup(ctx, group)
	})
	if err != nil {
		return err
	}

	_, err = env.group(ctx, group, api.GroupOptions{Wait: api.GroupOff})
	return err
}

// putFilesBack deletes a volume that has been withdrawn, and restores its directory.
func (p *inPlace) putFilesBack(ctx context.Context, volume *volumeRecord) error {
	run := p.run
	dir, err := run.lockDirectoryHere(ctx, volume)
	if err != nil {
		return err
	}
	defer dir.Unlock()

	attempt, replica, err := dir.Previous(ctx)
	if attempt == nil || err != nil {
		return err
	}
	if replica != "" {
		if err := p.deleteVolume(ctx, volume.Spec.Name, replica); err != nil {
			return err
		}
	}

	run.env.Console.Step("putting the files back into " + volume.Spec.Adopt)
	// Now that the volume is gone, Settle undoes the adoption.
	created, err := dir.Settle(ctx)
	if err != nil {
		return err
	}
	if created != "" { // by a request that was still in flight
		return errors.New("it has only just been created")
	}
	return nil
}

// deleteVolume deletes a volume, and waits until the node has removed its replica. replica is the
// path of the replica's directory.
func (p *inPlace) deleteVolume(ctx context.Context, name, replica string) error {
	env := &p.run.env
	_, err := console.Change(ctx, env.Console, func(ctx context.Context) (api.Change, error) {
		return env.Cluster.DeleteVolume(ctx, name)
	})
	if err != nil {
		return err
	}

	tooSlow := errors.New("the node has not closed the volume's files yet")
	ctx, cancel := context.WithTimeoutCause(ctx, adopt.ReleaseTimeout, tooSlow)
	defer cancel()
	return env.Console.Await(ctx, func(context.Context) (string, bool, error) {
		_, err := os.Lstat(replica)
		return "waiting for the node to release the files", errors.Is(err, os.ErrNotExist), nil
	})
}

// lockDirectoryHere locks the directory of a volume, after moving any group that has it to this
// node.
func (s *Switch) lockDirectoryHere(ctx context.Context, volume *volumeRecord) (Directory, error) {
	if group := volume.Spec.Group; group != "" {
		_, err := console.Ask(ctx, s.env.Console, func(ctx context.Context) (api.GroupStatus, error) {
			status, err := s.env.Cluster.BriefStatus(ctx, true /* local */)
			if err != nil {
				return api.GroupStatus{}, err
			}
			return s.env.Cluster.MoveGroup(ctx, group, api.MoveRequest{To: status.Node})
		})
		if err != nil {
			return nil, fmt.Errorf("run group %s on this node: %w", group, err)
		}
	}
	return s.env.Storage.Lock(ctx, &volume.Spec, volume.Old)
}
