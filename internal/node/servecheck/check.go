// Package servecheck checks whether nodes could serve a volume's clients, before the volume is
// assigned to them.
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
	"syscall"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/address"
	"holdfast/internal/server/backing"
	"holdfast/internal/server/monitor"
)

// Checker checks whether its own node could serve a volume, and asks other nodes to do the same.
type Checker struct{ cfg Config }

// Config configures a Checker.
type Config struct {
	Self    uint64 // this node's number
	Name    string // this node's name
	State   func() *cluster.State
	Network *address.Host
	Peers   Peers
	// ListensAt reports whether a volume on this node listens at the given address or is configured
	// to. In the second case the volume itself reports any failure to listen.
	ListensAt func(at netip.AddrPort) bool
	// NodePortAddrs returns the addresses at which this node would open a volume's node port.
	NodePortAddrs func(ctx context.Context, spec *config.VolumeSpec) []netip.Addr
	Log           *slog.Logger
}

// Peers provides access to the other nodes.
type Peers interface {
	// Client returns a client for a node's API that acts on behalf of the user named in by.
	Client(node uint64, by string) (*peerapi.Client, error)
	// Addresses returns the known IP addresses of the other nodes.
	Addresses() []netip.Addr
}

// New returns the checker of a node.
func New(c Config) *Checker { return &Checker{cfg: c} }

// checkThisNode checks whether this node could serve a volume with the given configuration.
func (c *Checker) checkThisNode(ctx context.Context, spec *config.VolumeSpec) api.ServeCheck {
	ports := slices.Clone(spec.MountAddrs())
	// A node port that an existing volume has is not checked, because this node itself holds it.
	sameNodePort := func(v cluster.Volume) bool { return v.Spec.NodePort == spec.NodePort }
	if spec.NodePort != 0 && !slices.ContainsFunc(c.cfg.State().Volumes, sameNodePort) {
		for _, ip := range c.cfg.NodePortAddrs(ctx, spec) {
			ports = append(ports, netip.AddrPortFrom(ip, spec.NodePort))
		}
	}

	var problems []api.ServeProblem
	for _, addr := range ports {
		taken := func() bool {
			return !c.cfg.ListensAt(addr) && errors.Is(platform.From(ctx).CheckPort(addr), syscall.EADDRINUSE)
		}
		if persists(ctx, taken) {
			problems = append(problems, problem("%s", monitor.DescribePortOwner(c.cfg.Name, addr)))
			break // the port is probably taken at all addresses
		}
	}

	// A fixed address must already be on the machine, unless the volume's failover group may add
	// it.
	if !backing.Of(spec).SuppliesAddress() {
		for _, addr := range monitor.ForeignAddrs(ctx, spec) {
			problems = append(problems, problem(
				"node %s does not have the address %s: use --address for a moving address, or --node-port",
				c.cfg.Name, addr.Addr()))
		}
	}

	found := wait.Each(spec.FloatingMounts(), func(mount config.Mount) api.ServeProblem {
		return c.addressProblem(ctx, spec.Address.OnLink(), mount)
	})
	found = slices.DeleteFunc(found, func(p api.ServeProblem) bool { return p.Detail == "" })
	return api.ServeCheck{Node: c.cfg.Name, Problems: append(problems, found...)}
}

func problem(format string, arg ...any) api.ServeProblem {
	return api.ServeProblem{Detail: fmt.Sprintf(format, arg...)}
}

// addressProblem returns the problem that this node would have with holding an address, or the zero
// value. onLink means that neighbors find the address through ARP or neighbor discovery. A check
// that cannot be carried out counts as no problem.
func (c *Checker) addressProblem(ctx context.Context, onLink bool, mount config.Mount) api.ServeProblem {
	if c.isOwnAddress(ctx, mount) {
		return api.ServeProblem{
			Own: true,
			Detail: fmt.Sprintf(
				"%s is an address of node %s itself: a volume needs an address that no machine has and that can move",
				mount.Prefix.Addr(), c.cfg.Name),
		}
	}

	if !onLink {
		// A router delivers this address's traffic, so the neighbors are not probed for a conflict.
		description, err := c.check(ctx, false /* onLink */, mount.Prefix, mount.Device)
		if err == nil && description.Err != nil {
			return problem("node %s: %v", c.cfg.Name, description.Err)
		}
		return api.ServeProblem{}
	}

	link, _, err := c.cfg.Network.Interface(mount.Prefix, mount.Device)
	var noDevice *address.DeviceError
	switch {
	case errors.As(err, &noDevice):
		return problem("node %s: %v", c.cfg.Name, err)
	case err != nil:
		return api.ServeProblem{} // the machine's interfaces are unknown
	case !link.Up:
		return problem("interface %s of node %s is down or has no carrier: check its cable and switch",
			link.Name, c.cfg.Name)
	}

	mac, err := c.FindConflict(ctx, mount.Prefix, mount.Device)
	switch {
	case err != nil:
		c.cfg.Log.Info("failed to check whether another machine has the address", "address", mount.Prefix, "err", err)
	case mac != "":
		return api.ServeProblem{
			InUse: true,
			Detail: fmt.Sprintf("%s is in use by another machine (link address %s) on the network of node %s, "+
				"interface %s: remove it from that machine, or use another address",
				mount.Prefix.Addr(), mac, c.cfg.Name, link.Name),
		}
	}
	return api.ServeProblem{}
}

