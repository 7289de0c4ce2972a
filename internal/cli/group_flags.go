package cli

import (
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"holdfast/internal/cluster/config"
)

// groupFlags are the flags that configure a failover group.
type groupFlags struct {
	resources     []config.GroupResource
	nodes, prefer []string
	monitors      []string
	storage       string
	mayRunTwice   bool
	unmanaged     bool
	holdTime      time.Duration
	failback      string
	failbackAfter time.Duration
}

// resourceFlag appends a resource to a shared list, so that resources keep their command-line
// order.
type resourceFlag struct {
	to    *[]config.GroupResource
	kind  string
	parse func(text string) (config.GroupResource, error)
}

func (f resourceFlag) String() string { return "" }

func (f resourceFlag) Type() string { return f.kind }

func (f resourceFlag) Set(text string) error {
	r, err := f.parse(text)
	if err == nil {
		*f.to = append(*f.to, r)
	}
	return err
}

func (f *groupFlags) register(o *options, cmd *cobra.Command) {
	flags := cmd.Flags()
	resource := func(name, usage string, parse func(text string) (config.GroupResource, error)) {
		flags.Var(resourceFlag{&f.resources, "string", parse}, name, usage)
	}
	resource("drbd", "DRBD `resource`; it is primary on the group's node", func(text string) (config.GroupResource, error) {
		return config.GroupResource{DRBD: text}, nil
	})
	resource("reservation", "SCSI `disk` to reserve against writes from other machines; list it first", func(text string) (config.GroupResource, error) {
		return config.GroupResource{Reservation: text}, nil
	})
	resource("lvm", "LVM `volume group`, used by one machine at a time (LVM system ID)", func(text string) (config.GroupResource, error) {
		return config.GroupResource{LVM: text}, nil
	})
	resource("mount", "file system to mount, as `'DEVICE DIR [TYPE [OPTIONS]]'`, like in /etc/fstab", parseMount)
	resource("volumes", "new `directory` on the group's file system for volumes created with --group", func(text string) (config.GroupResource, error) {
		return config.GroupResource{Volumes: text}, nil
	})
	resource("systemd", "systemd `unit`, such as nginx.service", func(text string) (config.GroupResource, error) {
		return config.GroupResource{Systemd: text}, nil
	})
	resource("address", "address that moves with the group, as `'IP/LENGTH [INTERFACE]'`", func(text string) (config.GroupResource, error) {
		prefix, device, _ := strings.Cut(text, " ")
		p, err := netip.ParsePrefix(prefix)
		if err != nil {
			return config.GroupResource{}, usagef("%s: specify the address with its prefix length, such as 10.0.0.60/24 or '172.16.0.1/32 eth0'", text)
		}
		return config.GroupResource{Address: config.Prefix(p), Device: strings.TrimSpace(device)}, nil
	})
	agent := func(text string) (config.GroupResource, error) {
		fields := strings.Fields(text)
		if len(fields) == 0 {
			return config.GroupResource{}, usagef("specify an agent, such as heartbeat:apache")
		}
		return config.GroupResource{OCF: fields[0], With: fields[1:]}, nil
	}
	resource("ocf", "OCF resource agent and its parameters, as `'PROVIDER:AGENT [NAME=VALUE...]'`", agent)
	resource("promotable", "OCF agent that runs on all of the group's nodes and is promoted on the active one, as `'PROVIDER:AGENT [NAME=VALUE...]'`", func(text string) (config.GroupResource, error) {
		r, err := agent(text)
		r.Promotable = true
		return r, err
	})
	resource("exec", "`program` that takes start, stop or status as its argument; status must exit with 0 while it runs", func(text string) (config.GroupResource, error) {
		return config.GroupResource{Exec: config.ExecResource{Start: text + " start", Stop: text + " stop", Check: text + " status"}}, nil
	})
	flags.StringArrayVar(&f.monitors, "monitor", nil, "additional health check, as `'[always] [every=TIME] [timeout=TIME] KIND WHAT'`: write FILE, process NAME or PIDFILE, port [HOST:]PORT, nfs HOST[:PORT][:/EXPORT], or command COMMAND. With always, it runs on all nodes, and the group starts only where it succeeds. Can be repeated; replaces all monitors; '' for none")
	flags.StringSliceVar(&f.nodes, "nodes", nil, "`nodes` that may run the group (default: all data nodes)")
	flags.StringSliceVar(&f.prefer, "prefer", nil, "`nodes` that should run the group, best first")
	flags.StringVar(&f.failback, "failback", config.FailbackManual, "failback `policy`: with auto, the group returns to a preferred node automatically; with manual, it does not")
	durationVar(flags, &f.failbackAfter, "failback-after", 5*time.Minute, time.Second, 30*24*time.Hour, "how long the preferred node must be ready before the group returns")
	flags.StringVar(&f.storage, "storage", config.StorageExclusive, "`kind` of storage: exclusive if use by two machines at a time would damage it; shared if it supports several machines, such as a NAS")
	flags.BoolVar(&f.mayRunTwice, "may-run-twice", false, "start the group elsewhere when its node stops responding, even if it may still be running there; two machines can then damage the data")
	durationVar(flags, &f.holdTime, "hold-time", config.DefaultHoldTime, config.MinHoldTime, config.MaxHoldTime, "longest stall or silence of the group's node that restarts nothing; a failover takes that much longer")
	flags.BoolVar(&f.unmanaged, "unmanaged", false, "leave the resources as they are, for maintenance: no monitoring, restart or failover until --unmanaged=false")
	o.completeFlag(cmd, "nodes", dataNodeNames)
	o.completeFlag(cmd, "prefer", dataNodeNames)
}

func parseMount(text string) (config.GroupResource, error) {
	fields := strings.Fields(text)
	if len(fields) < 2 || len(fields) > 4 {
		return config.GroupResource{}, usagef("%s: expected DEVICE DIR and optionally TYPE and OPTIONS, such as '/dev/sdb1 /srv/web ext4 noatime'", text)
	}
	fields = append(fields, "", "")
	return config.GroupResource{Mount: config.MountResource{Device: fields[0], At: fields[1], Type: fields[2], Options: fields[3]}}, nil
}

// apply updates spec from the given flags and validates it.
func (f *groupFlags) apply(cmd *cobra.Command, spec *config.GroupSpec) error {
	cmd.Flags().Visit(func(flag *pflag.Flag) {
		switch flag.Name {
		case "nodes":
			spec.Nodes = words(f.nodes)
		case "prefer":
			spec.Prefer = words(f.prefer)
		case "failback":
			spec.Failback.Policy = f.failback
		case "failback-after":
			spec.Failback.After = config.Duration(f.failbackAfter)
		case "storage":
			spec.Storage = f.storage
		case "hold-time":
			spec.HoldTime = config.Duration(f.holdTime)
		case "unmanaged":
			spec.Unmanaged = f.unmanaged
		case "may-run-twice":
			spec.MayRunTwice = f.mayRunTwice
		}
	})
	if cmd.Flags().Changed("monitor") {
		spec.Monitors = nil
	}
	for _, text := range f.monitors {
		if text == "" {
			continue
		}
		m, err := config.ParseMonitor(text)
		if err != nil {
			return usagef("--monitor %q: %v", text, err)
		}
		spec.Monitors = append(spec.Monitors, m)
	}
	if len(f.resources) > 0 {
		spec.Resources = slices.Clone(f.resources)
	}
	if len(spec.Resources) == 0 {
		return nil
	}
	all := config.Spec{Groups: []config.GroupSpec{*spec}}
	return withCode(ExitUsage, all.Validate())
}
