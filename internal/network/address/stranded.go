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

// What connects to an address of its own machine does so from that address. When the address has
// left, the connection is stranded: nothing leaves it, and no tickle or reset reaches it. A mount
// would hang for minutes. So the kernel is told to abort it, and the client connects again.
//
// Another source for such connections would take a local route of our own. That would outlive the
// address of a daemon that hangs, whose machine would go on answering for it.

// sweeper aborts stranded connections. The kernel takes milliseconds to list connections, so that
// is done in the background, and once for all addresses that leave together.
type sweeper struct {
	net  network
	log  *slog.Logger
	work sync.WaitGroup

	mu   sync.Mutex
	left []netip.Addr
	busy bool
}

// after sees to the connections of an address that has left.
func (s *sweeper) after(ip netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.left = append(s.left, ip)
	if !s.busy {
		s.busy = true
		s.work.Go(s.sweep)
	}
}

func (s *sweeper) sweep() {
	for left := s.take(); left != nil; left = s.take() {
		if err := s.net.abortStranded(left); err != nil {
			s.log.Warn("programs on this machine that use an address that has moved may hang: mount volumes by a node port here", "err", err)
		}
	}
}

func (s *sweeper) take() (left []netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	left, s.left, s.busy = s.left, nil, s.left != nil
	return left
}

// socketID is struct inet_diag_sockid of sock_diag(7).
type socketID [48]byte

// ends returns the addresses of a connection.
func (id *socketID) ends(family uint8) (from, to netip.Addr) {
	if family == unix.AF_INET {
		return netip.AddrFrom4([4]byte(id[4:])), netip.AddrFrom4([4]byte(id[20:]))
	}
	return netip.AddrFrom16([16]byte(id[4:])).Unmap(), netip.AddrFrom16([16]byte(id[20:])).Unmap()
}

// askSockets sends a struct inet_diag_req_v2 about TCP connections that somebody may wait for.
func askSockets(kind, flags int, family uint8, id socketID) ([][]byte, error) {
	const states = 1<<unix.BPF_TCP_ESTABLISHED | 1<<unix.BPF_TCP_SYN_SENT | 1<<unix.BPF_TCP_FIN_WAIT1 | 1<<unix.BPF_TCP_FIN_WAIT2 | 1<<unix.BPF_TCP_CLOSE_WAIT
	r := nl.NewNetlinkRequest(kind, flags)
	r.AddRawData(append(binary.NativeEndian.AppendUint32([]byte{family, unix.IPPROTO_TCP, 0, 0}, states), id[:]...))
	return r.Execute(unix.NETLINK_SOCK_DIAG, 0)
}

// abortSocket aborts a connection, unless it has ended.
func abortSocket(family uint8, id socketID) error {
	switch _, err := askSockets(nl.SOCK_DESTROY, unix.NLM_F_ACK, family, id); {
	case errors.Is(err, unix.EOPNOTSUPP):
		return errors.New("this kernel was built without CONFIG_INET_DIAG_DESTROY")
	case errors.Is(err, unix.ENOENT), errors.Is(err, unix.ESTALE):
		return nil
	default:
		return err
	}
}

// CheckAbort says why this process could not abort stranded connections; nil if it can.
func CheckAbort() error { return abortSocket(unix.AF_INET, socketID{}) }

func (*kernel) abortStranded(left []netip.Addr) error {
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		all, err := askSockets(nl.SOCK_DIAG_BY_FAMILY, unix.NLM_F_DUMP, family, socketID{})
		if err != nil {
			return fmt.Errorf("list connections: %w", err)
		}
		for _, msg := range all {
			id := socketID(msg[4:]) // in a struct inet_diag_msg
			from, to := id.ends(family)
			if from != to || !slices.Contains(left, to) || isLocal(to) { // it may be back
				continue
			}
			if err := abortSocket(family, id); err != nil {
				return fmt.Errorf("abort a connection to %s: %w", to, err)
			}
		}
	}
	return nil
}
