package state

import "net/netip"

// Client state takes memory on every replica, so it is accounted in bytes, both in total and per
// address. The clients of one address may use a quarter of the budget. The sizes below are upper
// estimates of each record's memory use, and are the same on all replicas.
const (
	clientBytes    = 1536 // plus the owner's name
	sessionBytes   = 1024
	slotBytes      = 64 // plus the recorded reply
	openBytes      = 512
	lockStateBytes = 384
	lockOwnerBytes = 256
	rangeBytes     = 256

	// smallReplyBytes is the size up to which replies are always recorded, so that one client's
	// large replies cannot prevent the detection of another client's retries.
	smallReplyBytes = 512
	// hostShare is the divisor of the budget that gives one address's share.
	hostShare = 4
)

// DefaultBudget is the memory budget for client state, in bytes, until SetBudget changes it.
const DefaultBudget = 512 << 20

// host is the combined usage of the clients at one address.
type host struct {
	addr    string
	clients int
	bytes   int
	waits   int // NFSv3 lock waits
}

// Limit names a limit that a client has hit.
type Limit string

// The values of Limit.
const (
	LimitClients  Limit = "clients"
	LimitSessions Limit = "sessions"
	LimitOpens    Limit = "opens"
	LimitLocks    Limit = "locks"
	LimitWaits    Limit = "waits for locks"
	// LimitBytes is the budget, and LimitHostBytes is one address's share of it.
	LimitBytes     Limit = "client-state"
	LimitHostBytes Limit = "client-state of one address"
)

// SetBudget sets the memory budget for client state, in bytes.
func (t *Tables) SetBudget(kv KV, bytes uint64) {
	t.budget = int(bytes)
	t.putBudget(kv)
}

// Budget returns the memory budget for client state and the amount in use, in bytes.
func (t *Tables) Budget() (limit, used uint64) { return uint64(t.budget), uint64(t.bytes) }

// TakeLimit returns and clears the limit that caused the last request to be refused.
func (t *Tables) TakeLimit() Limit {
	l := t.limitHit
	t.limitHit = ""
	return l
}

// hostOf returns the entry for a client's address.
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

// charge adds n bytes to a client's usage. n may be negative.
func (t *Tables) charge(c *client, n int) {
	t.bytes += n
	c.bytes += n
	c.host.bytes += n
}

// attachHost moves a client and its usage to the host for its address.
func (t *Tables) attachHost(c *client) {
	t.detachHost(c)
	c.host = t.hostOf(c.addr)
	c.host.clients++
	c.host.bytes += c.bytes
}

// detachHost removes a client from its host.
func (t *Tables) detachHost(c *client) {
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

// hasSpace reports whether the clients of an address may use n more bytes.
func (t *Tables) hasSpace(h *host, n int) bool {
	switch {
	case t.bytes+n > t.budget:
		return t.recordLimit(LimitBytes)
	case h.bytes+n > t.budget/hostShare:
		return t.recordLimit(LimitHostBytes)
	}
	return true
}

// recordLimit records which limit a request hit. It always returns false, for use in conditions.
func (t *Tables) recordLimit(l Limit) bool {
	t.limitHit = l
	return false
}
