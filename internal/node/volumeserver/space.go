package volumeserver

import (
	"math"
	"net/netip"

	"holdfast/internal/node/capacity"
	"holdfast/internal/node/peerreport"
	"holdfast/internal/raft/replica"
	"holdfast/internal/volume"
)

// spaceStep sets how much the free space must change, as 1/spaceStep of the total, before it is
// replicated again. The values are used only for display and for limits that need no more
// precision.
const spaceStep = 100

// watchSpace reports this replica's space and, on the leader, records whether growth must be
// refused.
func (s *Server) watchSpace() {
	s.sendReport()
	s.disk.LimitLog(copyLog{s}, s.host.Logs(), int64(s.spec.Load().Reserve))
	if !s.replica.Serving() {
		return
	}
	low, _ := s.belowReserve(s.replica.Status().Peers)
	if full := len(low) > 0; s.full.Swap(full) != full {
		s.log.Warn("free space crossed the reserve", "growth_refused", full, "nodes", low)
	}
}

// belowReserve lists the nodes that keep the volume from growing, and the subset that is short of
// inodes.
func (s *Server) belowReserve(peers []replica.PeerStatus) (low, few []string) {
	have, err := s.disk.Usage()
	if err != nil {
		have.Free = math.MaxUint64 // unknown; sendReport logs the error
	}
	for _, short := range capacity.ShortOfSpace(s.node.Number, have, uint64(s.spec.Load().Reserve), peers) {
		name := s.nodeName(short.Node)
		low = append(low, name)
		if short.Inodes {
			few = append(few, name)
		}
	}
	return low, few
}

// least returns the usage and node of the replica with the least space, among this replica and the
// responding peers. The inode counts may come from a different replica.
func (s *Server) least(peers []replica.PeerStatus) (least capacity.Usage, node string, err error) {
	if least, err = s.disk.Usage(); err != nil {
		return least, "", err
	}
	node = s.node.Name
	for _, p := range peers {
		r, ok := peerreport.Decode(p.Report)
		if !ok || !p.Active {
			continue
		}
		if r.Free < least.Free {
			least.Free, node = r.Free, s.nodeName(p.ID.Node())
		}
		least.Total = min(least.Total, r.Total)
		if r.AllFiles > 0 && (least.Inodes.Total == 0 || r.Files < least.Inodes.Free) {
			least.Inodes = capacity.Inodes{Free: r.Files, Total: r.AllFiles}
		}
	}
	return least, node, nil
}

// publishSpace reports the fullest replica's free space to clients, because growth stops there. It
// also replicates those values, so that apply gives the same answer on every replica.
func (s *Server) publishSpace() {
	have, _, err := s.least(s.replica.Status().Peers)
	if err != nil {
		return // sendReport has logged the error
	}
	s.volume.SetCapacity(volume.Capacity{
		Free: have.Free, Total: have.Total, Reserve: uint64(s.spec.Load().Reserve),
		Inodes: have.Inodes.Free - min(have.Inodes.Free, have.Inodes.Reserved()), FewInodes: have.Inodes.Total > 0,
	})
	var was volume.FSStat
	s.volume.View(func(tx *volume.Tx) { was = tx.ReplicatedSpace() })
	if was.TotalBytes == have.Total && difference(was.FreeBytes, have.Free) <= have.Total/spaceStep {
		return
	}
	// If this fails, the node no longer leads, and the next leader publishes its own values.
	_ = s.gate.Command(volume.EntrySpace, netip.AddrPort{}, volume.SpacePayload(have.Total, have.Free))
}

func difference(a, b uint64) uint64 { return max(a, b) - min(a, b) }
