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
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
	"holdfast/internal/wire/xdr"
)

// What follows is about files that a client may have changed without having told, as it has a write
// delegation (state.Writer). Others who want to know what is in such a file wait until it is back.
// If they only want to know how large it is, that client is asked (RFC 8881 section 10.4.3).

const opnumCBGetattr = 3

const (
	// askTimeout is how long a request waits for the answers to CB_GETATTR.
	askTimeout = 250 * time.Millisecond
	// hastyTimeout replaces it for hastyTicks calls of Expired after a holder has missed it, so
	// that the waits of a listing do not add up when several holders have failed together.
	hastyTimeout = 25 * time.Millisecond
	hastyTicks   = 3
)

// attrsWritten are the attributes that the holder of a write delegation knows better.
var attrsWritten = bitmapOf(attrChange, attrSize, attrSpaceUsed, attrTimeMetadata, attrTimeModify)

// Written reports whether a client of NFSv4 has a write delegation of a file.
func (p *Program) Written(ino volume.Ino) bool {
	_, ok := p.tables.WriterBeside(0, ino)
	return ok
}

// Observe implements volume.Guard.
func (p *Program) Observe(tx *volume.Tx, ino volume.Ino) volume.Errno {
	if _, ok := p.tables.WriterBeside(state.ClientID(tx.Client()), ino); !ok {
		return volume.OK
	}
	h := tx.Hearing()
	switch {
	case h == nil:
		return p.Disturb(tx, ino)
	case h.Over:
		return volume.ErrDelay
	}
	h.Recall = append(h.Recall, ino)
	return volume.OK
}

// Look implements volume.Guard. In apply nobody can be asked: the delegation has to come back.
func (p *Program) Look(tx *volume.Tx, n *volume.Inode) (*volume.Inode, volume.Errno) {
	w, ok := p.tables.WriterBeside(state.ClientID(tx.Client()), n.Ino)
	if !ok {
		return n, volume.OK
	}
	h := tx.Hearing()
	if h == nil {
		if errno := p.Disturb(tx, n.Ino); errno != volume.OK {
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
	case h.Over:
		return nil, volume.ErrDelay
	}
	h.Ask = append(h.Ask, n.Ino)
	return n, volume.OK
}

// Inquiry is what a request that only reads has to wait for: see volume.Hearing. First the holders
// of write delegations are asked, then Command is applied, then the request is executed again.
type Inquiry struct {
	// Ask are those who are to be asked, by AskAll or in another way. What they say goes to Heard.
	Ask []state.Writer

	f        *Front
	req      *volume.Request
	client   state.ClientID
	mu       sync.Mutex // guards what follows
	modified []uint64   // delegations
	recall   []volume.Ino
}

// Inquire begins to find out what a request has to know.
func (f *Front) Inquire(req *volume.Request, sum *Summary) *Inquiry {
	h := &req.Hearing
	q := &Inquiry{f: f, req: req, client: sum.client(), recall: h.Recall}
	h.Sizes = make(map[uint64]*uint64, len(h.Ask))
	slices.Sort(h.Ask)
	f.v.View(func(*volume.Tx) {
		for _, ino := range slices.Compact(h.Ask) {
			w, ok := f.p.tables.WriterBeside(q.client, ino)
			switch {
			case ok && !f.p.mayWrite(&w):
				h.Sizes[w.ID] = nil
			case ok:
				q.Ask = append(q.Ask, w)
			}
		}
	})
	return q
}

// Heard takes what somebody has answered: the change attribute and the size of a file. As long as
// the change attribute is the one that came with the delegation, the server has all there is.
func (q *Inquiry) Heard(w *state.Writer, change, size uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.req.Hearing.Sizes[w.ID] = nil
	if change != w.Change {
		q.req.Hearing.Sizes[w.ID] = &size
		q.modified = append(q.modified, w.ID)
	}
}

// Absent is for a holder that cannot be asked: the request is answered from the server's own data.
// The holder may keep nothing back of a file that it has closed (compound.delegate), so that is no
// older than what other clients would see if it had no delegation.
func (q *Inquiry) Absent(w *state.Writer) { q.Heard(w, w.Change, 0) }

// Command returns the payload of the command (Program.Command) that is to be applied before the
// request is executed again; nil if there is none. It is called after all holders were asked. Those
// that have not answered count as absent, and their delegations are recalled.
func (q *Inquiry) Command() []byte {
	q.mu.Lock()
	defer q.mu.Unlock()
	var unanswered []uint64
	for _, w := range q.Ask {
		if _, heard := q.req.Hearing.Sizes[w.ID]; !heard {
			q.req.Hearing.Sizes[w.ID] = nil
			unanswered = append(unanswered, w.ID)
		}
	}
	q.req.Hearing.Over = true
	if len(q.modified)+len(unanswered)+len(q.recall) == 0 {
		return nil
	}
	b := clientCommand(commandHeard, q.client)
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

// Wait waits until Command is applied, and what it has recalled is back, for some time. What is not
// applied by then may be lost, and nobody may be told of it.
func (q *Inquiry) Wait(ctx context.Context, applied <-chan struct{}) {
	ctx, cancel := context.WithTimeout(ctx, maxConflictWait)
	defer cancel()
	select {
	case <-applied:
	case <-ctx.Done():
		q.req.Hearing.Sizes = nil
		return
	}
	if len(q.recall) > 0 {
		(&Conflict{f: q.f, client: q.client, files: q.recall}).Wait(ctx)
	}
}

// AskAll asks the holders, each about one file after the other. A holder that gives no answer in
// time is not waited for again until it shows that it can be called.
func (q *Inquiry) AskAll(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, q.f.askTimeout())
	defer cancel()
	of := make(map[state.ClientID][]state.Writer)
	for _, w := range q.Ask {
		if w.Silent || q.f.isAbsent(w.Client) {
			q.Absent(&w)
		} else {
			of[w.Client] = append(of[w.Client], w)
		}
	}
	var asked sync.WaitGroup
	for _, all := range of {
		wait.Go(ctx, &asked, func() {
			for i := range all {
				change, size, err := q.f.askSize(ctx, &all[i])
				if err != nil {
					q.f.noteAbsent(all[i].Client, true)
					return
				}
				q.Heard(&all[i], change, size)
			}
		})
	}
	asked.Wait()
}

// askSize sends CB_GETATTR (RFC 8881 section 20.1), again and again while the client cannot be
// reached: after a change of leaders it may be about to connect.
func (f *Front) askSize(ctx context.Context, w *state.Writer) (change, size uint64, err error) {
	op := xdr.NewEncoder(nil)
	op.Uint32(opnumCBGetattr)
	op.String(w.Handle)
	bitmapOf(attrChange, attrSize).encode(op)
	for {
		result, err := f.call(ctx, w.Client, op.Bytes())
		if err == nil {
			return decodeSize(result)
		}
		if wait.Pause(ctx, firstRecallPause); ctx.Err() != nil {
			return 0, 0, err
		}
	}
}

func (f *Front) askTimeout() time.Duration {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.hasty > 0 {
		return hastyTimeout
	}
	return askTimeout
}

func (f *Front) isAbsent(id state.ClientID) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.absent[id]
}

