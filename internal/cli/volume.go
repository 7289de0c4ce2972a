package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

func newVolume(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "volume",
		Aliases: []string{"volumes", "vol"},
		Short:   "Create, adopt, change, check and delete volumes",
		Long: `A volume is a file system with its own address, which clients mount. Several nodes hold a copy of it.
One of them serves it and has the address.

Exit code: 2 without a subcommand.`,
		Example: `  holdfast volume create main --address 10.0.0.50/24 --export /data --mode 0777 --client '10.0.0.0/24:rw'
  holdfast volume list
  holdfast volume show main`,
	}
	cmd.AddCommand(newVolumeCreate(o), newVolumeList(o), newVolumeShow(o), newVolumeSet(o), newVolumeReplicate(o), newVolumeDelete(o))
	cmd.AddCommand(newCheck(o), newKeys(o), newLocks(o))
	return cmd
}

func newVolumeCreate(o *options) *cobra.Command {
	var flags volumeFlags
	var dir settingFlags[config.Export]
	var noWait, force bool
	cmd := &cobra.Command{
		Use:   "create NAME (--address IP/LENGTH | --listen IP:PORT)",
		Short: "Create a volume",
		Long: `Create an empty volume, and wait until another node gets a response from its address or, with only
one node, until that node serves it.

Unless you specify --nodes, the cluster chooses nodes with few volumes, in as many zones as possible.
With --group, the volume is on a failover group's storage instead, and moves with the group.

The command is refused if no node could serve the volume because the port is in use, no node is in
the address's network, or another machine has the address.

Exit code: 0 if the volume is served, 2 if the command line is wrong, 1 otherwise.`,
		Example: `  holdfast volume create main --address 10.0.0.50/24 --export /data --mode 0777 --client '10.0.0.0/24:rw'
  holdfast volume create shared --address 10.0.0.53/24 --address 10.1.0.53/24 --address fd00::53/64
  holdfast volume create scratch --address 10.0.0.51/24 --device eth1 --copies 1 --size 2TiB
  holdfast volume create files --address 10.0.0.54/24 --group disk
  holdfast volume create db --address 10.0.0.52/24 --nodes a,b --prefer a --failback auto`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			spec := config.NewVolume(args[0])
			if err := flags.apply(cmd, &spec); err != nil {
				return err
			}
			if given := cmd.Flags().Changed; (given("mode") || given("uid") || given("gid")) && len(spec.Exports) == 0 {
				return usagef("--uid, --gid and --mode apply to the directory of an export: specify the export with --export")
			}
			for i := range spec.Exports {
				dir.apply(&spec.Exports[i])
			}
			if _, err := o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
				return c.CreateVolume(ctx, api.VolumeRequest{Spec: spec, Force: force})
			}); err != nil {
				return err
			}
			if noWait {
				return o.print(spec, func() error { o.sayf("volume %s was created", spec.Name); return nil })
			}
			if err := o.awaitServed(cmd, spec.Name, "the volume was created"); err != nil {
				return err
			}
			o.warnOfLimits(cmd)
			return o.print(spec, func() error { printCreated(o, &spec, "/data"); return nil })
		},
	}
	flags.register(o, cmd)
	cmd.Flags().StringVar(&flags.export, "export", "", "`path` of a directory to export")
	clientFlag(cmd, &flags.clients, "clients that may use the export, as `CLIENT:OPTIONS` (see `holdfast export add`); can be repeated")
	dir.register(o, cmd, "uid", "gid", "mode")
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return without waiting until the volume is served")
	forceFlag(cmd, &force)
	return cmd
}

// printCreated prints the result of creating a volume. dir is the suggested first export.
func printCreated(o *options, spec *config.VolumeSpec, dir string) {
	fmt.Fprintf(o.out, "volume %s was created and is served at %s\n", spec.Name, api.List(mounts(spec)))
	if spec.Durability == config.DurabilityMemory {
		fmt.Fprintf(o.out, "it has durability memory: %s\n", config.MemoryRisk)
	}
	if len(spec.Exports) == 0 {
		fmt.Fprintf(o.out, "no client can mount it yet; add an export: `holdfast export add %s %s --client 'NETWORK:rw'`\n", spec.Name, dir)
		return
	}
	fmt.Fprintf(o.out, "on a client, as root: %s\n", spec.MountCommand(spec.Exports[0].Path))
}

