package forward

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/netip"
)

// headerVersion is the first byte of a stream. The volume follows in 8 big-endian bytes, and then
// a PROXY header of version 2, whose optional fields are left to later releases. The reply is one
// status byte. After statusServing, the stream carries the client's data.
const headerVersion = 2

// status is the reply to a header.
type status byte

const (
	statusServing    status = 1
	statusNotServing status = 2 // another node or no node serves the volume, or it does not exist
	statusBadHeader  status = 3
)

func (s status) String() string {
	switch s {
	case statusServing:
		return "serves the volume"
	case statusNotServing:
		return "does not serve the volume"
	case statusBadHeader:
		return "does not understand the header (is it running a different release?)"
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

// AppendBinary appends the encoded header to b. Both addresses must be valid.
func (h Header) AppendBinary(b []byte) ([]byte, error) {
	if !h.Client.IsValid() || !h.Local.IsValid() {
		return b, fmt.Errorf("forward: header without an address (client %v, local %v)", h.Client, h.Local)
	}
	b = binary.BigEndian.AppendUint64(append(b, headerVersion), h.Volume)
	b = append(b, signatureV2...)
	b = append(b, 0x21, 0x21, 0, 2*(16+2)) // PROXY, TCP over IPv6, the length of the rest
	client := h.Client.Addr().As16()
	local := h.Local.Addr().As16()
	b = append(append(b, client[:]...), local[:]...)
	b = binary.BigEndian.AppendUint16(b, h.Client.Port())
	return binary.BigEndian.AppendUint16(b, h.Local.Port()), nil
}

// readHeader reads a header and nothing beyond it.
func readHeader(r io.Reader) (h Header, err error) {
	var start [1 + 8]byte
	if _, err := io.ReadFull(r, start[:]); err != nil {
		return h, fmt.Errorf("forward: reading a header: %w", err)
	}
	if start[0] != headerVersion {
		return h, fmt.Errorf("forward: header of version %d, expected %d", start[0], headerVersion)
	}
	h.Volume = binary.BigEndian.Uint64(start[1:])
	if h.Client, h.Local, err = readProxyHeader(r); err == nil && !h.Client.IsValid() {
		err = errors.New("forward: header without a client")
	}
	return h, err
}
