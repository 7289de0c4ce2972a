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

func checkMounts(_ context.Context, h *host, cfg *Config) []finding {
	return evaluateMounts(h.read("/proc/self/mounts"), cfg.Addresses, address.CheckAbort)
}

// evaluateMounts finds the mounts in an fstab(5)-style table that would hang when an address moves
// away.
func evaluateMounts(table string, moving []netip.Addr, checkAbort func() error) (all []finding) {
	for line := range strings.Lines(table) {
		f := strings.Fields(line)
		if len(f) < 4 || !slices.ContainsFunc(moving, func(a netip.Addr) bool {
			return slices.Contains(strings.Split(f[3], ","), "addr="+a.String())
		}) {
			continue
		}
		if err := checkAbort(); err != nil {
			all = append(all, finding{
				api.FindingWarning, fmt.Sprintf("%s will hang when the address of %s leaves this machine, as its connection cannot be aborted: %v.", f[1], f[0], err),
				"Give the volume a node port (`holdfast volume set --node-port`), and mount this machine's own address.",
			})
		}
	}
	if all == nil {
		return []finding{fine("No mount would hang when an address moves.")}
	}
	return all
}
