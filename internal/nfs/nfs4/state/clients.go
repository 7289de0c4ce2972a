package state

import (
	"cmp"
	"slices"
	"strings"
)

// Display strings are truncated to these lengths.
const (
	maxAddrBytes = 64
	maxImplBytes = 128
)

// ExchangeID creates, finds or updates a client record. The numbers in the comments refer to the
// cases of RFC 8881 section 18.35.4.
func (t *Tables) ExchangeID(kv KV, a *ExchangeArgs) (ExchangeResult, Status) {
	if len(a.Owner) == 0 || len(a.Owner) > t.limits.OwnerBytes {
		return ExchangeResult{}, ErrInval
	}
	var dropped Dropped
	recs := t.owners[string(a.Owner)]
	conf := recs.confirmed
	if a.Update {
		return t.updateClient(kv, conf, a)
	}
	if conf != nil {
		switch {
		case conf.principal != a.Principal:
			if conf.busy() && conf.lapsed == 0 {
				return ExchangeResult{}, ErrClientInUse // 3. collision
			}
			dropped = t.drop(kv, conf) // 3. collision with a stateless or courtesy client: treated as case 1
		case conf.verifier == a.Verifier:
			return conf.exchanged(), OK // 2. not an update: a retry, or trunking
		}
		// 5. the client restarted: the confirmed record stays until the new one is confirmed.
	}
	if recs.unconfirmed != nil {
		t.drop(kv, recs.unconfirmed) // 4. replacement of an unconfirmed record
	}
	if st := t.evictForNewClient(kv, a); st != OK {
		return ExchangeResult{Dropped: dropped}, st
	}
	res := t.newClient(kv, a).exchanged() // 1. new owner
	res.Dropped = dropped
	return res, OK
}

// updateClient is EXCHANGE_ID with EXCHGID4_FLAG_UPD_CONFIRMED_REC_A: cases 6 to 9 of RFC 8881
// section 18.35.4.
func (t *Tables) updateClient(kv KV, conf *client, a *ExchangeArgs) (ExchangeResult, Status) {
	switch {
	case conf == nil:
		return ExchangeResult{}, ErrNoEnt // 7
	case conf.verifier != a.Verifier:
		return ExchangeResult{}, ErrNotSame // 8
	case conf.principal != a.Principal:
		return ExchangeResult{}, ErrPerm // 9
	}
	conf.describe(a) // 6
	t.attachHost(conf)
	t.putClient(kv, conf)
	return conf.exchanged(), OK
}

func (c *client) exchanged() ExchangeResult {
	return ExchangeResult{Client: c.id, Sequence: c.createSeq + 1, Confirmed: c.confirmed}
}

func (c *client) describe(a *ExchangeArgs) {
	c.addr = a.Addr[:min(len(a.Addr), maxAddrBytes)]
	c.impl = a.Impl[:min(len(a.Impl), maxImplBytes)]
}

// busy reports whether the client has state in the sense of NFS4ERR_CLID_INUSE and
// NFS4ERR_CLIENTID_BUSY.
func (c *client) busy() bool {
	return len(c.sessions) > 0 || len(c.opens) > 0 || c.delegated() > 0
}

// ConflictingClient returns the client that would be replaced if a machine claimed its owner (case
// 5 of RFC 8881 section 18.35.4). ok is false if there is no such client, or if it holds no state,
// is a courtesy client or is the same machine.
func (t *Tables) ConflictingClient(owner string, verifier [8]byte) (id ClientID, m Machine, ok bool) {
	c := t.owners[owner].confirmed
	if c == nil || !c.busy() || c.lapsed != 0 || c.verifier == verifier {
		return 0, Machine{}, false
	}
	return c.id, Machine{c.verifier, c.addr}, true
}

// Unconfirmed returns the owner and machine of a client that has not created a session yet.
func (t *Tables) Unconfirmed(id ClientID) (owner string, m Machine, ok bool) {
	c := t.clients[id]
	if c == nil || c.confirmed {
		return "", Machine{}, false
	}
	return c.owner, Machine{c.verifier, c.addr}, true
}

// evictForNewClient keeps the number of records within the limit at the cost of an unconfirmed one:
// it takes nothing but an EXCHANGE_ID to get such a record, and its client can get another. An
// address that has its share of them makes room among its own.
func (t *Tables) evictForNewClient(kv KV, a *ExchangeArgs) Status {
	h := t.hostOf(a.Addr)
	defer func() {
		if h.clients == 0 {
			delete(t.hosts, h.addr)
		}
	}()
	own := h.clients >= t.limits.Clients/hostShare
	if !own && len(t.clients) < t.limits.Clients && t.hasSpace(h, clientBytes+len(a.Owner)) {
		return OK
	}
	var oldest *client
	for _, c := range t.clients {
		if !c.confirmed && (!own || c.host == h) && (oldest == nil || c.id < oldest.id) {
			oldest = c
		}
	}
	if oldest == nil {
		if t.limitHit == "" {
			t.recordLimit(LimitClients)
		}
		return ErrDelay
	}
	t.drop(kv, oldest)
	return OK
}

