package nfs4

import (
	"cmp"
	"slices"
	"time"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// A delegation must be in the log before its client gets it, but an OPEN should not wait for that.
// The leader therefore logs delegations in advance, as offers, and grants them from its memory.
// DESIGN.md has the rules and the reasons.

const (
	// offerTime is how long an offer lasts. It bounds what a failover leaves in doubt.
	offerTime = int64(5 * time.Second)
	// defaultNeighborhood is the default of Config.Neighborhood.
	defaultNeighborhood = 256
	// These bound the work for offers that no client takes. maxScans applies to each offerTime.
	maxScans  = 8
	maxWishes = 256
	maxOffers = 1 << 13
	// maxDepth bounds the walk from a neighbor to the root of its export.
	maxDepth = 64
)

// delegationOffers is the leader's record of its offers. unloggedOpens.mu guards it.
type delegationOffers struct {
	byFile map[clientFile]*delegationOffer
	// proposed holds the files whose offers are on their way through the log.
	proposed map[schema.Ino]bool
	wishes   []wish
	// contended is set when a delegation has been in the way of a change.
	contended bool
	// scans is the number of neighborhoods that may still be offered before scansUntil.
	scans      int
	scansUntil int64
}

type clientFile struct {
	client locks.ClientID
	ino    schema.Ino
}

type delegationOffer struct {
	until   int64
	granted bool
	ending  bool // it is about to leave the table, and must not be granted
}

// wish is an OPEN that found no offer.
type wish struct {
	client    locks.ClientID
	h         schema.Handle
	cred      schema.Cred
	neighbors bool
}

// offerList is the part of a settlement that begins and ends offers.
type offerList struct {
	begun []begunOffer
	ended []endedOffer
}

type begunOffer struct {
	client locks.ClientID
	h      schema.Handle
}

type endedOffer struct {
	clientFile
	granted bool
}

func (l *offerList) encode(e *xdr.Encoder) {
	e.Uint32(uint32(len(l.begun)))
	for _, o := range l.begun {
		e.Uint64(uint64(o.client))
		e.Uint32(o.h.Export)
		e.Uint64(uint64(o.h.Ino))
		e.Uint32(o.h.Gen)
		e.Uint32(uint32(o.h.Via))
	}
	e.Uint32(uint32(len(l.ended)))
	for _, o := range l.ended {
		e.Uint64(uint64(o.client))
		e.Uint64(uint64(o.ino))
		e.Bool(o.granted)
	}
}

func decodeOffers(d *xdr.Decoder) (l offerList) {
	for range d.Count(many, 28) {
		l.begun = append(l.begun, begunOffer{locks.ClientID(d.Uint64()), schema.Handle{Export: d.Uint32(), Ino: schema.Ino(d.Uint64()), Gen: d.Uint32(), Via: uint16(d.Uint32())}})
	}
	for range d.Count(many, 20) {
		l.ended = append(l.ended, endedOffer{clientFile{locks.ClientID(d.Uint64()), schema.Ino(d.Uint64())}, d.Bool()})
	}
	return l
}

func (p *Program) applyOffers(kv *locks.TxKV, l *offerList) {
	t, tx := p.table.Delegations, kv.Tx
	for _, o := range l.ended {
		for _, ino := range t.EndOffer(kv, o.client, o.ino, o.granted).Closed {
			tx.Tree.ReleaseOrphan(ino)
		}
	}
	var buf [schema.HandleBytes]byte
	for _, o := range l.begun {
		t.Offer(kv, o.client, o.h.Ino, tx.Handles().Append(buf[:0], o.h), tx.Now())
	}
}

// takeOffer grants the offered delegation of a file that has just been opened without the log. If
// there is none, it asks for one.
func (b *bypass) takeOffer(fh *filehandle, handle []byte) (locks.StateID, bool) {
	c, u := b.c, b.opens
	offers := &u.offers
	t := c.p.table.Delegations
	if o := offers.byFile[clientFile{c.client, fh.h.Ino}]; o != nil {
		if o.granted || o.ending {
			return locks.StateID{}, false
		}
		sid, ok := t.Offered(c.client, fh.h.Ino, handle)
		o.granted = ok
		return sid, ok
	}
	neighborhood := c.p.cfg.Neighborhood
	near := func(w wish) bool {
		return w.neighbors && w.client == c.client && w.h.Ino < fh.h.Ino+neighborhood && fh.h.Ino < w.h.Ino+neighborhood
	}
	neighbors := offers.scans > 0 && !slices.ContainsFunc(offers.wishes, near)
	if (neighbors || c.notes.Delegate) && len(offers.wishes) < maxWishes && u.mayOffer(c.p, c.client, fh.h) {
		w := wish{c.client, fh.h, *c.cred(fh.rule), neighbors}
		w.cred.Groups = slices.Clone(w.cred.Groups)
		offers.wishes = append(offers.wishes, w)
		if neighbors {
			offers.scans--
		}
	}
	return locks.StateID{}, false
}

// mayOffer reports whether a delegation can be offered. The caller holds the volume's lock.
func (u *unloggedOpens) mayOffer(p *Program, client locks.ClientID, h schema.Handle) bool {
	writes := func(o *unloggedOpen) bool { return o.ID.Access()&locks.AccessWrite != 0 }
	return len(u.offers.byFile) < maxOffers && u.offers.byFile[clientFile{client, h.Ino}] == nil &&
		(u.knowsAll(h.Ino) || p.unwritable(h.Export)) && !slices.ContainsFunc(u.byFile[h.Ino], writes) &&
		p.table.Delegations.MayOffer(client, h.Ino)
}

// findOffers returns the delegations that the wishes ask for. It may wait for the disk.
func (f *Leader) findOffers() (found []begunOffer) {
	u := f.opens
	u.mu.Lock()
	var wishes []wish
	if !u.settling {
		wishes, u.offers.wishes = u.offers.wishes, nil
	}
	u.mu.Unlock()
	for _, w := range wishes {
		found = append(found, begunOffer{w.client, w.h})
		if before := len(found); w.neighbors {
			f.v.Peek(func(tx *volume.Tx) { found = w.appendNeighbors(found[:before], tx, f.p.cfg.Neighborhood) })
		}
	}
	return found
}

// appendNeighbors appends the nearby files that the caller could have found and opened. A recall
// would reveal the handle of any other.
func (w *wish) appendNeighbors(found []begunOffer, tx *volume.Tx, neighborhood schema.Ino) []begunOffer {
	export, _ := tx.Handles().Export(w.h.Export)
	listable := func(ino schema.Ino) bool {
		for range maxDepth {
			dir, st := tx.Inode(ino, 0)
			if st != nfsstatus.OK || tx.Tree.Access(&w.cred, dir, accessRead|accessLookup) != accessRead|accessLookup {
				return false
			}
			if _, inner := tx.Handles().Inner(ino); inner || ino == export.Root || ino == dir.Parent {
				break
			}
			ino = dir.Parent
		}
		return ino == export.Root
	}
	dirs := make(map[schema.Ino]bool)
	for ino := max(w.h.Ino, neighborhood+1) - neighborhood; ino < min(w.h.Ino+neighborhood, tx.NextIno()); ino++ {
		n, st := tx.Inode(ino, 0)
		if st != nfsstatus.OK || n.Type != schema.TypeFile || n.Nlink != 1 || tx.Immutable(n) || tx.Tree.Access(&w.cred, n, accessRead) == 0 {
			continue
		}
		if _, known := dirs[n.Parent]; !known {
			dirs[n.Parent] = listable(n.Parent)
		}
		if dirs[n.Parent] {
			found = append(found, begunOffer{w.client, tx.HandleIn(w.h.Export, w.h, n)})
		}
	}
	return found
}

// takeOffers adds to s the offers that end, and those of found that can begin. The caller holds the
// volume's lock.
func (f *Leader) takeOffers(s *settlement, found []begunOffer, nowNS int64) {
	u := f.opens
	offers := &u.offers
	withdraw := offers.contended || !u.granting
	if offers.contended { // guessing costs the writers more than it saves the readers
		offers.contended = false
		offers.scans = 0
		offers.scansUntil = nowNS + f.p.cfg.Limits.RecallBackoff
	} else if nowNS >= offers.scansUntil {
		offers.scans = maxScans
		offers.scansUntil = nowNS + offerTime
	}
	for _, o := range found {
		if !withdraw && u.mayOffer(f.p, o.client, o.h) {
			offers.byFile[clientFile{o.client, o.h.Ino}] = &delegationOffer{until: nowNS + offerTime}
			offers.proposed[o.h.Ino] = true
			u.offering.Store(true)
			s.offers.begun = append(s.offers.begun, o)
		}
	}
	due := !s.empty()
	for _, o := range offers.byFile {
		o.ending = o.ending || withdraw || nowNS >= o.until
		due = due || o.ending
	}
	if !due {
		return
	}
	// A command may carry the reply that granted an offer, so it must record the grant too.
	for key, o := range offers.byFile {
		o.ending = o.ending || o.granted
		if o.ending {
			s.offers.ended = append(s.offers.ended, endedOffer{key, o.granted})
		}
	}
	slices.SortFunc(s.offers.ended, func(a, b endedOffer) int { return cmp.Or(cmp.Compare(a.client, b.client), cmp.Compare(a.ino, b.ino)) })
}

// offersSettled is called when the command with l has been applied or never will be.
func (f *Leader) offersSettled(l *offerList, applied bool) {
	u := f.opens
	clear(u.offers.proposed)
	if u.offering.Swap(false) {
		f.returns.Signal()
	}
	for _, o := range l.ended {
		if applied {
			delete(u.offers.byFile, o.clientFile)
		}
	}
}

// proposesOffer reports whether an offer for a file is on its way through the log.
func (u *unloggedOpens) proposesOffer(ino schema.Ino) bool {
	if !u.offering.Load() {
		return false
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.offers.proposed[ino]
}

// withdrawOffers ends the offers, because a delegation is in the way of a change.
func (u *unloggedOpens) withdrawOffers() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.offers.contended = true
	u.wake()
}

// ungranted reports whether this leader knows that the client of a recall never got the delegation.
func (u *unloggedOpens) ungranted(r *locks.Recall) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	o := u.offers.byFile[clientFile{r.Client, r.Ino}]
	return r.Offered && o != nil && !o.granted
}

// Disowned drops an earlier leader's offer, because the client has answered its recall by saying
// that it has no such delegation.
func (f *Leader) Disowned(r *locks.Recall) {
	u := f.opens
	key := clientFile{r.Client, r.Ino}
	u.mu.Lock()
	defer u.mu.Unlock()
	if r.Offered && u.offers.byFile[key] == nil {
		u.offers.byFile[key] = &delegationOffer{ending: true}
		u.wake()
	}
}
