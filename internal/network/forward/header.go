package forward

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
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

// AppendBinary appends the encoded header to buf. Both addresses must be valid.
func (h Header) AppendBinary(buf []byte) ([]byte, error) {
	if !h.Client.IsValid() || !h.Local.IsValid() {
		return buf, fmt.Errorf("forward: header without an address (client %v, local %v)", h.Client, h.Local)
	}

	buf = append(buf, headerVersion)
	buf = binary.BigEndian.AppendUint64(buf, h.Volume)

	// IPv4 addresses are sent in their mapped form, so one layout serves both families.
	buf = append(buf, signatureV2...)
	buf = append(buf, proxyVersion2<<4|commandProxy, tcpOverIPv6)
	buf = binary.BigEndian.AppendUint16(buf, 2*(net.IPv6len+portBytes)) // the length of the rest

	client := h.Client.Addr().As16()
	local := h.Local.Addr().As16()
	buf = append(buf, client[:]...)
	buf = append(buf, local[:]...)
	buf = binary.BigEndian.AppendUint16(buf, h.Client.Port())
	return binary.BigEndian.AppendUint16(buf, h.Local.Port()), nil
}

// readHeader reads a header and nothing beyond it.
func readHeader(r io.Reader) (header Header, err error) {
	var start [1 + 8]byte // the version and the volume
	if _, err := io.ReadFull(r, start[:]); err != nil {
		return header, fmt.Errorf("forward: reading a header: %w", err)
	}
	if start[0] != headerVersion {
		return header, fmt.Errorf("forward: header of version %d, expected %d", start[0], headerVersion)
	}
	header.Volume = binary.BigEndian.Uint64(start[1:])

	header.Client, header.Local, err = readProxyHeader(r)
	if err != nil {
		return header, err
	}
	if !header.Client.IsValid() {
		return header, errors.New("forward: header without a client")
	}
	return header, nil
}
