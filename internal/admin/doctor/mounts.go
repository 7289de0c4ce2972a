package doctor

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"holdfast/client/api"
	"holdfast/internal/network/address"
)

func checkMounts(_ context.Context, machine *host, cfg *Config) []finding {
	all := evaluateMounts(machine.read("/proc/self/mounts"), cfg.Stranding, address.CheckAbort)
	if cfg.GuestProblem == nil {
		return all
	}

	return append(all, finding{
		status: api.FindingWarning,
		found: fmt.Sprintf("Virtual machines and containers behind this machine's NAT will be refused while it "+
			"serves a volume: %v.", cfg.GuestProblem),
		advice: "Fix that, or let the exports admit the guests' own network too.",
	})
}

// evaluateMounts finds the mounts in an fstab(5)-style table that would hang when one of the
// stranding addresses moves away. checkAbort reports whether a running node can prevent that.
func evaluateMounts(table string, stranding []netip.Addr, checkAbort func() error) (all []finding) {
	for line := range strings.Lines(table) {
		fields := strings.Fields(line)
		if len(fields) < 4 {
			continue
		}
		source, mountPoint := fields[0], fields[1]
		options := strings.Split(fields[3], ",")

		isServer := func(addr netip.Addr) bool { return slices.Contains(options, "addr="+addr.String()) }
		if !slices.ContainsFunc(stranding, isServer) {
			continue
		}

		found := fmt.Sprintf("If this node crashes while it serves %s, %s will hang until the node runs again.",
			source, mountPoint)
		if err := checkAbort(); err != nil {
			found = fmt.Sprintf("%s will hang when the address of %s leaves this machine, "+
				"as its connection cannot be aborted: %v.", mountPoint, source, err)
		}
		all = append(all, finding{
			status: api.FindingWarning,
			found:  found,
			advice: "Give this machine an address of its own in the volume's network, " +
				"and let the node use /dev/net/tun.",
		})
	}

	if all == nil {
		return []finding{fine("No mount would hang when an address moves.")}
	}
	return all
}
