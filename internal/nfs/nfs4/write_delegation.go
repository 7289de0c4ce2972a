package nfs4

import (
	"context"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume"
	"holdfast/internal/wire/xdr"
)

// This file handles files that a client may have modified locally under a write delegation
// (locks.Writer). Other clients that read the content wait until the delegation is returned. If
// they need only the size, the server asks the holder (RFC 8881 section 10.4.3).

const opnumCBGetattr = 3

const (
	// cbGetattrTimeout is how long a request waits for the answers to CB_GETATTR.
	cbGetattrTimeout = 250 * time.Millisecond
	// shortTimeout replaces cbGetattrTimeout after a holder has timed out, until Expired has been
	// called shortTimeoutTicks times. This keeps a directory listing from waiting the full timeout
	// for each holder when several have failed together.
	shortTimeout      = 25 * time.Millisecond
	shortTimeoutTicks = 3
)

// attrsDelegated are the attributes for which the holder of a write delegation is authoritative.
var attrsDelegated = bitmapOf(attrChange, attrSize, attrSpaceUsed, attrTimeMetadata, attrTimeModify)

// ClientView implements volume.Guard. Callbacks cannot be sent during apply, so in that case it
// recalls the delegation instead of querying the holder.
func (p *Program) ClientView(tx *volume.Tx, n *volume.Inode) (*volume.Inode, volume.Errno) {
	w, ok := p.table.Delegations.OtherWriter(locks.ClientID(tx.Client()), n.Ino)
	if !ok {
		return n, volume.OK
	}
	h := tx.PendingCallbacks()
	if h == nil {
		if errno := p.BreakDelegations(tx, n.Ino); errno != volume.OK {
			return nil, errno
		}
		return n, volume.OK
	}
	size, heard := h.Sizes[w.ID]
	switch {
	case heard && size != nil:
		m := *n
		m.Size = min(*size, max(tx.MaxFile(), n.Size))
		m.Mtime = n.Ctime // only in the reply; see volume.Tx.Modified
		return &m, volume.OK
	case heard:
		return n, volume.OK
	case h.Done:
		return nil, volume.ErrDelay
	}
	h.Ask = append(h.Ask, n.Ino)
	return n, volume.OK
}

// Inquiry tracks the pending callbacks of a read-only request; see volume.PendingCallbacks. First
// the holders of write delegations are queried, then Command is applied, and then the request is
// executed again.
type Inquiry struct {
	// Holders are the delegations whose holders must be queried, normally with QueryAll. The
	// answers are passed to RecordAttrs.
	Holders []locks.Writer

	f        *Leader
	req      *volume.Request
	client   locks.ClientID
	mu       sync.Mutex // guards the following fields
	modified []uint64   // delegations
	recall   []volume.Ino
}

// Inquire starts an Inquiry for a request with pending callbacks.
func (f *Leader) Inquire(req *volume.Request, sum *Summary) *Inquiry {
	h := &req.PendingCallbacks
	q := &Inquiry{f: f, req: req, client: sum.client(), recall: h.Recall}
	h.Sizes = make(map[uint64]*uint64, len(h.Ask))
	slices.Sort(h.Ask)
	f.v.View(func(*volume.Tx) {
		for _, ino := range slices.Compact(h.Ask) {
			w, ok := f.p.table.Delegations.OtherWriter(q.client, ino)
			switch {
			case ok && !f.p.mayWrite(&w):
				h.Sizes[w.ID] = nil
			case ok:
				q.Holders = append(q.Holders, w)
			}
		}
	})
	return q
}

// RecordAttrs records the change attribute and size that a holder has reported. If the change
// attribute is the same as when the delegation was granted, the server's data is current.
func (q *Inquiry) RecordAttrs(w *locks.Writer, change, size uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.req.PendingCallbacks.Sizes[w.ID] = nil
	if change != w.Change {
		q.req.PendingCallbacks.Sizes[w.ID] = &size
		q.modified = append(q.modified, w.ID)
	}
}

