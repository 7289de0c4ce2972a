package state

import "net/netip"

// What clients make the tables hold is memory on every replica, so it is counted in bytes: all of
// it together, and what the clients of one address have, who may take a quarter. The sizes are
// estimates from above of what a record takes in memory, the same everywhere.
const (
	clientBytes    = 1536 // and its owner's name
	sessionBytes   = 1024
	slotBytes      = 64 // and its recorded reply
	openBytes      = 512
	lockStateBytes = 384
	lockOwnerBytes = 256
	rangeBytes     = 256

	// smallReplyBytes is up to which size replies are always recorded, so that nobody's large
	// replies keep another client's request from being recognised when it is sent again.
	smallReplyBytes = 512
	// hostShare is by what the budget is divided to give the share of one address.
	hostShare = 4
)

// DefaultBudget is how many bytes clients can make the tables hold unless SetBudget says otherwise.
const DefaultBudget = 512 << 20

// host is what the clients of one address hold together.
type host struct {
	addr    string
	clients int
	bytes   int
	waits   int // by NFSv3
}

// Limit is one that a client met.
type Limit string

// The values of Limit.
const (
	LimitClients  Limit = "clients"
	LimitSessions Limit = "sessions"
	LimitOpens    Limit = "opens"
	LimitLocks    Limit = "locks"
	LimitWaits    Limit = "waits for locks"
	// LimitBytes is the budget, LimitHostBytes one address's share of it.
	LimitBytes     Limit = "client-state"
	LimitHostBytes Limit = "client-state of one address"
)

// SetBudget sets how many bytes clients can make the tables hold.
func (t *Tables) SetBudget(kv KV, bytes uint64) {
	t.budget = int(bytes)
	t.putBudget(kv)
}

// Budget returns how many bytes clients can make the tables hold, and how many they do.
func (t *Tables) Budget() (limit, used uint64) { return uint64(t.budget), uint64(t.bytes) }

// TakeLimit returns the limit because of which the last request was refused, and forgets it.
func (t *Tables) TakeLimit() Limit {
	l := t.met
	t.met = ""
	return l
}

// hostOf returns the entry of the address that a client's calls come from.
func (t *Tables) hostOf(addr string) *host {
	if ap, err := netip.ParseAddrPort(addr); err == nil {
		addr = ap.Addr().String()
	}
	h := t.hosts[addr]
	if h == nil {
		h = &host{addr: addr}
		t.hosts[addr] = h
	}
	return h
}

// charge counts bytes that a client holds from now on, or no longer if n is negative.
func (t *Tables) charge(c *client, n int) {
	t.bytes += n
	c.bytes += n
	c.host.bytes += n
}

// settle gives a client the host that its address is, with all that it holds.
func (t *Tables) settle(c *client) {
	t.unsettle(c)
	c.host = t.hostOf(c.addr)
	c.host.clients++
	c.host.bytes += c.bytes
}

// unsettle takes a client from its host.
func (t *Tables) unsettle(c *client) {
	h := c.host
	if h == nil {
		return
	}
	h.clients--
	h.bytes -= c.bytes
	c.host = nil
	if h.clients == 0 {
		delete(t.hosts, h.addr)
	}
}

// room reports whether the clients of an address may hold so many bytes more.
func (t *Tables) room(h *host, n int) bool {
	switch {
	case t.bytes+n > t.budget:
		return t.refuse(LimitBytes)
	case h.bytes+n > t.budget/hostShare:
		return t.refuse(LimitHostBytes)
	}
	return true
}

// refuse notes which limit a request met. It returns false, for conditions.
func (t *Tables) refuse(l Limit) bool {
	t.met = l
	return false
}
