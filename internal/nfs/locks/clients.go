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

// isV3 reports whether the client uses NFSv3.
func (c *Client) isV3() bool { return c.v3 != nil }

// HoldsFiles reports whether the client has opens or delegations, other than those that it may not
// know of and so cannot release. Those are opens that an earlier leader may have closed, and
// delegations that are only offered.
func (c *Client) HoldsFiles() bool {
	for _, open := range c.opens {
		if !open.is(doubtful) {
			return true
		}
	}
	return c.knownDelegations() > 0
}

// AddrOf returns the address that is recorded for a client, or "" if there is no such client.
func (t *Table) AddrOf(id ClientID) string {
	if client := t.index.clients[id]; client != nil {
		return client.addr
	}
	return ""
}

// IsLinux reports whether a client identifies itself as the Linux kernel client.
func (t *Table) IsLinux(id ClientID) bool {
	client := t.index.clients[id]
	return client != nil && client.isLinux()
}

func (c *Client) isLinux() bool { return strings.HasPrefix(c.owner, "Linux NFSv4.") }

// LimitForNewClient returns the limit that would be exceeded by adding a client at addr with an
// owner name of ownerBytes bytes, or "" if there is none. helps reports whether dropping a given
// client would free capacity under that limit.
func (t *Table) LimitForNewClient(addr string, ownerBytes int) (limit Limit, helps func(*Client) bool) {
	usage := t.Budget.hosts[hostAddr(addr)]
	if usage == nil {
		usage = &host{}
	}
	if usage.clientCount >= t.limits.Clients/hostShare {
		return LimitClients, func(client *Client) bool { return client.host == usage }
	}

	anyClient := func(*Client) bool { return true }
	if len(t.index.clients) >= t.limits.Clients {
		return LimitClients, anyClient
	}
	return t.Budget.exceededLimit(usage, clientBytes+ownerBytes), anyClient
}

// AddClient registers a client of a protocol under an unused ID. The caller has checked
// LimitForNewClient.
func (t *Table) AddClient(kv KV, id ClientID, owner, addr string, protocol Protocol) *Client {
	client := &Client{id: id, owner: owner, addr: addr, protocol: protocol}
	t.addClient(client)
	t.records.putClient(kv, client)
	return client
}

// addClient adds a client to the index and charges it to the budget.
func (t *Table) addClient(client *Client) {
	client.opens = make(map[openKey]*open)
	client.lockOwners = make(map[string]*lockOwner)
	t.Budget.attachHost(client)
	t.Budget.Charge(client, clientBytes+len(client.owner))
	t.index.clients[client.id] = client
}

// AssignProtocol assigns a client to its protocol after Load, and returns it. It returns nil if
// there is no such client.
func (t *Table) AssignProtocol(id ClientID, protocol Protocol) *Client {
	client := t.index.clients[id]
	if client != nil {
		client.protocol = protocol
	}
	return client
}

// SetAddr moves a client, with the bytes that are charged to it, to another address.
func (t *Table) SetAddr(kv KV, client *Client, addr string) {
	client.addr = addr
	t.Budget.attachHost(client)
	t.records.putClient(kv, client)
}

// SetReady allows a client to open and lock files. It returns false if the client was already
// ready.
func (t *Table) SetReady(kv KV, client *Client) bool {
	if client.ready {
		return false
	}

	client.ready = true
	t.records.putClient(kv, client)
	return true
}

// drop removes a lease-based client and all of its state.
func (t *Table) drop(kv KV, client *Client) DropResult {
	// Only a courtesy client's loss is reported. Any other client has unmounted, been replaced or
	// been released by an administrator.
	if client.Lapsed() && client.mayHoldLocks() {
		t.index.recordRevocation(client, 0 /* ino */, RevokedAll)
	}
	if client.protocol != nil {
		client.protocol.Forget(kv, client.id)
	}

	result := t.Delegations.dropDelegations(kv, client)
	opens := slices.SortedFunc(maps.Values(client.opens), compareOpens)
	for _, open := range opens {
		t.Opens.dropOpen(kv, open)
	}

	// Waiters are woken once for each file, after all of the client's locks on it are gone.
	visited := make(map[*file]bool)
	for _, open := range opens {
		file := open.file
		if visited[file] {
			continue
		}
		visited[file] = true

		if !t.index.inUse(file.ino) {
			result.Closed = append(result.Closed, file.ino)
		}
		result.Notify = append(result.Notify, t.Queue.wake(kv, file)...)
	}
	slices.Sort(result.Closed)

	t.Budget.Charge(client, -clientBytes-len(client.owner))
	t.Budget.detachHost(client)
	delete(t.index.clients, client.id)
	delete(t.courtesy, client.id)
	kv.Del(t.records.clientKey(client.id))
	return result
}

// ExpireClient drops a client of any protocol with all its state. It reports false if there is no
// such client.
func (t *Table) ExpireClient(kv KV, id ClientID) (DropResult, bool) {
	if client := t.index.clients[id]; client != nil {
		return t.drop(kv, client), true
	}

	for _, client := range t.V3.clients {
		if client.id == id {
			return t.V3.dropV3(kv, client, allOwners), true
		}
	}
	return DropResult{}, false
}

func allOwners(*lockOwner) bool { return true }

func (t *index) sortedClients() []*Client {
	return slices.SortedFunc(maps.Values(t.clients), compareClients)
}

func compareClients(a, b *Client) int { return cmp.Compare(a.id, b.id) }