// RecordUnreachable records that a holder cannot be queried, so the request is answered from the
// server's own data. That data is no older than it would be without a delegation, because a holder
// must flush a file when it closes it (see compound.delegate).
func (q *Inquiry) RecordUnreachable(w *locks.Writer) { q.RecordAttrs(w, w.Change, 0) }

// Command returns the payload of the command (Program.Command) to apply before the request is
// executed again, or nil if none is needed. It is called after all holders have been queried.
// Holders that have not answered are treated as unreachable, and their delegations are recalled.
func (q *Inquiry) Command() []byte {
	q.mu.Lock()
	defer q.mu.Unlock()
	var unanswered []uint64
	for _, w := range q.Holders {
		if _, heard := q.req.PendingCallbacks.Sizes[w.ID]; !heard {
			q.req.PendingCallbacks.Sizes[w.ID] = nil
			unanswered = append(unanswered, w.ID)
		}
	}
	q.req.PendingCallbacks.Done = true
	if len(q.modified)+len(unanswered)+len(q.recall) == 0 {
		return nil
	}
	b := clientCommand(commandInquiryResult, q.client)
	for _, ids := range [][]uint64{q.modified, unanswered} {
		b = binary.BigEndian.AppendUint64(b, uint64(len(ids)))
		for _, id := range ids {
			b = binary.BigEndian.AppendUint64(b, id)
		}
	}
	for _, ino := range q.recall {
		b = binary.BigEndian.AppendUint64(b, uint64(ino))
	}
	return b
}

// Wait waits, for a limited time, until the result of Command is applied and the delegations that
// it recalls are returned. If the command is not applied in time it may be lost, so Wait discards
// the holders' answers, which must then not be reported to any client.
func (q *Inquiry) Wait(ctx context.Context, applied <-chan struct{}) {
	ctx, cancel := context.WithTimeout(ctx, MaxConflictWait)
	defer cancel()
	select {
	case <-applied:
	case <-ctx.Done():
		q.req.PendingCallbacks.Sizes = nil
		return
	}
	if len(q.recall) > 0 {
		(&Conflict{f: q.f, client: q.client, files: q.recall}).Wait(ctx)
	}
}

// QueryAll queries all holders concurrently, with one query at a time per holder. A holder that
// times out is skipped by later inquiries until it proves to be reachable.
func (q *Inquiry) QueryAll(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, q.f.queryTimeout())
	defer cancel()
	of := make(map[locks.ClientID][]locks.Writer)
	for _, w := range q.Holders {
		if w.Courtesy || q.f.isUnreachable(w.Client) {
			q.RecordUnreachable(&w)
		} else {
			of[w.Client] = append(of[w.Client], w)
		}
	}
	var asked sync.WaitGroup
	for _, all := range of {
		wait.Go(ctx, &asked, func() {
			for i := range all {
				change, size, err := q.f.querySize(ctx, &all[i])
				if err != nil {
					q.f.setUnreachable(all[i].Client, true)
					return
				}
				q.RecordAttrs(&all[i], change, size)
			}
		})
	}
	asked.Wait()
}

// querySize sends CB_GETATTR (RFC 8881 section 20.1). It retries while the client is unreachable,
// because the client may be about to reconnect after a leader change.
func (f *Leader) querySize(ctx context.Context, w *locks.Writer) (change, size uint64, err error) {
	op := xdr.NewEncoder(nil)
	op.Uint32(opnumCBGetattr)
	op.String(w.Handle)
	bitmapOf(attrChange, attrSize).encode(op)
	for {
		result, err := f.call(ctx, w.Client, op.Bytes())
		if err == nil {
			return decodeSize(result)
		}
		if wait.Pause(ctx, minRecallBackoff); ctx.Err() != nil {
			return 0, 0, err
		}
	}
}

func (f *Leader) queryTimeout() time.Duration {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.shortTicksLeft > 0 {
		return shortTimeout
	}
	return cbGetattrTimeout
}

func (f *Leader) isUnreachable(id locks.ClientID) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.unreachable[id]
}

