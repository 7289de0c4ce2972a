package capacity

import (
	"cmp"

	"holdfast/internal/nfs/gateway"
	"holdfast/internal/raft/core"
	"holdfast/internal/server/peerreport"
	"holdfast/internal/volume"
)

// NodeSpace is the report of one node's replica.
type NodeSpace struct {
	Node uint64
	peerreport.Space
}

// Inodes returns the inode counts of the node's disk.
func (s *NodeSpace) Inodes() Inodes { return Inodes{s.Files, s.AllFiles} }

// Verdict is what all replicas of a volume together have room for.
type Verdict struct {
	gateway.Budget
	// Least is the replica with the least space above its reserve, and Inodes describes the disk
	// with the fewest free inodes.
	Least  NodeSpace
	Inodes Inodes
	// Short lists the replicas that keep the volume from growing.
	Short []NodeSpace
}

// Available returns the bytes by which the volume can grow.
func (v *Verdict) Available() uint64 {
	if v.Full {
		return 0
	}
	return v.Least.Free - min(v.Least.Free, v.Least.Reserve)
}

// pacedLag is how far the log may be beyond a replica's limit while the leader still waits for it.
// One that is further behind is catching up after an absence.
const pacedLag = 16 << 20

// Decide combines the leader's own report with those of the voters that respond. now is the
// leader's state.
//
// Any of them can stop growth. Overwriting goes on if a majority can take it. An exhausted replica
// may then fall behind, from when it holds up nothing, and it catches up once it has space.
func Decide(own NodeSpace, now volume.Footprint, st *core.Status) Verdict {
	v := Verdict{Least: own}
	v.add(own, now, true)
	voters, responding, exhausted := 1, 1, 0
	if own.Exhausted {
		exhausted++
	}
	var fallen []NodeSpace
	for _, p := range st.Peers {
		if p.Learner {
			continue
		}
		voters++
		if !p.Active {
			continue
		}
		r, _ := peerreport.Decode(p.Report)
		responding++
		if r.Exhausted {
			exhausted++
		}
		switch s := (NodeSpace{p.ID.Node(), r.Space}); {
		case r.Total == 0: // a witness, or no report yet
		case r.Exhausted && (!p.InSync || p.DiskHangs):
			fallen = append(fallen, s)
		case p.NeedsSnapshot, max(p.Match, p.Applied)+1 < st.First: // it gets a snapshot only if that fits
		default:
			v.add(s, now, !p.DiskHangs && s.LogEnd+pacedLag > now.Logged)
		}
	}
	if exhausted > 0 && 2*(responding-exhausted) <= voters {
		for _, s := range fallen {
			v.add(s, now, false)
		}
		v.Full, v.Exhausted, v.LogEnd = true, true, cmp.Or(v.LogEnd, own.LogEnd)
	}
	return v
}

// add lowers the verdict to what a replica has room for. paced includes the limits for which
// clients have to wait.
func (v *Verdict) add(s NodeSpace, now volume.Footprint, paced bool) {
	if s.Below || (s.Ceiling != 0 && s.Ceiling <= now.Used) {
		v.Full = true
		v.Short = append(v.Short, s)
	}
	if s.Free+v.Least.Reserve < v.Least.Free+s.Reserve {
		v.Least = s
	}
	if s.AllFiles > 0 && (v.Inodes.Total == 0 || s.Files < v.Inodes.Free) {
		v.Inodes = s.Inodes()
	}
	lower := func(limit, to uint64) uint64 { return min(cmp.Or(limit, to), to) }
	v.Ceiling, v.Brim = lower(v.Ceiling, s.Ceiling), lower(v.Brim, s.Brim)
	if paced && !s.Exhausted {
		v.LogEnd, v.Share = lower(v.LogEnd, s.LogEnd), lower(v.Share, s.Share)
	}
}
