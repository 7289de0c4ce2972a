package locks

import (
	"encoding/binary"
	"hash/fnv"
	"math"

	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// An unlogged open is one that the leader has granted from its own memory; see DESIGN.md in package
// nfs4. This file has the replicated side: the stateids, the entry of such an open into the table,
// and whether any may exist.

// OpenID is the number in the stateid of an open that began as an unlogged one. It describes the
// open well enough for a later leader to adopt it. From the top, it has one bit that is set, the
// access mode (2 bits), the owner's tag (20), the generation (9) and a serial number (32).
type OpenID uint64

const (
	unloggedBit     = 1 << 63
	accessShift     = 61
	tagShift        = 41
	tagMask         = 1<<20 - 1
	generationShift = 32
	generationMask  = 1<<9 - 1
)

// Tag is a short digest of an open-owner.
type Tag uint32

// TagOf returns the tag of an open-owner.
func TagOf(owner []byte) Tag {
	h := fnv.New64a()
	_, _ = h.Write(owner) // writing to a hash cannot fail
	return Tag(mix(h.Sum64()) & tagMask)
}

// mix is the finalizer of MurmurHash3.
func mix(h uint64) uint64 {
	h = (h ^ h>>33) * 0xff51afd7ed558ccd
	h = (h ^ h>>33) * 0xc4ceb9fe1a85ec53
	return h ^ h>>33
}

// NewOpenID returns the ID of an unlogged open. generation is that of Opens.UnloggedAllowed.
func NewOpenID(access uint32, owner Tag, generation, serial uint32) OpenID {
	return unloggedBit |
		OpenID(access)<<accessShift |
		OpenID(owner)<<tagShift |
		OpenID(generation&generationMask)<<generationShift |
		OpenID(serial)
}

// Access returns the access mode with which the file was opened.
func (id OpenID) Access() uint32 { return uint32(id>>accessShift) & AccessBoth }

// Tag returns the tag of the open's owner.
func (id OpenID) Tag() Tag { return Tag(id>>tagShift) & tagMask }

// generation returns the lowest bits of the generation in which the open was granted.
func (id OpenID) generation() uint32 { return uint32(id>>generationShift) & generationMask }

// InGenerations reports whether the open may have been granted in one of count consecutive
// generations, of which first is the earliest.
func (id OpenID) InGenerations(first, count uint32) bool {
	// The ID has only the lowest bits of its generation, so the distance wraps around.
	distance := (id.generation() - first) & generationMask
	return distance < count
}

// checksum returns the checksum that binds an ID to a client or a file. It rejects mistakes, not
// forgeries: a stateid grants nothing that the caller could not get with an OPEN, since every use
// checks the permissions.
func (id OpenID) checksum(clientOrFile uint64) uint16 {
	return uint16(mix(mix(uint64(id)) ^ clientOrFile))
}

// StateID returns the open's stateid.
func (id OpenID) StateID(client ClientID, ino schema.Ino, seqid uint32) StateID {
	s := StateID{Seqid: seqid}
	binary.BigEndian.PutUint16(s.Other[:], id.checksum(uint64(client)))
	binary.BigEndian.PutUint16(s.Other[2:], id.checksum(uint64(ino)))
	binary.BigEndian.PutUint64(s.Other[4:], uint64(id))
	return s
}

// OpenID returns the ID in s, if s has the form of a client's unlogged open.
func (s StateID) OpenID(client ClientID) (OpenID, bool) {
	id := OpenID(s.Counter())
	if id&unloggedBit == 0 || id.Access() == 0 {
		return id, false
	}

	clientCheck := binary.BigEndian.Uint16(s.Other[:])
	return id, clientCheck == id.checksum(uint64(client))
}

// OpenIDOf is like OpenID, but also requires s to name the file ino.
func (s StateID) OpenIDOf(client ClientID, ino schema.Ino) (OpenID, bool) {
	id, ok := s.OpenID(client)
	return id, ok && id.StateID(client, ino, s.Seqid) == s
}

// UnloggedOpen is an open that only the leader knows.
type UnloggedOpen struct {
	ID     OpenID
	Client ClientID
	Ino    schema.Ino
	Owner  string
	Seqid  uint32
	// Modes has the bit 1<<access for each access mode that was requested.
	Modes uint32
	// Adopted means that an earlier leader granted the open, so that all but ID, Client and Ino had
	// to be guessed. Seqid is then the highest one that the client has presented, or 0.
	Adopted bool
}

// StateID returns the open's current stateid.
func (o *UnloggedOpen) StateID() StateID { return o.ID.StateID(o.Client, o.Ino, o.Seqid) }

// Upgrade records another OPEN by the same owner.
func (o *UnloggedOpen) Upgrade(access uint32) {
	o.Seqid = nextSeqid(o.Seqid)
	o.Modes |= 1 << access
}

// CheckSeqid checks the seqid with which the client has presented the open's stateid.
func (o *UnloggedOpen) CheckSeqid(seqid uint32) nfsstatus.Status {
	return compareOpenSeqid(seqid, o.Seqid, o.Adopted)
}

// compareOpenSeqid is compareSeqid for an open. If the open was adopted from an earlier leader,
// current is only a lower bound, so a higher seqid is accepted.
func compareOpenSeqid(presented, current uint32, adopted bool) nfsstatus.Status {
	status := compareSeqid(presented, current)
	if adopted && status == nfsstatus.ErrBadStateID {
		return nfsstatus.OK
	}
	return status
}

// UnloggedAllowed reports whether unlogged opens may exist, and the generation of the newest ones.
func (t *Opens) UnloggedAllowed() (allowed bool, generation uint32) {
	return t.unloggedAllowed, t.generation
}

// BeginUnlogged starts a new generation of unlogged opens. All provisional opens become doubtful,
// because an earlier leader may have closed them.
func (t *Opens) BeginUnlogged(kv KV) {
	t.DoubtBelow(kv, math.MaxUint64)

	t.unloggedAllowed = true
	t.generation++
	t.unfinished[t.generation&generationMask] = true
	t.records.putUnlogged(kv, t)
}

// EndUnlogged records that apply may again assume that the table has all opens. finished means that
// the unlogged opens of the newest generation are all logged or closed, which only the leader that
// granted them can know.
func (t *Opens) EndUnlogged(kv KV, finished bool) {
	t.unloggedAllowed = false
	if finished {
		t.unfinished[t.generation&generationMask] = false
	}
	t.records.putUnlogged(kv, t)
}

// Unfinished reports whether an ID's generation may have left opens that were never logged.
func (t *Opens) Unfinished(id OpenID) bool { return t.unfinished[id.generation()] }

// Settled reports whether the table has all opens of a file while the entry of tx is applied. That
// is so if unlogged opens are not allowed, if the entry has created the file, or if the leader has
// listed the file in the entry's notes (AppendSettled).
func (t *Opens) Settled(tx *volume.Tx, ino schema.Ino) bool {
	// NextIno dates from before this entry. A file that the entry itself has created cannot have an
	// unlogged open.
	if !t.unloggedAllowed || ino.CreatedSince(tx.NextIno()) {
		return true
	}

	var d xdr.Decoder
	d.Reset(tx.Notes())
	for list := CutSettled(&d); len(list) > 0; list = list[inoBytes:] {
		if schema.Ino(binary.BigEndian.Uint64(list)) == ino {
			return true
		}
	}
	return false
}

// inoBytes is the size of an element in the list of AppendSettled.
const inoBytes = 8

// AppendSettled appends a list of settled files: those that have no unlogged opens, and get none
// before the entry is applied. The notes of every entry begin with this list, unless they are
// empty.
func AppendSettled(b []byte, files []schema.Ino) []byte {
	b = binary.BigEndian.AppendUint32(b, uint32(len(files)))
	for _, ino := range files {
		b = binary.BigEndian.AppendUint64(b, uint64(ino))
	}
	return b
}

// CutSettled reads the list of AppendSettled, and returns its elements without decoding them.
func CutSettled(d *xdr.Decoder) []byte {
	if d.Remaining() == 0 {
		return nil
	}
	count := d.Count(math.MaxInt32, inoBytes)
	return d.Fixed(inoBytes * int(count))
}

// Knows reports whether an ID belongs to an open in the table, or to one that was revoked.
func (t *Opens) Knows(id OpenID) bool {
	return t.byID[uint64(id)] != nil || t.delegations.byID[uint64(id)] != nil
}

// HasOwner reports whether an owner with the given tag has the file open.
func (t *Opens) HasOwner(client ClientID, ino schema.Ino, owner Tag) bool {
	return t.opensPerTag[tagOnFile{client: t.index.clients[client], ino: ino, tag: owner}] > 0
}

// AdmitsUnlogged reports whether a client may have an unlogged open of a file: nothing conflicts
// with it, and the table has space to log it. ownerBytes is the length of the open-owner's name.
// others is the number of unlogged opens that the client has already, which need space too.
func (t *Opens) AdmitsUnlogged(id ClientID, ino schema.Ino, access uint32, ownerBytes, others int) bool {
	client := t.index.clients[id]
	if client == nil || !client.ready || ownerBytes > t.limits.OwnerBytes {
		return false
	}

	if file := t.index.files[ino]; file != nil {
		breaksDelegations := access&AccessWrite != 0 && len(file.delegations) > 0
		if file.denies(access) || breaksDelegations {
			return false
		}
	}

	clientFull := len(client.opens)+others >= t.limits.OpensPerClient
	tableFull := len(t.byID)+others >= t.limits.Opens
	if clientFull || tableFull {
		return false
	}
	size := (others + 1) * (openBytes + ownerBytes)
	return t.budget.exceededLimit(client.host, size) == ""
}

// Log enters an unlogged open into the table. The open has been granted, so limits do not apply.
// Log ignores the open if its client is gone, if the table knows it already, or if its owner has
// since been given another stateid for the file.
func (t *Opens) Log(kv KV, unlogged *UnloggedOpen) {
	client := t.index.clients[unlogged.Client]
	if client == nil || t.Knows(unlogged.ID) {
		return
	}

	open := &open{
		id:      uint64(unlogged.ID),
		client:  client,
		owner:   unlogged.Owner,
		seqid:   unlogged.Seqid,
		adopted: unlogged.Adopted,
	}
	if client.opens[open.key(unlogged.Ino)] != nil {
		return
	}
	// The owner of an adopted open is known only by its tag.
	if unlogged.Adopted && t.HasOwner(unlogged.Client, unlogged.Ino, unlogged.ID.Tag()) {
		return
	}

	for access := AccessRead; access <= AccessBoth; access++ {
		if unlogged.Modes&(1<<access) != 0 {
			open.shareModeBits |= combo(access, 0 /* deny */)
		}
	}

	t.addOpen(open, unlogged.Ino)
	t.records.putOpen(kv, open)
}

// tagOnFile identifies the owners with one tag that have a file open.
type tagOnFile struct {
	client *Client
	ino    schema.Ino
	tag    Tag
}

// tag returns the tag of the open's owner. An adopted open has no owner name, but its ID has the
// tag.
func (o *open) tag() Tag {
	if o.adopted {
		return OpenID(o.id).Tag()
	}
	return TagOf([]byte(o.owner))
}

// key returns the key of an open of ino in Client.opens.
func (o *open) key(ino schema.Ino) openKey {
	if o.adopted {
		return openKey{ino: ino, adopted: true, tag: o.tag()}
	}
	return openKey{owner: o.owner, ino: ino}
}

// learnSeqid learns the seqid of an adopted open from a stateid that a logged request presents.
func (t *Opens) learnSeqid(kv KV, open *open, sid StateID) {
	if open.adopted && sid.Seqid > open.seqid {
		open.seqid = sid.Seqid
		t.records.putOpen(kv, open)
	}
}
