// Package nodeport lets clients in at a node's own address, whatever node leads their volume, and
// whether this one keeps a copy or not.
package nodeport

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"strconv"
	"sync"
	"time"

	"holdfast/internal/address"
	"holdfast/internal/api"
	"holdfast/internal/cluster"
	"holdfast/internal/forward"
	"holdfast/internal/wait"
)

// Ports are a node's ports for volumes. Only one goroutine at a time may call End and Begin.
type Ports struct {
	cfg Config
	// remote are those of volumes that other nodes keep, by the volumes' numbers.
	remote map[uint32]*remoteVolume
}

// Config is what a node's ports work with.
type Config struct {
	Self    uint64 // this node's number
	Address string // where the other nodes find it, with its own port
	// State returns the cluster's state as far as this node knows it.
	State func() *cluster.State
	// Dial opens a stream for a client that another node serves.
	Dial func(ctx context.Context, node uint64) (net.Conn, error)
	// Balancers are the networks whose PROXY headers are believed.
	Balancers []netip.Prefix
	MaxConns  int // of each volume
	Peers     Peers
	Log       *slog.Logger
}

// Peers are the other nodes.
type Peers interface {
	// Client returns a client of a node's API that speaks for somebody.
	Client(node uint64, by string) (*api.Client, error)
}

// New returns the ports of a node.
func New(c Config) *Ports { return &Ports{cfg: c, remote: make(map[uint32]*remoteVolume)} }

// Serve accepts a volume's clients at a port of this node's own addresses until ctx ends, and
// forwards them where they are not served here.
func (p *Ports) Serve(ctx context.Context, port uint16, c forward.ProxyConfig) {
	// At the address that the other nodes know, and at those in the volume's networks: a listener
	// on all addresses would collide with those of volumes that move.
	host, _, err := net.SplitHostPort(p.cfg.Address)
	if err != nil {
		c.Log.Error("cannot serve the volume at the node's own address", "err", err)
		return
	}
	c.Dial, c.Balancers, c.MaxConns = p.cfg.Dial, p.cfg.Balancers, p.cfg.MaxConns
	proxy := forward.NewProxy(c)
	var work sync.WaitGroup
	defer work.Wait()
	for open := make(map[string]bool); ctx.Err() == nil; wait.Pause(ctx, wait.UntilBeat(addressesCheck)) {
		for _, host := range append(clientSide(p.cfg.State(), uint32(c.Volume)), host) {
			if !open[host] {
				open[host] = true
				work.Go(func() { listen(ctx, net.JoinHostPort(host, strconv.Itoa(int(port))), proxy, c.Log) })
			}
		}
	}
}

// addressesCheck is how often it is looked whether the machine or the volume has new addresses.
const addressesCheck = 10 * time.Second

// clientSide returns this machine's own address in each network that a volume has an address in.
func clientSide(s *cluster.State, volume uint32) (hosts []string) {
	v := s.VolumeByID(volume)
	if v == nil {
		return nil
	}
	moves := make(map[netip.Addr]bool)
	for i := range s.Volumes {
		for _, m := range s.Volumes[i].Spec.Moving() {
			moves[m.Addr.Addr()] = true
		}
	}
	addrs, _ := net.InterfaceAddrs() // it is asked again
	for _, m := range v.Spec.Moving() {
		for _, a := range addrs {
			if own, err := netip.ParsePrefix(a.String()); err == nil && m.Prefix.Contains(own.Addr()) && !moves[own.Addr()] {
				hosts = append(hosts, own.Addr().String())
				break
			}
		}
	}
	return hosts
}

// listen serves one address until ctx ends.
func listen(ctx context.Context, addr string, proxy *forward.Proxy, log *slog.Logger) {
	complained := false
	for ctx.Err() == nil {
		lc := net.ListenConfig{Control: address.ReuseAddr}
		ln, err := lc.Listen(ctx, "tcp", addr)
		if err == nil {
			err = proxy.Serve(ctx, ln)
		}
		if err != nil && ctx.Err() == nil && !complained {
			complained = true
			log.Warn("cannot serve the volume at the node's own address yet; trying on", "address", addr, "err", err)
		}
		wait.Pause(ctx, listenRetry)
	}
}

// listenRetry is how soon it is tried again to listen at a node port.
const listenRetry = time.Second
