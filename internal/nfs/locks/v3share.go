package locks

import (
	"cmp"
	"maps"
	"slices"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// V3Share is an NLM share reservation (nlm4_share). Access and Deny have the same bits as in NFSv4;
// either may be 0.
type V3Share struct {
	Addr, Name   string
	Ino          schema.Ino
	OH           []byte
	Access, Deny uint32
}

// ShareV3 implements NLM_SHARE. It replaces the owner's previous reservation on the file. It
// returns ErrShareDenied if another reservation or an NFSv4 open conflicts, ErrInval for invalid
// arguments, and ErrDelay if there are too many clients or the memory budget is used up.
func (t *V3) ShareV3(kv KV, args *V3Share) nfsstatus.Status {
	if args.Access > AccessBoth || args.Deny > DenyBoth || len(args.OH) > t.limits.OwnerBytes {
		return nfsstatus.ErrInval
	}

	client := t.ensureClient(kv, &V3Owner{Addr: args.Addr, Name: args.Name}, shareBytes+len(args.OH))
	if client == nil {
		return nfsstatus.ErrDelay
	}
	// A client that was created for a request that is then denied must not remain.
	defer t.pruneClient(kv, client)

	previous := client.v3.shares[shareKey{ino: args.Ino, ownerHandle: string(args.OH)}]
	if file := t.index.files[args.Ino]; file != nil && file.shareConflictWithout(previous, args) {
		return nfsstatus.ErrShareDenied
	}

	if previous != nil {
		previous.file.adjustModeCounts(previous.access, previous.deny, -1)
		previous.access = args.Access
		previous.deny = args.Deny
		previous.file.adjustModeCounts(previous.access, previous.deny, 1)
		t.records.putShare(kv, previous)
		return nfsstatus.OK
	}

	share := &v3Share{
		id:          t.records.nextID(),
		client:      client,
		file:        t.index.fileFor(args.Ino),
		ownerHandle: string(args.OH),
		access:      args.Access,
		deny:        args.Deny,
	}
	t.records.putCounter(kv)
	t.addShare(share)
	t.records.putShare(kv, share)
	return nfsstatus.OK
}

// shareConflictWithout is shareConflict, but ignores the reservation that args replaces, if any.
func (f *file) shareConflictWithout(replaced *v3Share, args *V3Share) bool {
	if replaced != nil {
		f.adjustModeCounts(replaced.access, replaced.deny, -1)
		defer f.adjustModeCounts(replaced.access, replaced.deny, 1)
	}
	return f.shareConflict(args.Access, args.Deny)
}

// UnshareV3 is NLM_UNSHARE. It is not an error if the reservation does not exist.
func (t *V3) UnshareV3(kv KV, args *V3Share) DropResult {
	client := t.clients[v3Name{addr: args.Addr, name: args.Name}]
	if client == nil {
		return DropResult{}
	}
	share := client.v3.shares[shareKey{ino: args.Ino, ownerHandle: string(args.OH)}]
	if share == nil {
		return DropResult{}
	}

	t.dropShare(kv, share)
	t.pruneClient(kv, client)
	closed := t.index.pruneFile(share.file)
	return DropResult{Closed: closed}
}

// sharesByID returns a client's share reservations, sorted by ID.
func (c *Client) sharesByID() []*v3Share {
	return slices.SortedFunc(maps.Values(c.v3.shares), func(a, b *v3Share) int { return cmp.Compare(a.id, b.id) })
}

func (t *V3) addShare(share *v3Share) {
	share.client.v3.shares[shareKey{ino: share.file.ino, ownerHandle: share.ownerHandle}] = share
	share.file.v3Refs++
	share.file.adjustModeCounts(share.access, share.deny, 1)
	t.budget.Charge(share.client, shareBytes+len(share.ownerHandle))
}

func (t *V3) dropShare(kv KV, share *v3Share) {
	delete(share.client.v3.shares, shareKey{ino: share.file.ino, ownerHandle: share.ownerHandle})
	share.file.v3Refs--
	share.file.adjustModeCounts(share.access, share.deny, -1)
	t.budget.Charge(share.client, -shareBytes-len(share.ownerHandle))
	kv.Del(t.records.numberKey(keyV3Share, share.id))
}
