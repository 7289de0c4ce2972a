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
	tables *Tables
	// confirmVerifier is the verifier that confirms the record, or has confirmed it. updateVerifier
	// is that of a later SETCLIENTID by the same incarnation, and otherwise equal to
	// confirmVerifier.
	confirmVerifier, updateVerifier uint64

	owners     map[locks.Owner]*Owner
	closers    map[[12]byte]*Owner // by the stateid that the owner's last request closed
	idleOwners []*Owner            // the open-owners without opens, in no order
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

// SetClientID is SETCLIENTID (RFC 7530 section 16.33). It returns the ID that the client must
// confirm. Nothing that the client owner holds is affected before ConfirmClientID.
func (t *Tables) SetClientID(kv locks.KV, args *SetClientIDArgs) (locks.ClientID, nfsstatus.Status) {
	if len(args.Owner) > t.limits.OwnerBytes {
		return 0, nfsstatus.ErrInval
	}

	ownerRecords := t.owners[string(args.Owner)]
	confirmed := ownerRecords.confirmed
	if confirmed.blocksReplacement(args.Principal) {
		return 0, nfsstatus.ErrClientInUse
	}

	// The ID is chosen while an unconfirmed record still has its own, so the two differ. 0 stands
	// for no client.
	id := args.NewID()
	for id == 0 || t.clients[id] != nil {
		id = args.NewID()
	}
	if ownerRecords.unconfirmed != nil {
		t.drop(kv, ownerRecords.unconfirmed)
	}

	// A client that has not restarted keeps its ID. If any of its state was revoked, it gets a new
	// one, because the old ID expires with its next use.
	if confirmed.sameIncarnation40(args) && !confirmed.LostState() {
		confirmed.v40.updateVerifier = args.Confirm
		confirmed.v40.put(kv)
		return confirmed.ID(), nfsstatus.OK
	}

	record := ExchangeArgs{Owner: args.Owner, Verifier: args.Verifier, Principal: args.Principal, Addr: args.Addr}
	if status := t.evictForNewClient(kv, &record); status != nfsstatus.OK {
		return 0, status
	}
	client := t.newClientWithID(kv, id, &record)
	client40 := t.addClient40(client, args.Confirm, args.Confirm /* update */)
	client40.put(kv)
	return id, nfsstatus.OK
}

// sameIncarnation40 reports whether c, which may be nil, is the NFSv4.0 client that has sent args,
// and has not restarted.
func (c *client) sameIncarnation40(args *SetClientIDArgs) bool {
	if c == nil || !c.isV40() {
		return false
	}
	return c.verifier == args.Verifier && c.principal == args.Principal
}

// isV40 reports whether the client uses NFSv4.0.
func (c *client) isV40() bool { return c.v40 != nil }

// blocksReplacement reports whether c, which may be nil, has state that an NFSv4.0 client with the
// same client owner and the given principal must not replace.
func (c *client) blocksReplacement(principal Principal) bool {
	if c == nil || !c.active() {
		return false
	}
	return c.principal != principal || !c.isV40()
}

// addClient40 makes a client record that of an NFSv4.0 client. confirm and update are the two
// verifiers that SETCLIENTID_CONFIRM accepts.
func (t *Tables) addClient40(client *client, confirm, update uint64) *Client40 {
	client.v40 = &Client40{
		Client:          client.Client,
		tables:          t,
		confirmVerifier: confirm,
		updateVerifier:  update,
		owners:          make(map[locks.Owner]*Owner),
		closers:         make(map[[12]byte]*Owner),
	}
	t.v40ClientCount++
	return client.v40
}

// ConfirmClientID is SETCLIENTID_CONFIRM (RFC 7530 section 16.34). It drops the previous
// incarnation of the client, if there is one, and describes it. confirm is the verifier that the
// client got from SETCLIENTID. addr becomes the address of an already confirmed client that
// confirms a later SETCLIENTID.
func (t *Tables) ConfirmClientID(
	kv locks.KV, id locks.ClientID, confirm uint64, principal Principal, addr string,
) (dropped locks.DropResult, replaced Replacement, status nfsstatus.Status) {
	client := t.clients[id]
	switch {
	case client == nil || !client.isV40():
		return dropped, replaced, nfsstatus.ErrStaleClientID
	case client.principal != principal:
		return dropped, replaced, nfsstatus.ErrClientInUse
	case confirm != client.v40.confirmVerifier && confirm != client.v40.updateVerifier:
		return dropped, replaced, nfsstatus.ErrStaleClientID
	}

	// For a confirmed client, the request is either a retry or confirms a later SETCLIENTID.
	if client.confirmed {
		if confirm != client.v40.confirmVerifier {
			client.v40.confirmVerifier = confirm
			client.v40.put(kv)
			t.locks.SetAddr(kv, client.Client, truncate(addr, maxAddrBytes))
		}
		return dropped, replaced, nfsstatus.OK
	}

	old := t.owners[client.Owner()].confirmed
	if old.blocksReplacement(principal) {
		return dropped, replaced, nfsstatus.ErrClientInUse
	}
	if old != nil {
		replaced = Replacement{Owner: client.Owner(), Old: old.machine(), New: client.machine()}
		dropped = t.drop(kv, old)
	}

	t.confirm(kv, client)
	// NFSv4.0 has no RECLAIM_COMPLETE, so the client is ready at once.
	t.locks.SetReady(kv, client.Client)
	return dropped, replaced, nfsstatus.OK
}

// Client40 returns a confirmed NFSv4.0 client, or nil.
func (t *Tables) Client40(id locks.ClientID) *Client40 {
	if client := t.clients[id]; client != nil && client.confirmed {
		return client.v40
	}
	return nil
}

// AnySessionClient reports whether there is a client of NFSv4.1 or later.
func (t *Tables) AnySessionClient() bool { return len(t.clients) > t.v40ClientCount }

func (c *Client40) key(table byte) []byte {
	c.tables.key = append(c.tables.key[:0], table)
	c.tables.key = binary.BigEndian.AppendUint64(c.tables.key, uint64(c.ID()))
	return c.tables.key
}

func (c *Client40) put(kv locks.KV) {
	e := c.tables.resetValue()
	e.Uint64(c.confirmVerifier)
	e.Uint64(c.updateVerifier)
	kv.Put(c.key(keyClient40), e.Bytes())
}

// forget deletes what the client has in addition to the record that all versions share.
func (c *Client40) forget(kv locks.KV) {
	for _, owner := range c.sortedOwners() {
		c.DropOwner(kv, owner)
	}
	c.tables.v40ClientCount--
	kv.Del(c.key(keyClient40))
}

func (t *Tables) loadClient40(key []byte, d *xdr.Decoder) error {
	client := t.clients[clientOfKey(key)]
	if client == nil {
		return locks.Corrupt(key, "no client")
	}

	confirm := d.Uint64()
	update := d.Uint64()
	t.addClient40(client, confirm, update)
	return nil
}
