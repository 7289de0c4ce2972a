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
	addr        string
	clientCount int
	bytes       int
	waitCount   int // NFSv3 lock waits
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
	t.limitBytes = int(bytes)
	t.putBudget(kv)
}

// Usage returns the memory budget for client state and the amount in use, in bytes.
func (t *Budget) Usage() (limit, used uint64) { return uint64(t.limitBytes), uint64(t.usedBytes) }

// TakeLimit returns and clears the limit that caused the last request to be refused.
func (t *Budget) TakeLimit() Limit {
	limit := t.limitHit
	t.limitHit = ""
	return limit
}

// hostAddr returns addr without its port.
func hostAddr(addr string) string {
	if addrPort, err := netip.ParseAddrPort(addr); err == nil {
		return addrPort.Addr().String()
	}
	return addr
}

// hostOf returns the entry for a client's address, creating it if needed.
func (t *Budget) hostOf(addr string) *host {
	addr = hostAddr(addr)
	entry := t.hosts[addr]
	if entry == nil {
		entry = &host{addr: addr}
		t.hosts[addr] = entry
	}
	return entry
}

// Charge adds n bytes to a client's usage. n may be negative.
func (t *Budget) Charge(client *Client, n int) {
	t.usedBytes += n
	client.bytes += n
	client.host.bytes += n
}

// attachHost counts a client and its bytes toward the usage of its current address, and no longer
// toward that of an earlier one.
func (t *Budget) attachHost(client *Client) {
	t.detachHost(client)

	addr := client.addr
	if client.isV3() {
		addr = budgetKey(addr, client.owner)
	}

	client.host = t.hostOf(addr)
	client.host.clientCount++
	client.host.bytes += client.bytes
}

// detachHost subtracts a client and its bytes from the usage of its address. The volume's total
// does not change.
func (t *Budget) detachHost(client *Client) {
	host := client.host
	if host == nil {
		return
	}

	host.clientCount--
	host.bytes -= client.bytes
	client.host = nil
	if host.clientCount == 0 {
		delete(t.hosts, host.addr)
	}
}

// HasSpace reports whether a client may use n more bytes. If not, it records which limit was hit.
func (t *Budget) HasSpace(client *Client, n int) bool { return t.hasSpace(client.host, n) }

func (t *Budget) hasSpace(host *host, n int) bool {
	if limit := t.exceededLimit(host, n); limit != "" {
		t.RecordLimit(limit)
		return false
	}
	return true
}

// exceededLimit returns the limit that n more bytes for an address would exceed, or "".
func (t *Budget) exceededLimit(host *host, n int) Limit {
	switch {
	case t.usedBytes+n > t.limitBytes:
		return LimitBytes
	case host.bytes+n > t.limitBytes/hostShare:
		return LimitHostBytes
	}
	return ""
}

// RecordLimit records which limit the current request has hit. Table.EvictCourtesyClient chooses a
// client by that limit, and TakeLimit reports it. RecordLimit always returns false.
func (t *Budget) RecordLimit(limit Limit) bool {
	t.limitHit = limit
	return false
}
