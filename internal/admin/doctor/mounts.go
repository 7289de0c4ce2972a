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
	return evaluateMounts(machine.read("/proc/self/mounts"), cfg.Addresses, address.CheckAbort)
}

// evaluateMounts finds the mounts in an fstab(5)-style table that would hang when an address moves
// away. That is every mount of a moving address, if checkAbort reports that the node cannot abort
// the connections that are left behind.
func evaluateMounts(table string, moving []netip.Addr, checkAbort func() error) (all []finding) {
	for line := range strings.Lines(table) {
		fields := strings.Fields(line)
		if len(fields) < 4 {
			continue
		}
		source, mountPoint := fields[0], fields[1]
		options := strings.Split(fields[3], ",")

		isServer := func(addr netip.Addr) bool { return slices.Contains(options, "addr="+addr.String()) }
		if !slices.ContainsFunc(moving, isServer) {
			continue
		}

		if err := checkAbort(); err != nil {
			all = append(all, finding{
				status: api.FindingWarning,
				found: fmt.Sprintf("%s will hang when the address of %s leaves this machine, "+
					"as its connection cannot be aborted: %v.", mountPoint, source, err),
				advice: "Give the volume a node port (`holdfast volume set --node-port`), " +
					"and mount this machine's own address.",
			})
		}
	}

	if all == nil {
		return []finding{fine("No mount would hang when an address moves.")}
	}
	return all
}
