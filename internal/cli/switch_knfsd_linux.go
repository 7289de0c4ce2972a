package cli

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover/grouprunner"
	"holdfast/internal/migrate/adopt"
	"holdfast/internal/migrate/knfsd"
	"holdfast/internal/nfs/export"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/wire/exportfs"
)

// findingMounts is about clients that cannot stay mounted. --force does not override it.
const findingMounts = "mounts"

// checkKernelServer plans a cutover if the kernel's server exports files that a volume will adopt.
func (s *switchover) checkKernelServer() {
	entries, ctx := knfsd.Exports(), s.cmd.Context()
	c := &cutover{}
	for i := range s.file.spec.Volumes {
		v := &s.file.spec.Volumes[i]
		dir, err := adopt.Resolve(v.Adopt)
		if !s.adopts(v) || err != nil || len(knfsd.Overlapping(entries, dir)) == 0 {
			continue
		}
		if dir != v.Adopt {
			s.loses("volume "+v.Name, v.Adopt+" is a symbolic link, and the old server exports "+dir+".", "Use that path in the file.")
			continue
		}
		old, err := withProgress(ctx, s.o, "asking the old server", func(ctx context.Context) (_ *knfsd.Identity, err error) {
			if c.Gate, err = knfsd.NewGate(ctx); err != nil {
				return nil, err
			}
			return knfsd.Ask(ctx, entries, dir, v.StoredPaths())
		})
		if err != nil {
			s.found(findingMounts, "mounts of the old server", api.FindingProblem, "They cannot be kept: "+sentence(err.Error()),
				"Correct that, or unmount the clients and stop the old server before the switch.")
			return
		}
		for _, path := range slices.Sorted(maps.Keys(old.Lost)) {
			s.loses(path, "They cannot be kept: "+old.Lost[path]+".", "")
		}
		c.Volumes = append(c.Volumes, cutoverVolume{Spec: *v, Old: old})
	}
	if len(c.Volumes) == 0 {
		return
	}
	s.planned = c
	for _, path := range knfsd.Overlapping(entries, "/") {
		if !slices.ContainsFunc(c.Volumes, func(v cutoverVolume) bool { return v.Spec.Export(path) != nil }) {
			s.loses(path, "The old server exports it, but no volume takes it over.", "")
		}
	}
	for _, e := range entries {
		if slices.Contains(e.Options, "crossmnt") {
			if others := knfsd.MountsBelow(e.Path, c.Volumes[0].Spec.Adopt); len(others) > 0 {
				s.loses(e.Path, "With crossmnt, clients also see "+api.List(others)+", which the volume will not have.", "")
			}
		}
	}
	for _, what := range knfsd.Unmatched(nfs4.MaxIOBytes) {
		s.loses("clients with "+what, "The old server may have such clients, and a volume cannot serve them.", "`nfsstat -m` on a client shows its options. Mount those again with others, before the switch.")
	}
	s.checkConnections(ctx, c)
	s.planStop(c)
}

// loses warns of mounts that cannot be kept.
func (s *switchover) loses(whose, why, advice string) {
	f := api.Finding{ID: findingMounts, Name: "mounts of " + whose, Status: api.FindingWarning, Found: why,
		Advice: cmp.Or(advice, "Unmount them before the switch, or their programs get errors.")}
	if !slices.Contains(s.report.Findings, f) {
		s.report.Findings = append(s.report.Findings, f)
	}
}

