// Package servecheck finds out whether nodes could serve a volume's clients, before it is given to
// them.
package servecheck

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/address"
	"holdfast/internal/node/monitor"
)

// Checker finds out at one node what that one could serve, and asks others.
type Checker struct{ cfg Config }

// Config is what a checker works with.
type Config struct {
	Self    uint64 // this node's number
	Name    string // and name
	State   func() *cluster.State
	Network *address.Host
	Peers   Peers
	// ListensAt reports whether a volume of this node has a port, or is to have it and tells about
	// that itself.
	ListensAt func(at netip.AddrPort) bool
	// NodePortAddrs returns the addresses at which this node would open a volume's node port.
	NodePortAddrs func(ctx context.Context, spec *config.VolumeSpec) []netip.Addr
	Log           *slog.Logger
}

// Peers are the other nodes.
type Peers interface {
	// Client returns a client of a node's API that speaks for somebody.
	Client(node uint64, by string) (*api.Client, error)
	// Addresses are their IP addresses, as far as they are known.
	Addresses() []netip.Addr
}

// New returns the checker of a node.
func New(c Config) *Checker { return &Checker{cfg: c} }

// concerned lists the nodes that keep a volume, or may be given a new one.
func (c *Checker) concerned(spec *config.VolumeSpec) []uint64 {
	state := c.cfg.State()
	if nodes := state.GroupNodes(spec.Group); len(nodes) > 0 {
		return nodes
	}
	if v := state.Volume(spec.Name); v != nil {
		return v.DataMembers()
	}
	var all []uint64
	for i := range state.Nodes {
		m := &state.Nodes[i]
		if m.Role == cluster.RoleData && !m.Leaving && (len(spec.Nodes) == 0 || slices.Contains(spec.Nodes, m.Name)) {
			all = append(all, m.Number)
		}
	}
	return all
}

// canServe finds out whether this node could serve a volume that is configured so.
func (c *Checker) canServe(ctx context.Context, spec *config.VolumeSpec) api.ServeCheck {
	found := api.ServeCheck{Node: c.cfg.Name, Problems: []api.ServeProblem{}}
	add := func(kind api.ServeProblemKind, format string, arg ...any) {
		found.Problems = append(found.Problems, api.ServeProblem{Kind: kind, Detail: fmt.Sprintf(format, arg...)})
	}
	for _, at := range spec.MountAddrs() {
		if lasts(ctx, func() bool { return !c.cfg.ListensAt(at) && errors.Is(address.CheckPort(at), syscall.EADDRINUSE) }) {
			add(api.ServePortTaken, "%s", monitor.PortTaken(c.cfg.Name, at))
			break // most likely at all addresses
		}
	}
	if spec.Group == "" { // a failover group may bring the address along
		for _, at := range monitor.Foreign(spec) {
			add(api.ServeNoNetwork, "node %s does not have the address %s: use --address for one that moves, or --node-port", c.cfg.Name, at.Addr())
		}
	}
	if at, taken := c.nodePortTaken(ctx, spec); taken {
		add(api.ServePortTaken, "%s", monitor.PortTaken(c.cfg.Name, at))
	}
	moving := spec.Moving()
	devices, problems := make([]string, len(moving)), make([]*api.ServeProblem, len(moving))
	var all sync.WaitGroup
	for i, m := range moving {
		all.Go(func() { devices[i], problems[i] = c.canHave(ctx, m) })
	}
	all.Wait()
	for i, p := range problems {
		if i == 0 {
			found.Interface = devices[i]
		}
		if p != nil {
			found.Problems = append(found.Problems, *p)
		}
	}
	return found
}

// nodePortTaken reports whether another program has the port that spec adds as a node port.
func (c *Checker) nodePortTaken(ctx context.Context, spec *config.VolumeSpec) (at netip.AddrPort, taken bool) {
	if spec.NodePort == 0 || slices.ContainsFunc(c.cfg.State().Volumes, func(v cluster.Volume) bool { return v.Spec.NodePort == spec.NodePort }) {
		return at, false
	}
	for _, ip := range c.cfg.NodePortAddrs(ctx, spec) {
		at = netip.AddrPortFrom(ip, spec.NodePort)
		if lasts(ctx, func() bool { return !c.cfg.ListensAt(at) && errors.Is(address.CheckPort(at), syscall.EADDRINUSE) }) {
			return at, true
		}
	}
	return at, false
}

