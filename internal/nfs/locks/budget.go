package locks

import "net/netip"

// Client state takes memory on every replica, so it is accounted in bytes, both in total and per
// address. The clients of one address may use a quarter of the budget. The sizes below are upper
// estimates of each record's memory use, and are the same on all replicas.
const (
	clientBytes    = 1536 // plus the owner's name
	openBytes      = 512
	lockStateBytes = 384
	lockOwnerBytes = 256
	rangeBytes     = 256

	// hostShare limits the clients of one address to 1/hostShare of the budget.
	hostShare = 4
)

// DefaultBudget is the memory budget for client state, in bytes, until Budget.Set changes it.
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
	LimitClients Limit = "clients"
	LimitOpens   Limit = "opens"
	LimitLocks   Limit = "locks"
	LimitWaits   Limit = "waits for locks"
	// LimitBytes is the budget, and LimitHostBytes is one address's share of it.
	LimitBytes     Limit = "client-state"
	LimitHostBytes Limit = "client-state of one address"
)

// Set sets the memory budget for client state, in bytes.
func (t *Budget) Set(kv KV, bytes uint64) {
	t.limit = int(bytes)
	t.putBudget(kv)
}

// Usage returns the memory budget for client state and the amount in use, in bytes.
func (t *Budget) Usage() (limit, used uint64) { return uint64(t.limit), uint64(t.bytes) }

// TakeLimit returns and clears the limit that caused the last request to be refused.
func (t *Budget) TakeLimit() Limit {
	l := t.limitHit
	t.limitHit = ""
	return l
}

// hostAddr returns addr without its port.
func hostAddr(addr string) string {
	if ap, err := netip.ParseAddrPort(addr); err == nil {
		return ap.Addr().String()
	}
	return addr
}

// hostOf returns the entry for a client's address.
func (t *Budget) hostOf(addr string) *host {
	addr = hostAddr(addr)
	h := t.hosts[addr]
	if h == nil {
		h = &host{addr: addr}
		t.hosts[addr] = h
	}
	return h
}

// Charge adds n bytes to a client's usage. n may be negative.
func (t *Budget) Charge(c *Client, n int) {
	t.bytes += n
	c.bytes += n
	c.host.bytes += n
}

// attachHost moves a client and its usage to the host for its address.
func (t *Budget) attachHost(c *Client) {
	t.detachHost(c)
	addr := c.addr
	if c.v3 != nil {
		addr = budgetKey(addr, c.owner)
	}
	c.host = t.hostOf(addr)
	c.host.clients++
	c.host.bytes += c.bytes
}

// detachHost removes a client from its host.
func (t *Budget) detachHost(c *Client) {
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

// HasSpace reports whether a client may use n more bytes. If not, it records which limit was hit.
func (t *Budget) HasSpace(c *Client, n int) bool { return t.hasSpace(c.host, n) }

func (t *Budget) hasSpace(h *host, n int) bool {
	l := t.exceededLimit(h, n)
	return l == "" || t.RecordLimit(l)
}

// exceededLimit returns the limit that n more bytes for an address would exceed, or "".
func (t *Budget) exceededLimit(h *host, n int) Limit {
	switch {
	case t.bytes+n > t.limit:
		return LimitBytes
	case h.bytes+n > t.limit/hostShare:
		return LimitHostBytes
	}
	return ""
}

// RecordLimit records which limit a request hit. It always returns false, for use in conditions.
func (t *Budget) RecordLimit(l Limit) bool {
	t.limitHit = l
	return false
}
