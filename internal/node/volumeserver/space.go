package volumeserver

import (
	"math"
	"net/netip"

	"holdfast/internal/node/capacity"
	"holdfast/internal/node/peerreport"
	"holdfast/internal/raft/replica"
	"holdfast/internal/volume"
)

// spaceStep is by which part of the total the figures must have changed before they are logged
// again: they are for display and for limits that need no more.
const spaceStep = 100

// watchSpace reports this replica's space and, on the leader, notes whether growth must be refused.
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

// belowReserve names the nodes that keep the volume from growing, and those of them whose disks
// have too few inodes.
func (s *Server) belowReserve(peers []replica.PeerStatus) (low, few []string) {
	have, err := s.disk.Usage()
	if err != nil {
		have.Free = math.MaxUint64 // it is not known, as sendReport says
	}
	for _, short := range capacity.ShortOfRoom(s.node.Number, have, uint64(s.spec.Load().Reserve), peers) {
		name := s.nodeName(short.Node)
		low = append(low, name)
		if short.Inodes {
			few = append(few, name)
		}
	}
	return low, few
}

// least returns the room of the poorest copy, this one and those of the peers that answer, and
// whose it is. The inodes may be another one's.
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

// publishSpace tells clients that ask for free space of the poorest copy, as growth stops there,
// and logs its figures, so that apply can answer with some that are the same everywhere.
func (s *Server) publishSpace() {
	have, _, err := s.least(s.replica.Status().Peers)
	if err != nil {
		return // sendReport has said so
	}
	s.volume.NoteRoom(volume.Room{
		Free: have.Free, Total: have.Total, Reserve: uint64(s.spec.Load().Reserve),
		Inodes: have.Inodes.Free - min(have.Inodes.Free, have.Inodes.Reserved()), FewInodes: have.Inodes.Total > 0,
	})
	var was volume.FSStat
	s.volume.View(func(tx *volume.Tx) { was = tx.ReplicatedSpace() })
	if was.TotalBytes == have.Total && difference(was.FreeBytes, have.Free) <= have.Total/spaceStep {
		return
	}
	// If this fails the node no longer leads, and the next leader publishes its own.
	_ = s.gate.Command(volume.EntrySpace, netip.AddrPort{}, volume.SpacePayload(have.Total, have.Free))
}

func difference(a, b uint64) uint64 { return max(a, b) - min(a, b) }
