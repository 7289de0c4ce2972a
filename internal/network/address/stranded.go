package address

import (
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// A connection that has a floating address at both ends is stranded when the address moves away,
// and a mount would hang for minutes. A carrier prevents such connections (see source.go). For an
// address without a carrier, we ask the kernel to abort them, and the client reconnects.

// sweeper aborts stranded connections. Listing connections takes the kernel milliseconds, so it is
// done in the background, once for all addresses that are removed together.
type sweeper struct {
	net  network
	log  *slog.Logger
	work sync.WaitGroup

	mu      sync.Mutex
	pending []netip.Addr
	busy    bool
}

// schedule queues a sweep for the connections of a removed address.
func (s *sweeper) schedule(ip netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.pending = append(s.pending, ip)
	if !s.busy {
		s.busy = true
		s.work.Go(s.sweep)
	}
}

// sweep aborts the connections of the pending addresses until none are pending.
func (s *sweeper) sweep() {
	for {
		removed := s.takePending()
		if removed == nil {
			return
		}

		if err := s.net.abortStranded(removed); err != nil {
			s.log.Warn("local programs that use an address that has moved may hang; on this machine, "+
				"mount volumes through a node port", "err", err)
		}
	}
}

// takePending returns and clears the pending addresses. If there are none, it marks the sweeper as
// idle.
func (s *sweeper) takePending() []netip.Addr {
	s.mu.Lock()
	defer s.mu.Unlock()

	removed := s.pending
	s.pending = nil
	s.busy = removed != nil
	return removed
}

// socketID is struct inet_diag_sockid of sock_diag(7).
type socketID [48]byte

// endpoints returns the addresses of a connection.
func (id *socketID) endpoints(family uint8) (from, to netip.Addr) {
	src := id[4:]  // idiag_src
	dst := id[20:] // idiag_dst
	if family == unix.AF_INET {
		return netip.AddrFrom4([4]byte(src)), netip.AddrFrom4([4]byte(dst))
	}
	return netip.AddrFrom16([16]byte(src)).Unmap(), netip.AddrFrom16([16]byte(dst)).Unmap()
}

// sockDiagRequest sends a struct inet_diag_req_v2 for TCP. It matches only the connection states in
// which a program may still be waiting. kind and flags are the netlink message type and flags. id
// selects one connection, and is zero for a listing. The result holds the body of each reply
// message.
func sockDiagRequest(kind, flags int, family uint8, id socketID) ([][]byte, error) {
	const states = 1<<unix.BPF_TCP_ESTABLISHED |
		1<<unix.BPF_TCP_SYN_SENT |
		1<<unix.BPF_TCP_FIN_WAIT1 |
		1<<unix.BPF_TCP_FIN_WAIT2 |
		1<<unix.BPF_TCP_CLOSE_WAIT

	body := []byte{family, unix.IPPROTO_TCP, 0 /* idiag_ext */, 0 /* pad */}
	body = binary.NativeEndian.AppendUint32(body, states)
	body = append(body, id[:]...)

	req := nl.NewNetlinkRequest(kind, flags)
	req.AddRawData(body)
	return req.Execute(unix.NETLINK_SOCK_DIAG, 0 /* any reply type */)
}

// abortSocket aborts a connection, unless it is already closed.
func abortSocket(family uint8, id socketID) error {
	_, err := sockDiagRequest(nl.SOCK_DESTROY, unix.NLM_F_ACK, family, id)
	switch {
	case errors.Is(err, unix.EOPNOTSUPP):
		return errors.New("this kernel was built without CONFIG_INET_DIAG_DESTROY")
	case errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ESTALE):
		return nil
	default:
		return err
	}
}

// CheckAbort returns an error if this process cannot abort stranded connections. It finds out by
// aborting a connection that does not exist.
func CheckAbort() error { return abortSocket(unix.AF_INET, socketID{}) }

// abortStranded aborts the connections that have one of the removed addresses at both ends.
func (*kernel) abortStranded(removed []netip.Addr) error {
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		sockets, err := sockDiagRequest(nl.SOCK_DIAG_BY_FAMILY, unix.NLM_F_DUMP, family, socketID{})
		if err != nil {
			return fmt.Errorf("list connections: %w", err)
		}

		for _, msg := range sockets {
			id := socketID(msg[4:]) // in a struct inet_diag_msg
			from, to := id.endpoints(family)

			// The address may have come back since it was removed.
			stranded := from == to && slices.Contains(removed, to) && !isLocal(to)
			if !stranded {
				continue
			}
			if err := abortSocket(family, id); err != nil {
				return fmt.Errorf("abort a connection to %s: %w", to, err)
			}
		}
	}
	return nil
}

// MayStrand reports whether this machine would hold an address without a carrier, so that its own
// connections to the address could be stranded. The arguments are those of Config.
func (h *Host) MayStrand(prefix netip.Prefix, device string, routed bool) bool {
	planner := Manager{host: h, cfg: Config{Prefix: prefix, Device: device, Routed: routed}}
	place, err := planner.plannedPlacement()
	return err == nil && !place.carrier.isCarrier
}
