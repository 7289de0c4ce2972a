package cli

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"holdfast/internal/cluster/config"
	"holdfast/internal/wire/exportfs"
)

// volumeFlags are the flags that configure a volume.
type volumeFlags struct {
	addresses, devices     []string
	listen, agent          string
	lifetime               time.Duration
	nodePort               uint16
	copies                 int
	nodes, prefer          []string
	mustAnswer             []string
	hostnames, principals  []string
	size, reserve          string
	scrubRate, rebuildRate string
	clientState            string
	durability             string
	delegations, nfs4Root  string
	ownerDomain            string
	failback               string
	failbackAfter          time.Duration

	// These apply only to a new volume.
	export  string
	group   string
	disk    string
	clients []string
}

func (f *volumeFlags) register(o *options, cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringSliceVar(&f.addresses, "address", nil, "address that clients mount, as `IP/LENGTH`, such as 10.0.0.50/24. It moves with the volume. Can be repeated, for several networks or for IPv4 and IPv6")
	flags.StringSliceVar(&f.devices, "device", nil, "network `device` for the address (default: the one in that network); with several addresses, list the devices in the same order")
	flags.StringVar(&f.agent, "agent", "", "resource agent that directs clients to the serving node in a cloud, as `'PROVIDER:AGENT [NAME=VALUE...]'`, or '' for none; needs holdfast-groups.service")
	durationVar(flags, &f.lifetime, "address-lifetime", 3*time.Second, time.Second, time.Hour, "how long a hung node keeps the address")
	flags.StringVar(&f.listen, "listen", "", "serve the volume at `IP:PORT`. Without --address, clients mount this address, and it does not move")
	flags.Uint16Var(&f.nodePort, "node-port", 0, "`port` on which all data nodes also serve the volume at their own addresses; 0 for none")
	countVar(flags, &f.copies, "copies", "", 3, 1, 5, "`number` of copies, each on a different node: 1, 2, 3 or 5")
	flags.StringSliceVar(&f.nodes, "nodes", nil, "`nodes` that hold a copy; replaces --copies (default: the cluster chooses)")
	flags.StringVar(&f.size, "size", "", "`size` limit of the volume, such as 500GiB, or none")
	flags.StringVar(&f.clientState, "client-state", "512MiB", "memory on each node, as a `size`, for sessions, open files and locks of NFSv4 clients; a single address can use a quarter of it")
	flags.StringVar(&f.durability, "durability", config.DurabilityDisk, "`where` most copies must have a change before it is acknowledged: disk or memory. Memory is faster, but "+config.MemoryRisk)
	flags.StringVar(&f.delegations, "delegations", config.DelegationsNone, "`which` delegations NFSv4 clients get: none or read; they save requests, but other clients may wait for an idle or dead holder")
	flags.StringVar(&f.nfs4Root, "nfs4-root", "", "`path` of the export that NFSv4 clients see as /, like fsid=0; '' for none. NFSv3 clients always mount full paths")
	flags.StringVar(&f.reserve, "reserve", "1GiB", "disk space to keep free on each node, as a `size`: below it, writes are refused")
	flags.StringVar(&f.scrubRate, "scrub-rate", "20MiB", "`size` that each copy verifies per second in the background, or 0 for no scrub")
	flags.StringVar(&f.rebuildRate, "rebuild-rate", "", "`size` that a copy may receive per second while it is rebuilt, such as 320MiB, or none")
	flags.StringSliceVar(&f.hostnames, "hostnames", nil, "DNS `names` by which clients mount the volume, for its TLS certificate; '' for none")
	flags.StringVar(&f.ownerDomain, "owner-domain", "", "`domain` of the owners' names for NFSv4 clients with Kerberos; '' for the realm in lower case, none for numbers")
	flags.StringSliceVar(&f.principals, "principals", nil, "`rules` that map Kerberos principals to users, such as host/*@EXAMPLE.COM=backup; '' for none")
	flags.StringSliceVar(&f.mustAnswer, "must-answer", nil, "`addresses` that the serving node must reach, such as the gateway of the clients' network. If only another node reaches them, the volume moves there")
	flags.StringSliceVar(&f.prefer, "prefer", nil, "`nodes` that should serve the volume, best first")
	flags.StringVar(&f.failback, "failback", config.FailbackManual, "failback `policy`: with auto, the volume returns to a preferred node automatically; with manual, it does not")
	durationVar(flags, &f.failbackAfter, "failback-after", 5*time.Minute, time.Second, 30*24*time.Hour, "how long the preferred node must be ready before the volume returns")
	o.completeFlag(cmd, "nodes", dataNodeNames)
	o.completeFlag(cmd, "prefer", dataNodeNames)
	_ = cmd.RegisterFlagCompletionFunc("delegations", cobra.FixedCompletions([]string{config.DelegationsNone, config.DelegationsRead}, cobra.ShellCompDirectiveNoFileComp))
	_ = cmd.RegisterFlagCompletionFunc("durability", cobra.FixedCompletions([]string{config.DurabilityDisk, config.DurabilityMemory}, cobra.ShellCompDirectiveNoFileComp))
}

