// Package nodeport accepts clients at a node's own address, regardless of which node leads their
// volume and whether this node holds a replica.
package nodeport

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/report"
	"holdfast/internal/base/memory"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/address"
	"holdfast/internal/network/forward"
)

// Ports manages a node's ports for volumes. Only one goroutine at a time may call CloseStale and
// OpenMissing.
type Ports struct {
	cfg Config
	// remote holds the ports of volumes that only other nodes hold, by volume number.
	remote map[uint32]*remoteVolume

	mu sync.Mutex
	// listenerCount counts the listeners of each volume.
	listenerCount map[uint64]int
	// dialing holds a token for each stream that is being opened, by target node.
	dialing map[uint64]chan struct{}
}

// Config configures a node's ports.
type Config struct {
	Self    uint64 // this node's number
	Address string // this node's peer address, including the port
	// State returns this node's view of the cluster state.
	State func() *cluster.State
	// Dial opens a stream for a client that another node serves.
	Dial func(ctx context.Context, node uint64) (net.Conn, error)
	// Balancers lists the networks whose PROXY headers are trusted.
	Balancers []netip.Prefix
	MaxConns  int // per volume
	Peers     Peers
	// Problems records the ports that cannot be opened.
	Problems *report.Problems
	Log      *slog.Logger
}

// Peers provides access to the other nodes.
type Peers interface {
	// Client returns a client for a node's API that acts on behalf of the user named in by.
	Client(node uint64, by string) (*peerapi.Client, error)
}

// New returns the ports of a node.
func New(c Config) *Ports {
	return &Ports{
		cfg:           c,
		remote:        make(map[uint32]*remoteVolume),
		listenerCount: make(map[uint64]int),
		dialing:       make(map[uint64]chan struct{}),
	}
}

// maxDialing bounds the handshakes with one node, for all volumes together. That node drops the
// oldest of a peer's handshakes beyond link.Options.MaxPerSource, even those for Raft.
const maxDialing = 32

