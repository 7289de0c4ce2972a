package link

import (
	"crypto/tls"
	"net"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/network/identity"
)

// Protocols: what a connection is for.
const (
	// ProtoRaft carries the messages of raft groups (package transport). For nodes.
	ProtoRaft = "holdfast/raft"
	// ProtoAPI is the HTTP API. For nodes and administrators.
	ProtoAPI = "holdfast/api"
	// ProtoNFS carries the NFS requests of clients to the node that leads their volume. For nodes.
	ProtoNFS = "holdfast/nfs"
	// ProtoJoin is HTTP for a node that asks to be let in. It has no certificate yet, so anyone may
	// connect.
	ProtoJoin = "holdfast/join"
)

// access says who may use a protocol.
func access(proto string) identity.Access {
	switch proto {
	case ProtoRaft, ProtoNFS:
		return identity.Nodes
	case ProtoAPI:
		return identity.Members
	case ProtoJoin:
		return identity.Anyone
	}
	return identity.Nobody
}

// busy reports whether a protocol's connections carry enough for large buffers.
func busy(proto string) bool { return proto == ProtoRaft || proto == ProtoNFS }

// keepAlive finds the death of a peer that an idle connection is waiting for.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: 2 * time.Second, Interval: time.Second, Count: 3}

// defaultUserTimeout is how long sent bytes may stay unacknowledged before a connection counts as
// dead.
const defaultUserTimeout = 3 * time.Second

// Options of TCP that package unix lacks: the shortest time after which a segment is sent again,
// and the longest after which one is acknowledged, in µs.
const (
	tcpRTOMin         = 45
	tcpDelayedAckMax  = 46
	retransmitAfter   = 60 * time.Millisecond
	acknowledgeWithin = 20 * time.Millisecond
)

// tune sets what TCP needs for small messages in a hurry. Go sets TCP_NODELAY by itself.
func tune(conn net.Conn, userTimeout time.Duration) {
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		return
	}
	if userTimeout == 0 {
		userTimeout = defaultUserTimeout
	}
	// A kernel that refuses has its own, longer timeouts.
	_ = tcp.SetKeepAliveConfig(keepAlive)
	raw, err := tcp.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(userTimeout.Milliseconds()))
		// Older kernels do not know these. What is lost is sent again sooner, and what arrives
		// acknowledged so soon that this is not in vain.
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, tcpRTOMin, int(retransmitAfter.Microseconds()))
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, tcpDelayedAckMax, int(acknowledgeWithin.Microseconds()))
		// Where packets are lost by chance, what little is under way is sent again at the same
		// interval, and not after twice the time each time.
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_THIN_LINEAR_TIMEOUTS, 1)
	})
}

// newConn wraps a connection whose handshake is done.
func newConn(c *tls.Conn, w *wire, proto string) (*Conn, error) {
	peer, err := identity.PeerOf(c.ConnectionState())
	if err != nil {
		return nil, err
	}
	if busy(proto) {
		w.bufferReads()
	}
	return &Conn{Conn: c, wire: w, peer: peer, proto: proto}, nil
}
