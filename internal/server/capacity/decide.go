package capacity

import (
	"cmp"

	"holdfast/internal/nfs/gateway"
	"holdfast/internal/raft/core"
	"holdfast/internal/server/peerreport"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
)

// NodeSpace is the report of one node's replica.
type NodeSpace struct {
	Node uint64
	peerreport.Space
}

// Inodes returns the inode counts of the node's disk.
func (s *NodeSpace) Inodes() Inodes { return Inodes{Free: s.Files, Total: s.AllFiles} }

// FastInodes returns the inode counts of the node's fast part.
func (s *NodeSpace) FastInodes() Inodes { return Inodes{Free: s.Fast.Files, Total: s.Fast.AllFiles} }

// LacksOnlyInodes reports whether the node's disk has its reserve of bytes, but not of inodes.
func (s *NodeSpace) LacksOnlyInodes() bool { return lacksOnlyInodes(s.Free, s.Reserve, s.Inodes()) }

// FastLacksOnlyInodes is like LacksOnlyInodes for the node's fast part.
func (s *NodeSpace) FastLacksOnlyInodes() bool {
	return lacksOnlyInodes(s.Fast.Free, s.Fast.Reserve, s.FastInodes())
}

// ZFS and XFS derive their free inodes from their free bytes. A lack of both therefore counts as a
// lack of bytes, which a file system with more inodes would not remedy.
func lacksOnlyInodes(freeBytes, reserveBytes uint64, inodes Inodes) bool {
	return freeBytes >= reserveBytes && !inodes.Enough(inodes.Reserved())
}

// Verdict is what all replicas of a volume together have room for.
type Verdict struct {
	gateway.Budget
	// Least is the replica with the least space above its reserve, and Inodes describes the disk
	// with the fewest free inodes.
	Least  NodeSpace
	Inodes Inodes
	// Short lists the replicas that keep the volume from growing.
	Short []NodeSpace
	// LeastFast and ShortFast are the same for the fast parts, which the fields above leave out.
	// LeastFast is zero if no replica has one.
	LeastFast NodeSpace
	ShortFast []NodeSpace

	replicas     []NodeSpace // all that set limits
	complete     bool        // every responding replica with data has reported
	hasNeighbors bool        // other volumes use one of the disks
}

// Available returns the bytes by which the volume can grow.
func (v *Verdict) Available() uint64 {
	if v.Full {
		return 0
	}
	return v.Least.Free - min(v.Least.Free, v.Least.Reserve)
}

// FreeFiles returns about how many more files the disks have room for, if anything but the bytes of
// their data limits that.
func (v *Verdict) FreeFiles() (files uint64, limited bool) {
	files = v.Inodes.Free - min(v.Inodes.Free, v.Inodes.Reserved())
	limited = v.Inodes.Total > 0

	fast := &v.LeastFast.Fast
	if fast.Total == 0 {
		return files, limited
	}
	records := (fast.Free - min(fast.Free, fast.Reserve)) / (schema.InodeCost + schema.NameCost)
	if limited {
		return min(files, records), true
	}
	return records, true
}

// pacedLag is how far the log may be beyond a replica's LogEnd while the leader still waits for
// that replica. A replica that is further behind is catching up after an absence.
const pacedLag = 16 << 20

