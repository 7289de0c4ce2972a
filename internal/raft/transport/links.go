package transport

import (
	"cmp"
	"net"
	"net/netip"
	"slices"
	"time"

	"holdfast/internal/network/link"
)

// Link is how the connection to another node fares.
type Link struct {
	Node uint64
	Code LinkCode
	// Lost is the share of packets that do not arrive, of LinkLossy.
	Lost float64
	// For is how long it has been so.
	For time.Duration
	RTT time.Duration
}

// LinkCode says in a word what is wrong between this node and another.
type LinkCode uint8

// The values of LinkCode, the better ones first.
const (
	LinkFine LinkCode = iota
	// LinkLossy: packets are lost by chance.
	LinkLossy
	// LinkSmall: large packets are lost, small ones are not. Everything is sent in small ones.
	LinkSmall
	// LinkOneWay: what this node sends does not arrive, what the other one sends does.
	LinkOneWay
	// LinkSilent: nothing is heard of the other node. It may be off.
	LinkSilent
	// LinkRefused: the other machine is there, Holdfast does not run on it.
	LinkRefused
)

// Reached reports whether messages pass in both directions.
func (l Link) Reached() bool { return l.Code <= LinkSmall }

// lossyShare is the share of lost packets from which on a link counts as lossy. A machine that is
// busy sends a few again that were not lost.
const lossyShare = 0.03

// evidence is what a link is judged by.
type evidence struct {
	path link.Path
	// connected: both connections to the node are up. refused: the last attempt to make one was.
	connected, refused bool
	// knocks: the other node tries to connect, and does not get our answer.
	knocks bool
}

// judge says how a link fares.
func (e *evidence) judge() LinkCode {
	switch {
	case e.connected && e.path.Arrives && e.path.Large:
		return LinkSmall
	case e.connected && e.path.Arrives && e.path.Loss >= lossyShare:
		return LinkLossy
	case e.connected && e.path.Arrives:
		return LinkFine
	case e.refused:
		return LinkRefused
	case e.knocks:
		return LinkOneWay
	}
	return LinkSilent
}

// linkState is how the link to a peer was at the last look.
type linkState struct {
	code  LinkCode
	path  link.Path
	since time.Time
}

// look notes how the link to the peer fares, without asking the kernel for knocks.
func (p *peer) look(now time.Time) {
	e := evidence{path: p.t.cfg.Paths.Path(p.id), connected: p.control.connected() && p.bulk.connected(), refused: p.absent.Load()}
	next := &linkState{code: e.judge(), path: e.path, since: now}
	if last := p.state.Load(); last != nil && last.code == next.code {
		next.since = last.since
	}
	p.state.Store(next)
}

// Links returns how the connections to all peers fare, as they were in the last second.
func (t *Transport) Links() []Link {
	var all []Link
	var silent []*peer
	for _, p := range *t.peers.Load() {
		s := p.state.Load()
		if s == nil {
			continue
		}
		l := Link{Node: p.id, Code: s.code, For: time.Since(s.since), RTT: s.path.RTT}
		if l.Code == LinkLossy {
			l.Lost = s.path.Loss
		}
		if l.Code == LinkSilent {
			silent = append(silent, p)
		}
		all = append(all, l)
	}
	if len(silent) > 0 {
		t.findKnocks(silent, all)
	}
	slices.SortFunc(all, func(a, b Link) int { return cmp.Compare(a.Node, b.Node) })
	return all
}

// findKnocks tells those of the silent peers apart whose packets arrive.
func (t *Transport) findKnocks(silent []*peer, links []Link) {
	knocks := t.knocks()
	for _, p := range silent {
		if slices.Contains(knocks, p.ip()) {
			e := evidence{knocks: true}
			at := slices.IndexFunc(links, func(l Link) bool { return l.Node == p.id })
			links[at].Code = e.judge()
		}
	}
}

// Reached reports whether messages pass in both directions between this node and another, as far as
// was known in the last second.
func (t *Transport) Reached(node uint64) bool {
	if node == t.cfg.ID {
		return true
	}
	p := t.peer(node)
	if p == nil {
		return false
	}
	s := p.state.Load()
	return s != nil && Link{Code: s.code}.Reached()
}

// knocks are the addresses of those that try to connect to this node and do not get its answer.
func (t *Transport) knocks() []netip.Addr {
	at, ok := t.ln.Addr().(*net.TCPAddr)
	if !ok {
		return nil
	}
	all, err := link.Knocks(uint16(at.Port))
	if err != nil {
		t.cfg.Logger.Debug("the kernel does not say who tries to connect", "err", err)
	}
	return all
}

// small reports whether the lane sends small packets only.
func (l *lane) small() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.conn != nil && l.conn.Small()
}

// connected reports whether the lane has a connection.
func (l *lane) connected() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.conn != nil
}
