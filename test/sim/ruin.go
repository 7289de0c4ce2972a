package sim

import (
	"fmt"
	"slices"
	"strings"

	"holdfast/internal/raft/core"
)

// In a ruin, most members simultaneously lose their disks or suffer log damage. Acknowledged data
// may then be on no disk, so no node may ever serve again, and each member that lost data must
// report it.

// ruinChance is the fraction of seeds that end in a ruin, among the seeds that draw their own
// faults.
const ruinChance = 0.08

// ruinBound is how long a ruined cluster is observed after the last fault.
const ruinBound = 10 * sec

// drawRuin chooses whether and when the run has a ruin. Such a run has no other data loss.
func (w *World) drawRuin() {
	rng := w.stream("ruin")
	drawn := rng.chance(ruinChance) && w.drawsFaults()
	wanted := drawn || w.cfg.Ruin || w.cfg.Mutation == BeginAnew
	if !wanted || slices.Contains(w.cfg.Off, faultRuin.String()) {
		return
	}

	w.ruinAfter = rng.between(0, int64(w.cfg.Duration)*9/10)
	for _, k := range []faultKind{faultRot, faultReplace, faultObjectRot, faultMetaRot} {
		w.faults.Weights[k] = 0
	}
}

// ruinedLogs is the fraction of affected members that keep their disks but have a damaged log.
const ruinedLogs = 0.3

// ruin cuts the power of all members and removes the disks of most.
func (w *World) ruin() {
	if !w.chaos {
		return
	}
	if w.wantedMembers != nil { // a membership change is in progress
		w.after(50*msec, w.ruin)
		return
	}

	rng := w.stream("ruined")
	// Anything from the smallest majority to all members is affected.
	gone := len(w.nodes)/2 + 1
	gone += rng.IntN(len(w.nodes) - gone + 1)

	w.ruined = map[*simNode]bool{}
	w.stats.Faults[faultRuin]++
	w.faults.Weights[faultMembers] = 0
	for _, node := range w.nodes {
		node.crash()
	}

	for _, i := range rng.Perm(len(w.nodes))[:gone] {
		node := w.nodes[i]
		w.note("ruin", node.id)

		logDamaged := false
		if rng.chance(ruinedLogs) && w.cfg.Mutation == NoMutation {
			logDamaged = node.damageLog(rng)
		}
		if !logDamaged {
			node.newDisk()
		}
		node.faulty = true // otherwise refusing to start would be a violation
		w.ruined[node] = true
	}

	for _, node := range w.nodes {
		w.after(node.rng.between(10*msec, 500*msec), node.start)
	}
}

// A segment starts with a page, followed by frames. The first frame has a header of at least this
// many bytes (package wal).
const (
	segmentPage = 4096
	frameHeader = 104
)

// damageLog flips a bit in the first frame of some sealed log segments, where the damage cannot go
// unnoticed. It reports whether there are any sealed segments.
func (n *simNode) damageLog(rng stream) bool {
	sealed := n.sealed()
	if len(sealed) < 2 {
		return false
	}

	sealed = sealed[:len(sealed)-1] // the last may be the active segment, with a preallocated segment after it
	order := rng.Perm(len(sealed))
	count := 1 + rng.IntN(len(sealed))
	for _, i := range order[:count] {
		offset := segmentPage + rng.Int64N(frameHeader)
		bit := uint(rng.IntN(8))
		if err := n.disk.FlipBit(sealed[i], offset, bit); err != nil {
			n.world.fail("damage a log: %v", err)
		}
		n.world.logf("%s is damaged", sealed[i])
	}
	n.world.stats.Faults[faultRot]++
	return true
}

// settleRuined heals everything that can be healed. It then checks that no node serves, that each
// member that lost data reports it, and that clients received no wrong replies.
func (w *World) settleRuined() {
	w.note("settle ruined")
	w.chaos = false
	w.working = false
	w.heal()
	w.runFor(ruinBound)
	if w.err != nil {
		return
	}

	for _, node := range w.nodes {
		if w.ruined[node] && !node.reportsLoss() {
			w.fail("node %d has lost its disk and takes part as if it had not", node.id)
			return
		}
	}
	w.oracle.judge()
}

// reportsLoss reports whether an administrator can see that the node has lost its disk, because its
// server does not start or its status says so.
func (n *simNode) reportsLoss() bool {
	if n.up == nil {
		return true // it refuses to start, and all other faults have ended
	}
	status := n.up.raftStatus()
	return status.Role == core.RoleBlank || status.Recovering
}

// checkNotServing checks that a ruined cluster does not serve.
func (w *World) checkNotServing() {
	server := w.leader()
	if server == nil || w.ruined == nil {
		return
	}

	var ids []string
	for _, node := range w.nodes {
		if w.ruined[node] {
			ids = append(ids, fmt.Sprint(node.id))
		}
	}
	w.fail("node %d may serve although nodes %s lost their disks", server.node.id, strings.Join(ids, ", "))
}
