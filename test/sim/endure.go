package sim

import (
	"slices"
	"time"
)

// In the endurance phase, once the cluster is healthy again, one node is stopped and the others
// must continue within a bounded time. The node then returns, and the next node is stopped as soon
// as the cluster can tolerate the loss of any node.

// endureBound is how soon the other nodes must continue. It covers an election or the decision that
// a replica is out of sync, plus the time for clients to find the leader.
const endureBound = 5 * sec

// endure stops one node after another while clients work. It is skipped if replicas may be corrupt,
// because a comparison waits for writing clients, or if a log has damage that has not been read
// yet.
func (w *World) endure() {
	noProcesses := w.cfg.Processes != nil && len(w.cfg.Processes) == 0
	if w.oracle.reference != nil || w.cfg.Operations > 0 || noProcesses {
		return
	}

	for range w.cfg.Endure {
		if slices.ContainsFunc(w.nodes, func(node *simNode) bool { return node.damaged }) {
			return
		}

		rng := w.stream("endure", uint64(w.stats.Endured))
		longestPause := pick(rng, 1, 20*msec, sec) // 1 ns means no pause
		until := w.now + rng.Int64N(longestPause)
		if !w.runUntil(settleBound, func() bool { return w.now >= until && w.toleratesLoss() }) {
			w.fail("the nodes did not come together within %v: %s", time.Duration(settleBound), w.describe())
			return
		}
		if len(w.nodes) < 3 {
			return // the membership has changed in the meantime
		}

		node := pick(rng, w.nodes...)
		if server := w.leader(); server != nil && rng.chance(0.5) {
			node = server.node
		}

		w.stats.Endured++
		w.note("endure", node.id)
		if rng.chance(0.5) {
			node.crash()
		} else {
			node.stop()
		}

		// The others have continued once they acknowledge several entries that no node had applied
		// yet.
		highestAtStop := w.oracle.highest
		if !w.runUntil(endureBound+w.slack, func() bool { return w.oracle.acked > highestAtStop+3 }) {
			w.fail("no call was executed within %v without node %d: %s",
				time.Duration(endureBound+w.slack), node.id, w.describe())
			return
		}
		node.start()
	}
}

// toleratesLoss reports whether the cluster can tolerate the loss of any one node.
func (w *World) toleratesLoss() bool {
	if w.steadyLeader() == nil {
		return false
	}

	for _, node := range w.nodes {
		if !node.running() || node.bad() || !node.hasAll() {
			return false
		}
	}
	return true
}
