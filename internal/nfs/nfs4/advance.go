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
	// offerLifetimeNS is how long an offer lasts. It bounds what a failover leaves in doubt.
	offerLifetimeNS = int64(5 * time.Second)
	// defaultNeighborhood is the default of Config.Neighborhood.
	defaultNeighborhood = 256
	// These bound the work for offers that no client takes. maxScans applies to each
	// offerLifetimeNS.
	maxScans  = 8
	maxWishes = 256
	maxOffers = 1 << 13
	// Each offer that is granted makes up for offersPerGrant that expire unused. When more than
	// maxWaste are not made up for, the clients are reading at random.
	offersPerGrant = 16
	maxWaste       = 1 << 12
	// maxDepth bounds the walk from a neighbor to the root of its export.
	maxDepth = 64
)

// delegationOffers is the leader's record of its offers. unloggedOpens.mu guards it.
type delegationOffers struct {
	byFile map[clientFile]*delegationOffer
	// proposedFiles holds the files whose offers are on their way through the log.
	proposedFiles map[schema.Ino]bool
	wishes        []wish
	// contended is set when a delegation has been in the way of a change.
	contended bool
	// scansLeft is the number of neighborhoods that may still be offered before scansUntil.
	scansLeft  int
	scansUntil int64
	// waste counts unused offers; see maxWaste. It is at least -maxWaste.
	waste int
}

type clientFile struct {
	client locks.ClientID
	ino    schema.Ino
}

type delegationOffer struct {
	expiresAt int64
	granted   bool
	ending    bool // it is about to leave the table, and must not be granted
}

// wish is a request for offers, made by an OPEN that found none. If wantsNeighbors is set, it also
// asks for the files with nearby inode numbers, which tend to be read together.
type wish struct {
	client         locks.ClientID
	handle         schema.Handle
	terms          locks.Terms
	cred           schema.Cred
	wantsNeighbors bool
	// onlyOld restricts the neighbors to those that were old at madeAt, a Unix time in nanoseconds.
	onlyOld bool
	madeAt  int64
}

// offerList is the part of a settlement that begins and ends offers.
type offerList struct {
	begun []begunOffer
	ended []endedOffer
}

type begunOffer struct {
	client locks.ClientID
	handle schema.Handle
	terms  locks.Terms
}

type endedOffer struct {
	clientFile
	granted bool
}

func (l *offerList) encode(e *xdr.Encoder) {
	e.Uint32(uint32(len(l.begun)))
	for _, offer := range l.begun {
		e.Uint64(uint64(offer.client))
		e.Uint32(offer.handle.Export)
		e.Uint64(uint64(offer.handle.Ino))
		e.Uint32(offer.handle.Gen)
		e.Uint32(uint32(offer.handle.Via))
	}

	e.Uint32(uint32(len(l.ended)))
	for _, offer := range l.ended {
		e.Uint64(uint64(offer.client))
		e.Uint64(uint64(offer.ino))
		e.Bool(offer.granted)
	}
}

func decodeOffers(d *xdr.Decoder) (offers offerList) {
	const begunBytes, endedBytes = 28, 20

	for range d.Count(maxListed, begunBytes) {
		client := locks.ClientID(d.Uint64())
		handle := schema.Handle{
			Export: d.Uint32(),
			Ino:    schema.Ino(d.Uint64()),
			Gen:    d.Uint32(),
			Via:    uint16(d.Uint32()),
		}
		offers.begun = append(offers.begun, begunOffer{client: client, handle: handle})
	}

	for range d.Count(maxListed, endedBytes) {
		var offer endedOffer
		offer.client = locks.ClientID(d.Uint64())
		offer.ino = schema.Ino(d.Uint64())
		offer.granted = d.Bool()
		offers.ended = append(offers.ended, offer)
	}
	return offers
}

