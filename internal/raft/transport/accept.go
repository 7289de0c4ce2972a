package transport

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/base/inbound"
	"holdfast/internal/base/platform"
	"holdfast/internal/network/link"
)

const (
	// maxConns and maxPeerConns bound the accepted connections in total and per peer. A peer opens
	// one connection for each snapshot that it sends.
	maxConns, maxPeerConns = 4096, 1024
	// maxPeerLanes limits the number of message connections accepted from one peer, because each
	// may hold a frame of MaxFrameBytes in memory. The limit leaves a margin for connections that
	// the peer has abandoned.
	maxPeerLanes = 16
)

// acceptLoop accepts connections from peers.
func (t *Transport) acceptLoop() {
	gate := inbound.NewGate(inbound.Limits{Name: "raft", Conns: maxConns, PerSource: maxPeerConns, Essential: true}, t.cfg.Logger)
	// An error means that the node's port was closed, which its owner reports.
	_ = gate.Serve(t.ctx, t.ln, func(_ context.Context, accepted net.Conn) {
		defer accepted.Close()
		conn, ok := accepted.(*link.Conn)
		if !ok {
			t.cfg.Logger.Error("the transport's listener is not from package link", "type", fmt.Sprintf("%T", accepted))
			return
		}
		t.serve(conn)
	})
}

// recordBytes is the size of the read buffer, and the most that one TLS read returns. A larger
// buffer would only cause more of a long frame to be copied twice.
const recordBytes = 16 << 10

// serve handles one accepted connection, until its peer is removed or the transport closes.
func (t *Transport) serve(conn *link.Conn) {
	ctx, p := t.ctx, t.peer(conn.Peer().Node)
	if p != nil {
		ctx = p.ctx
	} else {
		t.rejectedUnknown.Store(true)
	}
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	k, err := welcome(conn, p != nil)
	if err != nil {
		level := slog.LevelWarn
		if errors.Is(err, refusedUnknown) || errors.Is(err, io.EOF) {
			level = slog.LevelDebug // expected: the node keeps retrying until this node learns that it is a peer
		}
		if ctx.Err() == nil {
			t.cfg.Logger.Log(t.ctx, level, "rejected a Raft connection", "from", conn.RemoteAddr().String(), "node", conn.Peer().Node, "err", err)
		}
		return
	}
	if from := platform.AddrPort(conn.RemoteAddr()).Addr(); from.IsValid() {
		p.source.Store(&from)
	}
	p.inbound.Add(1)
	defer p.inbound.Add(-1)
	r := bufio.NewReaderSize(conn, recordBytes)
	if k == kindSnapshot {
		err = t.serveSnapshot(conn, r, p.id)
	} else {
		defer p.acceptedLanes.Add(-1)
		if p.acceptedLanes.Add(1) > maxPeerLanes {
			return
		}
		err = t.serveMessages(r, p, k)
	}
	if err != nil && !errors.Is(err, io.EOF) && p.ctx.Err() == nil {
		t.cfg.Logger.Info("connection from a peer closed", "peer", p.id, "kind", k.String(), "err", err)
	}
}

// RejectedUnknown reports whether a connection from an unknown node has been rejected since the
// last call.
func (t *Transport) RejectedUnknown() bool { return t.rejectedUnknown.Swap(false) }

// maxBatch bounds the number of messages that are delivered together.
const maxBatch = 256

// batch holds messages that arrived together.
type batch struct {
	msgs   []raftpb.Message
	groups []uint64 // destination group of each message
}

// serveMessages delivers a peer's messages until the connection closes.
func (t *Transport) serveMessages(r *bufio.Reader, p *peer, k kind) error {
	var b batch
	for {
		err := t.readBatch(r, p.id, &b)
		if p.ctx.Err() != nil { // the connection is about to be closed
			return nil
		}
		if k == kindControl {
			t.Together(func() { t.deliver(&b) })
		} else {
			t.deliver(&b)
		}
		if err != nil {
			return err
		}
	}
}

// readBatch waits for one message, then also reads the messages that are already buffered.
func (t *Transport) readBatch(r *bufio.Reader, from uint64, b *batch) error {
	for {
		frame, err := readFrame(r, MaxFrameBytes)
		if err != nil {
			return err
		}
		id, m, err := DecodeMessage(frame)
		if err != nil {
			return err
		}
		if err := t.checkRoute(&m, from); err != nil {
			return err
		}
		b.msgs = append(b.msgs, m)
		b.groups = append(b.groups, id)
		if len(b.msgs) == maxBatch || !holdsFrame(r) {
			return nil
		}
	}
}

// deliver hands messages to their groups, and empties b.
func (t *Transport) deliver(b *batch) {
	for first, end := 0, 0; first < len(b.msgs); first = end {
		for end < len(b.msgs) && b.groups[end] == b.groups[first] {
			end++
		}
		if g := t.group(b.groups[first]); g != nil {
			g.handler.Receive(b.msgs[first:end])
		}
	}
	clear(b.msgs)
	b.msgs = b.msgs[:0]
	b.groups = b.groups[:0]
}

// checkRoute checks that a message from a node was sent by a member on that node, and is addressed
// to a member on this node.
func (t *Transport) checkRoute(m *raftpb.Message, from uint64) error {
	if MemberID(m.From).Node() != from || MemberID(m.To).Node() != t.cfg.ID {
		return fmt.Errorf("%w: a message from %d to %d came from %d", ErrBadFrame, m.From, m.To, from)
	}
	return nil
}

// serveSnapshot passes a snapshot stream to its destination group.
func (t *Transport) serveSnapshot(conn *link.Conn, r *bufio.Reader, from uint64) error {
	s := newStream(conn, r)
	b, err := s.Receive()
	if err != nil {
		return err
	}
	id, m, err := DecodeMessage(b)
	if err != nil {
		return err
	}
	if err := t.checkRoute(&m, from); err != nil {
		return err
	}
	g := t.group(id)
	if g == nil || g.member != MemberID(m.To) {
		return fmt.Errorf("transport: full copy for member %d of group %d, which is not on this node", m.To, id)
	}
	return g.handler.ReceiveSnapshot(t.ctx, MemberID(m.From), s)
}
