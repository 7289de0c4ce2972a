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
	// trialTimeout is how long a new relay tries to reach the leader before it declines to replace
	// a running relay. It is shorter than the minReadySeconds of the relay's DaemonSet, so that the
	// new relay fails before Kubernetes stops the old one.
	trialTimeout = 8 * time.Second
)

// Run serves an IPv4 address, which it shares with its successor during an upgrade. When ctx is
// done, it continues until that successor listens or nothing is mounted: a machine that shuts down
// signals all its processes at once, and could not write back its cache without the relay.
func (r *Relay) Run(ctx context.Context, address netip.AddrPort) error {
	procNet := os.DirFS("/proc/self/net")

	// A relay with wrong settings must not take the place of one that works.
	replacing := countListeners(procNet, address) > 0
	if replacing && !r.reachesLeader(ctx) {
		return errors.New("not replacing the running relay, because no node has opened a tunnel: " +
			"check the list of nodes, the Secret and `holdfast status`")
	}

	config := net.ListenConfig{Control: reusePort}
	config.SetMultipathTCP(false)
	listener, err := config.Listen(ctx, "tcp4", address.String())
	if err != nil {
		return fmt.Errorf("open the relay's port: %w", err)
	}
	r.log.Info("the relay has started", "address", address)

	// The context serving outlives ctx. Once ctx is done, the goroutine below cancels serving as
	// soon as the relay is no longer needed.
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
		for serving.Err() == nil && isNeeded(procNet, address) {
			pause(serving, lingerPoll)
		}
	})

	return r.Serve(serving, listener)
}

// reusePort lets a socket share its port with another relay. It is a net.ListenConfig.Control.
func reusePort(_, _ string, raw syscall.RawConn) error {
	var optionErr error
	controlErr := raw.Control(func(fd uintptr) {
		optionErr = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1)
	})
	return errors.Join(controlErr, optionErr)
}

// reachesLeader reports whether a node opens a tunnel within trialTimeout.
func (r *Relay) reachesLeader(ctx context.Context) bool {
	var work sync.WaitGroup
	defer work.Wait()
	ctx, cancel := context.WithTimeout(ctx, trialTimeout)
	defer cancel()

	opened := r.requestTunnels(ctx, &work)
	select {
	case tunnel := <-opened:
		tunnel.Close()
		return true
	case <-ctx.Done():
		return false
	}
}

// isNeeded reports whether this relay must keep running: the kernel has mounted its address, and no
// second relay listens there.
func isNeeded(procNet fs.FS, address netip.AddrPort) bool {
	servers, _ := fs.ReadFile(procNet, "nfsfs/servers") // It exists once the NFS client is loaded.
	// The file lists each server's address and port in hexadecimal.
	entry := fmt.Sprintf(" %x %4x ", address.Addr().AsSlice(), address.Port())
	mounted := strings.Contains(string(servers), entry)
	return mounted && countListeners(procNet, address) < 2
}

// countListeners counts the sockets that listen at an address.
func countListeners(procNet fs.FS, address netip.AddrPort) int {
	sockets, _ := fs.ReadFile(procNet, "tcp") // Without it, no other relay is known.

	// The columns are the local address, the remote address and the state, of which 0A is LISTEN.
	ip := binary.NativeEndian.Uint32(address.Addr().AsSlice())
	entry := fmt.Sprintf(" %08X:%04X 00000000:0000 0A ", ip, address.Port())
	return strings.Count(string(sockets), entry)
}