// storageFlags adds the flags that choose where a new volume is stored.
func (f *volumeFlags) storageFlags(o *options, cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.disk, "disk", "", "store the volume on the disk with this `name` on each node; it cannot be changed later (default: the data directory)")
	cmd.Flags().StringVar(&f.group, "group", "", "store the volume on the storage of this failover `group`, such as DRBD or a shared disk, and serve it from the group's node")
	o.completeFlag(cmd, "group", groupNames)
}

// clientFlag adds a flag for entries of an export's client list. The plural of its name is also
// accepted.
func (f *volumeFlags) clientFlag(cmd *cobra.Command, name, usage string) {
	cmd.Flags().StringArrayVar(&f.clients, name, nil, usage)
	synonym(cmd, name+"s", name)
}

// synonym adds an alternative name for a flag.
func synonym(cmd *cobra.Command, other, name string) {
	before := cmd.Flags().GetNormalizeFunc()
	cmd.Flags().SetNormalizeFunc(func(flags *pflag.FlagSet, s string) pflag.NormalizedName {
		if s == other {
			s = name
		}
		return before(flags, s)
	})
}

// apply updates spec from the given flags and validates it.
func (f *volumeFlags) apply(cmd *cobra.Command, spec *config.VolumeSpec) error {
	given := cmd.Flags().Changed
	if err := f.applyAddress(cmd, spec); err != nil {
		return err
	}
	if f.group != "" {
		spec.Group, spec.Copies = f.group, 1
	}
	if f.disk != "" {
		spec.Disk = f.disk
	}
	if given("nodes") {
		spec.Nodes = words(f.nodes)
		if len(spec.Nodes) > 0 && !given("copies") && spec.Group == "" {
			spec.Copies = len(spec.Nodes)
		}
	}
	if given("copies") {
		spec.Copies = f.copies
	}
	if given("node-port") {
		spec.NodePort = f.nodePort
	}
	if given("hostnames") {
		spec.Hostnames = words(f.hostnames)
	}
	if given("owner-domain") {
		spec.OwnerDomain = f.ownerDomain
	}
	if given("principals") {
		spec.Principals = words(f.principals)
	}
	if given("must-answer") {
		spec.MustAnswer = words(f.mustAnswer)
	}
	if given("durability") {
		if spec.Durability = f.durability; f.durability == "" {
			return usagef("--durability must be disk or memory")
		}
	}
	if given("delegations") {
		spec.Delegations = f.delegations
	}
	if given("nfs4-root") {
		spec.NFS4Root = f.nfs4Root
	}
	if given("prefer") {
		spec.Prefer = words(f.prefer)
	}
	if given("failback") {
		spec.Failback.Policy = f.failback
	}
	if given("failback-after") {
		spec.Failback.After = config.Duration(f.failbackAfter)
	}
	for _, s := range []struct {
		name, text string
		to         *config.Size
	}{
		{"size", f.size, &spec.Size}, {"reserve", f.reserve, &spec.Reserve}, {"client-state", f.clientState, &spec.ClientState},
		{"scrub-rate", f.scrubRate, &spec.ScrubRate}, {"rebuild-rate", f.rebuildRate, &spec.RebuildRate},
	} {
		if !given(s.name) {
			continue
		}
		if err := parseSize(s.text, s.to); err != nil {
			return usagef("--%s: %v", s.name, err)
		}
	}
	if len(f.clients) > 0 && f.export == "" {
		return usagef("--client applies to an export: specify the export with --export")
	}
	if f.export != "" {
		e := config.NewExport(cleanPath(f.export))
		var err error
		if e.Clients, err = parseClients(cmd, "client", f.clients); err != nil {
			return err
		}
		if len(e.Clients) == 0 {
			return usagef("--export: specify which clients may use it, for example with --client 'NETWORK:rw'")
		}
		spec.Exports = append(spec.Exports, e)
	}
	spec.Complete()
	return checkVolume(spec)
}