// releasedWithin is how long a node may still hold the address and port of a volume that was just
// deleted.
const releasedWithin = 1200 * time.Millisecond

// persists reports whether a conflict lasts longer than releasedWithin, in which case it is not
// caused by a volume that was just deleted. It polls inTheWay, which reports whether the conflict
// still exists. If ctx ends first, a conflict that still exists counts as lasting.
func persists(ctx context.Context, inTheWay func() bool) bool {
	limited, cancel := context.WithTimeout(ctx, releasedWithin)
	defer cancel()

	for inTheWay() {
		if limited.Err() != nil {
			return true
		}
		wait.Pause(limited, releasedWithin/20)
	}
	return false
}

// isOwnAddress reports whether this machine has the address, other than as a volume's address.
func (c *Checker) isOwnAddress(ctx context.Context, mount config.Mount) bool {
	return persists(ctx, func() bool {
		own, err := platform.Addrs(ctx)
		return err == nil && address.Has(own, mount.Prefix.Addr()) &&
			!c.cfg.State().HasFloatingAddress(mount.Prefix.Addr())
	})
}

// FindConflict returns the link-layer address of a machine outside the cluster that uses an
// address, or "" if there is none.
func (c *Checker) FindConflict(ctx context.Context, prefix netip.Prefix, device string) (string, error) {
	description, err := c.check(ctx, true /* onLink */, prefix, device)
	if err != nil || description.Conflict == nil {
		return "", err
	}
	return description.Conflict.MAC.String(), nil
}

// check examines an address without acquiring it.
func (c *Checker) check(
	ctx context.Context, onLink bool, prefix netip.Prefix, device string,
) (address.Description, error) {
	manager, err := address.New(address.Config{
		Routed:  !onLink,
		Host:    c.cfg.Network,
		Prefix:  prefix,
		Device:  device,
		MayHold: func() bool { return false },
		Peers:   c.cfg.Peers.Addresses,
		Logger:  c.cfg.Log,
	})
	if err != nil {
		return address.Description{}, fmt.Errorf("check whether another machine has %s: %w", prefix.Addr(), err)
	}
	return manager.Check(ctx)
}

// CanServeHere implements peerapi.OpCanServe.
func (c *Checker) CanServeHere(ctx context.Context, spec config.VolumeSpec) ([]api.ServeCheck, error) {
	if err := cluster.CheckVolume(&spec); err != nil {
		return nil, api.Errorf(http.StatusBadRequest, "%v", err)
	}
	return []api.ServeCheck{c.checkThisNode(ctx, &spec)}, nil
}

// CanServe implements workflow.Checker. It asks all nodes that might serve the volume, and returns
// their results sorted by node name. Nodes that do not respond are left out.
func (c *Checker) CanServe(ctx context.Context, spec config.VolumeSpec) ([]api.ServeCheck, error) {
	if err := cluster.CheckVolume(&spec); err != nil {
		return nil, api.Errorf(http.StatusBadRequest, "%v", err)
	}

	limited, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()

	ask := func(number uint64) []api.ServeCheck {
		if number == c.cfg.Self {
			return []api.ServeCheck{c.checkThisNode(limited, &spec)}
		}
		peer, err := c.cfg.Peers.Client(number, "" /* by */)
		if err != nil {
			return nil
		}
		// A node that is not responding contributes no result.
		found, _ := peerapi.OpCanServe.Call(limited, peer.Conn, spec)
		return found
	}
	candidates := backing.Of(&spec).Candidates(c.cfg.State())
	answers := wait.Each(candidates, ask)

	all := slices.Concat(answers...)
	slices.SortFunc(all, func(a, b api.ServeCheck) int { return cmp.Compare(a.Node, b.Node) })
	return all, nil
}

// Timeout is how long other nodes may take to report whether they could serve a volume. It includes
// their probing of the network for the address.
const Timeout = releasedWithin + 1500*time.Millisecond
