package node

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/raft/durable"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/ledger"
)

// A replica that is not on its volume's disk is moved there as a whole (package relocate), in the
// same steps as a fast part. The ledger alone says which disk has the replica, so one write of it
// switches over. Just before and after that write, both disks have the replica's directory. The
// ledger then also names the other one, which is deleted once the replica is open.

// diskOf returns the name of the disk that holds this node's member of a volume, or is to hold it.
func (rs *replicas) diskOf(vol *cluster.Volume) string {
	if durable.IsWitness(rs.id.Node) {
		return dataDirName // a witness uses no named disks
	}

	files := vol.ID
	if former, recovering := rs.formerGroup(vol); recovering {
		files = former
	}
	if entry, ok := rs.ledger.Get(uint64(files)); ok {
		return entry.Disk
	}
	if rs.restoredHere(vol) {
		return vol.DiskOn(rs.id.Node)
	}
	return vol.Spec.Disk
}

// mustChangeDisk reports whether this node keeps a replica of a volume that is not on its disk.
func (rs *replicas) mustChangeDisk(vol *cluster.Volume) bool {
	entry, exists := rs.ledger.Get(uint64(vol.ID))
	return exists && entry.Disk != vol.Spec.Disk && slices.Contains(vol.DataMembers(), rs.id.Node)
}

// diskTarget returns the disk to which a replica must move from disk. If it cannot, the result is
// nil, and why explains that.
func (rs *replicas) diskTarget(vol *cluster.Volume, disk *dataDisk) (target *dataDisk, why string) {
	target = rs.disks.named(vol.Spec.Disk)
	switch {
	case target == nil || target.failed() != nil:
		return nil, "the node has no working disk named " + vol.Spec.Disk + "; " + cluster.DiskRemedy(vol.Spec.Disk)
	case isBeingReleased(vol, disk):
		return nil, releaseBegun
	case vol.Spec.Encryption == config.EncryptionRequired && !config.IsEncrypted(target.storage.Encryption()):
		problem := cluster.DescribeUnencrypted(target.dir.Path, target.storage.Encryption())
		return nil, "the volume requires encryption, but " + problem + "; " + cluster.EncryptionRemedy
	default:
		return target, ""
	}
}

const releaseBegun = "`holdfast volume release` has begun: run it again if it was interrupted"

func isBeingReleased(vol *cluster.Volume, disk *dataDisk) bool {
	_, err := os.Lstat(filepath.Join(disk.dir.Volume(vol.Spec.Name, vol.ID), datadir.ReleaseMark))
	return err == nil
}

// movesFirst returns the name of the node whose replica of a volume moves before this node's, or
// "". Going one at a time leaves a majority of the disks free for the clients.
func (rs *replicas) movesFirst(id uint32) string {
	state := rs.cluster.State()
	vol := state.VolumeByID(id)
	if vol == nil {
		return ""
	}

	for _, number := range vol.DataMembers() {
		node := state.Node(number)
		from := vol.DiskOn(number)
		if node == nil || number >= rs.id.Node || from == vol.Spec.Disk {
			continue
		}
		if canMove := rs.connected(number) && node.HasDisk(from) && node.HasDisk(vol.Spec.Disk); canMove {
			return node.Name
		}
	}
	return ""
}

// announceCopy prepares for the directory that a move is about to create on its target.
func (rs *replicas) announceCopy(move *replicaMove) error {
	if err := rs.dropLeftover(move.vol.ID); err != nil {
		return err
	}

	// Nothing says what a directory is that the ledger does not name, so it is not deleted.
	dir := move.target.dir.Volume(move.vol.Spec.Name, move.vol.ID)
	if _, err := os.Lstat(dir); err == nil {
		if err := rs.setAside(move.target, dir, move.vol.Spec.Name, "the current copy has moved there"); err != nil {
			return err
		}
	}
	return rs.editLedger(move.vol.ID, func(entry *ledger.Entry) { entry.Leftover = &move.target.name })
}