// canHave finds out which interface of this node an address would be on, and what is wrong with
// that.
func (c *Checker) canHave(ctx context.Context, m config.Mount) (device string, problem *api.ServeProblem) {
	because := func(kind api.ServeProblemKind, format string, arg ...any) *api.ServeProblem {
		return &api.ServeProblem{Kind: kind, Detail: fmt.Sprintf(format, arg...)}
	}
	if c.hasItself(ctx, m) {
		return "", because(api.ServeAddressOwn, "%s is an address of node %s itself: a volume needs one that no machine has, and that can move", m.Prefix.Addr(), c.cfg.Name)
	}
	link, _, err := c.cfg.Network.Interface(m.Prefix, m.Device)
	var none *address.DeviceError
	switch {
	case errors.As(err, &none):
		return "", because(api.ServeNoNetwork, "node %s: %v", c.cfg.Name, err)
	case err != nil:
		return "", nil // the machine does not say
	case !link.Up:
		return "", because(api.ServeNoCarrier, "the interface %s of node %s is down or has no carrier: see to its cable and its switch", link.Name, c.cfg.Name)
	}
	mac, err := c.Stranger(ctx, m.Prefix, m.Device)
	switch {
	case err != nil:
		c.cfg.Log.Info("whether another machine has the address is not known", "address", m.Prefix, "err", err)
	case mac != "":
		return link.Name, because(api.ServeAddressInUse, "%s is in use by another machine, whose link address is %s, on the network of node %s's %s: take it away from that machine, or use another address",
			m.Prefix.Addr(), mac, c.cfg.Name, link.Name)
	}
	return link.Name, nil
}

// givenUpWithin is how long a node may still have the address and the port of a volume that was
// just deleted.
const givenUpWithin = 1200 * time.Millisecond

// lasts reports whether something is in the way for longer than such a volume would be.
func lasts(ctx context.Context, inTheWay func() bool) bool {
	limited, cancel := context.WithTimeout(ctx, givenUpWithin)
	defer cancel()
	for inTheWay() {
		if limited.Err() != nil {
			return true
		}
		wait.Pause(limited, givenUpWithin/20)
	}
	return false
}

// hasItself reports whether this machine has an address that is none of a volume.
func (c *Checker) hasItself(ctx context.Context, m config.Mount) bool {
	return lasts(ctx, func() bool {
		own, err := address.Own()
		return err == nil && address.Has(own, m.Prefix.Addr()) && !c.cfg.State().HasMoving(m.Prefix.Addr())
	})
}

// Stranger returns the link address of a machine outside the cluster that has an address, "" if
// there is none.
func (c *Checker) Stranger(ctx context.Context, prefix netip.Prefix, device string) (string, error) {
	m, err := address.New(address.Config{Host: c.cfg.Network, Prefix: prefix, Device: device, MayHold: func() bool { return false }, Peers: c.cfg.Peers.Addresses, Logger: c.cfg.Log})
	if err != nil {
		return "", fmt.Errorf("look for others that have %s: %w", prefix.Addr(), err)
	}
	d, err := m.Check(ctx)
	if err != nil || d.Conflict == nil {
		return "", err
	}
	return d.Conflict.MAC.String(), nil
}

// CanServe implements api.Backend.
func (c *Checker) CanServe(ctx context.Context, spec config.VolumeSpec, here bool) ([]api.ServeCheck, error) {
	if err := cluster.CheckVolume(&spec); err != nil {
		return nil, api.Errorf(http.StatusBadRequest, "%v", err)
	}
	if here {
		return []api.ServeCheck{c.canServe(ctx, &spec)}, nil
	}
	limited, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	var all []api.ServeCheck
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, number := range c.concerned(&spec) {
		wg.Go(func() {
			found := []api.ServeCheck{}
			if number == c.cfg.Self {
				found = append(found, c.canServe(limited, &spec))
			} else if peer, err := c.cfg.Peers.Client(number, ""); err == nil {
				// One that does not answer, or is of an earlier release, says nothing.
				found, _ = peer.CanServe(limited, spec, true)
			}
			mu.Lock()
			defer mu.Unlock()
			all = append(all, found...)
		})
	}
	wg.Wait()
	slices.SortFunc(all, func(a, b api.ServeCheck) int { return cmp.Compare(a.Node, b.Node) })
	return all, nil
}

// Timeout is how long other nodes may take to say whether they could serve a volume: they
// ask their neighbours for the address.
const Timeout = givenUpWithin + 1500*time.Millisecond
