package doctor

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"holdfast/internal/base/platform"
)

func checkNames(ctx context.Context, _ *host, cfg *Config) []finding {
	var names []string
	own, err := os.Hostname()
	if err == nil {
		names = append(names, own)
	}
	for _, p := range cfg.Peers {
		h, _, err := net.SplitHostPort(p.Address)
		if err != nil {
			h = p.Address
		}
		if _, err := netip.ParseAddr(h); err != nil {
			names = appendNew(names, h)
		}
	}
	if len(names) == 0 {
		return []finding{skip("There are no names to resolve.")}
	}
	found := make([]finding, len(names))
	var wg sync.WaitGroup
	for i, n := range names {
		wg.Go(func() {
			start := time.Now()
			addrs, err := cfg.Resolver.LookupNetIP(ctx, "ip", n)
			found[i] = evaluateName(n, n == own, addrs, time.Since(start), err)
		})
	}
	wg.Wait()
	return found
}

func evaluateName(name string, own bool, addrs []netip.Addr, took time.Duration, err error) finding {
	var words []string
	for _, a := range addrs {
		words = appendNew(words, a.Unmap().String())
	}
	f := fine("%s is %s.", name, strings.Join(words, ", "))
	switch {
	case err != nil && own:
		f = finding{Warning, fmt.Sprintf("This machine's own name, %s, cannot be resolved: %v.", name, err), "Add it to /etc/hosts."}
	case err != nil:
		f = finding{Problem, fmt.Sprintf("The name %s cannot be resolved: %v.", name, err), "Add it to /etc/hosts on all nodes, so that the cluster does not depend on a name server."}
	case !own && slices.ContainsFunc(addrs, netip.Addr.IsLoopback):
		f.status, f.advice = Problem, "Another node's name must not resolve to this machine: correct /etc/hosts."
	}
	if took > nameSlow && (err == nil || f.status == Warning) {
		f.status = Warning
		f.found += fmt.Sprintf(" That took %v.", took.Round(time.Millisecond))
		f.advice = strings.TrimSpace(f.advice + " Add the nodes' names to /etc/hosts, and check that the name servers in /etc/resolv.conf respond: clients that an export lists by name have to wait for them.")
	}
	return f
}

func checkAddresses(ctx context.Context, _ *host, cfg *Config) []finding {
	if len(cfg.Addresses) == 0 {
		return []finding{skip("There are no floating addresses.")}
	}
	devices, err := platform.From(ctx).Interfaces()
	if err != nil {
		return []finding{skip("The network devices cannot be listed: %v.", err)}
	}
	var networks []network
	for _, d := range devices {
		networks = append(networks, network{name: d.Name, up: d.Flags&net.FlagUp != 0, prefixes: prefixes(ctx, d)})
	}
	found := make([][]finding, len(cfg.Addresses))
	var wg sync.WaitGroup
	for i, a := range cfg.Addresses {
		wg.Go(func() {
			f := evaluateAddress(a, networks)
			if a.Rival != "" {
				f = finding{Problem, fmt.Sprintf("Another machine also has %v: %s responds for it.", a.Prefix.Addr(), a.Rival), "Find that machine and remove the address from it: clients that reach it will hang."}
			}
			// Do not probe for an address that this machine itself has.
			if f.status == OK && cfg.Prober != nil && !a.Held && !here(a.Prefix.Addr(), networks) {
				hardware, err := cfg.Prober.Probe(ctx, a.Prefix.Addr(), a.Device)
				f = evaluateAddressProbe(a, hardware, err)
			}
			found[i] = []finding{f}
		})
	}
	wg.Wait()
	return slices.Concat(found...)
}

// network is a device and its addresses.
type network struct {
	name     string
	up       bool
	prefixes []netip.Prefix
}

func here(a netip.Addr, networks []network) bool {
	return slices.ContainsFunc(networks, func(n network) bool {
		return slices.ContainsFunc(n.prefixes, func(p netip.Prefix) bool { return p.Addr() == a })
	})
}

// evaluateAddress finds the device that the address belongs on.
func evaluateAddress(a Address, networks []network) finding {
	addr := a.Prefix.Addr()
	i := slices.IndexFunc(networks, func(n network) bool {
		if a.Device != "" {
			return n.name == a.Device
		}
		return slices.ContainsFunc(n.prefixes, func(p netip.Prefix) bool { return p.Addr() != addr && p.Contains(addr) })
	})
	switch {
	case i < 0 && a.Device != "":
		return finding{Problem, fmt.Sprintf("%v is configured for device %s, which this machine does not have.", addr, a.Device), "Correct the device name; ip link lists the devices."}
	case i < 0:
		return finding{Problem, fmt.Sprintf("No device of this machine is in the network of %v.", addr), "Specify the device, or choose an address in a network that all nodes are in."}
	case !networks[i].up:
		return finding{Problem, fmt.Sprintf("%v belongs on device %s, which is down.", addr, networks[i].name), fmt.Sprintf("Bring it up: ip link set %s up.", networks[i].name)}
	}
	return fine("%v belongs on device %s.", addr, networks[i].name)
}

func evaluateAddressProbe(a Address, hardware string, err error) finding {
	addr := a.Prefix.Addr()
	switch {
	case err != nil:
		return skip("Cannot determine whether another machine has %v: %v.", addr, err)
	case hardware != "":
		return finding{Problem, fmt.Sprintf("Another machine already has %v: %s responds for it.", addr, hardware), "Choose a free address, and exclude it from the DHCP range."}
	}
	return fine("No other machine has %v.", addr)
}