// checkConnections names the clients that will not get through to a volume.
func (s *switchover) checkConnections(ctx context.Context, c *cutover) {
	const nameTimeout = 10 * time.Second
	var resolvers sync.WaitGroup
	defer resolvers.Wait()
	ctx, cancel := context.WithTimeout(ctx, nameTimeout)
	defer cancel()
	tables := make([]*export.Table, len(c.Volumes))
	for i := range c.Volumes {
		tables[i] = export.NewTable(platform.From(ctx))
		if exports, err := c.Volumes[i].Spec.Table(); err == nil && tables[i].Set(exports) == nil {
			resolvers.Go(func() { tables[i].Run(ctx) })
		}
	}
	own, _ := platform.Addrs(ctx)
	for _, v := range c.Volumes { // idle clients have no connection
		if !slices.ContainsFunc(own, func(p netip.Prefix) bool {
			return !p.Addr().IsLoopback() && s.servesAt(&v.Spec, netip.AddrPortFrom(p.Addr(), cmp.Or(v.Spec.NodePort, v.Spec.MountAddr().Port())))
		}) {
			s.loses(v.Spec.Adopt, "Volume "+v.Spec.Name+" will have none of the old server's addresses.", "")
		}
	}
	// Only a floating address has a port mapper, without which clients find no lock manager.
	if held, err := knfsd.ReadHoldings(ctx); err == nil && slices.ContainsFunc(c.Volumes, func(v cutoverVolume) bool { return !v.Spec.Address.Floats() }) {
		for _, client := range held.State("").Clients {
			if client.Version == "3" {
				s.loses("client "+client.Addr.String(), "It has used NFSv3 locks, which need a volume with a floating address.", "Mount it with NFSv4 before the switch, or its programs wait forever for locks.")
			}
		}
	}
	for _, conn := range knfsd.Connections() {
		client := conn.Client.Addr()
		i := slices.IndexFunc(c.Volumes, func(v cutoverVolume) bool { return s.servesAt(&v.Spec, conn.Server) })
		switch {
		case client.IsLoopback() || slices.ContainsFunc(own, func(p netip.Prefix) bool { return p.Addr() == client }):
			s.loses("this machine", "Its own connections cannot be held back while the old server stops.", "")
		case i < 0:
			s.loses("client "+client.String(), fmt.Sprintf("It uses %s, where no volume will be served.", conn.Server), "Give the volume that address and port, or unmount the client.")
		case tables[i].Prepare(ctx, client) == nil && len(tables[i].UnresolvedRules(conn.Client)) == 0:
			admitted := map[uint32]bool{}
			for _, rule := range tables[i].RulesFrom(conn.Client) {
				admitted[rule.Export] = true
			}
			lost := slices.DeleteFunc(knfsd.UsedBy(client), func(path string) bool {
				return admitted[exportfs.ID(path)] || !slices.ContainsFunc(c.Volumes, func(v cutoverVolume) bool { return v.Spec.Export(path) != nil })
			})
			if len(admitted) == 0 {
				lost = c.Volumes[i].Spec.ExportPaths()
			}
			if len(lost) > 0 {
				s.loses("client "+client.String(), "The file does not admit it to "+api.List(lost)+" at "+conn.Server.Addr().String()+".", "Add it to the clients of the export, or unmount it.")
			}
		}
	}
}

// servesAt reports whether a volume will accept connections at an address that this machine has.
func (s *switchover) servesAt(v *config.VolumeSpec, at netip.AddrPort) bool {
	return v.NodePort == at.Port() || slices.ContainsFunc(v.MountAddrs(), func(m netip.AddrPort) bool {
		return m == at || m.Port() == at.Port() && m.Addr().IsUnspecified()
	})
}

func isOldProgram(f api.Finding) bool { return grouprunner.UnitsOf(&f) != "" }

// planStop chooses the command that stops the old server.
func (s *switchover) planStop(c *cutover) {
	var units []string
	for _, f := range s.report.Findings {
		if f.Node == "" && isOldProgram(f) {
			units = append(units, grouprunner.UnitsOf(&f))
		}
	}
	if c.Stop = s.stop; c.Stop == "" && len(units) > 0 {
		c.Stop, c.Start = "systemctl disable --now "+strings.Join(units, " "), "systemctl enable --now "+strings.Join(units, " ")
	}
	if len(units) > 1 && c.Start != "" { // a cluster manager starts the server itself
		c.Start = "systemctl enable --now " + strings.Join(units[:len(units)-1], " ")
	}
	// That command resolves some findings. The server alone does not give up an address.
	addressToo := s.stop != "" || len(units) > 1
	s.report.Findings = slices.DeleteFunc(s.report.Findings, func(f api.Finding) bool {
		return f.Node == "" && f.Status == api.FindingPending && (isOldProgram(f) || f.ID == "ports" || f.ID == "address" && addressToo)
	})
	for i := range s.report.Findings {
		if f := &s.report.Findings[i]; f.Node == "" && f.Status == api.FindingPending && f.ID == "address" {
			f.Advice = "Give --stop a command that stops the old server and removes the address. If it is the machine's own address, give the volume `address: {kind: listen}` and `listen: IP:2049` instead."
		}
	}
}

// mountsText returns a sentence about the mounts that a cutover keeps.
func (s *switchover) mountsText() string {
	if slices.ContainsFunc(s.report.Findings, func(f api.Finding) bool { return f.ID == findingMounts }) {
		return "Not all clients may stay mounted: see above."
	}
	return "Clients stay mounted."
}

// switchLimits names what programs notice of a switch although their mounts are kept.
const switchLimits = `First stop backups and other scans: a directory listing that is in progress fails with an I/O error.
Files that are open but have been deleted on the old server are lost, and mounts with the option
"soft" may time out. Files can no longer be renamed or linked between nested exports.
`

// planText describes the planned cutover.
func (s *switchover) planText() string {
	return switchLimits + fmt.Sprintf("%s The pause will be about %s, plus the time that `%s` takes.",
		s.mountsText(), durationText(time.Duration(s.report.OutageSeconds)*time.Second), s.planned.Stop)
}
