package node

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/node/capacity"
	"holdfast/internal/node/volumeserver"
	"holdfast/internal/raft/replica"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/store"
	"holdfast/internal/storage/vfs"
)

// A node stores replicas in its data directory and on any number of named disks. The node cannot
// run without its data directory, but a named disk that fails takes only its own replicas. The disk
// then stays out of use until the node restarts, because after a failed sync, a later sync may
// succeed although the data is lost.

// errDiskUnusable is wrapped by the error of a replica whose disk has failed or is not configured.
var errDiskUnusable = errors.New("its disk cannot be used")

// diskInterval is how often a node checks that a named disk is still mounted and has its ballast.
const diskInterval = 2 * time.Second

// dataDisk is the data directory or a named disk.
type dataDisk struct {
	name    string // empty for the data directory
	dir     *datadir.Dir
	space   capacity.Disk
	mark    string // see datadir.Dir.Claim
	failure atomic.Pointer[error]
}

// failed returns the reason why the disk is out of use, or nil.
func (d *dataDisk) failed() error {
	if err := d.failure.Load(); err != nil {
		return *err
	}
	return nil
}

func (n *Node) newDisk(name, path string) *dataDisk {
	log := n.log
	if name != "" {
		log = log.With("disk", name)
	}
	d := &dataDisk{name: name, dir: &datadir.Dir{Path: path, Log: log}}
	d.space.Data, d.space.Log, d.space.FS = path, log, n.tuning.Ballast
	d.space.MeasureSpace, d.space.MeasureInodes = n.tuning.Space, n.tuning.Files
	return d
}

// openDisks opens the named disks, and returns a function that unlocks them. A disk that cannot be
// opened counts as failed.
func (n *Node) openDisks() (unlock func()) {
	var unlocks []func()
	for _, name := range n.local.DiskNames() {
		if replica.IsWitness(n.id.Node) {
			n.log.Warn("a witness stores no data, so it does not use this disk", "disk", name)
			continue
		}
		d := n.newDisk(name, n.local.Disks[name])
		n.disks = append(n.disks, d)
		unlock, err := n.openDisk(d)
		if err != nil {
			d.failure.Store(&err)
			d.dir.Log.Error("this disk cannot be used; the node is starting without its copies", "err", err)
			continue
		}
		unlocks = append(unlocks, unlock)
	}
	return func() {
		for _, unlock := range unlocks {
			unlock()
		}
	}
}

func (n *Node) openDisk(d *dataDisk) (unlock func(), err error) {
	// Claim comes first, so that not even a lock file is left in a bare mount point.
	if d.mark, err = d.dir.Claim(n.data.dir, fmt.Sprintf("%s/%d", n.id.ClusterID, n.id.Node), d.name); err != nil {
		return nil, err
	}
	if unlock, err = d.dir.Lock(); err != nil {
		return nil, err
	}
	if err := d.freeSpace(); err != nil {
		unlock()
		return nil, err
	}
	return unlock, nil
}

// diskNamed returns a disk even if it has failed, or nil if none has that name.
func (n *Node) diskNamed(name string) *dataDisk {
	if at := slices.IndexFunc(n.disks, func(d *dataDisk) bool { return d.name == name }); at >= 0 {
		return n.disks[at]
	}
	return nil
}

// diskName returns the name of the disk that holds this node's member of a volume.
func (n *Node) diskName(v *cluster.Volume) string {
	if replica.IsWitness(n.id.Node) {
		return ""
	}
	return v.Spec.Disk
}

// usableDisk returns a disk to which files may be written.
func (n *Node) usableDisk(name string) (*dataDisk, error) {
	d := n.diskNamed(name)
	if d == nil {
		return nil, fmt.Errorf("%w: node %s has no disk named %s", errDiskUnusable, n.id.Name, name)
	}
	n.checkMounted(d)
	if err := d.failed(); err != nil {
		return nil, fmt.Errorf("%w: disk %s of node %s has failed: %w", errDiskUnusable, name, n.id.Name, err)
	}
	return d, nil
}

// diskDir implements backupserver.Config.Disk.
func (n *Node) diskDir(name string) (*datadir.Dir, error) {
	d, err := n.usableDisk(name)
	if err != nil {
		return nil, api.Errorf(http.StatusConflict, "%v: use a node on which `holdfast status` shows that disk", err)
	}
	return d.dir, nil
}

// workingDisks returns the disks that have not failed, starting with the data directory.
func (n *Node) workingDisks() []*dataDisk {
	return slices.DeleteFunc(slices.Clone(n.disks), func(d *dataDisk) bool { return d.failed() != nil })
}

// workingDiskNames returns the names of the named disks that have not failed. It never returns nil,
// which cluster.ReportNode would take for no change.
func (n *Node) workingDiskNames() []string {
	names := []string{}
	for _, d := range n.workingDisks()[1:] {
		names = append(names, d.name)
	}
	return names
}

