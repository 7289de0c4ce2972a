package join

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"time"

	"holdfast/internal/base/platform"
	"holdfast/internal/network/address"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
	"holdfast/internal/storage/vfs"
)

// A copy of a data directory would vote under the same node number as its original. Nothing in the
// directory tells a copy from a disk that has moved, and a machine's own identifiers change when it
// is repaired. So the peer address decides: the machine that has it is the node.

const homeFile = "home.json"

// cloneTimeout limits how long the search for an original delays a node's start.
const cloneTimeout = 2 * time.Second

// home describes where a node last ran with its peer address.
type home struct {
	Peer string `json:"peer"`
	// Hardware is the hardware address of the interface that had the peer address. A clone gets a
	// new one, whereas a machine that only lacks its address for the moment keeps it.
	Hardware string `json:"hardware,omitempty"`
}

// host is what a node can observe about its machine and the network.
type host struct {
	// hardwareOf returns the hardware address of the interface that has a peer address.
	hardwareOf func(peer string) (hardware string, ok bool)
	// hasHardware reports whether any interface has the hardware address.
	hasHardware func(hardware string) bool
	// runsAt reports whether the same node is running at a peer address.
	runsAt func(peer string) bool
}

// CloneRemedy explains how to turn a cloned machine into a new one.
func CloneRemedy(data string) string {
	return fmt.Sprintf("If this machine is a clone, run `systemctl stop holdfast`, delete the contents of %s and of "+
		"any named disks here, and join it as a new node", data)
}

// CheckOriginal returns an error if the data directory is a copy of another machine's. It must be
// called before the node listens. alone means that the cluster has no other nodes; such a node may
// move to any machine, because it needs no peer address.
func CheckOriginal(
	ctx context.Context, data string, id *identity.Identity, creds *identity.Credentials, alone bool,
) error {
	return checkOriginal(data, id, alone, host{
		hardwareOf:  func(peer string) (string, bool) { return hardwareAddressOf(ctx, peer) },
		hasHardware: func(hardware string) bool { return hasHardware(ctx, hardware) },
		runsAt: func(peer string) bool {
			ctx, cancel := context.WithTimeout(ctx, cloneTimeout)
			defer cancel()

			dialer := &link.Dialer{Creds: creds}
			conn, err := dialer.Dial(ctx, peer, id.Node, link.ProtoAPI)
			if err != nil {
				// A copy from before a rotation cannot verify its original. Believing the claim
				// grants nothing, because it only keeps this machine from starting.
				return errors.Is(err, identity.ErrSuperseded)
			}
			conn.Close()
			return true
		},
	})
}

// checkOriginal implements CheckOriginal, with the functions in machine as its only view of the
// interfaces and the network.
func checkOriginal(data string, id *identity.Identity, alone bool, machine host) error {
	var last home
	// Neither a damaged record nor a full disk may keep a node from starting.
	_, _ = loadJSON(filepath.Join(Dir(data), homeFile), &last)
	hardware, hasAddress := machine.hardwareOf(id.PeerAddress)

	addressChanged := last.Peer != "" && last.Peer != id.PeerAddress
	original := ""
	if !hasAddress && machine.runsAt(id.PeerAddress) {
		original = id.PeerAddress
	} else if addressChanged && machine.runsAt(last.Peer) {
		original = last.Peer // the administrator changed the address in a copy
	}
	if original != "" {
		return fmt.Errorf(
			"node %s is already running at %s, so %s is a copy of its data directory and must not be used. %s",
			id.Name, original, data, CloneRemedy(data))
	}

	// The machine that has the address is the node. Its interface is recorded for later starts.
	if hasAddress {
		current := home{Peer: id.PeerAddress, Hardware: hardware}
		if current != last {
			_ = vfs.WriteJSON(vfs.OS(), filepath.Join(Dir(data), homeFile), current)
		}
		return nil
	}

	// Without the address, only the recorded interface tells the original from a clone.
	hardwareKnown := last.Peer == id.PeerAddress && last.Hardware != ""
	if !alone && hardwareKnown && !machine.hasHardware(last.Hardware) {
		return fmt.Errorf("%s belongs to node %s, but this machine has neither that node's address (%s) nor its "+
			"network interface (%s). %s. If the node has moved here permanently, give this machine that address, "+
			"or run `holdfast node set --peer %[2]s=ADDRESS,...` with all nodes that have moved",
			data, id.Name, id.PeerAddress, last.Hardware, CloneRemedy(data))
	}
	return nil
}

// saveHome records a new node's peer address and network interface for CheckOriginal. It does so at
// once, because the machine may be cloned before the node first runs.
func saveHome(ctx context.Context, options *Options) error {
	hardware, _ := hardwareAddressOf(ctx, options.Peer) // empty if no interface has it, as behind NAT
	return vfs.WriteJSON(vfs.OS(), filepath.Join(Dir(options.Data), homeFile), home{
		Peer:     options.Peer,
		Hardware: hardware,
	})
}

// hardwareAddressOf implements host.hardwareOf. It returns the hardware address of this machine's
// interface that has the host of peer, a HOST:PORT, and false if no interface is known to have it.
func hardwareAddressOf(ctx context.Context, peer string) (hardware string, ok bool) {
	name, _, err := net.SplitHostPort(peer)
	if err != nil {
		return "", false
	}

	ctx, cancel := context.WithTimeout(ctx, cloneTimeout)
	defer cancel()

	// An address that cannot be resolved or listed is not known to be this machine's.
	ips, _ := platform.Lookup(ctx, name)
	interfaces, _ := platform.From(ctx).Interfaces()
	for _, iface := range interfaces {
		own, _ := platform.From(ctx).Addrs(&iface)
		if slices.ContainsFunc(ips, func(ip netip.Addr) bool { return address.Has(own, ip) }) {
			return iface.HardwareAddr.String(), true
		}
	}
	return "", false
}

// hasHardware implements host.hasHardware. It returns true if the interfaces cannot be listed, so
// that the node may start.
func hasHardware(ctx context.Context, hardware string) bool {
	interfaces, err := platform.From(ctx).Interfaces()
	if err != nil {
		return true
	}
	return slices.ContainsFunc(interfaces, func(iface net.Interface) bool {
		return iface.HardwareAddr.String() == hardware
	})
}
