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
	// trialBytes is the amount of data sent to test whether large packets get through. It fills
	// several packets of the largest size.
	trialBytes = 48 << 10
	// trialTimeout bounds a trial, including the time to connect.
	trialTimeout = 2 * time.Second
	// smallBytes fits in a packet on any path. After more was sent, watch looks for an overdue
	// acknowledgment every glanceInterval, glances times.
	smallBytes     = 1000
	glanceInterval = 50 * time.Millisecond
	glances        = 10
	// discardGroup is the ID of a nonexistent group. The receiver drops the messages sent to it.
	discardGroup = math.MaxUint64
)

// watch periodically checks the connections, and retests large packets on links where they were
// being lost. The checks are rare, so that an idle node sleeps. A write waits for as long as the
// loss of its packets goes unnoticed, so watch also glances at the connections while it may be in
// flight.
func (t *Transport) watch() {
	timer := time.NewTimer(0)
	defer timer.Stop()
	var glance <-chan time.Time
	for left := 0; ; {
		select {
		case <-t.ctx.Done():
			return
		case <-t.largeSent:
			left = glances
			if glance == nil {
				glance = time.After(glanceInterval)
			}
			continue
		case <-glance:
			t.sentLarge.Store(false)
			glance, left = nil, left-1
			if left > 0 {
				glance = time.After(glanceInterval)
			}
			if !t.cfg.Paths.NewlyStalled() {
				continue
			}
		case <-timer.C:
		}
		timer.Reset(t.cfg.Paths.Poll())
		now := time.Now()
		for _, p := range *t.peers.Load() {
			p.checkLink(now)
			if t.cfg.Paths.TrialDue(p.id) {
				t.wg.Go(p.runTrial)
			}
			if t.cfg.Paths.ProbeDue(p.id) {
				t.wg.Go(p.probe)
			}
		}
	}
}

// probe opens a test connection to the peer. If that succeeds, it aborts the stuck connections so
// that they are reopened.
func (p *peer) probe() {
	conn, err := p.t.dialWithFallback(p.ctx, p, p.t.cfg.Dial, p.address(), kindControl)
	if err != nil {
		return // the other node is down or unreachable
	}
	_ = conn.Close()
	p.t.cfg.Paths.AbortStuck(p.id)
}

// runTrial tests whether large packets reach the peer. It uses a separate connection, so that a
// failure does not affect other traffic. If the packets arrive, entries are sent in large packets
// again.
func (p *peer) runTrial() {
	ctx, cancel := context.WithTimeout(p.ctx, trialTimeout)
	defer cancel()
	err := p.sendLarge(ctx)
	if p.ctx.Err() != nil {
		return
	}
	if op := (*net.OpError)(nil); errors.As(err, &op) && op.Op == "dial" {
		p.t.cfg.Paths.SkipTrial(p.id) // the peer is unreachable, which says nothing about large packets
		return
	}
	passed := err == nil
	p.t.cfg.Paths.RecordTrial(p.id, passed)
	if passed && p.bulk.small() {
		p.bulk.drop()
	}
}

// sendLarge sends large packets and waits until they have arrived.
func (p *peer) sendLarge(ctx context.Context) error {
	conn, err := p.t.dialWithFallback(ctx, p, p.t.cfg.DialFullSize, p.address(), kindBulk)
	if err != nil {
		return err
	}
	defer conn.Abort()
	defer context.AfterFunc(ctx, conn.Abort)()
	m := raftpb.Message{Type: raftpb.MsgApp, From: p.t.cfg.ID, To: p.id, Entries: []raftpb.Entry{{Index: 1, Data: make([]byte, trialBytes)}}}
	frame, _, err := AppendFrame(nil, discardGroup, &m)
	if err != nil {
		return err
	}
	if err := conn.WriteBuffers(frame); err != nil {
		return err
	}
	return conn.AwaitArrival(ctx)
}