// diskOf returns the disk that holds an open member.
func (n *Node) diskOf(g group) *dataDisk {
	if s, ok := g.(*volumeserver.Server); ok {
		for _, d := range n.disks {
			if s.Disk() == &d.space {
				return d
			}
		}
	}
	return n.data
}

// serversOn returns the open replicas on a disk.
func (n *Node) serversOn(d *dataDisk) []*volumeserver.Server {
	return slices.DeleteFunc(n.ownServers(), func(s *volumeserver.Server) bool { return n.diskOf(s) != d })
}

// checkMounted fails a named disk whose mark is gone.
func (n *Node) checkMounted(d *dataDisk) {
	if d.name == "" || d.failed() != nil {
		return
	}
	if err := d.dir.CheckMark(d.mark); err != nil && !vfs.Exhausted(err) {
		n.failDisk(d, err)
	}
}

// watchDisk looks after a named disk until it fails or the node stops. Each disk has its own
// goroutine, so that one that hangs does not delay the others.
func (n *Node) watchDisk(d *dataDisk) {
	for n.checkMounted(d); n.ctx.Err() == nil && d.failed() == nil; n.checkMounted(d) {
		if err := d.space.KeepBallast(); breaksDisk(err) {
			n.failDisk(d, err)
		} else if err != nil {
			d.dir.Log.Info("failed to create the ballast; retrying", "err", err)
		}
		wait.Pause(n.ctx, wait.UntilBeat(diskInterval))
	}
}

// breaksDisk reports whether an error concerns a whole disk. A failed read concerns only the
// replica that needed the data.
func breaksDisk(err error) bool {
	return volumeserver.SyncFailed(err) || !errors.Is(err, store.ErrUnreadable) && (errors.Is(err, syscall.EIO) || errors.Is(err, syscall.EROFS))
}

// failDisk takes a named disk out of use and stops its replicas. It does not block.
func (n *Node) failDisk(d *dataDisk, cause error) {
	if !d.failure.CompareAndSwap(nil, &cause) {
		return
	}
	d.dir.Log.Error("this disk has failed, and its copies are stopping. Repair or replace it, and restart the node", "err", cause)
	n.work.Go(func() {
		for _, s := range n.serversOn(d) {
			d.stop(s)
		}
		n.cluster.Changes.Signal()
	})
}

// stop stops a replica if the disk has failed. The replica is closed without a checkpoint.
func (d *dataDisk) stop(g group) {
	if err := d.failed(); err != nil {
		g.Raft().Fail(fmt.Errorf("%w: %w", errDiskUnusable, err))
	}
}

// contain returns an error from the data directory, where it must stop the node. An error from a
// named disk fails that disk instead, unless it can pass without a repair.
func (n *Node) contain(d *dataDisk, err error) error {
	switch {
	case err == nil, d.name == "", vfs.Exhausted(err):
		return err
	case capacity.IsFull(err):
		d.dir.Log.Warn("the disk is too full to move a copy aside; retrying", "err", err)
		_, err = d.space.DropBallast()
	}
	if err != nil {
		n.failDisk(d, err)
	}
	return nil
}

// emptyTrash empties the trash of all disks in the background.
func (n *Node) emptyTrash() error {
	for _, d := range n.workingDisks() {
		if err := n.contain(d, d.dir.EmptyTrash(n.ctx, n.work.Go)); err != nil {
			return err
		}
	}
	return nil
}

// diskStatus describes this node's disks.
func (n *Node) diskStatus() (all []api.DiskStatus) {
	for _, d := range n.disks {
		s := api.DiskStatus{Name: d.name, Path: d.dir.Path, Failed: d.failed() != nil}
		if !s.Failed {
			s.FreeBytes, s.TotalBytes, _ = d.space.Space() // zero stands for unknown
		}
		all = append(all, s)
	}
	return all
}

// failedDiskFaults reports the disks that have failed, and those that were removed from the
// configuration although replicas are assigned to them.
func (n *Node) failedDiskFaults(state *cluster.State) (all []api.Fault) {
	add := func(name, why string) {
		if !slices.ContainsFunc(all, func(f api.Fault) bool { return f.Setting == name }) {
			all = append(all, api.Fault{Kind: api.FaultDiskFailed, Node: n.id.Name, Setting: name, Detail: why})
		}
	}
	for _, d := range n.disks {
		if err := d.failed(); err != nil {
			add(d.name, err.Error())
		}
	}
	for i := range state.Volumes {
		if v := &state.Volumes[i]; slices.Contains(v.Members, n.id.Node) && n.diskNamed(n.diskName(v)) == nil {
			add(v.Spec.Disk, "it is not listed under `disks` in the node's configuration file")
		}
	}
	return all
}