// encodeTerms appends the terms of the offers that begin, at the end of a settlement. Before
// clusterversion.DelegationTerms they have none, and nothing is appended.
func (l *offerList) encodeTerms(e *xdr.Encoder) {
	if !slices.ContainsFunc(l.begun, func(offer begunOffer) bool { return offer.terms != 0 }) {
		return
	}
	for _, offer := range l.begun {
		e.Uint64(uint64(offer.terms))
	}
}

func (l *offerList) decodeTerms(d *xdr.Decoder) {
	if d.Remaining() == 0 {
		return
	}
	for i := range l.begun {
		l.begun[i].terms = locks.Terms(d.Uint64())
	}
}

// applyOffers ends and begins offers in the table.
func (p *Program) applyOffers(kv *locks.TxKV, offers *offerList) {
	delegations := p.table.Delegations
	tx := kv.Tx

	for _, offer := range offers.ended {
		dropped := delegations.EndOffer(kv, offer.client, offer.ino, offer.granted)
		for _, ino := range dropped.Closed {
			tx.Tree.ReleaseOrphan(ino)
		}
	}

	var buf [schema.HandleBytes]byte
	for _, offer := range offers.begun {
		handle := tx.Handles().Append(buf[:0], offer.handle)
		delegations.Offer(kv, offer.client, offer.handle.Ino, handle, offer.terms, tx.Now())
	}
}

// grantOffer grants the offered delegation of a file that has just been opened without the log. An
// offer is a delegation that was logged in advance, and is granted only once. If the file has no
// offer for this client, grantOffer asks for one for later OPENs. handle is the encoding of fh's
// handle.
func (b *bypass) grantOffer(fh *filehandle, handle []byte, terms locks.Terms) (locks.StateID, bool) {
	c := b.c
	offer := b.opens.offers.byFile[clientFile{client: c.client, ino: fh.handle.Ino}]
	if offer == nil {
		b.wishForOffer(fh, terms)
		return locks.StateID{}, false
	}
	if offer.granted || offer.ending {
		return locks.StateID{}, false
	}

	stateid, ok := c.program.table.Delegations.Offered(c.client, fh.handle.Ino, handle, terms)
	offer.granted = ok
	return stateid, ok
}

// wishForOffer asks the next command to offer delegations of a file and of its neighbors, the files
// with nearby inode numbers. If no more neighborhoods may be offered for now (see maxScans), or an
// earlier wish covers the neighbors, it asks for the file alone, provided that Notes.Delegate
// recommends that.
func (b *bypass) wishForOffer(fh *filehandle, terms locks.Terms) {
	c := b.c
	offers := &b.opens.offers
	neighborhood := c.program.cfg.Neighborhood

	coversFile := func(w wish) bool {
		near := w.handle.Ino < fh.handle.Ino+neighborhood && fh.handle.Ino < w.handle.Ino+neighborhood
		return w.wantsNeighbors && w.client == c.client && near
	}
	neighbors := offers.scansLeft > 0 && !slices.ContainsFunc(offers.wishes, coversFile)
	if !neighbors && !c.notes.Delegate {
		return
	}
	if len(offers.wishes) >= maxWishes || !b.opens.mayOffer(c.program, c.client, fh.handle) {
		return
	}
	// Apply would drop the offers, and they would count as waste against all clients.
	if c.program.table.Delegations.Penalized(c.client, c.tx.Now()) {
		return
	}

	cred := *c.cred(fh.rule)
	cred.Groups = slices.Clone(cred.Groups) // The wish outlives the request.
	offers.wishes = append(offers.wishes, wish{
		client:         c.client,
		handle:         fh.handle,
		terms:          terms,
		cred:           cred,
		wantsNeighbors: neighbors,
		onlyOld:        c.notes.OnlyOld,
		madeAt:         c.tx.Now(),
	})
	if neighbors {
		offers.scansLeft--
	}
}