// Decide combines the leader's own report with those of the voters that respond. footprint is the
// leader's current state.
//
// One replica without room is enough to stop the volume's growth. Overwriting goes on while a
// majority of the voters has room for it. A replica whose disk is exhausted may then fall behind.
// Its limits are ignored from then on, and it catches up once it has space.
func Decide(own NodeSpace, footprint volume.Footprint, status *core.Status) Verdict {
	verdict := Verdict{Least: own, complete: own.Total > 0}
	verdict.add(own, footprint, true /* paced */)

	// The counts include the leader.
	voters := 1
	responding := 1
	exhausted := 0
	if own.Exhausted {
		exhausted++
	}

	var fallenBehind []NodeSpace
	for _, peer := range status.Peers {
		if peer.Learner {
			continue
		}
		voters++
		if !peer.Active {
			continue
		}

		report, _ := peerreport.Decode(peer.Report)
		responding++
		if report.Exhausted {
			exhausted++
		}
		if report.Total == 0 {
			verdict.complete = verdict.complete && peer.Witness
			continue // a witness, or no report yet
		}

		replica := NodeSpace{Node: peer.ID.Node(), Space: report.Space}
		keepsUp := peer.InSync && !peer.DiskHangs
		if report.Exhausted && !keepsUp {
			fallenBehind = append(fallenBehind, replica)
			continue
		}

		// A replica that needs a Raft snapshot sets no limit, because it accepts the snapshot only
		// if there is room for it.
		nextIndex := max(peer.Match, peer.Applied) + 1
		needsSnapshot := peer.NeedsSnapshot || nextIndex < status.First
		if needsSnapshot {
			continue
		}

		catchingUp := replica.LogEnd+pacedLag <= footprint.Logged
		paced := !peer.DiskHangs && !catchingUp
		verdict.add(replica, footprint, paced)
	}

	majorityHasRoom := 2*(responding-exhausted) > voters
	if exhausted > 0 && !majorityHasRoom {
		// No majority can go on without the exhausted replicas, so their limits count after all.
		for _, replica := range fallenBehind {
			verdict.add(replica, footprint, false /* paced */)
		}
		verdict.Full = true
		verdict.Exhausted = true

		// add takes no LogEnd from an exhausted replica, so there may be none yet.
		verdict.LogEnd = cmp.Or(verdict.LogEnd, own.LogEnd)
	}

	// Overwriting shared blocks can take a volume beyond its size, and many times so if a user
	// makes clones for the purpose. It leaves half of the space beyond its size to its neighbors.
	if size := footprint.Limit; verdict.hasNeighbors && size > 0 && size < verdict.Brim {
		verdict.OverwriteEnd = size + (verdict.Brim-size)/2
	}
	return verdict
}

// add lowers the verdict to what a replica has room for. footprint is the leader's current state.
// If paced is set, the replica also lowers LogEnd, Share and RemovalEnd, the limits that make
// clients wait for the replica instead of failing their requests.
func (v *Verdict) add(replica NodeSpace, footprint volume.Footprint, paced bool) {
	v.replicas = append(v.replicas, replica)
	atCeiling := replica.Ceiling != 0 && replica.Ceiling <= footprint.Used
	if replica.Below || atCeiling {
		v.Full = true
		v.Short = append(v.Short, replica)
	}

	// This compares Free-Reserve of the two without subtracting, which could underflow.
	if replica.Free+v.Least.Reserve < v.Least.Free+replica.Reserve {
		v.Least = replica
	}

	// A disk that allocates inodes on demand reports none, and sets no limit.
	fewestInodes := v.Inodes.Total == 0 || replica.Files < v.Inodes.Free
	if replica.AllFiles > 0 && fewestInodes {
		v.Inodes = replica.Inodes()
	}

	v.Ceiling = lowerLimit(v.Ceiling, replica.Ceiling)
	v.Brim = lowerLimit(v.Brim, replica.Brim)
	v.hasNeighbors = v.hasNeighbors || replica.HasNeighbors
	if paced && replica.RemovalEnd != 0 { // earlier releases report none
		v.RemovalEnd = lowerLimit(v.RemovalEnd, replica.RemovalEnd)
	}
	if paced && !replica.Exhausted {
		v.LogEnd = lowerLimit(v.LogEnd, replica.LogEnd)
		v.Share = lowerLimit(v.Share, replica.Share)
	}

	if replica.Fast.Total > 0 {
		v.addFast(replica, footprint)
	}
}

// addFast is like add for the replica's fast part.
func (v *Verdict) addFast(replica NodeSpace, footprint volume.Footprint) {
	fast := &replica.Fast
	if fast.Below || fast.Ceiling <= footprint.Admitted {
		v.Full = true
		v.ShortFast = append(v.ShortFast, replica)
	}

	least := &v.LeastFast.Fast
	if least.Total == 0 || fast.Free+least.Reserve < least.Free+fast.Reserve {
		v.LeastFast = replica
	}

	v.Metadata.Ceiling = lowerLimit(v.Metadata.Ceiling, fast.Ceiling)
	v.Metadata.Brim = lowerLimit(v.Metadata.Brim, fast.Brim)
}

// lowerLimit returns the lower of two limits. A current limit of 0 has not been set yet.
func lowerLimit(current, next uint64) uint64 {
	if current == 0 {
		return next
	}
	return min(current, next)
}
