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
	maxConns     = 4096
	maxPeerConns = 1024
	// maxPeerLanes limits the number of message connections accepted from one peer, because each
	// may hold a frame of MaxFrameBytes in memory. The limit leaves a margin for connections that
	// the peer has abandoned.
	maxPeerLanes = 16
)

// acceptLoop accepts connections from peers.
func (t *Transport) acceptLoop() {
	limits := inbound.Limits{Name: "raft", Conns: maxConns, PerSource: maxPeerConns, Essential: true}
	gate := inbound.NewGate(limits, t.cfg.Logger)

	// An error means that the node's port was closed, which its owner reports.
	_ = gate.Serve(t.ctx, t.listener, func(_ context.Context, accepted net.Conn) {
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
	ctx := t.ctx
	sender := t.peer(conn.Peer().Node)
	isPeer := sender != nil
	if isPeer {
		ctx = sender.ctx
	} else {
		t.rejectedUnknown.Store(true)
	}
	stopClose := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stopClose()

	purpose, err := welcome(conn, isPeer)
	if err != nil {
		level := slog.LevelWarn
		if errors.Is(err, refusedUnknown) || errors.Is(err, io.EOF) {
			// This is expected: the node keeps retrying until this node learns that it is a peer.
			level = slog.LevelDebug
		}
		if ctx.Err() == nil {
			t.cfg.Logger.Log(t.ctx, level, "rejected a Raft connection",
				"from", conn.RemoteAddr().String(), "node", conn.Peer().Node, "err", err)
		}
		return
	}

	// The source is where to look for a peer that is not at its configured address (fallbackAddr).
	// The count keeps a peer that is still connected from being reported as dead (onRefused).
	if from := platform.AddrPort(conn.RemoteAddr()).Addr(); from.IsValid() && !t.cfg.Relayed {
		sender.sourceIP.Store(&from)
	}
	// A side connection may stay open for orphanTimeout after the peer's death.
	if purpose != kindSide {
		sender.inboundConns.Add(1)
		defer sender.inboundConns.Add(-1)
		sender.accepted.Signal()
	}

	reader := bufio.NewReaderSize(conn, recordBytes)
	switch purpose {
	case kindSnapshot:
		err = t.serveSnapshot(conn, reader, sender.id)
	case kindSide:
		err = sender.serveSide(conn, reader)
	default:
		lanes := sender.acceptedLanes.Add(1)
		defer sender.acceptedLanes.Add(-1)
		if lanes > maxPeerLanes {
			return
		}
		err = t.serveMessages(reader, sender, purpose)
	}

	orderly := err == nil || errors.Is(err, io.EOF) || sender.ctx.Err() != nil
	if !orderly {
		t.cfg.Logger.Info("connection from a peer closed", "peer", sender.id, "kind", purpose.String(), "err", err)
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
func (t *Transport) serveMessages(reader *bufio.Reader, sender *peer, purpose kind) error {
	var received batch
	for {
		err := t.readBatch(reader, sender, &received)
		if sender.ctx.Err() != nil { // the connection is about to be closed
			return nil
		}

		// Messages that were read before an error are still delivered.
		if purpose == kindControl {
			// Heartbeats arrive only on this connection, for many groups at a time. Their responses
			// go back in one packet too.
			t.Together(func() { t.deliver(&received) })
		} else {
			t.deliver(&received)
		}
		if err != nil {
			return err
		}
	}
}

// readBatch waits for one message from sender, then also reads the messages that are already
// buffered, up to maxBatch. It appends them to received, where they remain even if it returns an
// error.
func (t *Transport) readBatch(reader *bufio.Reader, sender *peer, received *batch) error {
	for {
		frame, err := sender.readFrame(reader)
		if err != nil {
			return err
		}
		groupID, msg, err := DecodeMessage(frame)
		if err != nil {
			return err
		}
		if err := t.checkRoute(&msg, sender.id); err != nil {
			return err
		}

		received.msgs = append(received.msgs, msg)
		received.groups = append(received.groups, groupID)
		if len(received.msgs) == maxBatch || !holdsFrame(reader) {
			return nil
		}
	}
}

// deliver hands messages to their groups, and empties received.
func (t *Transport) deliver(received *batch) {
	// Consecutive messages for the same group are delivered in one call.
	for first := 0; first < len(received.msgs); {
		groupID := received.groups[first]
		end := first + 1
		for end < len(received.msgs) && received.groups[end] == groupID {
			end++
		}

		if group := t.group(groupID); group != nil {
			group.handler.Receive(received.msgs[first:end])
		}
		first = end
	}

	clear(received.msgs)
	received.msgs = received.msgs[:0]
	received.groups = received.groups[:0]
}

// checkRoute checks that a message from a node was sent by a member on that node, and is addressed
// to a member on this node.
func (t *Transport) checkRoute(msg *raftpb.Message, from uint64) error {
	if MemberID(msg.From).Node() != from || MemberID(msg.To).Node() != t.cfg.ID {
		return fmt.Errorf("%w: a message from %d to %d came from %d", ErrBadFrame, msg.From, msg.To, from)
	}
	return nil
}

// serveSnapshot passes a snapshot stream to its destination group.
func (t *Transport) serveSnapshot(conn *link.Conn, reader *bufio.Reader, from uint64) error {
	snapshot := newStream(conn, reader)

	// The first frame is a message that names the group and both members.
	frame, err := snapshot.Receive()
	if err != nil {
		return err
	}

	groupID, msg, err := DecodeMessage(frame)
	if err != nil {
		return err
	}
	if err := t.checkRoute(&msg, from); err != nil {
		return err
	}

	group := t.group(groupID)
	if group == nil || group.member != MemberID(msg.To) {
		return fmt.Errorf("transport: full copy for member %d of group %d, which is not on this node", msg.To, groupID)
	}
	return group.handler.ReceiveSnapshot(t.ctx, MemberID(msg.From), snapshot)
}