// noteAbsent notes whether a client was waited for in vain.
func (f *Front) noteAbsent(id state.ClientID, absent bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if absent {
		f.absent[id], f.hasty = true, hastyTicks
	} else {
		delete(f.absent, id)
	}
}

// lastWrite is since when a file has not changed that somebody has a write delegation of, as this
// leader has seen it.
type lastWrite struct {
	change uint64
	since  int64
}

// idle returns the write delegations of files that were not written for half a lease: after a
// failover others may have to wait until an idle client is back. It also returns those of clients
// that may write no more. The tables' lock is held, and f.mu is not: each request needs that, and
// this may wait for the disk.
func (f *Front) idle(tx *volume.Tx, nowNS int64) (ids []uint64) {
	f.mu.Lock()
	known := f.written
	f.mu.Unlock()
	written := make(map[uint64]lastWrite)
	defer func() {
		f.mu.Lock()
		f.written = written
		f.mu.Unlock()
	}()
	for _, w := range f.p.tables.Writers() {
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

// mayWrite reports whether the export still lets the holder of a write delegation write. If not,
// what that client says of the file counts for nothing.
func (p *Program) mayWrite(w *state.Writer) bool {
	addr, err := netip.ParseAddrPort(w.Addr)
	if p.cfg.Rules == nil || err != nil {
		return true
	}
	export, _ := volume.HandleExport([]byte(w.Handle))
	rule, ok := (&volume.Request{Rules: p.cfg.Rules(addr)}).Rule(export)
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
		return 0, 0, fmt.Errorf("%w: CB_GETATTR: other attributes than were asked for", errCallbackRefused)
	}
	return change, size, nil
}

// heard executes Inquiry.Command.
func (p *Program) heard(tx *volume.Tx, d *xdr.Decoder) {
	tx.SetClient(d.Uint64())
	for n := d.Uint64(); n > 0 && d.Err() == nil; n-- {
		if ino, ok := p.tables.Written(d.Uint64()); ok && d.Err() == nil {
			tx.Modified(ino)
		}
	}
	for n := d.Uint64(); n > 0 && d.Err() == nil; n-- {
		p.tables.Recall(&txKV{tx}, d.Uint64())
	}
	for d.Err() == nil && d.Remaining() > 0 {
		p.Disturb(tx, volume.Ino(d.Uint64()))
	}
}
