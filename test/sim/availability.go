package sim

import (
	"time"

	"holdfast/internal/nfs/serving"
	"holdfast/internal/raft/durable"
)

// timeout is how long an outage may last while some node could serve.
const timeout = 3 * sec

// serviceInterval is how often the simulation checks whether a node is serving or could serve.
const serviceInterval = 10 * msec

// watch tracks whether clients are being served.
type watch struct {
	served int64 // last time at which a node was serving
	// linked records the time since which each pair of nodes has been connected.
	linked map[[2]*node]int64
	// stable is the time since which the membership has been unchanged.
	stable int64
}

// watchService periodically checks for an outage during which some node could have served
// throughout.
func (w *World) watchService() {
	w.service = watch{served: w.now, linked: map[[2]*node]int64{}, stable: w.now}
	for _, n := range w.all {
		n.fineSince = w.now
	}
	var look func()
	look = func() {
		if !w.chaos {
			return // the later phases have their own bounds
		}
		w.lookAtService()
		w.after(serviceInterval, look)
	}
	look()
}

func (w *World) lookAtService() {
	s := &w.service
	if l := w.leader(); (l != nil && l.n.responsive() && l.phase() == serving.Serving) || w.ruined != nil {
		s.served = w.now
	}
	if w.want != nil {
		s.stable = w.now
	}
	for i, a := range w.nodes {
		if !a.fine() {
			a.fineSince = w.now
		}
		for _, b := range w.nodes[:i] {
			if w.net.blocked(station(a.id), station(b.id)) || w.net.blocked(station(b.id), station(a.id)) {
				s.linked[[2]*node{a, b}] = w.now
			}
		}
	}
	if since := w.now - timeout; s.served < since && s.stable < since {
		if able := w.couldServe(since); able != nil {
			w.fail("no node has served for %v, although nodes %v were able to: %s", time.Duration(w.now-s.served), able, w.describe())
		}
	}
}

// responsive reports whether a node is currently processing requests. That includes a node whose
// disk has corruption that has not been read yet.
func (n *node) responsive() bool {
	return n.up != nil && n.up.failed == nil && n.pausedUntil <= n.w.now && !n.hangs()
}

// fine reports whether a node is currently able to participate.
func (n *node) fine() bool {
	return n.responsive() && !n.bad() && !n.marked && n.hasAll() && (n.shared == nil || !n.shared.tooSmall())
}

// couldServe returns a majority of nodes that have been fine and connected since the given time and
// that include a node with all the data, or nil if there is none. If a disk is very slow, the
// timeout is doubled, because an election takes several writes.
func (w *World) couldServe(since int64) []uint64 {
	for set := range 1 << len(w.nodes) {
		var able []uint64
		newest, data := [2]uint64{}, [2]uint64{}
		whole := true
		for i, n := range w.nodes {
			if set>>i&1 == 0 {
				continue
			}
			whole = whole && n.fineSince < since && (n.crawlUntil < since || w.service.served < since-timeout)
			for j, o := range w.nodes[:i] {
				whole = whole && (set>>j&1 == 0 || w.service.linked[[2]*node{n, o}] < since)
			}
			if !whole {
				break
			}
			last := n.lastEntry()
			newest = later(newest, last)
			if !durable.IsWitness(n.id) {
				data = later(data, last)
			}
			able = append(able, n.id)
		}
		if whole && 2*len(able) > len(w.nodes) && data == newest {
			return able
		}
	}
	return nil
}

// lastEntry returns the term and index of the last entry in the node's log.
func (n *node) lastEntry() [2]uint64 {
	log := n.up.log
	last := log.LastIndex()
	term, err := log.Term(last)
	if err != nil {
		return [2]uint64{}
	}
	return [2]uint64{term, last}
}

// later returns the more up-to-date of two log positions.
func later(a, b [2]uint64) [2]uint64 {
	if b[0] > a[0] || (b[0] == a[0] && b[1] > a[1]) {
		return b
	}
	return a
}