func newVolumeList(o *options) *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List the volumes",
		Long: `List the volumes and their settings.

Exit code: 0 if the node responded, 1 otherwise.`,
		Example: "  holdfast volume list\n  holdfast volume list -o json | jq -r '.[].spec.name'",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			all, err := query(cmd, o, (*client.Client).Volumes)
			if err != nil {
				return err
			}
			columns := []string{"VOLUME", "ADDRESS", "STATE", "LED BY", "COPIES", "STORED ON", "SIZE", "EXPORTS"}
			return printList(o, all, "there are no volumes yet: create one with `holdfast volume create`", columns, func(v api.Volume) []any {
				state := cell{"unknown", warn}
				leader := ""
				members := ""
				if v.Status != nil {
					state, leader, members = safetyCell(*v.Status), leaderText(*v.Status), strings.Join(v.Status.Members, " ")
				}
				if v.Spec.Group != "" {
					members = "group " + v.Spec.Group
				}
				return []any{v.Spec.Name, strings.Join(mounts(&v.Spec), " "), state, leader, v.Spec.Copies, members, sizeText(v.Spec.Size), strings.Join(v.Spec.ExportPaths(), " ")}
			})
		},
	}
}

func sizeText(s config.Size) string {
	if s == 0 {
		return "no limit"
	}
	return s.String()
}

// mounts returns the addresses that clients mount.
func mounts(spec *config.VolumeSpec) []string {
	var all []string
	for _, at := range spec.MountAddrs() {
		all = append(all, at.String())
	}
	return all
}

func newVolumeShow(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "show NAME",
		Short: "Show everything about one volume",
		Long: `Show a volume's settings, copies and their sync state, log, exports and clients.

Exit code: 0 if the volume was shown, 1 otherwise.`,
		Example:           "  holdfast volume show main\n  holdfast volume show main -o json | jq .status.clients",
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			all, err := query(cmd, o, (*client.Client).Volumes)
			if err != nil {
				return err
			}
			names := []string{}
			for i := range all {
				names = append(names, all[i].Spec.Name)
			}
			name, err := pick(names, args)
			if err != nil {
				return err
			}
			for i := range all {
				if v := &all[i]; v.Spec.Name == name {
					return o.print(v, func() error { return printVolume(o, v) })
				}
			}
			return api.NotFound("volume", name, names)
		},
	}
}

// pick returns the volume named in args, or the only volume if none is named.
func pick(names, args []string) (string, error) {
	if len(args) > 0 {
		return args[0], nil
	}
	switch len(names) {
	case 0:
		return "", usagef("there are no volumes yet: create one with `holdfast volume create`")
	case 1:
		return names[0], nil
	}
	return "", usagef("specify one of %s", api.List(names))
}

func printVolume(o *options, v *api.Volume) error {
	p := o.painter()
	t := &table{rows: [][]cell{{{}, {}}}}
	line := func(key string, value any) { t.row(cell{key, header}, value) }
	spec := &v.Spec
	t.rows = nil
	line("volume", fmt.Sprintf("%s, number %d", spec.Name, v.ID))
	if s := v.Status; s != nil {
		line("state", safetyCell(*s))
		line("led by", fmt.Sprintf("%s, term %d", leaderText(*s), s.Term))
		if s.Check != "" {
			line("check", s.Check)
		}
		if s.Placement != "" {
			line("because", s.Placement)
		}
	}
	addressLines(v, line)
	copies := fmt.Sprint(spec.Copies)
	if len(spec.Nodes) > 0 {
		copies += ", on " + strings.Join(spec.Nodes, ", ")
	}
	if spec.Group != "" {
		line("copies", "1, on the storage of group "+spec.Group)
	} else {
		line("copies", copies)
		line("failback", failbackText(spec))
	}
	if v.Status != nil {
		line("durability", durabilityText(v.Status))
	} else {
		line("durability", spec.Durability)
	}
	described := strings.Fields("name group adopt copies nodes address listen size reserve durability prefer failback")
	for _, s := range config.Settings[config.VolumeSpec]() {
		if section, _, _ := strings.Cut(s.Key, "."); !slices.Contains(described, section) && s.Get(spec) != "" {
			line(s.Key, s.Get(spec))
		}
	}
	line("size", fmt.Sprintf("%s, every node keeps %v free", sizeText(spec.Size), spec.Reserve))
	if s := v.Status; s != nil {
		line("used", humanize.IBytes(s.UsedBytes))
		if d := s.Datasets; d != nil && d.Snapshots > 0 {
			line("snapshots", fmt.Sprintf("%d, which hold %s of that", d.Snapshots, humanize.IBytes(d.SnapshotBytes)))
		}
		for i := range s.Scrubs {
			line("scrub on "+s.Scrubs[i].Node, scrubText(&s.Scrubs[i]))
		}
		if len(s.LostFiles) > 0 {
			line("lost", "parts of "+lostNames(s.LostFiles))
		}
		full := ""
		if s.Space.ReserveBytes > uint64(spec.Reserve) {
			full = ", whose volumes need a reserve of " + humanize.IBytes(s.Space.ReserveBytes)
		}
		if s.Space.Full {
			full += "; FULL: growth is refused until there is more space on " + api.List(s.Space.LowNodes)
			if len(s.Space.FewInodes) > 0 {
				full += ", with too few free inodes on " + api.List(s.Space.FewInodes)
			}
		}
		line("disk", fmt.Sprintf("%s free of %s on %s%s", humanize.IBytes(s.Space.FreeBytes), humanize.IBytes(s.Space.TotalBytes), cmp.Or(s.Space.Node, leaderText(*s)), full))
		line("log", fmt.Sprintf("entries %d to %d, committed %d, applied %d; %s, %s; last sync %d us",
			s.Raft.First, s.Raft.Last, s.Raft.Commit, s.Raft.Applied, count(int(s.Raft.Log.Segments), "segment", "segments"), humanize.IBytes(s.Raft.Log.Bytes), s.Raft.Log.LastSyncUS))
	}
	if err := t.print(o.out, p); err != nil {
		return err
	}
	return printParts(o, v)
}

