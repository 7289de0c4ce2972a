package transport

import (
	"cmp"
	"slices"
	"time"

	"holdfast/internal/network/link"
)

// Link describes the health of the connection to another node.
type Link struct {
	Node uint64
	Code LinkCode
	// LossRate is the fraction of packets lost. It is set for LinkLossy.
	LossRate float64
	// For is how long the link has been in this state.
	For time.Duration
	RTT time.Duration
}

// LinkCode classifies the health of the link between this node and another.
type LinkCode uint8

// The values of LinkCode, from best to worst.
const (
	LinkFine LinkCode = iota
	// LinkLossy means that packets are lost at random.
	LinkLossy
	// LinkSmall means that large packets are lost but small packets arrive. All traffic uses small
	// packets.
	LinkSmall
	// LinkSilent means that nothing is received from the other node. It may be off.
	LinkSilent
	// LinkRefused means that the other machine is up, but Holdfast is not running on it.
	LinkRefused
)

// Reached reports whether messages pass in both directions.
func (l Link) Reached() bool { return l.Code <= LinkSmall }

// lossyShare is the fraction of lost packets at which a link counts as lossy. It is above zero
// because a busy machine retransmits a few packets that were not actually lost.
const lossyShare = 0.03

// evidence holds the observations by which a link is classified.
type evidence struct {
	path link.Path
	// connected means that both connections to the node are up. refused means that the last
	// connection attempt was refused.
	connected, refused bool
}

// classify returns the LinkCode that the evidence indicates. The loss of large packets takes
// precedence over random loss, and a refused connection counts only if the node is not reached.
func (e *evidence) classify() LinkCode {
	reached := e.connected && e.path.Arrives
	switch {
	case reached && e.path.LargeLost:
		return LinkSmall
	case reached && e.path.Loss >= lossyShare:
		return LinkLossy
	case reached:
		return LinkFine
	case e.refused:
		return LinkRefused
	}
	return LinkSilent
}

// linkState is the state of the link to a peer at the last check.
type linkState struct {
	code  LinkCode
	path  link.Path
	since time.Time
}

// checkLink updates the state of the link to the peer.
func (p *peer) checkLink(now time.Time) {
	observed := evidence{
		path:      p.transport.cfg.Paths.Path(p.id),
		connected: p.control.connected() && p.bulk.connected(),
		refused:   p.lastDialRefused.Load(),
	}

	next := &linkState{code: observed.classify(), path: observed.path, since: now}
	if last := p.state.Load(); last != nil && last.code == next.code {
		next.since = last.since
	}
	p.state.Store(next)
}

// Links returns the health of the links to all peers. The information may be up to a second old.
func (t *Transport) Links() []Link {
	var all []Link
	for _, p := range *t.peers.Load() {
		state := p.state.Load()
		if state == nil {
			continue
		}

		health := Link{Node: p.id, Code: state.code, For: time.Since(state.since), RTT: state.path.RTT}
		if health.Code == LinkLossy {
			health.LossRate = state.path.Loss
		}
		all = append(all, health)
	}

	slices.SortFunc(all, func(a, b Link) int { return cmp.Compare(a.Node, b.Node) })
	return all
}

// Reached reports whether messages pass in both directions between this node and the given node.
// The information may be up to a second old.
func (t *Transport) Reached(node uint64) bool {
	if node == t.cfg.ID {
		return true
	}

	p := t.peer(node)
	if p == nil {
		return false
	}
	state := p.state.Load()
	return state != nil && Link{Code: state.code}.Reached()
}

// Connected reports whether this node's outgoing control connection to the given node's process is
// open, however slow it is. That ends with the process, or a few seconds after its machine falls
// silent.
func (t *Transport) Connected(node uint64) bool {
	p := t.peer(node)
	return p != nil && p.control.connected()
}

// AbsentFor returns how long this node has had no connection to the given node. It returns 0 if
// there is a connection, or if no check has found the link to be down.
func (t *Transport) AbsentFor(node uint64) time.Duration {
	if t.Connected(node) {
		return 0
	}

	for _, l := range t.Links() {
		if l.Node == node && !l.Reached() {
			return l.For
		}
	}
	return 0
}

// usesSmallPackets reports whether the lane sends small packets only.
func (l *lane) usesSmallPackets() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.conn != nil && l.conn.UsesSmallSegments()
}

// connected reports whether the lane has a connection.
func (l *lane) connected() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.conn != nil
}
