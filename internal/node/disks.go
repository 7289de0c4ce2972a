package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/lists"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
	"holdfast/internal/node/atrest"
	"holdfast/internal/node/disklist"
	"holdfast/internal/raft/durable"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/store"
	"holdfast/internal/storage/vfs"
)

// A node stores replicas in its data directory and on any number of named disks. The node cannot
// run without its data directory, but a named disk that fails takes only its own replicas. The disk
// then stays out of use until an administrator adds it again or restarts the node, because after a
// failed sync, a later sync may succeed although the data is lost.

// errDiskUnusable is wrapped by the error of a replica whose disk has failed or is not configured.
var errDiskUnusable = errors.New("its disk cannot be used")

// diskInterval is how often a node checks that a named disk is still mounted and has its ballast.
const diskInterval = 2 * time.Second

// dataDirName is the name that stands for the data directory among the disks.
const dataDirName = ""

// dataDisk is the data directory, a named disk, or the directory of a fast part.
type dataDisk struct {
	name    string // dataDirName for the data directory, and the path if it holds only fast parts
	dir     *datadir.Dir
	space   capacity.Disk
	storage atrest.Disk
	mark    string // see datadir.Dir.Claim
	failure atomic.Pointer[error]
	// fastPart is the configured fast part. It changes only when that device is replaced.
	fastPart atomic.Pointer[dataDisk]
	// unlock releases the directory, so that it can be unmounted. It may be called more than once.
	unlock func()
	// retired is set for a fast part that is no longer configured. It is neither locked nor
	// watched, so that it can be unmounted as soon as the replicas have left it.
	retired bool
}

// failed returns the reason why the disk is out of use, or nil.
func (d *dataDisk) failed() error {
	if err := d.failure.Load(); err != nil {
		return *err
	}
	return nil
}

// fast returns the configured fast part, or nil.
func (d *dataDisk) fast() *dataDisk { return d.fastPart.Load() }

// isFastOnly reports whether the directory holds nothing but fast parts.
func (d *dataDisk) isFastOnly() bool { return filepath.IsAbs(d.name) }

// disks holds a node's disks.
type disks struct {
	id   *identity.Identity
	data *dataDisk // the data directory
	// others holds the named disks and the directories of fast parts. It is replaced, never
	// changed.
	others atomic.Pointer[[]*dataDisk]
	// overrides are the changes made through the API. diskAdmin.changing guards them.
	overrides disklist.Overrides
	// onFailure is called once for each named disk that fails while in use. It must not block.
	onFailure func(*dataDisk)
}

func newDisk(name, path string, local *config.Local, tuning Tuning, log *slog.Logger) *dataDisk {
	if name != dataDirName {
		log = log.With("disk", name)
	}

	disk := &dataDisk{
		name:    name,
		unlock:  func() {},
		dir:     &datadir.Dir{Path: path, Log: log},
		storage: atrest.Find(tuning.Sys, path, local.DeclaresEncrypted(path)),
	}
	disk.space.Data = path
	disk.space.Log = log
	disk.space.FS = tuning.Ballast
	disk.space.MeasureSpace = tuning.Space
	disk.space.MeasureInodes = tuning.Files
	return disk
}

// devices returns the disks and the directories of their fast parts, each once, starting with the
// data directory.
func (ds *disks) devices() []*dataDisk {
	devices := []*dataDisk{ds.data}
	if others := ds.others.Load(); others != nil {
		devices = append(devices, *others...)
	}
	return devices
}

// all returns the data directory, followed by the named disks in order.
func (ds *disks) all() []*dataDisk { return slices.DeleteFunc(ds.devices(), (*dataDisk).isFastOnly) }

// exchange takes one device out of the set, and puts another in its place. Either may be nil. Calls
// must not overlap.
func (ds *disks) exchange(old, next *dataDisk) {
	others := slices.DeleteFunc(ds.devices()[1:], func(d *dataDisk) bool { return d == old })
	if next != nil {
		others = append(others, next)
	}
	slices.SortFunc(others, func(a, b *dataDisk) int { return strings.Compare(a.name, b.name) })
	ds.others.Store(&others)

	if old != nil && next != nil {
		for _, disk := range ds.all() {
			disk.fastPart.CompareAndSwap(old, next)
		}
	}
}

