package volumeserver

import (
	"math"

	"holdfast/internal/base/resources"
	"holdfast/internal/raft/replica"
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
	cpuShare  func() resources.CPUShare // may be nil
}

// fitnessChanged is called when this node has become more or less able to lead.
func (rp *reporter) fitnessChanged() {
	rp.replica.SetLowPriority(rp.lowPriority())
	rp.send()
}

// send reports this replica's free space and newest digest to the leader.
func (rp *reporter) send() {
	report := rp.digests.newest()
	rp.fillFitness(&report)
	report.Space = *rp.space.own.Load()
	if rp.space.checkpointHangs() {
		// One follower must not stop the volume, so it sets no limit on the log.
		report.LogEnd = math.MaxInt64
	}
	if writer := rp.space.dataWriter; writer.backlog.Lags() && writer.setsPace() {
		// The log on the fast part would otherwise run ahead of the large disk until it is full.
		report.LogEnd = min(report.LogEnd, rp.space.volume.Footprint().Logged+replica.DefaultCheckpointBytes)
	}

	diskBytes := report.Total + report.Fast.Total
	report.NoSpace = rp.spaceWait.any() || rp.disk.Shortages.WaitReason(rp.number, diskBytes) != ""

	rp.replica.SetReport(report.Encode())
}

// fillFitness fills in the report fields that show whether this node could lead.
func (rp *reporter) fillFitness(report *peerreport.Report) {
	report.Damaged = rp.damage.marked()
	report.Count = rp.host.State().Count
	report.Obstacles = uint64(rp.monitor.Obstacles())
	report.View = rp.monitor.EncodedView()

	cpu := rp.cpu()
	report.CPULimit = uint64(1000 * cpu.Limit)
	report.CPUAvailable = uint64(1000 * cpu.Available)

	healing := rp.healer.Status()
	report.Missing = healing.Missing
	report.Fetched = healing.Fetched
	report.Rate = healing.Rate

	if vol := rp.host.State().VolumeByID(rp.number); vol != nil && rp.transport != nil {
		report.Reaches = 1 // this node
		for _, node := range vol.Members {
			if node != rp.node.Number && rp.transport.Reached(node) {
				report.Reaches++
			}
		}
	}
}

// cpu returns the node's share of the CPUs.
func (rp *reporter) cpu() resources.CPUShare {
	if rp.cpuShare == nil {
		return resources.CPUShare{}
	}
	return rp.cpuShare()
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
