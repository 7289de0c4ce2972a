package transport

import (
	"context"
	"errors"
	"math"
	"net"
	"time"

	"go.etcd.io/raft/v3/raftpb"
)

const (
	// trialBytes are sent to find out whether large packets get through: several of the largest
	// that there are.
	trialBytes = 48 << 10
	// trialTimeout is how long they may take, connecting included.
	trialTimeout = 2 * time.Second
	// nobody is a group that does not exist. What is sent to it is dropped where it arrives.
	nobody = math.MaxUint64
)

// watch makes the paths look at the connections, and tries now and then whether large packets get
// through again where they were lost.
func (t *Transport) watch() {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-t.ctx.Done():
			return
		case <-timer.C:
		}
		timer.Reset(t.cfg.Paths.Look())
		now := time.Now()
		for _, p := range *t.peers.Load() {
			p.look(now)
			if t.cfg.Paths.TrialDue(p.id) {
				t.goRun(p.try)
			}
			if t.cfg.Paths.ProbeDue(p.id) {
				t.goRun(p.probe)
			}
		}
	}
}

// probe makes a connection, and has those that are stuck rebuilt if it comes about.
func (p *peer) probe() {
	conn, err := p.t.find(p.ctx, p, p.t.cfg.Dial, p.address(), kindControl)
	if err != nil {
		return // the other node is off, or cut off
	}
	_ = conn.Close()
	p.t.cfg.Paths.Renew(p.id)
}

// try finds out whether large packets reach the peer, on a connection of its own, which harms
// nobody if they do not. If they do, entries are sent in them again.
func (p *peer) try() {
	ctx, cancel := context.WithTimeout(p.ctx, trialTimeout)
	defer cancel()
	err := p.sendLarge(ctx)
	if p.ctx.Err() != nil {
		return
	}
	if op := (*net.OpError)(nil); errors.As(err, &op) && op.Op == "dial" {
		p.t.cfg.Paths.Untried(p.id) // nobody is there: that says nothing of large packets
		return
	}
	passed := err == nil
	p.t.cfg.Paths.Tried(p.id, passed)
	if passed && p.bulk.small() {
		p.bulk.drop()
	}
}

// sendLarge sends large packets and waits until they have arrived.
func (p *peer) sendLarge(ctx context.Context) error {
	conn, err := p.t.find(ctx, p, p.t.cfg.DialUsual, p.address(), kindBulk)
	if err != nil {
		return err
	}
	defer conn.Abort()
	defer context.AfterFunc(ctx, conn.Abort)()
	m := raftpb.Message{Type: raftpb.MsgApp, From: p.t.cfg.ID, To: p.id, Entries: []raftpb.Entry{{Index: 1, Data: make([]byte, trialBytes)}}}
	frame, _, err := AppendFrame(nil, nobody, &m, conn.summed)
	if err != nil {
		return err
	}
	if err := conn.WriteBuffers(frame); err != nil {
		return err
	}
	return conn.AwaitArrival(ctx)
}
