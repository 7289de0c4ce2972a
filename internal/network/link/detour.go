package link

import (
	"context"
	"errors"
	"sync/atomic"
	"syscall"
	"time"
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

// routes returns the ways to connect to a node, best first.
func (d *Dialer) routes(addr string, node uint64, proto string, relays bool) []route {
	all := []route{d.direct(addr, node, proto)}
	if d.Detours == nil || node == 0 {
		return all
	}
	detours := d.Detours(node)
	if detours.Second != "" {
		all = append(all, d.direct(detours.Second, node, proto))
	}
	if relays {
		for _, r := range detours.Relays {
			all = append(all, d.relayed(r, node, proto))
		}
	}
	return all
}

// firstRoute returns the connection of the route that succeeds first. It starts the routes one
// after the other for as long as the first has had no answer, and returns the error of the first.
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
	defer func() {
		cancel()
		for ; running > 0; running-- {
			if late := <-outcomes; late.err == nil {
				late.conn.Abort()
			}
		}
	}()
	var responded atomic.Bool
	var failed error
	next := time.NewTimer(detourAfter)
	defer next.Stop()
	for {
		if index := begun; index < len(routes) && !responded.Load() {
			begun, running = begun+1, running+1
			next.Reset(detourAfter)
			go func() {
				conn, err := routes[index](ctx, func() { responded.CompareAndSwap(false, index == 0) })
				outcomes <- outcome{conn, err, index}
			}()
		}
		if running == 0 {
			return nil, failed
		}
		select {
		case <-next.C:
		case o := <-outcomes:
			running--
			switch {
			case o.err == nil:
				o.conn.detour = o.index > 0
				return o.conn, nil
			case o.index > 0:
			case responded.Load():
				return nil, o.err // the link works, and no detour would get a better answer
			default:
				// A refusal may come from a firewall, but more likely the node is down, which the
				// caller needs to know soon.
				if failed = o.err; errors.Is(failed, syscall.ECONNREFUSED) {
					defer time.AfterFunc(detourAfter, cancel).Stop()
				}
			}
		}
	}
}

// trackDetour remembers a connection that took a detour until it is closed.
func (d *Dialer) trackDetour(c *Conn) {
	if !c.detour {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.detoured == nil {
		d.detoured = make(map[*Conn]struct{})
	}
	d.detoured[c] = struct{}{}
	c.onClose = func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		delete(d.detoured, c)
	}
}

// Detoured returns the open connections to a node that took a detour.
func (d *Dialer) Detoured(node uint64) []*Conn {
	d.mu.Lock()
	defer d.mu.Unlock()
	var all []*Conn
	for c := range d.detoured {
		if c.peer.Node == node {
			all = append(all, c)
		}
	}
	return all
}

// Reaches reports whether a node responds at the given address, without any detour.
func (d *Dialer) Reaches(ctx context.Context, addr string, node uint64) bool {
	c, err := d.direct(addr, node, ProtoAPI)(ctx, func() {})
	if err == nil {
		_ = c.Close()
	}
	return err == nil
}