// open opens the named disks. A disk that cannot be opened counts as failed.
func (ds *disks) open(configured *config.Local, tuning Tuning, log *slog.Logger) (err error) {
	ds.overrides, err = disklist.Load(configured.Data)
	if err != nil {
		return err
	}
	// A superseded override would apply again if the file were changed back.
	if err := ds.setOverrides(ds.overrides.Current(configured)); err != nil {
		log.Warn("failed to forget the changes of disks that the configuration file has superseded", "err", err)
	}

	local := ds.overrides.Apply(configured)
	for _, name := range local.DiskNames() {
		if durable.IsWitness(ds.id.Node) {
			log.Warn("a witness stores no data, so it does not use this disk", "disk", name)
			continue
		}

		disk := newDisk(name, local.Disks[name], local, tuning, log)
		if err := ds.openOne(disk); err != nil {
			disk.failure.Store(&err)
			disk.dir.Log.Error("this disk cannot be used; the node is starting without its copies", "err", err)
		}
		ds.exchange(nil, disk)
	}
	ds.openFast(local, tuning, log)
	return nil
}

// setOverrides durably replaces the overrides. It needs no space unless they change.
func (ds *disks) setOverrides(next disklist.Overrides) error {
	if maps.Equal(next, ds.overrides) {
		return nil
	}
	if err := next.Save(ds.data.dir.Path); err != nil {
		return err
	}
	ds.overrides = next
	return nil
}

// owner identifies this node in the marks of its disks.
func (ds *disks) owner() string { return fmt.Sprintf("%s/%d", ds.id.ClusterID, ds.id.Node) }

// close unlocks the named disks and the directories of the fast parts.
func (ds *disks) close() {
	for _, device := range ds.devices() {
		device.unlock()
	}
}

// openOne claims and locks a named disk, and makes room on it if it is full.
func (ds *disks) openOne(disk *dataDisk) (err error) {
	// Claim comes first, so that not even a lock file is left in a bare mount point.
	owner := ds.owner()
	if disk.isFastOnly() {
		disk.mark, err = disk.dir.ClaimFast(ds.data.dir, owner)
	} else {
		disk.mark, err = disk.dir.Claim(ds.data.dir, owner, disk.name)
	}
	if err != nil {
		return err
	}

	unlock, err := disk.dir.Lock()
	if err != nil {
		return err
	}
	if err := disk.makeSpaceToStart(); err != nil {
		unlock()
		return err
	}
	disk.unlock = sync.OnceFunc(unlock)
	return nil
}

// named returns a device even if it has failed, or nil if none has that name.
func (ds *disks) named(name string) *dataDisk {
	for _, device := range ds.devices() {
		if device.name == name {
			return device
		}
	}
	return nil
}

// isWorking reports whether a disk has that name, and is not known to have failed.
func (ds *disks) isWorking(name string) bool {
	disk := ds.named(name)
	return disk != nil && disk.failed() == nil
}

// usable returns a disk to which files may be written.
func (ds *disks) usable(name string) (*dataDisk, error) {
	disk := ds.named(name)
	if disk == nil {
		return nil, fmt.Errorf("%w: node %s has no disk named %s", errDiskUnusable, ds.id.Name, name)
	}

	ds.checkMounted(disk)
	if err := disk.failed(); err != nil {
		return nil, fmt.Errorf("%w: disk %s of node %s has failed: %w", errDiskUnusable, name, ds.id.Name, err)
	}
	return disk, nil
}

// dir returns the directory of a working disk. The empty name stands for the data directory.
func (ds *disks) dir(name string) (*datadir.Dir, error) {
	disk, err := ds.usable(name)
	if err != nil {
		return nil, api.Errorf(http.StatusConflict, "%v: use a node on which `holdfast status` shows that disk", err)
	}
	return disk.dir, nil
}

// working returns the disks that have not failed, starting with the data directory.
func (ds *disks) working() []*dataDisk {
	return slices.DeleteFunc(ds.all(), func(d *dataDisk) bool { return d.failed() != nil })
}

// workingNames returns the names of the named disks that have not failed. It never returns nil,
// which cluster.ReportNode would take for no change.
func (ds *disks) workingNames() []string {
	names := []string{}
	for _, d := range ds.working()[1:] { // the first is the data directory
		names = append(names, d.name)
	}
	return names
}

// encrypted says for each working disk whether it is encrypted, as in cluster.Node.Encrypted. The
// result is empty for a witness, which holds neither files nor keys.
func (ds *disks) encrypted() map[string]string {
	all := map[string]string{}
	for _, disk := range ds.working() {
		encrypted := disk.encryption()
		if encrypted != config.EncryptedUnknown && !durable.IsWitness(ds.id.Node) {
			all[disk.name] = encrypted
		}
	}
	return all
}

