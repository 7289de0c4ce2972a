package cutover

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/knfsd"
	"holdfast/internal/network/address"
	"holdfast/internal/nfs/export"
	"holdfast/internal/wire/exportfs"
)

// nameTimeout limits the lookups of all host names in the exports.
const nameTimeout = 10 * time.Second

// checkExports names what the kernel's server offers, and the volumes will not.
func (s *Switch) checkExports(planned *record, entries []knfsd.Entry) {
	// Every exported path lies within the root.
	for _, path := range knfsd.Overlapping(entries, "/") {
		if !planned.hasExport(path) {
			s.report.warnLostMounts(path, "The old server exports it, but no volume takes it over.", "")
		}
	}

	for _, entry := range entries {
		if !slices.Contains(entry.Options, "crossmnt") {
			continue
		}
		if others := knfsd.MountsBelow(entry.Path, planned.Volumes[0].Spec.Adopt); len(others) > 0 {
			s.report.warnLostMounts(entry.Path,
				"With crossmnt, clients also see "+api.List(others)+", which the volume will not have.", "")
		}
	}

	for _, feature := range s.env.Kernel.Unmatched() {
		s.report.warnLostMounts("clients with "+feature,
			"The old server may have such clients, and a volume cannot serve them.",
			"`nfsstat -m` on a client shows its options. Mount those again with others, before the switch.")
	}
}

// checkMounts names the clients of the kernel's server that will not get through to a volume.
func (s *Switch) checkMounts(ctx context.Context, planned *record) {
	var resolvers sync.WaitGroup
	defer resolvers.Wait()
	ctx, cancel := context.WithTimeout(ctx, nameTimeout)
	defer cancel()

	// Each volume's export table tells which clients it will admit. Run resolves its host names.
	tables := make([]*export.Table, len(planned.Volumes))
	for i, volume := range planned.Volumes {
		tables[i] = export.NewTable(platform.From(ctx))
		exports, err := volume.Spec.Table()
		if err != nil {
			continue
		}
		if err := tables[i].Set(exports); err != nil {
			continue
		}
		resolvers.Go(func() { tables[i].Run(ctx) })
	}

	own, _ := s.env.Machine.Addrs(ctx) // a failure shows as a finding
	for _, volume := range planned.Volumes {
		s.checkIdleClients(&volume.Spec, own)
	}
	s.checkV3Locks(ctx, planned)

	for _, conn := range s.env.Kernel.Connections() {
		client := conn.Client.Addr()
		i := slices.IndexFunc(planned.Volumes, func(v volumeRecord) bool { return servesAt(&v.Spec, conn.Server) })
		switch {
		case client.IsLoopback() || address.Has(own, client):
			s.report.warnLostMounts("this machine",
				"Its own connections cannot be held back while the old server stops.", "")
		case i < 0:
			s.report.warnLostMounts("client "+client.String(),
				fmt.Sprintf("It uses %s, where no volume will be served.", conn.Server),
				"Give the volume that address and port, or unmount the client.")
		default:
			denied := deniedExports(ctx, planned, &planned.Volumes[i].Spec, tables[i], conn.Client)
			if len(denied) > 0 {
				s.report.warnLostMounts("client "+client.String(),
					"The file does not admit it to "+api.List(denied)+" at "+conn.Server.Addr().String()+".",
					"Add it to the clients of the export, or unmount it.")
			}
		}
	}
}

// checkIdleClients warns if a volume will be served at none of this machine's addresses. That
// covers idle clients, which have no connection to check.
func (s *Switch) checkIdleClients(volume *config.VolumeSpec, own []netip.Prefix) {
	port := cmp.Or(volume.NodePort, volume.MountAddr().Port())
	for _, prefix := range own {
		if !prefix.Addr().IsLoopback() && servesAt(volume, netip.AddrPortFrom(prefix.Addr(), port)) {
			return
		}
	}
	s.report.warnLostMounts(volume.Adopt, "Volume "+volume.Name+" will have none of the old server's addresses.", "")
}

// checkV3Locks names the clients that will find no lock manager, because only a floating address
// has a port mapper.
func (s *Switch) checkV3Locks(ctx context.Context, planned *record) {
	hasFixedAddress := func(v volumeRecord) bool { return !v.Spec.Address.Floats() }
	if !slices.ContainsFunc(planned.Volumes, hasFixedAddress) {
		return
	}
	holdings, err := s.env.Kernel.ReadHoldings(ctx)
	if err != nil {
		return // the first step fails with that error
	}

	// The device selects only the claims. The clients are the same for all.
	for _, client := range holdings.State("").Clients {
		if client.Version == "3" {
			s.report.warnLostMounts("client "+client.Addr.String(),
				"It has used NFSv3 locks, which need a volume with a floating address.",
				"Mount it with NFSv4 before the switch, or its programs wait forever for locks.")
		}
	}
}

// deniedExports returns the exports that a client uses, and that a volume is known to deny it.
// table is the export table that the volume will have. Exports that no volume in planned takes over
// are left out, because checkExports warns of them.
func deniedExports(
	ctx context.Context, planned *record, volume *config.VolumeSpec, table *export.Table, client netip.AddrPort,
) []string {
	err := table.Prepare(ctx, client.Addr())
	if err != nil || len(table.UnresolvedRules(client)) > 0 {
		// Without all host names, it is unknown what the client will be denied.
		return nil
	}

	admitted := map[uint32]bool{}
	for _, rule := range table.RulesFrom(client) {
		admitted[rule.Export] = true
	}
	if len(admitted) == 0 {
		// Whichever export the client uses, it will be denied.
		return volume.ExportPaths()
	}

	var denied []string
	for _, path := range knfsd.ExportsUsedBy(client.Addr()) {
		if admitted[exportfs.ID(path)] {
			continue
		}
		if planned.hasExport(path) {
			denied = append(denied, path)
		}
	}
	return denied
}

// servesAt reports whether a volume will accept connections at an address that this machine has.
func servesAt(volume *config.VolumeSpec, at netip.AddrPort) bool {
	if volume.NodePort == at.Port() {
		// The node port is open on all addresses of a node.
		return true
	}
	return slices.ContainsFunc(volume.MountAddrs(), func(mount netip.AddrPort) bool {
		coveredByWildcard := mount.Port() == at.Port() && mount.Addr().IsUnspecified()
		return mount == at || coveredByWildcard
	})
}
