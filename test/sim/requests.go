package sim

import (
	"context"
	"errors"
	"slices"
	"time"

	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/volume"
	"holdfast/internal/volume/filedata"
)

// serverRequest is a request that a process has received, and its serving.Driver.
type serverRequest struct {
	serving.Request
	l        *serverProcess
	conn     *conn
	buf      []byte
	inReader bool
	watched  uint32 // its slot in serving.Watch
}

func (r *serverRequest) Conn() serving.Conn { return r.conn }
func (r *serverRequest) Buffer() []byte     { return r.buf }
func (r *serverRequest) IsServing() bool    { return r.l.isServing() }
func (r *serverRequest) Begin()             { r.watched = r.l.serve.watch.Begin() }
func (r *serverRequest) Done([]byte)        { r.l.serve.watch.End(r.watched) }

func (r *serverRequest) Answer(reply []byte, release func([]byte)) {
	r.conn.send(slices.Clone(reply))
	release(reply)
}

// read handles the records that have arrived, until a request blocks the reader.
func (c *conn) read() {
	l := c.serverProcess
	defer l.catch()
	for len(c.unread) > 0 && !c.blocked && !c.gone && l.failed == nil {
		record := c.unread[0]
		c.unread = c.unread[1:]
		l.overhear(c, record)
		headroom := volume.HeadroomBytes(1)
		r := &serverRequest{l: l, conn: c, buf: append(make([]byte, headroom), record...), inReader: true}
		switch reply, err := l.gate.Decode(c, r.buf[headroom:], &r.Request.Request); {
		case err != nil:
			l.w.fail("the gateway refuses a call: %v", err)
		case reply != nil:
			c.Reply(reply)
		default:
			r.run()
		}
	}
}

// slowReads is the fraction of reads that hold their slots for a while, and can be overtaken.
const slowReads = 0.05

// run steps the request until it is finished or has to wait.
func (r *serverRequest) run() {
	sv := &r.l.serve
	for {
		next := sv.Step(&r.Request, r)
		slow := next == gateway.AwaitSlots && r.l.rng.chance(slowReads)
		if r.inReader {
			r.inReader = next != gateway.Finished && !slow && !sv.LeavesReader(&r.Request, next)
			r.conn.blocked = r.inReader
		}
		switch {
		case next == gateway.Finished:
			return
		case next == gateway.Proceed:
		case next == gateway.AwaitSlots && r.inReader:
			sv.AcquireSlots(context.Background(), &r.Request)
		default:
			r.await(next)
			return
		}
	}
}

// resume continues after a wait.
func (r *serverRequest) resume() {
	if r.l.failed == nil {
		defer r.l.catch()
		r.run()
		r.conn.read()
	}
}

// resumeWhen resumes the request after the first turn of the replica at which ready returns true.
func (r *serverRequest) resumeWhen(ready func() bool) {
	r.l.waiters = append(r.l.waiters, func() bool {
		if !ready() {
			return false
		}
		r.l.after(0, r.resume)
		return true
	})
}

// await arranges for the request to be resumed when its wait is over.
func (r *serverRequest) await(next gateway.Wait) {
	l, w := r.l, r.l.w
	w.logf("node %d: call %d has wait %d", l.n.id, r.Call.XID, next)
	switch next {
	case gateway.AwaitDelegations:
		w.stats.RecallWaits++
		deadline := w.now + int64(nfs4.MaxConflictWait)
		r.resumeWhen(func() bool { return w.now >= deadline || (!l.installing() && !r.Conflict.Remains()) })
	case gateway.AwaitOpens:
		r.resumeWhen(func() bool { return tryReceive(r.OpensLogged) })
	case gateway.AwaitSlots:
		if !l.serve.SlotsFree(&r.Request) {
			l.after(msec, func() { r.await(next) })
			return
		}
		l.serve.AcquireSlots(context.Background(), &r.Request)
		l.after(l.rng.Int64N(2*msec), r.resume)
	case gateway.AwaitRepair:
		w.stats.ReadRepairs++
		l.healer.found(r.FaultyBlocks().Damaged)
		l.healer.tasks.start(func() {
			r.RepairErr = l.healer.Repair(context.Background(), r.FaultyBlocks())
			if errors.Is(r.RepairErr, filedata.ErrBlockLost) { // healer.lost has judged that
				r.conn.unrepaired = append(r.conn.unrepaired, r.Call.XID)
			}
			l.after(0, r.resume)
		})
	case gateway.AwaitSource:
		l.after(int64(serving.SourcePause)/taskSpeed, r.resume)
	case gateway.AwaitSuccessor:
		if r.FaultyBlocks() != nil {
			w.fail("node %d repairs blocks for one read again and again: %v", l.n.id, r.Damage)
		}
		r.Stranded = l.successor() == 0
		l.after(0, r.resume)
	case gateway.AwaitRetry:
		l.after(int64(serving.RetryPause), r.resume)
	case gateway.AwaitLog:
		l.after(int64(10*time.Millisecond), func() { // stands for the wait for the next report
			l.decideSpace()
			r.resume()
		})
	case gateway.AwaitLease:
		l.serve.waiting = append(l.serve.waiting, r.resume)
	default:
		w.fail("wait %d is not simulated", next)
	}
}
