package cutover

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/console"
	"holdfast/internal/network/address"
)

// addressTime is about how long the nodes need to check that an address is free, and take it.
const addressTime = 3 * time.Second

// checkSpec compares the administrator's configuration file (Options.Spec) with the cluster, and
// returns the record of a new switch. It also sets Switch.existingSpec.
func (c *copies) checkSpec(ctx context.Context) (*record, error) {
	run := c.run
	current, err := run.env.config(ctx)
	if err != nil {
		return nil, err
	}
	run.existingSpec = &current.Spec

	addsVolume := slices.ContainsFunc(run.options.Spec.Volumes, func(v config.VolumeSpec) bool {
		return v.CopyFrom == "" && run.existingSpec.Volume(v.Name) == nil
	})
	if addsVolume || len(run.newGroups()) > 0 {
		return nil, console.Usagef("the file has new groups or volumes besides those with `copy_from`: " +
			"set those up with a file of their own")
	}

	planned := &record{Copy: true, Stop: run.options.Stop}
	for _, volume := range VolumesToCopy(run.options.Spec) {
		planned.Volumes = append(planned.Volumes, volumeRecord{Spec: volume})
	}
	return planned, nil
}

// preview implements source. The plan starts at stageServed if the switch has already been made.
func (c *copies) preview(ctx context.Context, _ *record) (stage, error) {
	planned, err := c.checkSpec(ctx)
	if err != nil {
		return stageNone, err
	}
	c.run.record = *planned

	for _, volume := range planned.Volumes {
		c.compare(ctx, &volume.Spec)
	}
	c.check(ctx)

	if c.allHaveAddresses(planned) {
		return stageServed, nil
	}
	return stageHolding, nil
}

// compare makes a pass that copies nothing, and reports what a real one would not carry over.
func (c *copies) compare(ctx context.Context, volume *config.VolumeSpec) {
	run := c.run
	name := "volume " + volume.Name
	if !c.isParked(volume.Name) {
		run.report.add(findingFiles, name, api.FindingProblem,
			"No copy is waiting for its address.", "If the volume is new, run `holdfast switch copy` first.")
		return
	}
	result, err := run.env.pass(ctx, volume, "comparing", api.CopyRequest{DryRun: true, Strict: true})
	if err != nil {
		run.report.add(findingFiles, name, api.FindingProblem, sentence(err.Error()), "")
		return
	}

	run.report.Copies[volume.Name] = result
	for _, problem := range result.Problems {
		found := fmt.Sprintf("%s, such as %s: %s.",
			count(problem.Count, "file", "files"), api.Printable(problem.Paths[0]), problem.Reason)
		run.report.add(findingFiles, name, api.FindingWarning, found, "`holdfast switch copy` lists them.")
	}
}

// check estimates the pause and adds the findings about the clients, once the volumes have had a
// pass. It gives the record a gate if the old server is this machine's kernel.
func (c *copies) check(ctx context.Context) {
	run := c.run
	own, _ := run.env.Machine.Addrs(ctx) // without them, the server counts as another machine's
	isOwn := func(addr netip.Addr) bool { return address.Has(own, addr.Unmap()) }
	isLocal := run.options.Block == "" && run.env.Kernel.Running()
	outage := addressTime
	var nodes []netip.Addr

	for _, volume := range run.record.Volumes {
		pass := cmp.Or(run.report.Copies[volume.Spec.Name], &api.CopyResult{})
		outage += 2 * pass.Took // the last pass, and its verification
		// Source is the address from which a node has read the old server. A gate must let it
		// through, and does not apply to this machine's own connections.
		if pass.Source.IsValid() && !isOwn(pass.Source) {
			nodes = append(nodes, pass.Source)
		}
		run.report.Clients = append(run.report.Clients, pass.Mounts...)
		for _, text := range pass.Warnings {
			found := sentence(api.Printable(text))
			run.report.add(FindingMounts, "volume "+volume.Spec.Name, api.FindingWarning, found, "")
		}

		host, _ := splitServer(volume.Spec.CopyFrom)
		server, _ := platform.Lookup(ctx, host) // a failure shows as a finding
		isLocal = isLocal && slices.ContainsFunc(server, isOwn)
		c.checkAddress(ctx, &volume.Spec, server)
		run.report.checkKeys(&volume.Spec)
	}

	run.report.OutageSeconds = outage.Round(time.Second).Seconds()
	run.report.KeepsMounts = true
	c.checkCluster(ctx)
	if isLocal {
		c.planGate(ctx, nodes, own)
		c.checkLocalPrograms()
	}
}