// switchDisk makes the complete copy on a move's target the replica.
func (rs *replicas) switchDisk(move *replicaMove) error {
	for _, disk := range []*dataDisk{move.disk, move.target} {
		if !rs.disks.works(disk) {
			return disk.failed()
		}
	}

	err := rs.editLedger(move.vol.ID, func(entry *ledger.Entry) {
		entry.Disk = move.target.name
		entry.Leftover = &move.disk.name
	})
	if err == nil {
		return nil
	}

	// If the file may have changed nevertheless, then neither directory is safe to write to.
	stored, loadErr := ledger.Load(rs.disks.data.dir.Path)
	if loadErr == nil {
		if entry, _ := stored.Get(uint64(move.vol.ID)); entry.Disk == move.disk.name {
			return err
		}
	}
	return fmt.Errorf("%w: %w", errSwitchInDoubt, err)
}

// errSwitchInDoubt stops the node, which reads the outcome when it starts again.
var errSwitchInDoubt = errors.New("it is unknown whether a copy has switched to its new disk")

// editLedger changes a replica's entry. It uses the ballast if it must, because a full data
// directory is a reason for a move.
func (rs *replicas) editLedger(id uint32, edit func(*ledger.Entry)) error {
	err := rs.ledger.Edit(uint64(id), edit)
	if !capacity.IsFull(err) {
		return err
	}

	space := &rs.disks.data.space
	hadBallast, err := space.DropBallast()
	if err == nil && !hadBallast {
		err = space.DropStartBallast()
	}
	if err != nil {
		return err
	}
	return rs.ledger.Edit(uint64(id), edit)
}

// tidyAfterMove deletes the directory that a move has left, once the replica has proved usable.
func (rs *replicas) tidyAfterMove(vol *cluster.Volume, server *volumeserver.Server) {
	if server == nil || server.Volume().Applied() == 0 {
		return
	}
	if err := rs.dropLeftover(vol.ID); err != nil {
		rs.log.Warn("failed to delete the files that a move has left; retrying", "volume", vol.Spec.Name, "err", err)
	}
}

// dropLeftover deletes the second directory of a replica, if it has one on a working disk. Any fast
// part stays, because both directories name the same.
func (rs *replicas) dropLeftover(id uint32) error {
	entry, _ := rs.ledger.Get(uint64(id))
	if entry.Leftover == nil {
		return nil
	}

	if disk := rs.disks.named(*entry.Leftover); disk != nil {
		if !rs.disks.works(disk) {
			return nil
		}
		dir, _, err := disk.dir.FindVolume(id)
		if err == nil && dir != "" {
			err = disk.dir.Discard(dir)
		}
		if err != nil {
			return err
		}
	}
	if err := rs.editLedger(id, func(entry *ledger.Entry) { entry.Leftover = nil }); err != nil {
		return err
	}

	rs.cluster.Changes.Signal() // the housekeeper reports the move
	return nil
}

// staysClosedToMove reports whether a replica that lacks the space to open is being copied, and its
// disk is still below the reserve. Each attempt to open it may change its files, after which the
// move must start over.
func (rs *replicas) staysClosedToMove(vol *cluster.Volume) bool {
	move := rs.moves[vol.ID]
	if move == nil || !move.whole || move.server != nil || !move.copying.Load() {
		return false
	}
	usage, err := move.disk.space.Usage()
	return err == nil && usage.Below(uint64(vol.Spec.Reserve))
}

// missingDisks reports the disks that have failed, and those that were removed from the
// configuration although replicas are assigned to them.
func (rs *replicas) missingDisks(state *cluster.State) (all []api.Fault) {
	add := func(name, why string) {
		if !slices.ContainsFunc(all, func(f api.Fault) bool { return f.Setting == name }) {
			all = append(all, api.Fault{Kind: api.FaultDiskFailed, Node: rs.id.Name, Setting: name, Detail: why})
		}
	}

	for _, disk := range rs.disks.devices() {
		if err := disk.failed(); err != nil && !disk.retired {
			add(disk.name, err.Error())
		}
	}

	for i := range state.Volumes {
		vol := &state.Volumes[i]
		if name := rs.diskOf(vol); slices.Contains(vol.Members, rs.id.Node) && rs.disks.named(name) == nil {
			add(name, "it is not listed under `disks` in the node's configuration file")
		}
	}
	return all
}
