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
	if w.oracle.reference != nil || w.cfg.Operations > 0 || (w.cfg.Processes != nil && len(w.cfg.Processes) == 0) {
		return
	}
	for range w.cfg.Endure {
		if slices.ContainsFunc(w.nodes, func(n *node) bool { return n.damaged }) {
			return
		}
		rng := w.stream("endure", uint64(w.stats.Endured))
		until := w.now + rng.Int64N([]int64{1, 20 * msec, sec}[rng.IntN(3)])
		if !w.runUntil(settleBound, func() bool { return w.now >= until && w.toleratesLoss() }) {
			w.fail("the nodes did not come together within %v: %s", time.Duration(settleBound), w.describe())
			return
		}
		if len(w.nodes) < 3 {
			return // the membership has changed in the meantime
		}
		n := w.nodes[rng.IntN(len(w.nodes))]
		if l := w.leader(); l != nil && rng.chance(0.5) {
			n = l.n
		}
		w.stats.Endured++
		w.note("endure", n.id)
		if rng.chance(0.5) {
			n.crash()
		} else {
			n.stop()
		}
		gone := w.oracle.highest
		if !w.runUntil(endureBound, func() bool { return w.oracle.acked > gone+3 }) {
			w.fail("no call was executed within %v without node %d: %s", time.Duration(endureBound), n.id, w.describe())
			return
		}
		n.start()
	}
}

// toleratesLoss reports whether the cluster can tolerate the loss of any one node.
func (w *World) toleratesLoss() bool {
	l := w.leader()
	if l == nil || w.want != nil || (w.cfg.Kind == Witnessed && !l.manual.Core.Status(l.n.clock()).InSync) {
		return false
	}
	for _, n := range w.nodes {
		if n.up == nil || n.up.failed != nil || n.bad() || !n.hasAll() {
			return false
		}
	}
	return true
}
