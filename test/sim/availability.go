package sim

import (
	"time"

	"holdfast/internal/nfs/serving"
	"holdfast/internal/raft/replica"
)

// patience is how long nobody may serve although somebody could.
const patience = 3 * sec

// serviceInterval is how often it is looked whether somebody serves, and could.
const serviceInterval = 10 * msec

// watch follows whether clients are served.
type watch struct {
	served int64 // when somebody served last
	// linked is since when two nodes reach each other.
	linked map[[2]*node]int64
	// stable is since when the membership does not change.
	stable int64
}

// watchService asks again and again whether some node could have served all the while, and nobody
// did.
func (w *World) watchService() {
	w.service = watch{served: w.now, linked: map[[2]*node]int64{}, stable: w.now}
	for _, n := range w.all {
		n.fineSince = w.now
	}
	var look func()
	look = func() {
		if !w.chaos {
			return // what follows has bounds of its own
		}
		w.lookAtService()
		w.after(serviceInterval, look)
	}
	look()
}

func (w *World) lookAtService() {
	s := &w.service
	if l := w.leader(); l != nil && l.n.moves() && l.phase() == serving.Serving || w.ruined != nil {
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
	if since := w.now - patience; s.served < since && s.stable < since {
		if able := w.couldServe(since); able != nil {
			w.fail("nobody has served for %v, and nodes %v could have: %s", time.Duration(w.now-s.served), able, w.describe())
		}
	}
}

// moves reports whether a node does what it is asked for at this moment. One whose disk has rotten
// parts that nobody has read does, too.
func (n *node) moves() bool {
	return n.up != nil && n.up.failed == nil && n.pausedUntil <= n.w.now && !n.hangs()
}

// fine reports whether nothing keeps a node from taking part at this moment.
func (n *node) fine() bool {
	return n.moves() && !n.bad() && !n.marked && n.hasAll() && (n.shared == nil || !n.shared.tooSmall())
}

// couldServe returns a majority of nodes that have been fine since then, that have reached each
// other all the while, and one of which has all data; nil if there is none. Where a disk crawls,
// twice the patience is due: an election takes several writes.
func (w *World) couldServe(since int64) []uint64 {
	for set := range 1 << len(w.nodes) {
		var able []uint64
		newest, data := [2]uint64{}, [2]uint64{}
		whole := true
		for i, n := range w.nodes {
			if set>>i&1 == 0 {
				continue
			}
			whole = whole && n.fineSince < since && (n.crawlUntil < since || w.service.served < since-patience)
			for j, o := range w.nodes[:i] {
				whole = whole && (set>>j&1 == 0 || w.service.linked[[2]*node{n, o}] < since)
			}
			if !whole {
				break
			}
			last := n.lastEntry()
			newest = later(newest, last)
			if !replica.IsWitness(n.id) {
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

// lastEntry returns term and index of the last entry of the node's log.
func (n *node) lastEntry() [2]uint64 {
	log := n.up.log
	last := log.LastIndex()
	term, err := log.Term(last)
	if err != nil {
		return [2]uint64{}
	}
	return [2]uint64{term, last}
}

// later returns the more up to date of two ends of logs.
func later(a, b [2]uint64) [2]uint64 {
	if b[0] > a[0] || b[0] == a[0] && b[1] > a[1] {
		return b
	}
	return a
}
