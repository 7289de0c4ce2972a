package replicas

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/node/disk"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/wal"
)

// place is the disks that have a replica's files.
type place struct {
	disk *disk.Disk
	fast *disk.Disk // nil if the replica has no fast part

	// uses has one element for each of the disks while files may be open.
	uses []disk.Use
	// unwatch ends the calls of onLoss.
	unwatch []func() bool
}

// acquire begins a use of one of the disks.
func (p *place) acquire(one *disk.Disk) error {
	use, err := one.Acquire()
	if err != nil {
		return err
	}
	p.uses = append(p.uses, use)
	return nil
}

// onLoss calls stop in another goroutine when one of the disks goes out of use, or if one has.
func (p *place) onLoss(stop func(error)) {
	for _, use := range p.uses {
		p.unwatch = append(p.unwatch, context.AfterFunc(use.Context, func() { stop(context.Cause(use.Context)) }))
	}
}

// isLost reports whether one of the disks has gone out of use since it was acquired.
func (p *place) isLost() bool {
	return slices.ContainsFunc(p.uses, func(use disk.Use) bool { return use.Context.Err() != nil })
}

// isMounted reports whether both disks are still in use. It waits for them.
func (p *place) isMounted() bool {
	return p.disk.Verify() == nil && (p.fast == nil || p.fast.Verify() == nil)
}

// release ends the uses of the disks.
func (p *place) release() {
	for _, unwatch := range p.unwatch {
		unwatch()
	}
	for _, use := range p.uses {
		use.Release()
	}
	p.unwatch = nil
	p.uses = nil
}

// await is disk.Disk.Await for both disks.
func (p *place) await() (done func()) {
	if p.fast == nil {
		return p.disk.Await()
	}

	diskDone := p.disk.Await()
	fastDone := p.fast.Await()
	return func() {
		diskDone()
		fastDone()
	}
}

// blame returns the disk that has caused an error.
func (p *place) blame(err error) *disk.Disk {
	if p.fast == nil {
		return p.disk
	}

	var path string
	if pathErr, ok := errors.AsType[*os.PathError](err); ok {
		path = pathErr.Path
	} else if linkErr, ok := errors.AsType[*os.LinkError](err); ok {
		path = linkErr.Old
	}

	if strings.HasPrefix(path, p.fast.Dir.Join(datadir.FastParts)) || errors.Is(err, wal.ErrFailed) {
		return p.fast
	}
	return p.disk
}

// isFatal reports whether the failure of a replica must stop the process.
func (m *Manager) isFatal(at place, err error) bool {
	// A partner of an earlier release continues alone only once this whole node is down.
	state := m.cfg.Cluster.State()
	diskFault := volumeserver.DiskFailed(err) || disk.IsUnusable(err)
	if diskFault && state.IsPair() && state.Version < clusterversion.LeavingVolumes {
		return true
	}

	// A failed sync leaves the whole disk in an unknown state, and the node cannot run without its
	// data directory.
	return at.blame(err).Name == disk.DataDir && volumeserver.SyncFailed(err)
}

// containFailure stops as much as the failure of a replica requires besides that replica: the node,
// a named disk, or nothing. It does not block.
func (m *Manager) containFailure(at place, err error) {
	if m.isFatal(at, err) {
		m.cfg.Fail(err)
		return
	}
	if blamed := at.blame(err); blamed.Name != disk.DataDir && disk.IsBreakage(err) {
		blamed.Fail(err)
	}
}