// applyAddress updates the volume's client addresses from the flags.
func (f *volumeFlags) applyAddress(cmd *cobra.Command, spec *config.VolumeSpec) error {
	given := cmd.Flags().Changed
	fresh := spec.Address.Kind == ""
	switch {
	case given("address"):
		port := spec.MountAddr().Port()
		if err := setAddresses(&spec.Address, words(f.addresses)); err != nil {
			return err
		}
		if port != 0 {
			spec.Listen = netip.AddrPortFrom(netip.Prefix(spec.Address.IP).Addr(), port).String()
		}
	case given("listen") && fresh:
		spec.Address.Kind = config.AddressListen
	case fresh:
		return usagef("specify the address that clients mount with --address IP/LENGTH: an unused address, such as 10.0.0.50/24")
	}
	if given("listen") {
		spec.Listen = f.listen
		if host, port, err := net.SplitHostPort(f.listen); err == nil && host == "" {
			spec.Listen = net.JoinHostPort("0.0.0.0", port)
		}
	}
	if given("device") {
		if err := setDevices(&spec.Address, f.devices); err != nil {
			return err
		}
	}
	if given("agent") {
		spec.Address.Agent, spec.Address.With = "", nil
		if fields := strings.Fields(f.agent); len(fields) > 0 {
			spec.Address.Agent, spec.Address.With = fields[0], fields[1:]
		}
	}
	if a := &spec.Address; a.Floats() {
		if a.Kind = config.AddressIP; a.Agent != "" {
			a.Kind = config.AddressAgent
		}
	}
	if given("address-lifetime") {
		if !spec.Address.Floats() {
			return usagef("--address-lifetime applies only to a floating address, set with --address")
		}
		spec.Address.Lifetime = config.Duration(f.lifetime)
	}
	return nil
}

// setAddresses replaces a volume's addresses with the addresses in texts. An address that the
// volume already had keeps its network device.
func setAddresses(a *config.Address, texts []string) error {
	if len(texts) == 0 {
		return usagef("--address: specify the address that clients mount, such as 10.0.0.50/24")
	}
	all := make([]config.ExtraAddress, len(texts))
	had := a.All()
	all[0].Device = a.Device
	for i, text := range texts {
		if err := all[i].IP.UnmarshalText([]byte(text)); err != nil {
			return usagef("--address: %v", err)
		}
		if at := slices.IndexFunc(had, func(m config.ExtraAddress) bool { return m.IP == all[i].IP }); at >= 0 {
			all[i].Device = had[at].Device
		}
	}
	a.Kind, a.IP, a.Device, a.Also = config.AddressIP, all[0].IP, all[0].Device, nil
	if len(all) > 1 {
		a.Also = all[1:]
	}
	return nil
}

// setDevices assigns devices to a volume's addresses, in order. Addresses beyond the end of the
// list keep their devices.
func setDevices(a *config.Address, devices []string) error {
	if len(devices) == 0 {
		devices = []string{""}
	}
	if len(devices) > 1+len(a.Also) {
		return usagef("--device: there are %d devices for %s", len(devices), count(1+len(a.Also), "address", "addresses"))
	}
	a.Device = devices[0]
	a.Also = slices.Clone(a.Also)
	for i, device := range devices[1:] {
		a.Also[i].Device = device
	}
	return nil
}

// checkVolume validates a volume that was built from flags.
func checkVolume(spec *config.VolumeSpec) error {
	return volumeUsageError(spec.Name, (&config.Spec{Volumes: []config.VolumeSpec{*spec}}).Validate())
}

// volumeUsageError converts validation errors into a usage error, for a single volume that was
// specified with flags rather than in a file.
func volumeUsageError(name string, err error) error {
	var errs config.Errors
	if errors.As(err, &errs) {
		for _, e := range errs {
			// Drop the volumes[0] prefix, which is meaningless without a file.
			e.Key = strings.TrimPrefix(strings.TrimPrefix(e.Key, "volumes[0]"), ".")
		}
		return withCode(ExitUsage, fmt.Errorf("volume %s: %w", name, errs))
	}
	return withCode(ExitUsage, err)
}

// words drops empty words, so that `--prefer ""` clears a list.
func words(list []string) []string {
	var all []string
	for _, w := range list {
		if w = strings.TrimSpace(w); w != "" {
			all = append(all, w)
		}
	}
	return all
}

// parseSize parses a size or "none".
func parseSize(text string, to *config.Size) error {
	if text == "none" {
		*to = 0
		return nil
	}
	return to.UnmarshalText([]byte(text))
}

// parseClients parses client list entries from flags, and prints a note for each option that has no
// effect.
func parseClients(cmd *cobra.Command, flag string, texts []string) ([]config.Client, error) {
	clients := []config.Client{}
	for _, text := range texts {
		c, err := config.ParseClient(text)
		if err != nil {
			return nil, usagef("--%s %s: %v", flag, text, err)
		}
		var notes []string
		c.Options, notes = exportfs.DropIgnored(c.Options)
		for _, note := range notes {
			fmt.Fprintln(cmd.ErrOrStderr(), note)
		}
		clients = append(clients, c)
	}
	return clients, nil
}

// clientText formats a client in the syntax of config.ParseClient.
func clientText(c config.Client) string {
	if len(c.Options) == 0 {
		return c.Match
	}
	return c.Match + ":" + strings.Join(c.Options, ",")
}

func clientList(clients []config.Client) string {
	var all []string
	for _, c := range clients {
		all = append(all, clientText(c))
	}
	return strings.Join(all, "  ")
}
