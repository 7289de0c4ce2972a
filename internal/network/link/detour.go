package link

import (
	"context"
	"errors"
	"sync/atomic"
	"syscall"
	"time"

	"holdfast/internal/base/pace"
)

// detourAfter is how long a route may stay silent before the next one is tried in parallel.
const detourAfter = 150 * time.Millisecond

// Detours are the other ways to reach a node whose own address does not respond.
type Detours struct {
	// Second is the node's address on a second network, or "".
	Second string
	// Relays are nodes that may still have a link to it. Only Dialer.DialCalls uses them, because a
	// witness may be on a link that is too thin for file data.
	Relays []Relay
}

// route is one way to connect to a node. It calls responded once the other machine has answered.
type route func(ctx context.Context, responded func()) (*Conn, error)

// routes returns the ways to connect to a node, best first: addr, the node's second address and, if
// useRelays is set, each relay. Node 0 means whichever node is at addr, to which there are no
// detours.
func (d *Dialer) routes(addr string, node uint64, proto string, useRelays bool) []route {
	all := []route{d.direct(addr, node, proto)}
	if d.Detours == nil || node == 0 {
		return all
	}

	detours := d.Detours(node)
	if detours.Second != "" {
		all = append(all, d.direct(detours.Second, node, proto))
	}
	if useRelays {
		for _, relay := range detours.Relays {
			all = append(all, d.relayed(relay, node, proto))
		}
	}
	return all
}

// firstRoute returns the connection of the route that succeeds first. routes[0] is the direct route
// and the others are detours, which start one after the other for as long as the direct route has
// had no answer. If no route succeeds, the error is that of the direct route.
func firstRoute(ctx context.Context, routes []route) (*Conn, error) {
	if len(routes) == 1 {
		return routes[0](ctx, func() {})
	}

	type outcome struct {
		conn  *Conn
		err   error
		index int
	}
	ctx, cancel := context.WithCancel(ctx)
	outcomes := make(chan outcome, len(routes))
	begun := 0
	running := 0

	// A route that loses the race may still succeed, and its connection must not leak.
	defer func() {
		cancel()
		for ; running > 0; running-- {
			if late := <-outcomes; late.err == nil {
				late.conn.Abort()
			}
		}
	}()

	var directResponded atomic.Bool
	try := func(index int) {
		conn, err := routes[index](ctx, func() {
			if index == 0 {
				directResponded.Store(true)
			}
		})
		outcomes <- outcome{conn: conn, err: err, index: index}
	}

	var directErr error
	// A stalled node is slow to notice the direct route's answer, and a detour costs handshakes.
	pause := detourAfter + pace.From(ctx).Allowance()/time.Duration(len(routes))
	next := time.NewTimer(pause)
	defer next.Stop()
	for {
		tryAnother := begun < len(routes) && !directResponded.Load()
		if tryAnother {
			next.Reset(pause)
			go try(begun)
			begun++
			running++
		}
		if running == 0 {
			return nil, directErr
		}

		var result outcome
		select {
		case <-next.C:
			continue
		case result = <-outcomes:
			running--
		}

		isDetour := result.index > 0
		if result.err == nil {
			result.conn.tookDetour = isDetour
			return result.conn, nil
		}
		if isDetour {
			continue
		}

		directErr = result.err
		if directResponded.Load() {
			// The link works, and no detour would get a better answer.
			return nil, directErr
		}
		if errors.Is(directErr, syscall.ECONNREFUSED) {
			// A refusal may come from a firewall, but more likely the node is down, which the
			// caller needs to know soon.
			giveUp := time.AfterFunc(detourAfter, cancel)
			defer giveUp.Stop()
		}
	}
}

// trackDetour remembers a connection that took a detour until it is closed.
func (d *Dialer) trackDetour(conn *Conn) {
	if !conn.tookDetour {
		return
	}

	d.mu.Lock()
	defer d.mu.Unlock()

	if d.detoured == nil {
		d.detoured = make(map[*Conn]struct{})
	}
	d.detoured[conn] = struct{}{}
	conn.onClose = func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		delete(d.detoured, conn)
	}
}

// DetouredConns returns the open connections to a node that took a detour.
func (d *Dialer) DetouredConns(node uint64) []*Conn {
	d.mu.Lock()
	defer d.mu.Unlock()

	var all []*Conn
	for conn := range d.detoured {
		if conn.peer.Node == node {
			all = append(all, conn)
		}
	}
	return all
}

// Reaches reports whether a node responds at the given address, without any detour.
func (d *Dialer) Reaches(ctx context.Context, addr string, node uint64) bool {
	connect := d.direct(addr, node, ProtoAPI)
	conn, err := connect(ctx, func() {})
	if err != nil {
		return false
	}
	_ = conn.Close()
	return true
}
