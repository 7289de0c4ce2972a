package forward

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/netip"
)

// A stream starts with this header:
//
//	magic    4 bytes, "hfnf"
//	version  1 byte, 1
//	length   2 bytes, length of the rest
//	volume   8 bytes
//	client   address: 1-byte length (4 or 16), IP address, 2-byte port
//	local    address, in the same form
//
// All fields are big-endian. Additional bytes are reserved for later releases and ignored. The
// reply is one status byte. After statusServing, the stream carries the client's data.
const (
	magic         = "hfnf"
	headerVersion = 1
	prefixBytes   = len(magic) + 1 + 2
	maxBodyBytes  = 512
)

// status is the reply to a header.
type status byte

const (
	statusServing    status = 1
	statusNotServing status = 2 // another node or no node serves the volume, or it does not exist
	statusBadHeader  status = 3
	statusFull       status = 4 // too many connections
)

func (s status) String() string {
	switch s {
	case statusServing:
		return "serves the volume"
	case statusNotServing:
		return "does not serve the volume"
	case statusBadHeader:
		return "does not understand the header (is it running a different release?)"
	case statusFull:
		return "has too many connections"
	default:
		return fmt.Sprintf("replied with status %d, which is unknown to this release", byte(s))
	}
}

// Header identifies the client whose connection a stream carries.
type Header struct {
	// Volume is the ID of the volume's Raft group.
	Volume uint64
	// Client is the client's address and port.
	Client netip.AddrPort
	// Local is the address and port that the client connected to.
	Local netip.AddrPort
}

// errHeader is returned when a stream's header is invalid.
var errHeader = errors.New("invalid forwarding header")

// AppendBinary appends the encoded header to b. Both addresses must be valid.
func (h Header) AppendBinary(b []byte) ([]byte, error) {
	if !h.Client.IsValid() || !h.Local.IsValid() {
		return b, fmt.Errorf("forward: header without an address (client %v, local %v)", h.Client, h.Local)
	}
	b = append(b, magic...)
	b = append(b, headerVersion)
	at := len(b)
	b = append(b, 0, 0)
	b = binary.BigEndian.AppendUint64(b, h.Volume)
	b = appendAddr(b, h.Client)
	b = appendAddr(b, h.Local)
	binary.BigEndian.PutUint16(b[at:], uint16(len(b)-at-2))
	return b, nil
}

func appendAddr(b []byte, a netip.AddrPort) []byte {
	ip := a.Addr().Unmap().AsSlice()
	b = append(b, byte(len(ip)))
	b = append(b, ip...)
	return binary.BigEndian.AppendUint16(b, a.Port())
}

// readHeader reads a header and nothing beyond it.
func readHeader(r io.Reader) (Header, error) {
	var buf [prefixBytes + maxBodyBytes]byte
	if _, err := io.ReadFull(r, buf[:prefixBytes]); err != nil {
		return Header{}, fmt.Errorf("forward: reading a header: %w", err)
	}
	version, n := buf[len(magic)], int(binary.BigEndian.Uint16(buf[len(magic)+1:]))
	switch {
	case string(buf[:len(magic)]) != magic:
		return Header{}, errHeader
	case version != headerVersion:
		return Header{}, fmt.Errorf("%w: version %d, expected %d", errHeader, version, headerVersion)
	case n > maxBodyBytes:
		return Header{}, fmt.Errorf("%w: %d bytes long", errHeader, n)
	}
	body := buf[prefixBytes : prefixBytes+n]
	if _, err := io.ReadFull(r, body); err != nil {
		return Header{}, fmt.Errorf("forward: reading a header: %w", err)
	}
	return parseBody(body)
}

func parseBody(b []byte) (h Header, err error) {
	if len(b) < 8 {
		return h, fmt.Errorf("%w: too short", errHeader)
	}
	h.Volume = binary.BigEndian.Uint64(b)
	if h.Client, b, err = cutAddr(b[8:]); err != nil {
		return Header{}, err
	}
	if h.Local, _, err = cutAddr(b); err != nil {
		return Header{}, err
	}
	return h, nil
}

func cutAddr(b []byte) (_ netip.AddrPort, rest []byte, err error) {
	if len(b) == 0 {
		return netip.AddrPort{}, nil, fmt.Errorf("%w: too short", errHeader)
	}
	n := int(b[0])
	if n != 4 && n != 16 {
		return netip.AddrPort{}, nil, fmt.Errorf("%w: address length %d", errHeader, n)
	}
	if len(b) < 1+n+2 {
		return netip.AddrPort{}, nil, fmt.Errorf("%w: too short", errHeader)
	}
	ip, _ := netip.AddrFromSlice(b[1 : 1+n])
	return netip.AddrPortFrom(ip.Unmap(), binary.BigEndian.Uint16(b[1+n:])), b[1+n+2:], nil
}
