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

// A program that connects to an address of its own machine uses that address as the source. When
// the address moves away, the connection is stranded: it can send nothing, and no tickle or reset
// reaches it. A mount would hang for minutes. We therefore ask the kernel to abort the connection,
// and the client reconnects.
//
// The alternative, giving such connections a different source address, would require adding our own
// local route. If the daemon hung, that route would outlive the address, and the machine would keep
// answering for it.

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

func (s *sweeper) sweep() {
	for left := s.take(); left != nil; left = s.take() {
		if err := s.net.abortStranded(left); err != nil {
			s.log.Warn("local programs that use an address that has moved may hang; on this machine, mount volumes through a node port", "err", err)
		}
	}
}

func (s *sweeper) take() (left []netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	left, s.pending, s.busy = s.pending, nil, s.pending != nil
	return left
}

// socketID is struct inet_diag_sockid of sock_diag(7).
type socketID [48]byte

// endpoints returns the addresses of a connection.
func (id *socketID) endpoints(family uint8) (from, to netip.Addr) {
	if family == unix.AF_INET {
		return netip.AddrFrom4([4]byte(id[4:])), netip.AddrFrom4([4]byte(id[20:]))
	}
	return netip.AddrFrom16([16]byte(id[4:])).Unmap(), netip.AddrFrom16([16]byte(id[20:])).Unmap()
}

// sockDiagRequest sends a struct inet_diag_req_v2 for TCP. It matches only the connection states in
// which a program may still be waiting.
func sockDiagRequest(kind, flags int, family uint8, id socketID) ([][]byte, error) {
	const states = 1<<unix.BPF_TCP_ESTABLISHED | 1<<unix.BPF_TCP_SYN_SENT | 1<<unix.BPF_TCP_FIN_WAIT1 | 1<<unix.BPF_TCP_FIN_WAIT2 | 1<<unix.BPF_TCP_CLOSE_WAIT
	r := nl.NewNetlinkRequest(kind, flags)
	r.AddRawData(append(binary.NativeEndian.AppendUint32([]byte{family, unix.IPPROTO_TCP, 0, 0}, states), id[:]...))
	return r.Execute(unix.NETLINK_SOCK_DIAG, 0)
}

// abortSocket aborts a connection, unless it is already closed.
func abortSocket(family uint8, id socketID) error {
	switch _, err := sockDiagRequest(nl.SOCK_DESTROY, unix.NLM_F_ACK, family, id); {
	case errors.Is(err, unix.EOPNOTSUPP):
		return errors.New("this kernel was built without CONFIG_INET_DIAG_DESTROY")
	case errors.Is(err, unix.ENOENT), errors.Is(err, unix.ESTALE):
		return nil
	default:
		return err
	}
}

// CheckAbort returns an error if this process cannot abort stranded connections.
func CheckAbort() error { return abortSocket(unix.AF_INET, socketID{}) }

func (*kernel) abortStranded(left []netip.Addr) error {
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		all, err := sockDiagRequest(nl.SOCK_DIAG_BY_FAMILY, unix.NLM_F_DUMP, family, socketID{})
		if err != nil {
			return fmt.Errorf("list connections: %w", err)
		}
		for _, msg := range all {
			id := socketID(msg[4:]) // in a struct inet_diag_msg
			from, to := id.endpoints(family)
			if from != to || !slices.Contains(left, to) || isLocal(to) { // skip it if the address is local again
				continue
			}
			if err := abortSocket(family, id); err != nil {
				return fmt.Errorf("abort a connection to %s: %w", to, err)
			}
		}
	}
	return nil
}
