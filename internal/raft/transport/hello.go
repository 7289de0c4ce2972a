package transport

import (
	"encoding/binary"
	"errors"
	"io"
	"net"

	"holdfast/internal/network/link"
)

// A connection starts with this hello exchange:
//
//	dialer:   magic "HFT", version u8, kind u8, zero u8 x3, from u64, to u64
//	acceptor: magic "HFT", version u8, refusal u8, zero u8 x3
//
// An acceptor that refuses then closes the connection.
const (
	protocolVersion = 4

	helloBytes  = 8 + 16
	answerBytes = 8
)

var magic = [3]byte{'H', 'F', 'T'}

// kind is the purpose of a connection.
type kind byte

const (
	kindControl  kind = 1
	kindBulk     kind = 2
	kindSnapshot kind = 3
)

func (k kind) String() string {
	switch k {
	case kindControl:
		return "control"
	case kindBulk:
		return "bulk"
	case kindSnapshot:
		return "full copy"
	}
	return "unknown"
}

// refusal is an acceptor's reason for rejecting a connection.
type refusal byte

const (
	accepted refusal = iota
	refusedVersion
	refusedIdentity
	refusedUnknown
)

func (r refusal) Error() string {
	switch r {
	case refusedVersion:
		return "transport: the peer uses a different protocol version"
	case refusedIdentity:
		return "transport: node identity mismatch with the peer"
	case refusedUnknown:
		return "transport: the peer does not know this node as a member of its cluster, or not yet"
	}
	return "transport: refused"
}

// errBadHello is returned for a malformed hello.
var errBadHello = errors.New("transport: the peer does not speak the Holdfast node protocol")

// hello is a dialer's introduction.
type hello struct {
	kind     kind
	from, to uint64
}

func (h hello) encode() []byte {
	b := make([]byte, 0, helloBytes)
	b = append(b, magic[:]...)
	b = append(b, protocolVersion, byte(h.kind), 0, 0, 0)
	b = binary.BigEndian.AppendUint64(b, h.from)
	return binary.BigEndian.AppendUint64(b, h.to)
}

// decodeHello decodes a dialer's hello, which must be helloBytes long.
func decodeHello(b []byte) (hello, error) {
	if [3]byte(b[:3]) != magic {
		return hello{}, errBadHello
	}
	if b[3] != protocolVersion {
		return hello{}, refusedVersion
	}
	h := hello{kind: kind(b[4]), from: binary.BigEndian.Uint64(b[8:]), to: binary.BigEndian.Uint64(b[16:])}
	if h.kind < kindControl || h.kind > kindSnapshot {
		return hello{}, errBadHello
	}
	return h, nil
}

// greet performs the dialer's side of the hello on conn.
func greet(conn net.Conn, h hello) error {
	if _, err := conn.Write(h.encode()); err != nil {
		return err
	}
	var answer [answerBytes]byte
	if _, err := io.ReadFull(conn, answer[:]); err != nil {
		return err
	}
	switch {
	case [3]byte(answer[:3]) != magic:
		return errBadHello
	case answer[4] != byte(accepted):
		return refusal(answer[4])
	case answer[3] != protocolVersion:
		return refusedVersion
	}
	return nil
}

// welcome performs the acceptor's side of the hello on conn. check decides whether the dialer is an
// expected peer.
func welcome(conn *link.Conn, check func(h hello) refusal) (hello, error) {
	var b [helloBytes]byte
	if _, err := io.ReadFull(conn, b[:]); err != nil {
		return hello{}, err
	}
	h, err := decodeHello(b[:])
	verdict := refusedVersion
	switch {
	case err == nil && conn.Peer().Node != h.from:
		verdict = refusedIdentity
	case err == nil:
		verdict = check(h)
	case !errors.Is(err, refusedVersion):
		return h, err
	}
	answer := [answerBytes]byte{magic[0], magic[1], magic[2], protocolVersion, byte(verdict)}
	if _, err := conn.Write(answer[:]); err != nil {
		return h, err
	}
	if verdict != accepted {
		return h, verdict
	}
	return h, nil
}
