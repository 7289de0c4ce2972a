package state

import (
	"encoding/binary"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// Client40 is the record of an NFSv4.0 client. Clients of all minor versions share one space of
// client owners (RFC 8881 section 2.4.1).
type Client40 struct {
	*locks.Client
	t *Tables
	// confirm is the verifier that confirms the record, or has confirmed it. update is that of a
	// later SETCLIENTID by the same incarnation, and otherwise equal to confirm.
	confirm, update uint64

	owners map[locks.Owner]*Owner
	closed map[[12]byte]*Owner // by the stateid that the owner's last request closed
	idle   []*Owner            // the open-owners without opens, in no order
}

// SetClientIDArgs holds the arguments of SETCLIENTID (RFC 7530 section 16.33). There are no
// callbacks, so the callback address is not kept.
type SetClientIDArgs struct {
	Owner     []byte
	Verifier  [8]byte
	Principal Principal
	Addr      string
	// NewID returns another candidate for the ID of a new client each time that it is called.
	NewID func() locks.ClientID
	// Confirm is the verifier for SETCLIENTID_CONFIRM.
	Confirm uint64
}

// SetClientID records a client's wish for an ID, and returns the ID. Nothing that the client owner
// holds is affected before ConfirmClientID.
func (t *Tables) SetClientID(kv locks.KV, a *SetClientIDArgs) (locks.ClientID, nfsstatus.Status) {
	if len(a.Owner) > t.limits.OwnerBytes {
		return 0, nfsstatus.ErrInval
	}
	recs := t.owners[string(a.Owner)]
	conf := recs.confirmed
	if conf.refuses(a.Principal) {
		return 0, nfsstatus.ErrClientInUse
	}
	id := a.NewID()
	for id == 0 || t.clients[id] != nil {
		id = a.NewID()
	}
	if recs.unconfirmed != nil {
		t.drop(kv, recs.unconfirmed)
	}
	// The ID of a client that has lost state ends with its next use, so it needs a new one.
	if conf != nil && conf.v40 != nil && conf.verifier == a.Verifier && conf.principal == a.Principal && !conf.LostState() {
		conf.v40.update = a.Confirm
		conf.v40.put(kv)
		return conf.ID(), nfsstatus.OK
	}
	record := ExchangeArgs{Owner: a.Owner, Verifier: a.Verifier, Principal: a.Principal, Addr: a.Addr}
	if st := t.evictForNewClient(kv, &record); st != nfsstatus.OK {
		return 0, st
	}
	t.addClient40(t.newClientWithID(kv, id, &record), a.Confirm, a.Confirm).put(kv)
	return id, nfsstatus.OK
}

// refuses reports whether c, which may be nil, has state that an NFSv4.0 client with the same
// client owner and the given principal must not replace.
func (c *client) refuses(p Principal) bool {
	return c != nil && c.busy() && !c.Lapsed() && (c.principal != p || c.v40 == nil)
}

func (t *Tables) addClient40(c *client, confirm, update uint64) *Client40 {
	c.v40 = &Client40{
		Client: c.Client, t: t, confirm: confirm, update: update,
		owners: make(map[locks.Owner]*Owner), closed: make(map[[12]byte]*Owner),
	}
	t.clients40++
	return c.v40
}

// ConfirmClientID is SETCLIENTID_CONFIRM (RFC 7530 section 16.34). It drops the previous
// incarnation of the client, if there is one, and describes it.
func (t *Tables) ConfirmClientID(kv locks.KV, id locks.ClientID, confirm uint64, p Principal, addr string) (d locks.DropResult, r Replacement, st nfsstatus.Status) {
	c := t.clients[id]
	switch {
	case c == nil || c.v40 == nil:
		return d, r, nfsstatus.ErrStaleClientID
	case c.principal != p:
		return d, r, nfsstatus.ErrClientInUse
	case confirm != c.v40.confirm && confirm != c.v40.update:
		return d, r, nfsstatus.ErrStaleClientID
	case c.confirmed:
		if confirm != c.v40.confirm {
			c.v40.confirm = confirm
			c.v40.put(kv)
			t.locks.SetAddr(kv, c.Client, truncate(addr, maxAddrBytes))
		}
		return d, r, nfsstatus.OK
	}
	if old := t.owners[c.Owner()].confirmed; old.refuses(p) {
		return d, r, nfsstatus.ErrClientInUse
	} else if old != nil {
		r = Replacement{Owner: c.Owner(), Old: Machine{old.verifier, old.Addr()}, New: Machine{c.verifier, c.Addr()}}
		d = t.drop(kv, old)
	}
	t.confirm(kv, c)
	t.locks.SetReady(kv, c.Client) // there is no RECLAIM_COMPLETE
	return d, r, nfsstatus.OK
}

// Client40 returns a confirmed NFSv4.0 client, or nil.
func (t *Tables) Client40(id locks.ClientID) *Client40 {
	if c := t.clients[id]; c != nil && c.confirmed {
		return c.v40
	}
	return nil
}

// AnySessionClient reports whether there is a client of NFSv4.1 or later.
func (t *Tables) AnySessionClient() bool { return len(t.clients) > t.clients40 }

func (c *Client40) key(table byte) []byte {
	c.t.key = binary.BigEndian.AppendUint64(append(c.t.key[:0], table), uint64(c.ID()))
	return c.t.key
}

func (c *Client40) put(kv locks.KV) {
	e := &c.t.value
	e.Reset(e.Bytes()[:0])
	e.Uint64(c.confirm)
	e.Uint64(c.update)
	kv.Put(c.key(keyClient40), e.Bytes())
}

// forget deletes what the client has in addition to the record that all versions share.
func (c *Client40) forget(kv locks.KV) {
	for _, o := range c.sortedOwners() {
		c.DropOwner(kv, o)
	}
	c.t.clients40--
	kv.Del(c.key(keyClient40))
}

func (t *Tables) loadClient40(key []byte, d *xdr.Decoder) error {
	c := t.clients[locks.ClientID(binary.BigEndian.Uint64(key[1:]))]
	if c == nil {
		return locks.Corrupt(key, "no client")
	}
	t.addClient40(c, d.Uint64(), d.Uint64())
	return nil
}
