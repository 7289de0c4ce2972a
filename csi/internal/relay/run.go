package relay

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// lingerPoll is how often a relay that should stop checks whether it is still needed.
const lingerPoll = 200 * time.Millisecond

// Run serves an IPv4 address, which it shares with its successor during an upgrade. When ctx is
// done, it continues until that successor listens or nothing is mounted: a machine that shuts down
// signals all its processes at once, and could not write back its cache without the relay.
func (r *Relay) Run(ctx context.Context, at netip.AddrPort) error {
	lc := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) (err error) {
		closed := raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1) })
		return errors.Join(closed, err)
	}}
	lc.SetMultipathTCP(false)
	ln, err := lc.Listen(ctx, "tcp4", at.String())
	if err != nil {
		return fmt.Errorf("open the relay's port: %w", err)
	}
	r.log.Info("the relay has started", "address", at)
	var lingering sync.WaitGroup
	defer lingering.Wait()
	serving, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	lingering.Go(func() {
		defer stop()
		select {
		case <-ctx.Done():
			r.log.Info("the relay stops once another has started or nothing is mounted")
		case <-serving.Done():
		}
		for serving.Err() == nil && needed(os.DirFS("/proc/self/net"), at) {
			pause(serving, lingerPoll)
		}
	})
	return r.Serve(serving, ln)
}

// needed reports whether the kernel has a client for an address at which only one socket listens.
func needed(procNet fs.FS, at netip.AddrPort) bool {
	ip := at.Addr().AsSlice()
	servers, _ := fs.ReadFile(procNet, "nfsfs/servers") // it exists once the NFS client is loaded
	if !strings.Contains(string(servers), fmt.Sprintf(" %x %4x ", ip, at.Port())) {
		return false
	}
	sockets, _ := fs.ReadFile(procNet, "tcp") // without it, no successor is known
	return strings.Count(string(sockets), fmt.Sprintf(" %08X:%04X 00000000:0000 0A ", binary.NativeEndian.Uint32(ip), at.Port())) < 2
}
