package volumeserver

import (
	"math"

	"holdfast/internal/raft/transport"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/heal"
	"holdfast/internal/server/monitor"
	"holdfast/internal/server/peerreport"
)

// reporter tells the leader and Raft about this replica: its space, its newest digest, and whether
// it could lead.
type reporter struct {
	environment
	disk      *capacity.Disk
	replica   *Member
	healer    *heal.Healer
	space     *space
	monitor   *monitor.Monitor
	damage    *damage
	transport *transport.Transport // nil for a volume that never has another member
	digests   *digests
	spaceWait *spaceWait
}

// fitnessChanged is called when this node has become more or less able to lead.
func (rp *reporter) fitnessChanged() {
	rp.replica.SetLowPriority(rp.lowPriority())
	rp.send()
}

// send reports this replica's free space and newest digest to the leader.
func (rp *reporter) send() {
	r := rp.digests.newest()
	rp.fitness(&r)
	r.Space = *rp.space.own.Load()
	if rp.space.checkpointHangs() {
		r.LogEnd = math.MaxInt64 // one follower must not stop the volume
	}
	r.NoSpace = rp.spaceWait.any() || rp.disk.Shortages.WaitReason(rp.number, r.Total) != ""
	rp.replica.SetReport(r.Encode())
}

// fitness fills in the report fields that show whether this node could lead.
func (rp *reporter) fitness(r *peerreport.Report) {
	r.Damaged, r.Obstacles, r.View = rp.damage.marked(), uint64(rp.monitor.Obstacles()), rp.monitor.EncodedView()
	data := rp.healer.Status()
	r.Missing = data.Missing
	r.Fetched = data.Fetched
	r.Rate = data.Rate
	if v := rp.host.State().VolumeByID(rp.number); v != nil && rp.transport != nil {
		r.Reaches = 1
		for _, m := range v.Members {
			if m != rp.node.Number && rp.transport.Reached(m) {
				r.Reaches++
			}
		}
	}
}

// lowPriority reports whether this node should have low election priority in the volume's group.
func (rp *reporter) lowPriority() bool {
	return isDraining(rp.host, rp.node) || rp.damage.marked() || rp.monitor.Hindered()
}

// isDraining reports whether a node should avoid leadership because it is in standby or leaving.
func isDraining(h Host, node Node) bool {
	self := h.State().Node(node.Number)
	return self != nil && (self.Standby || self.Leaving)
}
