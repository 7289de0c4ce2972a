package address

import (
	"log/slog"
	"net/netip"
	"sync"
	"time"
)

// TickleOrphan notifies the Host of a connection that this machine closed after releasing the
// server's address. The next holder does not know about the connection and cannot tickle it. This
// machine's reset is lost, because Linux sends nothing from an address that it does not have. A
// client whose request was acknowledged but not answered would therefore wait until its next
// keepalive.
//
// To prevent that, the Host tickles the client itself, several times over two seconds. The client's
// reply goes to the next holder, which resets the connection. TickleOrphan does not block.
func (h *Host) TickleOrphan(server, client netip.AddrPort) { h.orphans.add(server, client) }

// orphans tickles orphaned connections. Connections that close together form one batch.
type orphans struct {
	net  network
	log  *slog.Logger
	work sync.WaitGroup

	mu     sync.Mutex
	closed bool
	batch  map[netip.AddrPort][]netip.AddrPort // clients by server; nil if no batch is open
}

// add adds a connection to the open batch, or starts a new batch with it.
func (o *orphans) add(server, client netip.AddrPort) {
	o.mu.Lock()
	defer o.mu.Unlock()

	if o.closed {
		return
	}

	opensBatch := o.batch == nil
	if opensBatch {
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
		time.Sleep(time.Until(began.Add(after)))
		firstRound := batch == nil
		if firstRound {
			o.mu.Lock()
			batch = o.batch
			o.batch = nil
			o.mu.Unlock()
		}

		for server, clients := range batch {
			if err := o.net.tickle(server, clients); err != nil {
				o.log.Debug("not all orphaned connections could be tickled", "err", err)
			}
		}
	}
}

// close waits for all rounds. The early ones do not suffice: the successor of a stopping node may
// not have the address yet, and a Linux client answers only one tickle in 500 ms
// (tcp_invalid_ratelimit).
func (o *orphans) close() {
	o.mu.Lock()
	o.closed = true
	o.mu.Unlock()
	o.work.Wait()
}