// mayOffer reports whether a read delegation of the file of handle can be logged in advance for
// client. The caller holds the volume's lock.
func (u *unloggedOpens) mayOffer(p *Program, client locks.ClientID, handle schema.Handle) bool {
	offered := u.offers.byFile[clientFile{client: client, ino: handle.Ino}] != nil
	if offered || len(u.offers.byFile) >= maxOffers {
		return false
	}

	// An earlier leader may have granted an unlogged open for writing.
	knowsAllWriters := u.knowsAllOpens(handle.Ino) || p.unwritable(handle.Export)
	if !knowsAllWriters {
		return false
	}
	writes := func(open *unloggedOpen) bool { return open.ID.Access()&locks.AccessWrite != 0 }
	if slices.ContainsFunc(u.byFile[handle.Ino], writes) {
		return false
	}

	return p.table.Delegations.MayOffer(client, handle.Ino)
}

// findOffers returns the delegations that the wishes ask for. It may wait for the disk. While a
// command is on its way, Settle cannot send another, so the wishes are kept for later.
func (f *Leader) findOffers() (found []begunOffer) {
	unlogged := f.opens
	unlogged.mu.Lock()
	var wishes []wish
	if !unlogged.settling {
		wishes = unlogged.offers.wishes
		unlogged.offers.wishes = nil
	}
	unlogged.mu.Unlock()

	for _, w := range wishes {
		found = append(found, begunOffer{client: w.client, handle: w.handle, terms: w.terms})
		if w.wantsNeighbors {
			// Peek may call the function again, which must then drop what it has appended.
			before := len(found)
			f.vol.Peek(func(tx *volume.Tx) {
				found = w.appendNeighbors(found[:before], tx, f.program)
			})
		}
	}
	return found
}

// appendNeighbors appends the nearby files that the user whose OPEN made the wish could have found
// and opened. Nearby means within Config.Neighborhood inode numbers of the opened file. Other files
// are not offered, because a recall would reveal their handles to the client.
func (w *wish) appendNeighbors(found []begunOffer, tx *volume.Tx, program *Program) []begunOffer {
	neighborhood := program.cfg.Neighborhood
	export, _ := tx.Handles().Export(w.handle.Export)
	listable := make(map[schema.Ino]bool)                     // by directory
	first := max(w.handle.Ino, neighborhood+1) - neighborhood // at least 1

	for ino := first; ino < min(w.handle.Ino+neighborhood, tx.NextIno()); ino++ {
		inode, status := tx.Inode(ino, anyGeneration)
		if status != nfsstatus.OK || inode.Type != schema.TypeFile || inode.Nlink != 1 {
			continue
		}
		if w.onlyOld && !program.table.Delegations.IsOld(inode, w.madeAt) {
			continue
		}
		if tx.Immutable(inode) || tx.Tree.Access(&w.cred, inode, accessRead) == 0 {
			continue
		}

		if _, known := listable[inode.Parent]; !known {
			listable[inode.Parent] = w.mayList(tx, inode.Parent, export.Root)
		}
		if listable[inode.Parent] {
			handle := tx.HandleIn(w.handle.Export, w.handle, inode)
			found = append(found, begunOffer{client: w.client, handle: handle, terms: w.terms})
		}
	}
	return found
}

// mayList reports whether the directory ino is in the export with the given root, and the user who
// made the wish may list and search it and each directory between the two.
func (w *wish) mayList(tx *volume.Tx, ino, root schema.Ino) bool {
	const needed = accessRead | accessLookup

	for range maxDepth {
		dir, status := tx.Inode(ino, anyGeneration)
		if status != nfsstatus.OK || tx.Tree.Access(&w.cred, dir, needed) != needed {
			return false
		}

		// The walk ends at the first root: that of a nested export, of this export or of the
		// volume.
		if _, inner := tx.Handles().Inner(ino); inner || ino == root || ino == dir.Parent {
			break
		}
		ino = dir.Parent
	}
	return ino == root
}

