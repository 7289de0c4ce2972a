package volumeserver

import (
	"math"
	"net/netip"
	"sync/atomic"

	"holdfast/internal/node/capacity"
	"holdfast/internal/node/peerreport"
	"holdfast/internal/raft/replica"
	"holdfast/internal/volume"
)

// spaceStep sets the threshold for replicating a new free-space value: it must have changed by more
// than 1/spaceStep of the total. The value is used only for display and for limits that need no
// more precision.
const spaceStep = 100

// space keeps the volume from growing beyond the space of its fullest replica.
type space struct {
	*instance
	reporter *reporter
	full     atomic.Bool // a replica is below its reserve

	// applied is the applied index at the last watch. swept holds the log's first index and the
	// applied index when it last looked for packs to sweep.
	applied uint64
	swept   struct{ first, applied uint64 }
}

// freePacks requests a checkpoint if that would free dead parts of packs. A busy volume with enough
// space leaves those of removed files to its next regular checkpoint.
func (sp *space) freePacks() {
	first, applied := sp.wal.Stats().FirstIndex, sp.volume.Applied()
	busy := applied != sp.applied
	sp.applied = applied
	if first == sp.swept.first {
		if applied == sp.swept.applied {
			return
		}
		if low, _ := sp.belowReserve(nil); busy && len(low) == 0 {
			return
		}
	}
	if sp.swept.first, sp.swept.applied = first, applied; sp.volume.Unswept() {
		sp.replica.RequestCheckpoint()
	}
}

// watch reports this replica's space and, on the leader, records whether growth must be
// refused.
func (sp *space) watch() {
	sp.reporter.send()
	sp.disk.LimitLog(copyLog{sp.instance}, sp.host.Logs(), int64(sp.spec.Load().Reserve))
	sp.freePacks()
	if !sp.replica.Serving() {
		return
	}
	low, _ := sp.belowReserve(sp.replica.Status().Peers)
	if full := len(low) > 0; sp.full.Swap(full) != full {
		sp.log.Warn("free space crossed the reserve", "growth_refused", full, "nodes", low)
	}
}

// belowReserve lists the nodes that keep the volume from growing, and the subset that is short of
// inodes.
func (sp *space) belowReserve(peers []replica.PeerStatus) (low, few []string) {
	have, err := sp.disk.Usage()
	if err != nil {
		have.Free = math.MaxUint64 // unknown; reporter.send logs the error
	}
	for _, short := range capacity.ShortOfSpace(sp.node.Number, have, uint64(sp.spec.Load().Reserve), peers) {
		name := sp.nodeName(short.Node)
		low = append(low, name)
		if short.Inodes {
			few = append(few, name)
		}
	}
	return low, few
}

// least returns the disk usage and node name of the replica with the least free space, considering
// this replica and the responding peers. The inode counts may come from a different replica.
func (sp *space) least(peers []replica.PeerStatus) (least capacity.Usage, node string, err error) {
	if least, err = sp.disk.Usage(); err != nil {
		return least, "", err
	}
	node = sp.node.Name
	for _, p := range peers {
		r, ok := peerreport.Decode(p.Report)
		if !ok || !p.Active {
			continue
		}
		if r.Free < least.Free {
			least.Free, node = r.Free, sp.nodeName(p.ID.Node())
		}
		least.Total = min(least.Total, r.Total)
		if r.AllFiles > 0 && (least.Inodes.Total == 0 || r.Files < least.Inodes.Free) {
			least.Inodes = capacity.Inodes{Free: r.Files, Total: r.AllFiles}
		}
	}
	return least, node, nil
}

// publish reports the fullest replica's free space to clients, because growth stops there. It
// also replicates those values, so that apply gives the same answer on every replica.
func (sp *space) publish() {
	have, _, err := sp.least(sp.replica.Status().Peers)
	if err != nil {
		return // reporter.send has logged the error
	}
	sp.volume.SetCapacity(volume.Capacity{
		Free: have.Free, Total: have.Total, Reserve: uint64(sp.spec.Load().Reserve),
		Inodes: have.Inodes.Free - min(have.Inodes.Free, have.Inodes.Reserved()), FewInodes: have.Inodes.Total > 0,
	})
	ceiling, err := sp.ceiling()
	if err != nil {
		return
	}
	var total, free, was uint64
	sp.volume.View(func(tx *volume.Tx) { total, free, was = tx.ReplicatedSpace() })
	step := have.Total / spaceStep
	// ALLOCATE may use the whole ceiling, so it must not be too high by more than part of the
	// reserve.
	if total == have.Total && difference(free, have.Free) <= step && ceiling <= was+step && was <= ceiling+min(step, sp.margin()/2) {
		return
	}
	// If this fails, the node no longer leads, and the next leader publishes its own values.
	_ = sp.gate.Command(volume.EntrySpace, netip.AddrPort{}, volume.SpacePayload(have.Total, have.Free, ceiling))
}

// margin returns the free space that ALLOCATE must leave on every disk.
func (sp *space) margin() uint64 { return max(uint64(sp.spec.Load().Reserve), 2*capacity.KeptFree) }

// ceiling returns the largest usage of the volume for which all replicas have space. A replica that
// has stopped responding counts with its last report.
func (sp *space) ceiling() (uint64, error) {
	held := sp.held()
	free, _, err := sp.disk.Space()
	least := held + free
	for _, p := range sp.replica.Status().Peers {
		if r, ok := peerreport.Decode(p.Report); ok && !p.Witness && !p.NeedsSnapshot && !r.NoSpace && r.Held > 0 {
			least = min(least, r.Held+r.Free)
		}
	}
	return least - min(least, sp.margin()), err
}

func difference(a, b uint64) uint64 { return max(a, b) - min(a, b) }
