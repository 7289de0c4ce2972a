package node

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/raft/durable"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/fastpart"
	"holdfast/internal/storage/wal"
)

// A disk can have a fast part: a directory on an SSD for the logs and the metadata of its replicas
// (package fastpart). That directory is a dataDisk too. It may be the data directory or a named
// disk, and several disks may share it. If it fails, it takes only the replicas that use it.

// openFast opens the directories of the fast parts that are not open yet. One that cannot be opened
// counts as failed.
func (ds *disks) openFast(local *config.Local, tuning Tuning, log *slog.Logger) {
	for _, disk := range ds.all() {
		ds.openFastOf(disk, local, tuning, log)
	}
	ds.findRetired(local, tuning, log)
}

// openFastOf gives a disk its configured fast part. It returns that device if it is a new one.
func (ds *disks) openFastOf(disk *dataDisk, local *config.Local, tuning Tuning, log *slog.Logger) *dataDisk {
	path := local.FastDir(disk.name)
	if path == "" || durable.IsWitness(ds.id.Node) {
		return nil
	}
	if known := ds.at(path); known != nil {
		disk.fastPart.Store(known)
		return nil
	}

	fast := newDisk(path, path, local, tuning, log)
	if err := ds.openOne(fast); err != nil {
		fast.failure.Store(&err)
		fast.dir.Log.Error("this fast part cannot be used; the node continues without its copies", "err", err)
	}
	ds.exchange(nil, fast)
	disk.fastPart.Store(fast)
	return fast
}

// findRetired adds the directories that hold fast parts although they are no longer configured.
func (ds *disks) findRetired(local *config.Local, tuning Tuning, log *slog.Logger) {
	parts, _ := ds.usedFastParts() // a replica reports its own error when it is opened
	for _, part := range parts {
		path := fastpart.DiskOf(part)
		if ds.at(path) != nil {
			continue
		}
		former := newDisk(path, path, local, tuning, log)
		former.retired = true
		ds.exchange(nil, former)

		// It may have been given up because it is full. A bare mount point is left alone.
		if _, err := os.Stat(part); err == nil {
			if err := former.makeSpaceToStart(); err != nil {
				former.dir.Log.Warn("failed to make space on a former fast part", "err", err)
			}
		}
	}
}

// at returns the device with the given directory, or nil.
func (ds *disks) at(path string) *dataDisk {
	for _, device := range ds.devices() {
		if filepath.Clean(device.dir.Path) == path {
			return device
		}
	}
	return nil
}

// usedFastParts returns the paths of the fast parts of the replicas on the working disks. It may
// return both paths and an error.
func (ds *disks) usedFastParts() (parts []string, err error) {
	for _, disk := range ds.working() {
		names, listErr := disk.dir.VolumeDirs()
		err = errors.Join(err, listErr)
		for _, name := range names {
			part, readErr := fastpart.Path(disk.dir.Join(datadir.Volumes, name))
			err = errors.Join(err, readErr)
			if part != "" {
				parts = append(parts, part)
			}
		}
	}
	return parts, err
}

// fastOf returns the device that holds the fast part of the replica in dir, or nil if it has none.
func (ds *disks) fastOf(dir string) (*dataDisk, error) {
	part, err := fastpart.Path(dir)
	if err != nil || part == "" {
		return nil, err
	}

	fast := ds.at(fastpart.DiskOf(part))
	if fast == nil {
		return nil, fmt.Errorf("its fast part has changed to %s since the node started: restart the node", part)
	}
	return fast, nil
}

// lacksFastPart reports whether the replica in dir has a fast part that has failed or is not there.
func (ds *disks) lacksFastPart(dir string) bool {
	// A failed disk is not touched, because it may hang.
	if fast, _ := ds.fastOf(dir); fast != nil && fast.failed() != nil {
		return true
	}
	_, err := fastpart.Locate(dir)
	return errors.Is(err, fastpart.ErrMissing)
}

// fastHolding returns the device that holds the fast part of an open member, or nil.
func (ds *disks) fastHolding(member group) *dataDisk {
	if server, ok := member.(*volumeserver.Server); ok {
		for _, device := range ds.devices() {
			if server.Fast() == &device.space {
				return device
			}
		}
	}
	return nil
}