// settleOffers adds to batch the offers that end, and those of found that can begin. An offer ends
// when it has expired or been granted. All offers end, and none begins, if a delegation has been in
// the way of a change or opens may not bypass the log. The caller holds the volume's lock.
func (f *Leader) settleOffers(batch *settlement, found []begunOffer, nowNS int64) {
	unlogged := f.opens
	offers := &unlogged.offers
	withdraw := offers.contended || !unlogged.granting

	if offers.contended || offers.waste > maxWaste {
		// Offering the neighbors of opened files now costs the writers or the log more than it
		// saves the readers, so it pauses for RecallBackoff.
		offers.waste = 0
		offers.contended = false
		offers.scansLeft = 0
		offers.scansUntil = nowNS + f.program.cfg.Limits.RecallBackoff
	} else if nowNS >= offers.scansUntil {
		offers.scansLeft = maxScans
		offers.scansUntil = nowNS + offerLifetimeNS
	}

	for _, offer := range found {
		if !withdraw && unlogged.mayOffer(f.program, offer.client, offer.handle) {
			key := clientFile{client: offer.client, ino: offer.handle.Ino}
			offers.byFile[key] = &delegationOffer{expiresAt: nowNS + offerLifetimeNS}
			offers.proposedFiles[offer.handle.Ino] = true
			unlogged.offering.Store(true)
			batch.offers.begun = append(batch.offers.begun, offer)
		}
	}

	// A grant alone is not worth a command. It is recorded when there is one for another reason.
	due := !batch.empty()
	for _, offer := range offers.byFile {
		expired := nowNS >= offer.expiresAt
		if withdraw || expired {
			offer.ending = true
		}
		if offer.ending {
			due = true
		}
	}
	if !due {
		return
	}

	// A command may carry the reply that granted an offer, so it must record the grant too.
	for key, offer := range offers.byFile {
		if offer.ending || offer.granted {
			offer.ending = true
			batch.offers.ended = append(batch.offers.ended, endedOffer{clientFile: key, granted: offer.granted})
		}
	}
	slices.SortFunc(batch.offers.ended, func(a, b endedOffer) int {
		return cmp.Or(cmp.Compare(a.client, b.client), cmp.Compare(a.ino, b.ino))
	})
}

// offersSettled updates the leader's record when the command that carries offers has been applied
// or never will be. If it was not applied, the offers that it was to end stay in the record, so
// that the next command ends them. The caller holds f.opens.mu.
func (f *Leader) offersSettled(offers *offerList, applied bool) {
	unlogged := f.opens
	clear(unlogged.offers.proposedFiles)
	// Conflict.Wait may be waiting for the proposed offers to reach the table.
	if unlogged.offering.Swap(false) {
		f.delegationsEnded.Signal()
	}

	if !applied {
		return
	}
	for _, offer := range offers.ended {
		delete(unlogged.offers.byFile, offer.clientFile)
		if offer.granted {
			unlogged.offers.waste = max(unlogged.offers.waste-offersPerGrant, -maxWaste)
		} else {
			unlogged.offers.waste++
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
	return u.offers.proposedFiles[ino]
}

// withdrawOffers makes the next command of Leader.Settle end all offers of delegations, because a
// delegation is in the way of a change.
func (u *unloggedOpens) withdrawOffers() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.offers.contended = true
	u.wake()
}

// ungranted reports whether this leader knows that the client of a recall never got the delegation.
func (u *unloggedOpens) ungranted(recall *locks.Recall) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	offer := u.offers.byFile[clientFile{client: recall.Client, ino: recall.Ino}]
	return recall.Offered && offer != nil && !offer.granted
}

// DropDeniedOffer drops an earlier leader's offer, because the client has answered its recall by
// saying that it has no such delegation.
func (f *Leader) DropDeniedOffer(recall *locks.Recall) {
	unlogged := f.opens
	key := clientFile{client: recall.Client, ino: recall.Ino}

	unlogged.mu.Lock()
	defer unlogged.mu.Unlock()
	// This leader's own offers are in byFile already. The new entry only serves to make the next
	// command end the offer as one that was not granted.
	if recall.Offered && unlogged.offers.byFile[key] == nil {
		unlogged.offers.byFile[key] = &delegationOffer{ending: true}
		unlogged.wake()
	}
}
