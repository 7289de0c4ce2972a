package transport

import (
	"io"
	"net"
	"time"
)

// A connection starts with this hello exchange:
//
//	dialer:   version u8, kind u8, reserved u8 x2
//	acceptor: version u8, refusal u8, reserved u8 x2
//
// An acceptor that refuses then closes the connection. TLS has already identified the protocol and
// both nodes.
type hello [4]byte

const protocolVersion = 5

// kind is the purpose of a connection.
type kind byte

const (
	kindControl  kind = 1
	kindBulk     kind = 2
	kindSnapshot kind = 3
	kindSide     kind = 4 // see split.go
)

func (k kind) String() string {
	switch k {
	case kindControl:
		return "control"
	case kindBulk:
		return "bulk"
	case kindSnapshot:
		return "full copy"
	case kindSide:
		return "side"
	}
	return "unknown"
}

// refusal is an acceptor's reason for rejecting a connection.
type refusal byte

const (
	accepted refusal = iota
	refusedVersion
	refusedUnknown
)

func (r refusal) Error() string {
	switch r {
	case refusedVersion:
		return "transport: the peer uses a different protocol version"
	case refusedUnknown:
		return "transport: the peer does not know this node as a member of its cluster, or not yet"
	}
	return "transport: refused"
}

// greet performs the dialer's side of the hello on conn.
func greet(conn net.Conn, purpose kind) error {
	request := hello{protocolVersion, byte(purpose)}
	if _, err := conn.Write(request[:]); err != nil {
		return err
	}

	var reply hello
	if _, err := io.ReadFull(conn, reply[:]); err != nil {
		return err
	}

	if version := reply[0]; version != protocolVersion {
		return refusedVersion
	}
	if verdict := refusal(reply[1]); verdict != accepted {
		return verdict
	}
	return nil
}

// welcome performs the acceptor's side of the hello on conn, and returns the purpose that the
// dialer has stated. known says whether the dialer is a peer. If it is not, it is refused.
func welcome(conn net.Conn, known bool) (kind, error) {
	if err := conn.SetDeadline(time.Now().Add(helloTimeout)); err != nil {
		return 0, err
	}

	var request hello
	if _, err := io.ReadFull(conn, request[:]); err != nil {
		return 0, err
	}

	version := request[0]
	purpose := kind(request[1])
	validPurpose := purpose >= kindControl && purpose <= kindSide
	verdict := accepted
	switch {
	case version != protocolVersion || !validPurpose:
		verdict = refusedVersion
	case !known:
		verdict = refusedUnknown
	}

	reply := hello{protocolVersion, byte(verdict)}
	if _, err := conn.Write(reply[:]); err != nil {
		return 0, err
	}
	if verdict != accepted {
		return 0, verdict
	}

	err := conn.SetDeadline(time.Time{})
	return purpose, err
}