// setUnreachable records whether a client has failed to answer in time.
func (f *Leader) setUnreachable(id locks.ClientID, absent bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if absent {
		f.unreachable[id], f.shortTicksLeft = true, shortTimeoutTicks
	} else {
		delete(f.unreachable, id)
	}
}

// lastWrite records when this leader last saw a write-delegated file change.
type lastWrite struct {
	change uint64
	since  int64
}

// idleWriteDelegations returns the write delegations to recall. These are the delegations of files
// that have not been written for half a lease, because after a failover other clients might have to
// wait for an idle holder to reconnect, and the delegations of clients that have lost write access.
// The caller holds the tables' lock but not f.mu, because every request needs f.mu and this method
// may block on disk I/O.
func (f *Leader) idleWriteDelegations(tx *volume.Tx, nowNS int64) (ids []uint64) {
	f.mu.Lock()
	known := f.lastWrites
	f.mu.Unlock()
	written := make(map[uint64]lastWrite)
	defer func() {
		f.mu.Lock()
		f.lastWrites = written
		f.mu.Unlock()
	}()
	for _, w := range f.p.table.Delegations.Writers() {
		n, errno := tx.Inode(w.Ino, 0)
		if errno != volume.OK {
			continue
		}
		last, ok := known[w.ID]
		if !ok || last.change != n.Change {
			last = lastWrite{n.Change, nowNS}
		}
		written[w.ID] = last
		if nowNS-last.since > int64(f.p.cfg.Lease)/2 || !f.p.mayWrite(&w) {
			ids = append(ids, w.ID)
		}
	}
	return ids
}

// mayWrite reports whether the export still allows the holder of a write delegation to write. If
// not, the attributes that the holder reports are ignored.
func (p *Program) mayWrite(w *locks.Writer) bool {
	addr, err := netip.ParseAddrPort(w.Addr)
	if p.cfg.Rules == nil || err != nil {
		return true
	}
	export, _ := volume.HandleExport([]byte(w.Handle))
	// With Kerberos, the holder may have any port.
	rule, ok := (&volume.Request{Rules: p.cfg.Rules(netip.AddrPortFrom(addr.Addr(), 1))}).Listed(export)
	return ok && !rule.ReadOnly
}

// decodeSize reads the result of a CB_GETATTR.
func decodeSize(result []byte) (change, size uint64, err error) {
	d := xdr.NewDecoder(result)
	opnum, st := d.Uint32(), status(d.Uint32())
	if d.Err() != nil || opnum != opnumCBGetattr || st != statusOK {
		return 0, 0, fmt.Errorf("%w: CB_GETATTR: %w", errCallbackRefused, st)
	}
	var a args
	attrs := a.decodeFattr(d)
	vals := xdr.NewDecoder(attrs.vals)
	change, size = vals.Uint64(), vals.Uint64()
	if d.Err() != nil || vals.Err() != nil || attrs.mask != bitmapOf(attrChange, attrSize) {
		return 0, 0, fmt.Errorf("%w: CB_GETATTR: unexpected attributes in reply", errCallbackRefused)
	}
	return change, size, nil
}

// applyInquiry executes the payload of Inquiry.Command.
func (p *Program) applyInquiry(tx *volume.Tx, d *xdr.Decoder) {
	tx.SetClient(d.Uint64())
	for n := d.Uint64(); n > 0 && d.Err() == nil; n-- {
		if ino, ok := p.table.Delegations.WriteDelegatedFile(d.Uint64()); ok && d.Err() == nil {
			tx.MarkModified(ino)
		}
	}
	for n := d.Uint64(); n > 0 && d.Err() == nil; n-- {
		p.table.Delegations.Recall(&locks.TxKV{Tx: tx}, d.Uint64())
	}
	for d.Err() == nil && d.Remaining() > 0 {
		p.BreakDelegations(tx, volume.Ino(d.Uint64()))
	}
}

// Observe implements volume.Guard.
func (p *Program) Observe(tx *volume.Tx, ino volume.Ino) volume.Errno {
	return p.locks.Observe(tx, ino)
}
