package replicas

import (
	"errors"

	"holdfast/internal/node/disk"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/relocate"
)

// The move of a whole replica keeps two things from one attempt to the next, even across a restart:
// the staging directory on its target, and the replica's record of what has changed since the first
// attempt. Losing either costs only time.

// abandonedStaging returns the disks that are ready and have a staging directory of the replica
// from which no move will continue.
func (r *replica) abandonedStaging(f *facts) (disks []*disk.Disk) {
	for _, one := range r.manager.cfg.Disks.ForVolumes() {
		isTarget := r.awaitsDiskMove(f) && one.Name == r.vol.Spec.Disk
		if one.Contents().Staged[r.id] && !isTarget && r.accessTo(one.Name) == ready {
			disks = append(disks, one)
		}
	}
	return disks
}

// awaitsDiskMove reports whether the replica is to move to another disk, even if it cannot now.
func (r *replica) awaitsDiskMove(f *facts) bool {
	return f.assignment == assigned && r.manager.mustChangeDisk(r.vol)
}

// observeAbandoned adds the facts about what unfinished moves have left.
func (r *replica) observeAbandoned(f *facts) {
	r.abandoned = r.abandonedStaging(f)
	f.abandonedStaging = len(r.abandoned) > 0
	f.abandonedRecord = r.server() != nil && r.server().RecordsChanges() && !r.awaitsDiskMove(f)
}

// dropStaging implements stepDropStaging. Nothing need wait for it, because it spares a directory
// that a move is using.
func (r *replica) dropStaging() {
	for _, one := range r.abandoned {
		r.manager.cfg.Go(func() {
			use, err := one.Acquire()
			if err != nil {
				return // the disk has just gone out of use
			}
			defer use.Release()
			dropStagingOn(one, r.id)
		})
	}
}

// dropStagingOn deletes a replica's staging directory. It waits for the disk.
func dropStagingOn(target *disk.Disk, id uint32) {
	defer target.Await()()
	defer target.DoChoresSoon()

	isAnother := func(name string) bool {
		other, _ := datadir.VolumeID(name)
		return other != id
	}
	if err := relocate.DropUnwanted(target.Dir, isAnother); err != nil {
		target.Dir.Log.Warn("failed to delete the files of an unfinished move; retrying", "err", err)
	}
}

// dropRecord implements stepDropRecord.
func (r *replica) dropRecord() {
	server, log := r.server(), r.log
	r.manager.cfg.Go(func() {
		if err := server.ForgetChanges(); err != nil {
			log.Warn("failed to delete the record of an unfinished move; retrying", "err", err)
		}
	})
}

// errDoesNotFit is wrapped by the error of a move for which the target has too little room.
var errDoesNotFit = errors.New("the files do not fit")
