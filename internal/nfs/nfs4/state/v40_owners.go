package state

import (
	"cmp"
	"maps"
	"slices"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

const (
	// ownerBytes is what an owner is charged in the budget, besides its name and its last result.
	ownerBytes = 384
	// maxIdleOwners limits a client's open-owners that have no opens. One that was dropped costs
	// its client an OPEN_CONFIRM when it is used again.
	maxIdleOwners = 64
)

// The kinds of owner, as they appear in keys.
const (
	kindOpenOwner = 0
	kindLockOwner = 1
)

// Owner is an open-owner or a lock-owner of an NFSv4.0 client, with its last request (RFC 7530
// section 9.1.7). A lock-owner exists for as long as it has a lock stateid. Only
// Client40.PutOwner changes an Owner that the tables have.
type Owner struct {
	locks.Owner
	// Confirmed is false for an open-owner that awaits OPEN_CONFIRM.
	Confirmed bool
	// FirstFile is the file of an open-owner's first OPEN, which is its only one until it is
	// confirmed.
	FirstFile schema.Ino
	// Opens is the number of an open-owner's stateids.
	Opens int
	// Seqid is the sequence number of the last request, Fingerprint its digest and Index its
	// position in the log.
	Seqid, Fingerprint uint32
	Index              uint64
	// Status and Result are the answer to the last request.
	Status nfsstatus.Status
	Result string
	// Handle is the file handle if the last request was a successful OPEN.
	Handle string
	// Closed is the stateid if the last request was a successful CLOSE, and otherwise zero.
	Closed [12]byte
}

func (o *Owner) bytes() int { return ownerBytes + len(o.Name) + len(o.Result) + len(o.Handle) }

func (o *Owner) idle() bool { return !o.Lock && o.Opens == 0 }

func (o *Owner) kind() byte {
	if o.Lock {
		return kindLockOwner
	}
	return kindOpenOwner
}

// compareOwners orders owners by their last use.
func compareOwners(a, b *Owner) int {
	return cmp.Or(
		cmp.Compare(a.Index, b.Index),
		cmp.Compare(a.kind(), b.kind()),
		cmp.Compare(a.Name, b.Name),
	)
}

// StateOwner returns one of the client's owners, or nil.
func (c *Client40) StateOwner(name locks.Owner) *Owner { return c.owners[name] }

// OwnerThatClosed returns the open-owner whose last request closed a stateid, or nil.
func (c *Client40) OwnerThatClosed(sid locks.StateID) *Owner { return c.closers[sid.Other] }

// PutOwner adds or replaces an owner. It cannot fail: a new owner comes with a new stateid, for
// which the budget was checked. If the client then has too many idle owners, the one that has been
// idle longest is dropped. Once half of the budget is in use, a client keeps only one, so that idle
// owners cannot displace opens.
func (c *Client40) PutOwner(kv locks.KV, owner Owner) {
	if old := c.owners[owner.Owner]; old != nil {
		c.unindex(old)
	}
	c.index(&owner)

	e := c.tables.resetValue()
	e.Bool(owner.Confirmed)
	e.Uint64(uint64(owner.FirstFile))
	e.Uint32(uint32(owner.Opens))
	e.Uint32(owner.Seqid)
	e.Uint32(owner.Fingerprint)
	e.Uint64(owner.Index)
	e.Uint32(uint32(owner.Status))
	e.String(owner.Result)
	e.String(owner.Handle)
	e.Fixed(owner.Closed[:])
	kv.Put(c.ownerKey(&owner), e.Bytes())

	keep := maxIdleOwners
	if limit, used := c.tables.locks.Budget.Usage(); used > limit/2 {
		keep = 1
	}
	for len(c.idleOwners) > keep {
		oldest := slices.MinFunc(c.idleOwners, compareOwners)
		c.DropOwner(kv, oldest)
	}
}

// DropOwner removes an owner. The caller has freed its stateids.
func (c *Client40) DropOwner(kv locks.KV, owner *Owner) {
	c.unindex(owner)
	kv.Del(c.ownerKey(owner))
}

// PruneLockOwner removes a lock-owner if it has no lock stateid left.
func (c *Client40) PruneLockOwner(kv locks.KV, name locks.Owner) {
	if owner := c.owners[name]; owner != nil && !c.HasLockOwner(name.Name) {
		c.DropOwner(kv, owner)
	}
}

// index adds an owner to the client's indexes and charges it to the budget.
func (c *Client40) index(owner *Owner) {
	c.owners[owner.Owner] = owner
	if owner.Closed != [12]byte{} {
		c.closers[owner.Closed] = owner
	}
	if owner.idle() {
		c.idleOwners = append(c.idleOwners, owner)
	}
	c.tables.locks.Budget.Charge(c.Client, owner.bytes())
}

// unindex undoes index.
func (c *Client40) unindex(owner *Owner) {
	delete(c.owners, owner.Owner)
	delete(c.closers, owner.Closed)
	if owner.idle() {
		c.idleOwners = slices.DeleteFunc(c.idleOwners, func(other *Owner) bool { return other == owner })
	}
	c.tables.locks.Budget.Charge(c.Client, -owner.bytes())
}

func (c *Client40) sortedOwners() []*Owner {
	return slices.SortedFunc(maps.Values(c.owners), compareOwners)
}

func (c *Client40) ownerKey(owner *Owner) []byte {
	c.tables.key = append(c.key(keyOwner), owner.kind())
	c.tables.key = append(c.tables.key, owner.Name...)
	return c.tables.key
}

func (t *Tables) loadOwner(key []byte, d *xdr.Decoder) error {
	client := t.Client40(clientOfKey(key))
	kind := key[clientKeyBytes]
	if client == nil || kind > kindLockOwner {
		return locks.Corrupt(key, "no client, or an unknown kind of owner")
	}

	owner := &Owner{
		Owner:       locks.Owner{Name: string(key[ownerKeyBytes:]), Lock: kind == kindLockOwner},
		Confirmed:   d.Bool(),
		FirstFile:   schema.Ino(d.Uint64()),
		Opens:       int(d.Uint32()),
		Seqid:       d.Uint32(),
		Fingerprint: d.Uint32(),
		Index:       d.Uint64(),
		Status:      nfsstatus.Status(d.Uint32()),
		Result:      d.String(locks.MaxStoredBytes),
		Handle:      d.String(locks.MaxStoredBytes),
	}
	copy(owner.Closed[:], d.Fixed(len(owner.Closed)))

	client.index(owner)
	return nil
}