// checkCluster checks that the cluster can take over mounted clients.
func (c *copies) checkCluster(ctx context.Context) {
	run := c.run
	status, err := console.Ask(ctx, run.env.Console, func(ctx context.Context) (api.Status, error) {
		return run.env.Cluster.BriefStatus(ctx, true /* local */)
	})
	if err != nil {
		run.report.add(findingCluster, "cluster", api.FindingProblem, sentence(err.Error()), "")
		return
	}
	run.report.checkVersion(status.ClusterVersion)
}

// splitServer splits the value of copy_from, whose port defaults to that of NFS.
func splitServer(server string) (host, port string) {
	host, port, err := net.SplitHostPort(server)
	if err != nil {
		return strings.Trim(server, "[]"), strconv.Itoa(config.DefaultNFSPort)
	}
	return host, port
}

func takesAddress(volume *config.VolumeSpec, addr netip.Addr) bool {
	return slices.ContainsFunc(volume.MountAddrs(), func(at netip.AddrPort) bool { return at.Addr() == addr })
}

// checkAddress checks that a volume takes one of the old server's addresses, but not the one from
// which this command reaches the cluster.
func (c *copies) checkAddress(ctx context.Context, volume *config.VolumeSpec, server []netip.Addr) {
	run := c.run
	if !slices.ContainsFunc(server, func(addr netip.Addr) bool { return takesAddress(volume, addr.Unmap()) }) {
		run.report.warnLostMounts("clients that use "+volume.CopyFrom,
			"Volume "+volume.Name+" will not have that address.", "")
	}
	if run.env.Remote == "" {
		return
	}

	from, _ := platform.SourceAddr(ctx, config.WithPort(run.env.Remote)) // zero without a route
	if takesAddress(volume, from) {
		found := fmt.Sprintf("It reaches the cluster from %s, which volume %s takes. "+
			"Without that address, this command could not finish.", from, volume.Name)
		run.report.add(FindingMounts, "this machine", api.FindingProblem, found,
			"Give this machine another primary address, and keep this one as a second until the switch.")
	}
}

// planGate gives the record a gate that lets through the addresses in nodes, from which the copy is
// read. own has this machine's addresses. A client at either kind of address is reported as a
// problem, because the gate cannot hold it back.
func (c *copies) planGate(ctx context.Context, nodes []netip.Addr, own []netip.Prefix) {
	run := c.run
	gate, err := run.env.Gate.New(ctx)
	if err != nil {
		run.report.add(FindingMounts, "mounts of the old server", api.FindingProblem, sentence(err.Error()),
			"Or give a command that holds the clients back with --block.")
		return
	}
	gate.Allow = nodes
	run.record.Gate = gate

	run.checkMounts(ctx, &run.record)
	for _, conn := range run.env.Kernel.Connections() {
		client := conn.Client.Addr()
		passesGate := slices.Contains(nodes, client) || client.IsLoopback() || address.Has(own, client)
		if passesGate {
			run.report.add(FindingMounts, "client "+client.String(), api.FindingProblem,
				"It cannot be held back, so what it writes after the last pass would be lost.", "Unmount it.")
		}
	}
}

// checkLocalPrograms names the programs on this machine that use the files, whose writes the
// verification would find only during the pause. They are reported as a step to do, because a
// warning would change the dry run's exit code, even for an idle shell.
func (c *copies) checkLocalPrograms() {
	run := c.run
	for _, volume := range run.record.Volumes {
		for _, dir := range volume.Spec.StoredPaths() {
			users := slices.DeleteFunc(run.env.Machine.Users(dir), belongsToKernelServer)
			if len(users) > 0 {
				run.report.add(findingFiles, "files in "+dir, api.FindingPending,
					"These programs use them, and cannot be held back: "+api.List(users)+".",
					"Stop those that write, or the switch fails after the clients have waited for two passes.")
			}
		}
	}
}
