package link

import (
	"crypto/tls"
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/platform"
	"holdfast/internal/network/identity"
)

// Protocol names, which state the purpose of a connection.
const (
	// ProtoRaft carries the messages of Raft groups (package transport). It is open to nodes.
	ProtoRaft = "holdfast/raft"
	// ProtoAPI is the HTTP API. It is open to nodes and administrators.
	ProtoAPI = "holdfast/api"
	// ProtoNFS carries clients' NFS requests to the leader of their volume. It is open to nodes.
	ProtoNFS = "holdfast/nfs"
	// ProtoRelay carries a connection between two nodes that have no link to each other; see
	// ServeRelay. It is open to nodes.
	ProtoRelay = "holdfast/relay"
	// ProtoRelayedRaft is like ProtoRaft inside a ProtoRelay connection. It carries only the
	// messages of the cluster's own group, and needs clusterversion.RelayedClusterLog.
	ProtoRelayedRaft = "holdfast/relayed-raft"
	// ProtoJoin is HTTP for a node that asks to join. Such a node has no certificate yet, so any
	// peer may connect.
	ProtoJoin = "holdfast/join"
)

// access returns the access level for a protocol.
func access(proto string) identity.Access {
	switch proto {
	case ProtoRaft, ProtoNFS, ProtoRelay, ProtoRelayedRaft:
		return identity.Nodes
	case ProtoAPI:
		return identity.Members
	case ProtoJoin:
		return identity.Anyone
	}
	return identity.Nobody
}

// isBulk reports whether a protocol carries enough data to justify large buffers.
func isBulk(proto string) bool { return proto == ProtoRaft || proto == ProtoNFS }

// keepAlive detects a dead peer on an idle connection. Linux gives up after the user timeout,
// whatever Count says, so the probes must start early enough for one of them to be lost.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second, Count: 2}

// defaultUserTimeout is how long sent bytes may stay unacknowledged before a connection counts as
// dead.
const defaultUserTimeout = 3 * time.Second

// TCP options missing from package unix: the minimum retransmission timeout and the maximum
// acknowledgment delay, both in µs.
const (
	tcpRTOMin         = 45
	tcpDelayedAckMax  = 46
	retransmitAfter   = 60 * time.Millisecond
	acknowledgeWithin = 20 * time.Millisecond
)

// tune configures TCP for small, latency-sensitive messages. Go sets TCP_NODELAY automatically.
// userTimeout is how long sent bytes may stay unacknowledged, and 0 selects defaultUserTimeout.
func tune(conn net.Conn, userTimeout time.Duration) {
	tcp, ok := conn.(platform.TCPConn)
	if !ok {
		return
	}
	if userTimeout == 0 {
		userTimeout = defaultUserTimeout
	}

	// Ignore errors: if an option cannot be set, the kernel's longer default timeouts apply.
	_ = tcp.SetKeepAliveConfig(keepAlive)

	socket, ok := conn.(syscall.Conn)
	if !ok {
		return
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return
	}

	_ = raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(userTimeout.Milliseconds()))

		// Retransmit sooner, and acknowledge promptly enough that the peer does not retransmit
		// needlessly. Older kernels do not support these two options.
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, tcpRTOMin, int(retransmitAfter.Microseconds()))
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, tcpDelayedAckMax, int(acknowledgeWithin.Microseconds()))

		// Under random loss, when little data is in flight, retransmit at a constant interval
		// instead of backing off exponentially.
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_THIN_LINEAR_TIMEOUTS, 1)
	})
}

// newConn wraps a connection whose handshake is done. transport is the wire beneath tlsConn.
// userTimeout is the value that was passed to tune, which AllowPauses needs.
func newConn(tlsConn *tls.Conn, transport *wire, proto string, userTimeout time.Duration) (*Conn, error) {
	peer, err := identity.PeerOf(tlsConn.ConnectionState())
	if err != nil {
		return nil, err
	}

	if isBulk(proto) {
		transport.bufferReads()
	}

	conn := &Conn{Conn: tlsConn, wire: transport, peer: peer, proto: proto, userTimeout: userTimeout}
	if proto == ProtoAPI {
		conn.AllowPauses() // any request may be a backup or a restore
	}
	return conn, nil
}
