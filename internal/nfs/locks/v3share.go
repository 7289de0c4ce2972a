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
// arguments, and ErrDelay if a limit is reached.
func (t *V3) ShareV3(kv KV, a *V3Share) nfsstatus.Status {
	switch {
	case a.Access > AccessBoth || a.Deny > DenyBoth || len(a.OH) > t.limits.OwnerBytes:
		return nfsstatus.ErrInval
	}
	c := t.clientV3(kv, &V3Owner{Addr: a.Addr, Name: a.Name}, shareBytes+len(a.OH))
	if c == nil {
		return nfsstatus.ErrDelay
	}
	defer t.pruneClient(kv, c)
	own := c.v3.shares[shareKey{a.Ino, string(a.OH)}]
	if f := t.index.files[a.Ino]; f != nil {
		if own != nil {
			f.count(own.access, own.deny, -1)
		}
		refused := f.denies(a.Access) || f.hasAccess(a.Deny)
		if own != nil {
			f.count(own.access, own.deny, 1)
		}
		if refused {
			return nfsstatus.ErrShareDenied
		}
	}
	if own != nil {
		own.file.count(own.access, own.deny, -1)
		own.access = a.Access
		own.deny = a.Deny
		own.file.count(own.access, own.deny, 1)
		t.mirror.putShare(kv, own)
		return nfsstatus.OK
	}
	s := &v3Share{id: t.mirror.nextID(), client: c, file: t.index.fileFor(a.Ino), oh: string(a.OH), access: a.Access, deny: a.Deny}
	t.mirror.putMeta(kv)
	t.addShare(s)
	t.mirror.putShare(kv, s)
	return nfsstatus.OK
}

// UnshareV3 is NLM_UNSHARE. It is not an error if the reservation does not exist.
func (t *V3) UnshareV3(kv KV, a *V3Share) DropResult {
	c := t.clients[v3Name{a.Addr, a.Name}]
	if c == nil {
		return DropResult{}
	}
	s := c.v3.shares[shareKey{a.Ino, string(a.OH)}]
	if s == nil {
		return DropResult{}
	}
	t.dropShare(kv, s)
	t.pruneClient(kv, c)
	return DropResult{Closed: t.index.releaseFile(s.file)}
}

// sharesByID returns a client's share reservations, sorted by ID.
func (c *Client) sharesByID() []*v3Share {
	return slices.SortedFunc(maps.Values(c.v3.shares), func(a, b *v3Share) int { return cmp.Compare(a.id, b.id) })
}

func (t *V3) addShare(s *v3Share) {
	s.client.v3.shares[shareKey{s.file.ino, s.oh}] = s
	s.file.v3Refs++
	s.file.count(s.access, s.deny, 1)
	t.budget.Charge(s.client, shareBytes+len(s.oh))
}

func (t *V3) dropShare(kv KV, s *v3Share) {
	delete(s.client.v3.shares, shareKey{s.file.ino, s.oh})
	s.file.v3Refs--
	s.file.count(s.access, s.deny, -1)
	t.budget.Charge(s.client, -shareBytes-len(s.oh))
	kv.Del(t.mirror.numberKey(keyV3Share, s.id))
}