// dial is Config.Dial, within maxDialing.
func (p *Ports) dial(ctx context.Context, node uint64) (net.Conn, error) {
	p.mu.Lock()
	tokens := p.dialing[node]
	if tokens == nil {
		tokens = make(chan struct{}, maxDialing)
		p.dialing[node] = tokens
	}
	p.mu.Unlock()

	select {
	case tokens <- struct{}{}:
		defer func() { <-tokens }()
		return p.cfg.Dial(ctx, node)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Serve accepts a volume's clients at a port on this node's own addresses until ctx is done. It
// forwards the clients if the volume is served elsewhere. proxyConfig identifies the volume and its
// target; Serve sets its Dial, Balancers and MaxConns. Failures are retried, and recorded in
// Config.Problems.
func (p *Ports) Serve(ctx context.Context, port uint16, proxyConfig forward.ProxyConfig) {
	proxyConfig.Dial = p.dial
	proxyConfig.Balancers = p.cfg.Balancers
	proxyConfig.MaxConns = p.cfg.MaxConns
	proxyConfig.Memory = memory.From(ctx).Delayed
	proxy := forward.NewProxy(proxyConfig)

	var work sync.WaitGroup
	defer work.Wait()
	listeners := make(map[netip.Addr]context.CancelFunc)
	setting := "node port " + strconv.Itoa(int(port))
	defer p.cfg.Problems.Forget(setting)

	for ; ctx.Err() == nil; wait.Pause(ctx, wait.UntilBeat(addressCheckInterval)) {
		volume := p.cfg.State().VolumeByID(uint32(proxyConfig.Volume))
		if volume == nil {
			continue // it is being deleted
		}

		addrs := p.Addrs(ctx, &volume.Spec)
		for ip, stop := range listeners {
			// A listener stays while the machine has its address, because Addrs returns nothing
			// when a name lookup fails.
			stays := slices.Contains(addrs, ip) || isOwn(ctx, ip)
			if !stays {
				stop()
				delete(listeners, ip)
			}
		}

		for _, ip := range addrs {
			if listeners[ip] == nil {
				ctx, stop := context.WithCancel(ctx)
				listeners[ip] = stop
				work.Go(func() { p.listen(ctx, proxyConfig.Volume, netip.AddrPortFrom(ip, port), proxy) })
			}
		}

		err := proxy.ConfigError()
		if len(listeners) == 0 {
			err = fmt.Errorf("the node's address %s does not resolve, or the machine has no address", p.cfg.Address)
		}
		p.cfg.Problems.SetResult(api.FaultShutOut, setting, err)
	}
}

// addressCheckInterval is how often the node checks whether the machine or the volume has new
// addresses.
const addressCheckInterval = 10 * time.Second

// Addrs returns the addresses at which this node opens a volume's node port. The node cannot use a
// wildcard listener, which would conflict with the listeners on floating addresses.
func (p *Ports) Addrs(ctx context.Context, spec *config.VolumeSpec) []netip.Addr {
	own, _ := platform.Addrs(ctx) // the caller retries
	host, _, _ := net.SplitHostPort(p.cfg.Address)

	limited, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	peer, err := platform.Lookup(limited, host)
	if err != nil {
		return nil // an unresponsive name server must not cause the port to open at additional addresses
	}

	if _, err := netip.ParseAddr(host); err != nil && host != "localhost" {
		// Debian maps a machine's own name to 127.0.1.1, where no client can connect.
		peer = slices.DeleteFunc(peer, netip.Addr.IsLoopback)
	}
	return chooseListenAddrs(own, peer, spec, p.cfg.State().HasFloatingAddress)
}

// lookupTimeout bounds the lookup of the node's own name.
const lookupTimeout = time.Second

// chooseListenAddrs selects the listen addresses from the machine's own addresses. It picks the
// node's peer addresses and one address in each of the volume's networks. If the machine has none
// of the peer addresses, as behind NAT or a Kubernetes Service, it picks all fixed addresses,
// because clients may arrive at any of them.
func chooseListenAddrs(
	own []netip.Prefix, peer []netip.Addr, spec *config.VolumeSpec, isFloating func(netip.Addr) bool,
) []netip.Addr {
	var chosen, fixed []netip.Addr
	for _, ip := range peer {
		if address.Has(own, ip) {
			chosen = append(chosen, ip.Unmap())
		}
	}

	for _, prefix := range own {
		if prefix.Addr().IsGlobalUnicast() && !isFloating(prefix.Addr()) {
			fixed = append(fixed, prefix.Addr())
		}
	}
	if len(chosen) == 0 {
		return fixed
	}

	for _, mount := range spec.FloatingMounts() {
		if i := slices.IndexFunc(fixed, mount.Prefix.Contains); i >= 0 && !slices.Contains(chosen, fixed[i]) {
			chosen = append(chosen, fixed[i])
		}
	}
	return chosen
}

// isOwn reports whether the machine has an address. It returns true if that cannot be determined.
func isOwn(ctx context.Context, ip netip.Addr) bool {
	own, err := platform.Addrs(ctx)
	return err != nil || address.Has(own, ip)
}

// listen serves one address of a volume until ctx is done.
func (p *Ports) listen(ctx context.Context, volume uint64, addr netip.AddrPort, proxy *forward.Proxy) {
	setting := "node port " + addr.String()
	defer p.cfg.Problems.Forget(setting)

	for ; ctx.Err() == nil; wait.Pause(ctx, listenRetryDelay) {
		listener, err := platform.Listen(ctx, "tcp", addr.String())
		if err == nil {
			p.cfg.Problems.Forget(setting)
			p.addListenerCount(volume, 1)
			err = proxy.Serve(ctx, listener)
			p.addListenerCount(volume, -1)
		}

		if errors.Is(err, syscall.EADDRINUSE) {
			err = errors.New("another program is using the port; stop it, or choose another --node-port")
		}
		if ctx.Err() == nil {
			p.cfg.Problems.SetResult(api.FaultShutOut, setting, err)
		}
	}
}

// listenRetryDelay is the delay between attempts to open a node port.
const listenRetryDelay = time.Second

// addListenerCount adjusts the number of a volume's open listeners, for IsOpen.
func (p *Ports) addListenerCount(volume uint64, delta int) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.listenerCount[volume] += delta
	if p.listenerCount[volume] == 0 {
		delete(p.listenerCount, volume)
	}
}

// IsOpen reports whether a volume's node port accepts connections at any address.
func (p *Ports) IsOpen(volume uint32) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.listenerCount[uint64(volume)] > 0
}
