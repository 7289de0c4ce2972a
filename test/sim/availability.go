package sim

import (
	"slices"
	"time"

	"holdfast/internal/nfs/serving"
)

// timeout is how long an outage may last while some node could serve.
const timeout = 3 * sec

// A leader whose disk hangs stays for hungLeaderDelay longer if another disk was hung within
// hangMemory, since a failover is then unlikely to help.
const (
	hungLeaderDelay = 4 * sec
	hangMemory      = 60 * sec
)

// serviceInterval is how often the simulation checks whether a node is serving or could serve.
const serviceInterval = 10 * msec

// watch tracks whether clients are being served.
type watch struct {
	served int64 // last time at which a node was serving
	// linked records the time since which each pair of nodes has been connected.
	linked map[[2]*simNode]int64
	// stable is the time since which the membership has been unchanged.
	stable int64
	// extension is how much longer than timeout the present outage may last.
	extension int64
}

// watchService periodically checks for an outage during which some node could have served
// throughout.
func (w *World) watchService() {
	w.service = watch{served: w.now, linked: map[[2]*simNode]int64{}, stable: w.now}
	for _, node := range w.all {
		node.fineSince = w.now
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

// lookAtService updates the watch, and fails the run if an avoidable outage has lasted too long.
func (w *World) lookAtService() {
	service := &w.service
	server := w.leader()
	served := server != nil && server.node.responsive() && server.phase() == serving.Serving
	// A cluster that has lost most of its disks must not serve, so that is no outage.
	if served || w.ruined != nil {
		service.served = w.now
		service.extension = 0
	} else if server != nil && server.node.hangs() && w.otherDiskWasHung(server.node) {
		service.extension = hungLeaderDelay
	}
	if w.wantedMembers != nil {
		service.stable = w.now
	}

	// Each of these times moves along while its fault lasts, and so ends up as the fault's end.
	for i, a := range w.nodes {
		if !a.fine() {
			a.fineSince = w.now
		}
		if a.hangs() || a.crawlUntil > w.now {
			a.diskStalledAt = w.now
		}
		for _, b := range w.nodes[:i] {
			if w.net.blockedEitherWay(station(a.id), station(b.id)) {
				service.linked[[2]*simNode{a, b}] = w.now
			}
		}
	}

	since := w.now - timeout - w.slack - service.extension
	if service.served < since && service.stable < since {
		if able := w.couldServe(since); able != nil {
			w.fail("no node has served for %v, although nodes %v were able to: %s",
				time.Duration(w.now-service.served), able, w.describe())
		}
	}
}

// otherDiskWasHung reports whether another node's disk was hung or very slow within hangMemory.
func (w *World) otherDiskWasHung(node *simNode) bool {
	return slices.ContainsFunc(w.nodes, func(other *simNode) bool {
		return other != node && other.diskStalledAt != 0 && w.now-other.diskStalledAt < hangMemory
	})
}

// responsive reports whether a node is currently processing requests. That includes a node whose
// disk has corruption that has not been read yet.
func (n *simNode) responsive() bool {
	return n.running() && n.pausedUntil <= n.world.now && !n.hangs()
}

// fine reports whether a node is currently able to participate.
func (n *simNode) fine() bool {
	if !n.responsive() || n.bad() || n.marked {
		return false
	}
	return n.hasAll() && (n.shared == nil || !n.shared.tooSmall())
}

// couldServe returns a majority of nodes that have been fine and connected since the given time and
// that include a node with all the data, or nil if there is none. If a disk is very slow, the
// timeout is doubled, because an election takes several writes.
func (w *World) couldServe(since int64) []uint64 {
	// Each bit of set selects one node, so the loop visits every subset.
	for set := range 1 << len(w.nodes) {
		var subset []*simNode
		for i, node := range w.nodes {
			if set&(1<<i) != 0 {
				subset = append(subset, node)
			}
		}

		if able := w.ableMajority(subset, since); able != nil {
			return able
		}
	}
	return nil
}

// ableMajority returns the IDs of nodes if they meet the conditions of couldServe, or else nil. The
// nodes must be in the order of World.nodes.
func (w *World) ableMajority(nodes []*simNode, since int64) []uint64 {
	var able []uint64
	var newest, newestWithData logPosition
	for i, node := range nodes {
		// A node whose disk was very slow counts only if the outage has lasted twice the timeout.
		hadTime := node.crawlUntil < since || w.service.served < since-timeout
		if node.fineSince >= since || !hadTime {
			return nil
		}
		for _, other := range nodes[:i] {
			if w.service.linked[[2]*simNode{node, other}] >= since {
				return nil
			}
		}

		last := node.lastEntry()
		newest = later(newest, last)
		if !node.witness() {
			newestWithData = later(newestWithData, last)
		}
		able = append(able, node.id)
	}

	// A witness cannot serve, and does not vote for a node whose log is behind its own.
	if 2*len(able) > len(w.nodes) && newestWithData == newest {
		return able
	}
	return nil
}

// logPosition identifies an entry of the log.
type logPosition struct{ term, index uint64 }

// lastEntry returns the position of the last entry in the node's log.
func (n *simNode) lastEntry() logPosition {
	log := n.up.log
	last := log.LastIndex()
	term, err := log.Term(last)
	if err != nil {
		return logPosition{}
	}
	return logPosition{term: term, index: last}
}

// later returns the more up-to-date of two log positions.
func later(a, b logPosition) logPosition {
	if b.term > a.term || (b.term == a.term && b.index > a.index) {
		return b
	}
	return a
}
