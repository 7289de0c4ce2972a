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

const (
	// lingerPoll is how often a relay that should stop checks whether it is still needed.
	lingerPoll = 200 * time.Millisecond
	// trialTimeout is shorter than the minReadySeconds of the relay's DaemonSet.
	trialTimeout = 8 * time.Second
)

// Run serves an IPv4 address, which it shares with its successor during an upgrade. When ctx is
// done, it continues until that successor listens or nothing is mounted: a machine that shuts down
// signals all its processes at once, and could not write back its cache without the relay.
func (r *Relay) Run(ctx context.Context, at netip.AddrPort) error {
	procNet := os.DirFS("/proc/self/net")
	if listeners(procNet, at) > 0 && !r.reachesLeader(ctx) {
		return errors.New("not replacing the running relay, because no node has opened a tunnel: check the list of nodes, the Secret and `holdfast status`")
	}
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
		for serving.Err() == nil && needed(procNet, at) {
			pause(serving, lingerPoll)
		}
	})
	return r.Serve(serving, ln)
}

func (r *Relay) reachesLeader(ctx context.Context) bool {
	var work sync.WaitGroup
	defer work.Wait()
	ctx, cancel := context.WithTimeout(ctx, trialTimeout)
	defer cancel()
	select {
	case tunnel := <-r.request(ctx, &work):
		tunnel.Close()
		return true
	case <-ctx.Done():
		return false
	}
}

// needed reports whether the kernel has a client for an address at which only one socket listens.
func needed(procNet fs.FS, at netip.AddrPort) bool {
	servers, _ := fs.ReadFile(procNet, "nfsfs/servers") // it exists once the NFS client is loaded
	return strings.Contains(string(servers), fmt.Sprintf(" %x %4x ", at.Addr().AsSlice(), at.Port())) && listeners(procNet, at) < 2
}

// listeners counts the sockets that listen at an address.
func listeners(procNet fs.FS, at netip.AddrPort) int {
	sockets, _ := fs.ReadFile(procNet, "tcp") // without it, no other relay is known
	return strings.Count(string(sockets), fmt.Sprintf(" %08X:%04X 00000000:0000 0A ", binary.NativeEndian.Uint32(at.Addr().AsSlice()), at.Port()))
}