// causing returns the device to which the failure of an open member is due.
func (ds *disks) causing(member group, err error) *dataDisk {
	return blame(ds.holding(member), ds.fastHolding(member), err)
}

// blame returns which of a replica's disk and its fast part, which may be nil, has caused an error.
func blame(disk, fast *dataDisk, err error) *dataDisk {
	if fast == nil || err == nil {
		return disk
	}

	var path string
	if pathErr, ok := errors.AsType[*os.PathError](err); ok {
		path = pathErr.Path
	} else if linkErr, ok := errors.AsType[*os.LinkError](err); ok {
		path = linkErr.Old
	}

	onFast := strings.HasPrefix(path, fast.dir.Join(datadir.FastParts))
	if onFast || errors.Is(err, wal.ErrFailed) || errors.Is(err, fast.failed()) {
		return fast
	}
	return disk
}

// encryption says whether a disk is encrypted. A fast part holds names and file data, so the less
// protected of the two counts.
func (d *dataDisk) encryption() string {
	own := d.storage.Encryption()
	if d.fast() == nil || d.fast().failed() != nil {
		return own
	}

	fast := d.fast().storage.Encryption()
	for _, weakest := range []string{config.EncryptedNo, config.EncryptedUnknown, config.EncryptedDeclared} {
		if own == weakest || fast == weakest {
			return weakest
		}
	}
	return config.EncryptedYes
}

// whyNotFast explains why a volume's replica must not use the fast part of its disk, or returns "".
func whyNotFast(state *cluster.State, vol *cluster.Volume, disk *dataDisk) string {
	if state.Version < clusterversion.FastParts {
		return "release 1.0 could not read it, so it is used only once the upgrade is finalized"
	}

	if vol.Spec.Encryption == config.EncryptionRequired {
		if encryption := disk.fast().storage.Encryption(); !config.IsEncrypted(encryption) {
			problem := cluster.DescribeUnencrypted(disk.fast().dir.Path, encryption)
			return "the volume requires encryption, but " + problem + "; " + cluster.EncryptionRemedy
		}
	}
	return ""
}

// errMountFormerFast is wrapped by the error of a replica whose fast part is neither configured nor
// mounted any longer.
var errMountFormerFast = errors.New("mount that disk until they have moved")

// prepareFast returns the device with the fast part of the replica that is about to be opened in
// dir, or nil if it has none. A new replica gets a fast part if it can, and otherwise moves later.
func (rs *replicas) prepareFast(vol *cluster.Volume, disk *dataDisk, dir string) (*dataDisk, error) {
	if disk.fast() != nil && rs.disks.works(disk.fast()) {
		if err := fastpart.Follow(dir, disk.fast().dir.Path); err != nil {
			return nil, err
		}
		allowed := whyNotFast(rs.cluster.State(), vol, disk) == ""
		if allowed && !rs.restoredHere(vol) && disk.fast().hasRoomForFastPart(vol) {
			if err := fastpart.Create(dir, disk.fast().dir.Path); err != nil {
				rs.log.Warn("failed to create the fast part of a copy", "volume", vol.Spec.Name, "err", err)
			}
		}
	}

	fast, err := rs.disks.fastOf(dir)
	if err != nil || fast == nil {
		return nil, err
	}
	if !rs.disks.works(fast) {
		return nil, fmt.Errorf("%w: the fast part in %s has failed: %s",
			errDiskUnusable, fast.dir.Path, fast.failed().Error())
	}

	// No mark tells whether a retired disk is mounted, so this must not count as damage, which
	// would have the replica rebuilt.
	if fast.retired && rs.disks.lacksFastPart(dir) {
		return nil, fmt.Errorf("its log and metadata are still in %s: %w", fast.dir.Path, errMountFormerFast)
	}
	return fast, nil
}

// discardFast moves the fast part of the replica in dir to the trash. If that is impossible now,
// the part stays, and is reported as unused when its disk is back.
func (ds *disks) discardFast(dir string) {
	part, err := fastpart.Path(dir)
	if err != nil || part == "" {
		return
	}
	fast := ds.at(fastpart.DiskOf(part))
	if fast == nil || !ds.works(fast) {
		return
	}

	if err := fastpart.Discard(part); err != nil {
		fast.dir.Log.Warn("failed to delete the fast part of a copy", "directory", part, "err", err)
	}
}
