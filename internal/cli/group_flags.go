package cli

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"holdfast/internal/cluster/config"
)

// groupFlags are the flags that configure a failover group.
type groupFlags struct {
	resources []config.GroupResource
	monitors  []string
	settings  settingFlags[config.GroupSpec]
}

// resourceFlag appends a resource to a shared list, so that resources keep their command-line
// order.
type resourceFlag struct {
	resources *[]config.GroupResource
	typeName  string
	parse     func(text string) (config.GroupResource, error)
}

// String implements pflag.Value. The flag has no default.
func (f resourceFlag) String() string { return "" }

// Type implements pflag.Value.
func (f resourceFlag) Type() string { return f.typeName }

// Set implements pflag.Value.
func (f resourceFlag) Set(text string) error {
	resource, err := f.parse(text)
	if err != nil {
		return err
	}
	*f.resources = append(*f.resources, resource)
	return nil
}

func (f *groupFlags) register(o *options, cmd *cobra.Command) {
	flags := cmd.Flags()
	resource := func(name, usage string, parse func(text string) (config.GroupResource, error)) {
		flags.Var(resourceFlag{resources: &f.resources, typeName: "string", parse: parse}, name, usage)
	}

	resource("drbd", "DRBD `resource`; it is primary on the group's node",
		func(text string) (config.GroupResource, error) { return config.GroupResource{DRBD: text}, nil })
	resource("reservation", "SCSI `disk` to reserve against writes from other machines; list it first",
		func(text string) (config.GroupResource, error) { return config.GroupResource{Reservation: text}, nil })
	resource("lvm", "LVM `volume group`, used by one machine at a time (LVM system ID)",
		func(text string) (config.GroupResource, error) { return config.GroupResource{LVM: text}, nil })
	resource("mount", "file system to mount, as `'DEVICE DIR [TYPE [OPTIONS]]'`, like in /etc/fstab", parseMount)
	resource("volumes", "new `directory` on the group's file system for volumes created with --group",
		func(text string) (config.GroupResource, error) { return config.GroupResource{Volumes: text}, nil })
	resource("systemd", "systemd `unit`, such as nginx.service",
		func(text string) (config.GroupResource, error) { return config.GroupResource{Systemd: text}, nil })
	resource("address", "address that moves with the group, as `'IP/LENGTH [INTERFACE]'`", parseGroupAddress)
	resource("ocf", "OCF resource agent and its parameters, as `'PROVIDER:AGENT [NAME=VALUE...]'`", parseAgent)
	resource("promotable", "OCF agent that runs on all of the group's nodes and is promoted on the active one, "+
		"as `'PROVIDER:AGENT [NAME=VALUE...]'`", parsePromotable)
	resource("exec",
		"`program` that takes start, stop or status as its argument; status must exit with 0 while it runs", parseExec)

	flags.StringArrayVar(&f.monitors, "monitor", nil,
		"additional health check, as `'[always] [every=TIME] [timeout=TIME] KIND WHAT'`: "+
			"write FILE, process NAME or PIDFILE, port [HOST:]PORT, nfs HOST[:PORT][:/EXPORT], or command COMMAND. "+
			"With always, it runs on all nodes, and the group starts only where it succeeds. Can be repeated; "+
			"replaces all monitors; '' for none")
	f.settings.register(o, cmd)
}

func parseGroupAddress(text string) (config.GroupResource, error) {
	address, device, _ := strings.Cut(text, " ")
	prefix, err := netip.ParsePrefix(address)
	if err != nil {
		return config.GroupResource{}, usagef(
			"%s: specify the address with its prefix length, such as 10.0.0.60/24 or '172.16.0.1/32 eth0'", text)
	}
	return config.GroupResource{Address: config.Prefix(prefix), Device: strings.TrimSpace(device)}, nil
}

func parseAgent(text string) (config.GroupResource, error) {
	fields := strings.Fields(text)
	if len(fields) == 0 {
		return config.GroupResource{}, usagef("specify an agent, such as heartbeat:apache")
	}
	return config.GroupResource{OCF: fields[0], With: fields[1:]}, nil
}

func parsePromotable(text string) (config.GroupResource, error) {
	resource, err := parseAgent(text)
	resource.Promotable = true
	return resource, err
}

func parseExec(program string) (config.GroupResource, error) {
	commands := config.ExecResource{Start: program + " start", Stop: program + " stop", Check: program + " status"}
	return config.GroupResource{Exec: commands}, nil
}

func parseMount(text string) (config.GroupResource, error) {
	fields := strings.Fields(text)
	if len(fields) < 2 || len(fields) > 4 {
		return config.GroupResource{}, usagef(
			"%s: expected DEVICE DIR and optionally TYPE and OPTIONS, such as '/dev/sdb1 /srv/web ext4 noatime'", text)
	}

	mount := config.MountResource{
		Device:  fields[0],
		At:      fields[1],
		Type:    optionalArg(fields, 2),
		Options: optionalArg(fields, 3),
	}
	return config.GroupResource{Mount: mount}, nil
}

// apply updates spec from the given flags and validates it.
func (f *groupFlags) apply(cmd *cobra.Command, spec *config.GroupSpec) error {
	f.settings.apply(spec)

	if cmd.Flags().Changed("monitor") {
		spec.Monitors = nil
	}
	for _, text := range f.monitors {
		if text == "" {
			continue // an empty value only removes the monitors
		}
		monitor, err := config.ParseMonitor(text)
		if err != nil {
			return usagef("--monitor %q: %v", text, err)
		}
		spec.Monitors = append(spec.Monitors, monitor)
	}

	if len(f.resources) > 0 {
		spec.Resources = slices.Clone(f.resources)
	}
	if len(spec.Resources) == 0 {
		// Only a new group can have none, and `group add` has its own message for that.
		return nil
	}

	all := config.Spec{Groups: []config.GroupSpec{*spec}}
	return withCode(ExitUsage, all.Validate())
}
