package transport

import (
	"context"
	"errors"
	"math"
	"net"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
)

const (
	// trialBytes is the amount of data sent to test whether large packets get through. It fills
	// several packets of the largest size.
	trialBytes = 48 << 10
	// trialTimeout bounds a trial, including the time to connect.
	trialTimeout = 2 * time.Second
	// smallPacketBytes fits in a packet on any path. After more was sent, watch looks for an
	// overdue acknowledgment every glanceInterval, glances times.
	smallPacketBytes = 1000
	glanceInterval   = 50 * time.Millisecond
	glances          = 10
	// discardGroup is the ID of a nonexistent group. The receiver drops the messages sent to it.
	discardGroup = math.MaxUint64
)

// noteLargeSend tells watch that a message needs a large packet. It wakes watch at most once per
// glanceInterval.
func (t *Transport) noteLargeSend() {
	// The flag is usually set already under load, and reading it is cheaper than swapping it.
	if t.sentLarge.Load() {
		return
	}
	if already := t.sentLarge.Swap(true); !already {
		wait.Notify(t.wakeWatch)
	}
}

// watch periodically checks the connections, and retests large packets on links where they were
// being lost. The checks are rare, so that an idle node sleeps. But a write waits for as long as
// the loss of its packets goes unnoticed. After a large send, watch therefore also takes a few
// glances: cheap tests for an overdue acknowledgment, which lead to a full check only if they find
// one.
func (t *Transport) watch() {
	timer := time.NewTimer(0)
	defer timer.Stop()

	var glance <-chan time.Time
	glancesLeft := 0
	for {
		select {
		case <-t.ctx.Done():
			return
		case <-t.wakeWatch:
			glancesLeft = glances
			glanceScheduled := glance != nil
			if !glanceScheduled {
				glance = time.After(glanceInterval)
			}
			continue
		case <-glance:
			t.sentLarge.Store(false)
			glance = nil
			glancesLeft--
			if glancesLeft > 0 {
				glance = time.After(glanceInterval)
			}
			if !t.cfg.Paths.NewlyStalled() {
				continue
			}
		case <-timer.C:
		}

		untilNext := t.cfg.Paths.Poll()
		timer.Reset(untilNext)
		t.checkLinks()
	}
}

// checkLinks updates the state of each link, and starts the tests that are due. A trial tests
// whether large packets arrive, and a probe whether a new connection works while others are stuck.
func (t *Transport) checkLinks() {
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

// probe opens a test connection to the peer. If that succeeds, it aborts the stuck connections so
// that they are reopened.
func (p *peer) probe() {
	if already := p.probing.Swap(true); already {
		return // a slow handshake must not start another
	}
	defer p.probing.Store(false)

	conn, err := p.transport.dialWithFallback(p.ctx, p, p.transport.cfg.Dial, p.address(), kindControl)
	if err != nil {
		return // the other node is down or unreachable
	}
	_ = conn.Close()
	p.transport.cfg.Paths.AbortStuck(p.id)
}

// runTrial tests whether large packets reach the peer. It uses a separate connection, so that a
// failure does not affect other traffic. If the packets arrive, entries are sent in large packets
// again.
func (p *peer) runTrial() {
	ctx, cancel := pace.WithTimeout(p.ctx, trialTimeout)
	defer cancel()

	span := p.transport.cfg.Pace.Begin()
	err := p.sendLarge(ctx)
	if p.ctx.Err() != nil {
		return
	}

	netErr, isNetErr := errors.AsType[*net.OpError](err)
	unreachable := isNetErr && netErr.Op == "dial"
	if unreachable || (err != nil && span.Disturbed()) {
		// The failure says nothing about large packets.
		p.transport.cfg.Paths.SkipTrial(p.id)
		return
	}

	passed := err == nil
	p.transport.cfg.Paths.RecordTrial(p.id, passed)
	if passed && p.bulk.usesSmallPackets() {
		// The lane reconnects, and its new connection uses large packets.
		p.bulk.disconnect()
	}
}

// sendLarge sends large packets and waits until they have arrived.
func (p *peer) sendLarge(ctx context.Context) error {
	conn, err := p.transport.dialWithFallback(ctx, p, p.transport.cfg.DialFullSize, p.address(), kindBulk)
	if err != nil {
		return err
	}
	defer conn.Abort()
	stopAbort := context.AfterFunc(ctx, conn.Abort)
	defer stopAbort()

	// The peer accepts only valid frames, so the filler is a message to a group that does not
	// exist.
	msg := raftpb.Message{
		Type:    raftpb.MsgApp,
		From:    p.transport.cfg.ID,
		To:      p.id,
		Entries: []raftpb.Entry{{Index: 1, Data: make([]byte, trialBytes)}},
	}
	frame, _, err := AppendFrame(nil, discardGroup, &msg)
	if err != nil {
		return err
	}

	if err := conn.WriteBuffers(frame); err != nil {
		return err
	}
	return conn.AwaitArrival(ctx)
}
