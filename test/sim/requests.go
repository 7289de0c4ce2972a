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
	server   *serverProcess
	conn     *simConn
	buf      []byte
	inReader bool
	watched  uint32 // its slot in serving.Watch
}

func (r *serverRequest) Conn() serving.Conn { return r.conn }
func (r *serverRequest) Buffer() []byte     { return r.buf }
func (r *serverRequest) IsServing() bool    { return r.server.isServing() }
func (r *serverRequest) Begin()             { r.watched = r.server.serve.watch.Begin() }
func (r *serverRequest) Done([]byte)        { r.server.serve.watch.End(r.watched) }

func (r *serverRequest) Answer(reply []byte, release func([]byte)) {
	r.conn.send(slices.Clone(reply)) // the network holds it beyond release
	release(reply)
}

// read handles the records that have arrived, until a request blocks the reader.
func (c *simConn) read() {
	server := c.serverProcess
	defer server.catch()

	for len(c.unread) > 0 {
		if c.blocked || c.gone || server.failed != nil {
			return
		}

		record := c.unread[0]
		c.unread = c.unread[1:]
		server.overhear(c, record)

		// The entry's header is later written in front of the record.
		headroom := volume.HeadroomBytes(1 /* rules */)
		req := &serverRequest{server: server, conn: c, buf: append(make([]byte, headroom), record...), inReader: true}
		reply, err := server.gate.Decode(c, req.buf[headroom:], &req.Request.Request)
		switch {
		case errors.Is(err, gateway.ErrRetryLater):
			c.Reset() // as a node does, so that the client tries again
		case err != nil:
			server.world.fail("the gateway refuses a call: %v", err)
		case reply != nil:
			c.Reply(reply)
		default:
			req.run()
		}
	}
}

// slowReads is the fraction of reads that hold their slots for a while, and can be overtaken.
const slowReads = 0.05

// run steps the request until it is finished or has to wait.
func (r *serverRequest) run() {
	serve := &r.server.serve
	for {
		next := serve.Step(&r.Request, r)
		slow := next == gateway.AwaitSlots && r.server.rng.chance(slowReads)

		// A request starts in the connection's reader, and holds up the later records until it
		// finishes or leaves the reader.
		if r.inReader {
			r.inReader = next != gateway.Finished && !slow && !serve.LeavesReader(&r.Request, next)
			r.conn.blocked = r.inReader
		}

		switch {
		case next == gateway.Finished:
			return
		case next == gateway.Proceed:
			continue
		case next == gateway.AwaitSlots && r.inReader:
			serve.AcquireSlots(context.Background(), &r.Request)
		default:
			r.await(next)
			return
		}
	}
}

// resume continues the request after a wait, and then reads the records that it may have held up.
func (r *serverRequest) resume() {
	if r.server.failed == nil {
		defer r.server.catch()
		r.run()
		r.conn.read()
	}
}

// resumeWhen resumes the request after the first turn of the replica at which ready returns true.
func (r *serverRequest) resumeWhen(ready func() bool) {
	r.server.waiters = append(r.server.waiters, func() bool {
		if !ready() {
			return false
		}
		r.server.after(0, r.resume)
		return true
	})
}

// await arranges for the request to be resumed when its wait is over.
func (r *serverRequest) await(next gateway.Wait) {
	server := r.server
	world := r.server.world
	world.logf("node %d: call %d has wait %d", server.node.id, r.Call.XID, next)

	switch next {
	case gateway.AwaitDelegations:
		world.stats.RecallWaits++
		deadline := world.now + int64(nfs4.MaxConflictWait)
		server.serve.watch.Suspend(r.watched)
		r.resumeWhen(func() bool {
			over := world.now >= deadline || (!server.installing() && !r.Conflict.Remains())
			if over {
				r.watched = server.serve.watch.Begin()
			}
			return over
		})
	case gateway.AwaitOpens:
		r.resumeWhen(func() bool { return tryReceive(r.OpensLogged) })
	case gateway.AwaitSlots:
		// AcquireSlots would block the whole simulation, so the request polls for free slots.
		if !server.serve.SlotsFree(&r.Request) {
			server.after(msec, func() { r.await(next) })
			return
		}
		server.serve.AcquireSlots(context.Background(), &r.Request)
		server.after(server.rng.Int64N(2*msec), r.resume)
	case gateway.AwaitRepair:
		world.stats.ReadRepairs++
		server.healer.found(r.FaultyBlocks().Damaged)
		server.healer.tasks.start(func() {
			r.RepairErr = server.healer.Repair(context.Background(), r.FaultyBlocks())
			if errors.Is(r.RepairErr, filedata.ErrBlockLost) { // healer.lost has judged that
				r.conn.unrepaired = append(r.conn.unrepaired, r.Call.XID)
			}
			server.after(0, r.resume)
		})
	case gateway.AwaitSource:
		server.after(int64(serving.SourcePause)/taskSpeed, r.resume)
	case gateway.AwaitSuccessor:
		if r.FaultyBlocks() != nil {
			world.fail("node %d repairs blocks for one read again and again: %v", server.node.id, r.Damage)
		}
		r.NoSuccessor = server.successor() == 0
		server.after(0, r.resume)
	case gateway.AwaitRetry:
		server.after(int64(serving.RetryPause), r.resume)
	case gateway.AwaitLog:
		server.after(int64(10*time.Millisecond), func() { // stands for the wait for the next report
			server.decideSpace()
			r.resume()
		})
	case gateway.AwaitLease:
		server.serve.waiting = append(server.serve.waiting, r.resume)
	default:
		world.fail("wait %d is not simulated", next)
	}
}
