package state

import (
	"cmp"
	"encoding/binary"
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

// Owner is an open-owner or a lock-owner of an NFSv4.0 client, with its last request (RFC 7530
// section 9.1.7). A lock-owner exists for as long as it has a lock stateid. Only
// Client40.PutOwner changes an Owner that the tables have.
type Owner struct {
	locks.Owner
	// Confirmed is false for an open-owner that awaits OPEN_CONFIRM.
	Confirmed bool
	// First is the file of an open-owner's first OPEN, which until then is its only one.
	First schema.Ino
	// Opens is the number of an open-owner's stateids.
	Opens int
	// Seqid is the sequence number of the last request, Fingerprint its digest and Index its
	// position in the log.
	Seqid, Fingerprint uint32
	Index              uint64
	// Status and Result are the answer to it.
	Status nfsstatus.Status
	Result string
	// Handle is the file handle if that request was a successful OPEN.
	Handle string
	// Closed is the stateid if that request was a successful CLOSE, and otherwise zero.
	Closed [12]byte
}

func (o *Owner) bytes() int { return ownerBytes + len(o.Name) + len(o.Result) + len(o.Handle) }

func (o *Owner) idle() bool { return !o.Lock && o.Opens == 0 }

func (o *Owner) kind() byte {
	if o.Lock {
		return 1
	}
	return 0
}

// compareOwners orders owners by their last use.
func compareOwners(a, b *Owner) int {
	return cmp.Or(cmp.Compare(a.Index, b.Index), cmp.Compare(a.kind(), b.kind()), cmp.Compare(a.Name, b.Name))
}

// StateOwner returns one of the client's owners, or nil.
func (c *Client40) StateOwner(name locks.Owner) *Owner { return c.owners[name] }

// Closer returns the open-owner whose last request closed a stateid, or nil.
func (c *Client40) Closer(sid locks.StateID) *Owner { return c.closed[sid.Other] }

// PutOwner adds or replaces an owner. It cannot fail: a new owner comes with a new stateid, for
// which the budget was checked. If the client then has too many idle owners, the one that has been
// idle longest is dropped. Once half of the budget is in use, a client keeps only one, so that idle
// owners cannot displace opens.
func (c *Client40) PutOwner(kv locks.KV, o Owner) {
	if old := c.owners[o.Owner]; old != nil {
		c.unindex(old)
	}
	c.index(&o)
	e := &c.t.value
	e.Reset(e.Bytes()[:0])
	e.Bool(o.Confirmed)
	e.Uint64(uint64(o.First))
	e.Uint32(uint32(o.Opens))
	e.Uint32(o.Seqid)
	e.Uint32(o.Fingerprint)
	e.Uint64(o.Index)
	e.Uint32(uint32(o.Status))
	e.String(o.Result)
	e.String(o.Handle)
	e.Fixed(o.Closed[:])
	kv.Put(c.ownerKey(&o), e.Bytes())

	keep := maxIdleOwners
	if limit, used := c.t.locks.Budget.Usage(); used > limit/2 {
		keep = 1
	}
	for len(c.idle) > keep {
		c.DropOwner(kv, slices.MinFunc(c.idle, compareOwners))
	}
}

// DropOwner removes an owner. The caller has freed its stateids.
func (c *Client40) DropOwner(kv locks.KV, o *Owner) {
	c.unindex(o)
	kv.Del(c.ownerKey(o))
}

// PruneLockOwner removes a lock-owner if it has no lock stateid left.
func (c *Client40) PruneLockOwner(kv locks.KV, name locks.Owner) {
	if o := c.owners[name]; o != nil && !c.HasLockOwner(name.Name) {
		c.DropOwner(kv, o)
	}
}

func (c *Client40) index(o *Owner) {
	c.owners[o.Owner] = o
	if o.Closed != [12]byte{} {
		c.closed[o.Closed] = o
	}
	if o.idle() {
		c.idle = append(c.idle, o)
	}
	c.t.locks.Budget.Charge(c.Client, o.bytes())
}

func (c *Client40) unindex(o *Owner) {
	delete(c.owners, o.Owner)
	delete(c.closed, o.Closed)
	if o.idle() {
		c.idle = slices.DeleteFunc(c.idle, func(x *Owner) bool { return x == o })
	}
	c.t.locks.Budget.Charge(c.Client, -o.bytes())
}

func (c *Client40) sortedOwners() []*Owner {
	return slices.SortedFunc(maps.Values(c.owners), compareOwners)
}

func (c *Client40) ownerKey(o *Owner) []byte {
	c.t.key = append(append(c.key(keyOwner), o.kind()), o.Name...)
	return c.t.key
}

func (t *Tables) loadOwner(key []byte, d *xdr.Decoder) error {
	c := t.Client40(locks.ClientID(binary.BigEndian.Uint64(key[1:])))
	if c == nil || key[9] > 1 {
		return locks.Corrupt(key, "no client, or an unknown kind of owner")
	}
	o := &Owner{
		Owner:     locks.Owner{Name: string(key[10:]), Lock: key[9] == 1},
		Confirmed: d.Bool(), First: schema.Ino(d.Uint64()), Opens: int(d.Uint32()), Seqid: d.Uint32(), Fingerprint: d.Uint32(), Index: d.Uint64(),
		Status: nfsstatus.Status(d.Uint32()), Result: d.String(locks.MaxStoredBytes), Handle: d.String(locks.MaxStoredBytes),
	}
	copy(o.Closed[:], d.Fixed(len(o.Closed)))
	c.index(o)
	return nil
}
