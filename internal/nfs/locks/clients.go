package locks

import (
	"cmp"
	"maps"
	"slices"
	"strings"
)

// Protocol is an NFS version whose clients have a lease. It keeps its own client records, and can
// store them in the table's KV under keys that start with ProtocolKeys or a greater byte.
type Protocol interface {
	// Forget deletes the protocol's records of a client that the table is dropping.
	Forget(kv KV, id ClientID)
	// CountsToward reports whether the client counts toward l, one of the protocol's own limits, so
	// that dropping the client would help.
	CountsToward(id ClientID, l Limit) bool
}

// ID returns the client's ID.
func (c *Client) ID() ClientID { return c.id }

// Owner returns the name by which the client identifies itself.
func (c *Client) Owner() string { return c.owner }

// Addr returns the address from which the client registered.
func (c *Client) Addr() string { return c.addr }

// Lapsed reports whether the client is a courtesy client.
func (c *Client) Lapsed() bool { return c.lapsedAt != 0 }

// HoldsFiles reports whether the client has opens or delegations, other than those that it may not
// know of and so cannot release.
func (c *Client) HoldsFiles() bool {
	for _, o := range c.opens {
		if !o.is(doubtful) {
			return true
		}
	}
	return c.knownDelegations() > 0
}

// IsLinux reports whether a client identifies itself as the Linux kernel client.
func (t *Table) IsLinux(id ClientID) bool {
	c := t.index.clients[id]
	return c != nil && c.isLinux()
}

func (c *Client) isLinux() bool { return strings.HasPrefix(c.owner, "Linux NFSv4.") }

// LimitForNewClient returns the limit that would be exceeded by adding a client at addr with an
// owner name of ownerBytes bytes, or "" if there is none. helps reports whether dropping a given
// client would free capacity under that limit.
func (t *Table) LimitForNewClient(addr string, ownerBytes int) (l Limit, helps func(*Client) bool) {
	h := t.Budget.hosts[hostAddr(addr)]
	if h == nil {
		h = &host{}
	}
	if h.clients >= t.limits.Clients/hostShare {
		return LimitClients, func(c *Client) bool { return c.host == h }
	}
	l = t.Budget.exceededLimit(h, clientBytes+ownerBytes)
	if len(t.index.clients) >= t.limits.Clients {
		l = LimitClients
	}
	return l, func(*Client) bool { return true }
}

// AddClient registers a client of a protocol under an unused ID. The caller has checked
// LimitForNewClient.
func (t *Table) AddClient(kv KV, id ClientID, owner, addr string, p Protocol) *Client {
	c := &Client{id: id, owner: owner, addr: addr, protocol: p}
	t.addClient(c)
	t.mirror.putClient(kv, c)
	return c
}

func (t *Table) addClient(c *Client) {
	c.opens = make(map[openKey]*open)
	c.lockOwners = make(map[string]*lockOwner)
	t.Budget.attachHost(c)
	t.Budget.Charge(c, clientBytes+len(c.owner))
	t.index.clients[c.id] = c
}

// Adopt assigns a client to its protocol after Load, and returns it. It returns nil if there is no
// such client.
func (t *Table) Adopt(id ClientID, p Protocol) *Client {
	c := t.index.clients[id]
	if c != nil {
		c.protocol = p
	}
	return c
}

// SetAddr moves a client, with its share of the budget, to another address.
func (t *Table) SetAddr(kv KV, c *Client, addr string) {
	c.addr = addr
	t.Budget.attachHost(c)
	t.mirror.putClient(kv, c)
}

// SetReady allows a client to open and lock files. It returns false if the client was already
// ready.
func (t *Table) SetReady(kv KV, c *Client) bool {
	if c.ready {
		return false
	}
	c.ready = true
	t.mirror.putClient(kv, c)
	return true
}

// drop removes a lease-based client and all of its state.
func (t *Table) drop(kv KV, c *Client) DropResult {
	if c.lapsedAt != 0 && c.mayHoldLocks() {
		t.index.recordRevocation(c, 0, RevokedAll)
	}
	if c.protocol != nil {
		c.protocol.Forget(kv, c.id)
	}
	d := t.Delegations.dropDelegations(kv, c)
	opens := slices.SortedFunc(maps.Values(c.opens), func(a, b *open) int { return cmp.Compare(a.id, b.id) })
	for _, o := range opens {
		t.Opens.dropOpen(kv, o)
	}
	told := make(map[*file]bool)
	for _, o := range opens {
		f := o.file
		if told[f] {
			continue
		}
		told[f] = true
		if !t.index.inUse(f.ino) {
			d.Closed = append(d.Closed, f.ino)
		}
		d.Notify = append(d.Notify, t.Queue.wake(kv, f)...)
	}
	slices.Sort(d.Closed)
	t.Budget.Charge(c, -clientBytes-len(c.owner))
	t.Budget.detachHost(c)
	delete(t.index.clients, c.id)
	delete(t.courtesy, c.id)
	kv.Del(t.mirror.clientKey(c.id))
	return d
}

// ExpireClient drops a client of any protocol with all its state. It reports false
// if there is no such client.
func (t *Table) ExpireClient(kv KV, id ClientID) (DropResult, bool) {
	if c := t.index.clients[id]; c != nil {
		return t.drop(kv, c), true
	}
	for _, c := range t.V3.clients {
		if c.id == id {
			return t.V3.dropV3(kv, c, allOwners), true
		}
	}
	return DropResult{}, false
}

func allOwners(*lockOwner) bool { return true }

func (t *index) sortedClients() []*Client {
	return slices.SortedFunc(maps.Values(t.clients), func(a, b *Client) int { return cmp.Compare(a.id, b.id) })
}