func (t *Tables) newClient(kv KV, a *ExchangeArgs) *client {
	id := ClientID(a.Random)
	for id == 0 || t.clients[id] != nil {
		id++
	}
	c := &client{id: id, owner: string(a.Owner), verifier: a.Verifier, principal: a.Principal}
	c.describe(a)
	t.addClient(c)
	t.putClient(kv, c)
	return c
}

// addClient adds a client to the indexes.
func (t *Tables) addClient(c *client) {
	c.opens = make(map[openKey]*open)
	c.lockOwners = make(map[string]*lockOwner)
	t.attachHost(c)
	t.charge(c, clientBytes+len(c.owner))
	t.clients[c.id] = c
	recs := t.owners[c.owner]
	if c.confirmed {
		recs.confirmed = c
	} else {
		recs.unconfirmed = c
	}
	t.owners[c.owner] = recs
}

// confirm makes an unconfirmed record the owner's confirmed record. The caller has already dropped
// the previous one.
func (t *Tables) confirm(kv KV, c *client) {
	c.confirmed = true
	t.owners[c.owner] = records{confirmed: c}
	t.putClient(kv, c)
}

// drop removes a client record and all its state.
func (t *Tables) drop(kv KV, c *client) Dropped {
	if c.lapsed != 0 && c.mayHoldLocks() {
		t.recordRevocation(c, 0, RevokedAll)
	}
	for _, s := range slices.Clone(c.sessions) {
		t.dropSession(kv, s)
	}
	d := t.dropDelegations(kv, c)
	opens := make([]*open, 0, len(c.opens))
	for _, o := range c.opens {
		opens = append(opens, o)
	}
	slices.SortFunc(opens, func(a, b *open) int { return cmp.Compare(a.id, b.id) })
	for _, o := range opens {
		t.dropOpen(kv, o)
	}
	told := make(map[*file]bool)
	for _, o := range opens {
		f := o.file
		if told[f] {
			continue
		}
		told[f] = true
		if !t.InUse(f.ino) {
			d.Closed = append(d.Closed, f.ino)
		}
		d.Notify = append(d.Notify, t.wake(kv, f)...)
	}
	slices.Sort(d.Closed)
	recs := t.owners[c.owner]
	if recs.confirmed == c {
		recs.confirmed = nil
	}
	if recs.unconfirmed == c {
		recs.unconfirmed = nil
	}
	if recs == (records{}) {
		delete(t.owners, c.owner)
	} else {
		t.owners[c.owner] = recs
	}
	t.charge(c, -clientBytes-len(c.owner))
	t.detachHost(c)
	delete(t.clients, c.id)
	delete(t.courtesy, c.id)
	kv.Del(t.clientKey(c.id))
	return d
}

// DestroyClientID implements RFC 8881 section 18.50. It returns NFS4ERR_CLIENTID_BUSY while the
// client has sessions, opens or locks.
func (t *Tables) DestroyClientID(kv KV, id ClientID) Status {
	c := t.clients[id]
	if c == nil {
		return ErrStaleClientID
	}
	if c.busy() {
		return ErrClientIDBusy
	}
	t.drop(kv, c)
	return OK
}

// ReclaimComplete implements RFC 8881 section 18.51 with rca_one_fs false.
func (t *Tables) ReclaimComplete(kv KV, id ClientID) Status {
	c := t.clients[id]
	if c == nil {
		return ErrStaleClientID
	}
	if c.reclaimComplete {
		return ErrCompleteAlready
	}
	c.reclaimComplete = true
	t.putClient(kv, c)
	return OK
}

// ExpireClient drops a confirmed, unconfirmed or NFSv3 client with all its state. It reports false
// if there is no such client.
func (t *Tables) ExpireClient(kv KV, id ClientID) (Dropped, bool) {
	if c := t.clients[id]; c != nil {
		return t.drop(kv, c), true
	}
	for _, c := range t.v3 {
		if c.id == id {
			return t.dropV3(kv, c, allOwners), true
		}
	}
	return Dropped{}, false
}

func allOwners(*lockOwner) bool { return true }

func (t *Tables) sortedClients() []*client {
	out := make([]*client, 0, len(t.clients))
	for _, c := range t.clients {
		out = append(out, c)
	}
	slices.SortFunc(out, func(a, b *client) int { return cmp.Compare(a.id, b.id) })
	return out
}

// IsLinux reports whether a client identifies itself as the Linux kernel client.
func (t *Tables) IsLinux(id ClientID) bool {
	c := t.clients[id]
	return c != nil && strings.HasPrefix(c.owner, "Linux NFSv4.")
}
