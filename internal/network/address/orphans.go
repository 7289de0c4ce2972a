package address

import (
	"log/slog"
	"net/netip"
	"sync"
	"time"
)

// orphanGrace is how long a closing Host continues to tickle orphans. A stopping node has handed
// over its volumes by then, and the successor needs a moment to take the address.
const orphanGrace = 200 * time.Millisecond

// TickleOrphan notifies the Host of a connection that this machine closed after releasing the
// server's address. The next holder does not know about the connection and cannot tickle it. This
// machine's reset is lost, because Linux sends nothing from an address that it does not have. A
// client whose request was acknowledged but not answered would therefore wait until its next
// keepalive.
//
// To prevent that, the Host tickles the client itself, several times over two seconds. The client's
// reply goes to the next holder, which resets the connection. Orphaned does not block.
func (h *Host) TickleOrphan(server, client netip.AddrPort) { h.orphans.add(server, client) }

// orphans tickles orphaned connections. Connections that close together form one batch.
type orphans struct {
	net     network
	log     *slog.Logger
	closing chan struct{}
	work    sync.WaitGroup

	mu     sync.Mutex
	closed bool
	batch  map[netip.AddrPort][]netip.AddrPort // clients by server; nil if no batch is open
}

func (o *orphans) add(server, client netip.AddrPort) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.closed {
		return
	}
	if o.batch == nil {
		o.batch = make(map[netip.AddrPort][]netip.AddrPort)
		o.work.Go(o.run)
	}
	o.batch[server] = append(o.batch[server], client)
}

// run tickles one batch of connections on the announceAfter schedule. The batch accepts new
// connections until the first round.
func (o *orphans) run() {
	began := time.Now()
	var batch map[netip.AddrPort][]netip.AddrPort
	for _, after := range announceAfter {
		var closing <-chan struct{}
		if after > orphanGrace {
			closing = o.closing
		}
		select {
		case <-time.After(time.Until(began.Add(after))):
		case <-closing:
			return
		}
		if batch == nil {
			o.mu.Lock()
			batch, o.batch = o.batch, nil
			o.mu.Unlock()
		}
		for server, clients := range batch {
			if err := o.net.tickle(server, clients); err != nil {
				o.log.Debug("not all orphaned connections could be tickled", "err", err)
			}
		}
	}
}

// close waits for the rounds that are due within orphanGrace, and cancels the rest.
func (o *orphans) close() {
	o.mu.Lock()
	if !o.closed {
		o.closed = true
		close(o.closing)
	}
	o.mu.Unlock()
	o.work.Wait()
}