// durabilityText describes the durability that is in effect.
func durabilityText(v *api.VolumeStatus) string {
	text := config.DurabilityDisk
	if v.Durability != "" {
		text = v.Durability + ": " + config.MemoryRisk
		if v.Serving && !v.Buffering {
			text += "; for now, with too few healthy copies or changing members, writes wait for the disks"
		}
	}
	if v.Losses > 0 {
		text += fmt.Sprintf("; power failures that may have cost writes so far: %d", v.Losses)
	}
	return text
}

// scrubText describes the scrub of one replica.
func scrubText(s *api.ScrubStatus) string {
	text := "no complete pass yet"
	if !s.Finished.IsZero() {
		text = "last complete pass " + s.Finished.Local().Format(time.DateTime)
	}
	if s.Running {
		text += "; running, " + humanize.IBytes(s.ReadBytes) + " read"
	}
	if s.RepairedBytes == 0 {
		return text + "; nothing repaired"
	}
	return fmt.Sprintf("%s; %s repaired, last at %s", text, humanize.IBytes(s.RepairedBytes), s.RepairedAt.Local().Format(time.DateTime))
}

// addressLines prints a volume's mount addresses and their problems.
func addressLines(v *api.Volume, line func(key string, value any)) {
	var lost []api.AddressStatus
	if v.Status != nil {
		lost = v.Status.Lost()
	}
	moving := v.Spec.FloatingMounts()
	for i, at := range v.Spec.MountAddrs() {
		key, text := "address", at.String()
		if i > 0 {
			key = ""
		}
		if i < len(moving) {
			text += fmt.Sprintf(" (network %s", moving[i].Prefix.Masked())
			if moving[i].Device != "" {
				text += ", device " + moving[i].Device
			}
			text += ")"
		}
		line(key, text)
		for _, a := range lost {
			if a.Address == at.String() {
				line("", cell{a.Problem, bad})
			}
		}
	}
	if a := &v.Spec.Address; a.Agent != "" {
		line("agent", strings.Join(append([]string{a.Agent}, a.With...), " "))
	}
}

func failbackText(spec *config.VolumeSpec) string {
	if len(spec.Prefer) == 0 {
		return "stays on its current node"
	}
	text := "prefers " + strings.Join(spec.Prefer, ", then ")
	if spec.Failback.Policy == config.FailbackAuto {
		return text + fmt.Sprintf("; returns once that node has been ready for %v", spec.Failback.After)
	}
	return text + "; returns only when moved manually"
}

// printParts prints a volume's tables. Each table is aligned separately, so that a long client name
// does not shift the other tables' columns.
func printParts(o *options, v *api.Volume) error {
	var tables []*table
	exports := newTable("EXPORT", "CLIENTS")
	for _, e := range v.Spec.Exports {
		exports.row(e.Path, clientList(e.Clients))
	}
	tables = append(tables, exports)
	if s := v.Status; s != nil {
		copies := newTable("COPY", "STATE", "LOG INDEX", "BEHIND", "ENCRYPTED")
		for _, r := range s.Replicas {
			state := cell{replicaState(s, r), good}
			if !r.Active {
				state.style = bad
			} else if !r.InSync && !r.Witness {
				state.style = warn
			}
			copies.row(r.Node, state, r.Match, r.Lag, cmp.Or(r.Encrypted, "-"))
		}
		clients := newTable("CLIENT", "ADDRESS", "SESSIONS", "OPENS", "LOCKS", "DELEGATIONS")
		for _, c := range s.Clients {
			clients.row(printable(c.Owner), c.Address, c.Sessions, c.Opens, c.Locks, c.Delegations)
		}
		tables = append(tables, copies, clients)
	}
	for _, t := range tables {
		if len(t.rows) == 1 {
			continue
		}
		fmt.Fprintln(o.out)
		if err := t.print(o.out, o.painter()); err != nil {
			return err
		}
	}
	return nil
}