// holding returns the disk that holds an open member.
func (ds *disks) holding(member group) *dataDisk {
	if server, ok := member.(*volumeserver.Server); ok {
		for _, disk := range ds.all() {
			if server.Disk() == &disk.space {
				return disk
			}
		}
	}
	return ds.data // a witness keeps its files in the data directory
}

// checkMounted fails a named disk if the mark that this node left on it is gone, as after an
// unmount. A lack of file descriptors or memory says nothing about the disk.
func (ds *disks) checkMounted(disk *dataDisk) {
	if disk.name == dataDirName || disk.retired || disk.failed() != nil {
		return
	}
	if err := disk.dir.CheckMark(disk.mark); err != nil && !vfs.Exhausted(err) {
		ds.fail(disk, err)
	}
}

// works reports whether a disk is still mounted and has not failed.
func (ds *disks) works(disk *dataDisk) bool {
	ds.checkMounted(disk)
	return disk.failed() == nil
}

// watch looks after a named disk until it fails or the node stops. Each disk has its own
// goroutine, so that one that hangs does not delay the others.
func (ds *disks) watch(ctx context.Context, disk *dataDisk) {
	for {
		ds.checkMounted(disk)
		if disk.failed() != nil {
			disk.unlock()
			return
		}
		if ctx.Err() != nil {
			return
		}

		if err := disk.space.EnsureBallast(); breaksDisk(err) {
			ds.fail(disk, err)
		} else if err != nil {
			disk.dir.Log.Info("failed to create the ballast; retrying", "err", err)
		}
		wait.Pause(ctx, wait.UntilBeat(diskInterval))
	}
}

// breaksDisk reports whether an error concerns a whole disk. A failed read concerns only the
// replica that needed the data.
func breaksDisk(err error) bool {
	if volumeserver.SyncFailed(err) {
		return true
	}
	if errors.Is(err, store.ErrUnreadable) {
		return false
	}
	return errors.Is(err, syscall.EIO) || errors.Is(err, syscall.EROFS)
}

// fail takes a named disk out of use and stops its replicas. It does not block.
func (ds *disks) fail(disk *dataDisk, cause error) {
	if !disk.failure.CompareAndSwap(nil, &cause) {
		return
	}
	disk.dir.Log.Error("this disk has failed, and its copies are stopping; see `holdfast node disk --help`",
		"err", cause)
	ds.onFailure(disk)
}

// stopIfFailed stops a replica on this disk if the disk has failed, and does nothing otherwise. The
// replica is closed without a checkpoint.
func (d *dataDisk) stopIfFailed(member group) {
	if err := d.failed(); err != nil {
		member.Raft().Fail(fmt.Errorf("%w: %w", errDiskUnusable, err))
	}
}

// containError keeps an error on a named disk from stopping the node: it fails that disk, or frees
// space for another attempt if the disk is merely full. It returns errors from the data directory,
// and those for a lack of file descriptors or memory, unchanged.
func (ds *disks) containError(disk *dataDisk, err error) error {
	if err == nil || disk.name == dataDirName || vfs.Exhausted(err) {
		return err
	}

	if !capacity.IsFull(err) {
		ds.fail(disk, err)
		return nil
	}

	disk.dir.Log.Warn("the disk is too full to move a copy aside; retrying", "err", err)
	if _, err := disk.space.DropBallast(); err != nil {
		ds.fail(disk, err)
	}
	return nil
}

// status describes this node's disks.
func (ds *disks) status() (all []api.DiskStatus) {
	for _, disk := range ds.all() {
		status := api.DiskStatus{Name: disk.name, Path: disk.dir.Path, Failed: disk.failed() != nil}
		if !status.Failed {
			status.FreeBytes, status.TotalBytes, _ = disk.space.Space() // zero stands for unknown
			status.Encrypted = disk.storage.Encryption()
		}
		if disk.fast() != nil {
			status.Fast = disk.fast().fastStatus()
		}
		all = append(all, status)
	}
	return all
}

// statusOfDisk returns the named disk in the result of disks.status, or nil.
func statusOfDisk(disks []api.DiskStatus, name string) *api.DiskStatus {
	return lists.Find(disks, func(d *api.DiskStatus) bool { return d.Name == name })
}

// fastStatus describes the directory of a fast part.
func (d *dataDisk) fastStatus() *api.FastStatus {
	status := &api.FastStatus{Path: d.dir.Path, Failed: d.failed() != nil}
	if !status.Failed {
		status.FreeBytes, status.TotalBytes, _ = d.space.Space() // zero stands for unknown
		status.Encrypted = d.storage.Encryption()
	}
	return status
}
