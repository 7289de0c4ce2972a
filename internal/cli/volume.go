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
		Use:   "volume",
		Short: "Create, adopt, change, check and delete volumes",
		Long: `A volume is a file system with its own address, which clients mount. Several nodes hold a copy of it.
One of them serves it and has the address.

Exit code: 2 without a subcommand.`,
		Example: `  holdfast volume add main --address 10.0.0.50/24 --export /data --mode 0777 --client '10.0.0.0/24:rw'
  holdfast volume list
  holdfast volume show main`,
	}
	cmd.AddCommand(newVolumeAdd(o), newVolumeList(o), newVolumeShow(o), newVolumeSet(o), newVolumeReplicate(o),
		newVolumeRemove(o))
	cmd.AddCommand(newCheck(o), newKeys(o), newLocks(o))
	return cmd
}

func newVolumeAdd(o *options) *cobra.Command {
	var flags volumeFlags
	var dir settingFlags[config.Export]
	var noWait, force bool

	cmd := &cobra.Command{
		Use:   "add NAME (--address IP/LENGTH | --listen IP:PORT)",
		Short: "Create a volume",
		Long: `Create an empty volume, and wait until another node gets a response from its address or, with only
one node, until that node serves it.

Unless you specify --nodes, the cluster chooses nodes with few volumes, in as many zones as possible.
With --group, the volume is on a failover group's storage instead, and moves with the group.

The command is refused if no node could serve the volume because the port is in use, no node is in
the address's network, or another machine has the address.

Exit code: 0 if the volume is served, 2 if the command line is wrong, 1 otherwise.`,
		Example: `  holdfast volume add main --address 10.0.0.50/24 --export /data --mode 0777 --client '10.0.0.0/24:rw'
  holdfast volume add shared --address 10.0.0.53/24 --address 10.1.0.53/24 --address fd00::53/64
  holdfast volume add scratch --address 10.0.0.51/24 --device eth1 --copies 1 --size 2TiB
  holdfast volume add files --address 10.0.0.54/24 --group disk
  holdfast volume add db --address 10.0.0.52/24 --nodes a,b --prefer a --failback auto`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			spec := config.NewVolume(args[0])
			if err := flags.apply(cmd, &spec); err != nil {
				return err
			}
			given := cmd.Flags().Changed
			setsAttributes := given("mode") || given("uid") || given("gid")
			if setsAttributes && len(spec.Exports) == 0 {
				return usagef(
					"--uid, --gid and --mode apply to the directory of an export: specify the export with --export")
			}
			for i := range spec.Exports {
				dir.apply(&spec.Exports[i])
			}

			_, err := o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
				return c.CreateVolume(ctx, api.VolumeRequest{Spec: spec, Force: force})
			})
			if err != nil {
				return err
			}
			if noWait {
				return o.print(spec, func() error {
					o.sayf("volume %s was created", spec.Name)
					return nil
				})
			}

			if err := o.awaitServed(cmd, spec.Name, "the volume was created"); err != nil {
				return err
			}
			o.warnOfLimits(cmd)
			return o.print(spec, func() error {
				printCreated(o, &spec, "/data" /* suggestedExport */)
				return nil
			})
		},
	}

	flags.register(o, cmd)
	cmd.Flags().StringVar(&flags.export, "export", "", "`path` of a directory to export")
	clientFlag(cmd, &flags.clients,
		"clients that may use the export, as `CLIENT:OPTIONS` (see `holdfast export add`); can be repeated")
	dir.register(o, cmd, "uid", "gid", "mode")
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return without waiting until the volume is served")
	forceFlag(cmd, &force)
	return cmd
}

// printCreated prints the result of creating a volume. If the volume has no export, it suggests
// adding one at the path suggestedExport.
func printCreated(o *options, spec *config.VolumeSpec, suggestedExport string) {
	fmt.Fprintf(o.out, "volume %s was created and is served at %s\n", spec.Name, api.List(mounts(spec)))
	if spec.Durability == config.DurabilityMemory {
		fmt.Fprintf(o.out, "it has durability memory: %s\n", config.MemoryRisk)
	}
	if len(spec.Exports) == 0 {
		fmt.Fprintf(o.out,
			"no client can mount it yet; add an export: `holdfast export add %s %s --client 'NETWORK:rw'`\n",
			spec.Name, suggestedExport)
		return
	}
	fmt.Fprintf(o.out, "on a client, as root: %s\n", spec.MountCommand(spec.Exports[0].Path, config.ServerNames{}))
}

func newVolumeList(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List the volumes",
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
			const none = "there are no volumes yet: create one with `holdfast volume add`"
			return printList(o, all, none, columns, volumeRow)
		},
	}
}

func volumeRow(volume api.Volume) []any {
	state := cell{"unknown", warn}
	var leader, members string
	if status := volume.Status; status != nil {
		state = safetyCell(*status)
		leader = leaderText(*status)
		members = strings.Join(status.Members, " ")
	}

	spec := &volume.Spec
	if spec.Group != "" {
		members = "group " + spec.Group
	}
	addresses := strings.Join(mounts(spec), " ")
	exports := strings.Join(spec.ExportPaths(), " ")
	return []any{spec.Name, addresses, state, leader, spec.Copies, members, sizeText(spec.Size), exports}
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

// pick returns args[0], without checking that it is among names. Without arguments, it returns the
// only one of names, or a usage error if there is not exactly one.
func pick(names, args []string) (string, error) {
	if len(args) > 0 {
		return args[0], nil
	}
	switch len(names) {
	case 0:
		return "", usagef("there are no volumes yet: create one with `holdfast volume add`")
	case 1:
		return names[0], nil
	}
	return "", usagef("specify one of %s", api.List(names))
}

func printVolume(o *options, volume *api.Volume) error {
	t := &table{}
	line := func(key string, value any) { t.row(cell{key, header}, value) }
	spec := &volume.Spec

	line("volume", fmt.Sprintf("%s, number %d", spec.Name, volume.ID))
	if status := volume.Status; status != nil {
		line("state", safetyCell(*status))
		line("led by", fmt.Sprintf("%s, term %d", leaderText(*status), status.Term))
		if status.Check != "" {
			line("check", status.Check+remainingText(status.CheckRemaining))
		}
		if status.Placement != "" {
			line("because", status.Placement)
		}
	}
	addressLines(volume, line)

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
	if volume.Status != nil {
		line("durability", durabilityText(volume.Status))
	} else {
		line("durability", spec.Durability)
	}

	// Settings that have no line of their own appear under their keys in the cluster file.
	described := strings.Fields("name group adopt copies nodes address listen size reserve durability prefer failback")
	for _, setting := range config.Settings[config.VolumeSpec]() {
		section, _, _ := strings.Cut(setting.Key, ".")
		if !slices.Contains(described, section) && setting.Get(spec) != "" {
			line(setting.Key, setting.Get(spec))
		}
	}

	line("size", fmt.Sprintf("%s, every node keeps %v free", sizeText(spec.Size), spec.Reserve))
	if volume.Status != nil {
		storageLines(spec, volume.Status, line)
	}

	if err := t.print(o.out, o.painter()); err != nil {
		return err
	}
	return printParts(o, volume)
}

// storageLines passes line the rows of `volume show` for a volume's usage, scrubs, disk space and
// Raft log.
func storageLines(spec *config.VolumeSpec, status *api.VolumeStatus, line func(key string, value any)) {
	line("used", humanize.IBytes(status.UsedBytes))
	line("available", availableText(status))
	if d := status.Datasets; d != nil && d.Snapshots > 0 {
		line("snapshots", fmt.Sprintf("%d, which hold %s of that", d.Snapshots, humanize.IBytes(d.SnapshotBytes)))
	}
	if forecast := status.Forecast; forecast != nil && forecast.BytesPerDay > 0 {
		line("growth", humanize.IBytes(uint64(forecast.BytesPerDay))+" a day")
	}
	for i := range status.Scrubs {
		line("scrub on "+status.Scrubs[i].Node, scrubText(&status.Scrubs[i]))
	}
	if len(status.LostFiles) > 0 {
		line("lost", "parts of "+lostNames(status.LostFiles))
	}

	notes := ""
	if status.Space.ReserveBytes > uint64(spec.Reserve) {
		notes = ", whose volumes need a reserve of " + humanize.IBytes(status.Space.ReserveBytes)
	}
	fast := status.Space.Fast
	onlyFastIsFull := fast != nil && len(fast.LowNodes) > 0 && status.Space.FreeBytes >= status.Space.ReserveBytes
	if status.Space.Full && !onlyFastIsFull {
		notes += fullNote(status.Space.LowNodes, status.Space.FewInodes)
	}
	free := humanize.IBytes(status.Space.FreeBytes)
	total := humanize.IBytes(status.Space.TotalBytes)
	node := cmp.Or(api.List(status.Space.Fullest), status.Space.Node, leaderText(*status))
	line("disk", fmt.Sprintf("%s free of %s on %s%s", free, total, node, notes))
	if fast != nil {
		line("fast part", fastSpaceText(fast))
	}

	raft := status.Raft
	segments := count(int(raft.Log.Segments), "segment", "segments")
	line("log", fmt.Sprintf("entries %d to %d, committed %d, applied %d; %s, %s; last sync %d us",
		raft.First, raft.Last, raft.Commit, raft.Applied, segments, humanize.IBytes(raft.Log.Bytes),
		raft.Log.LastSyncUS))
}

// durabilityText describes the durability that is in effect.
func durabilityText(v *api.VolumeStatus) string {
	text := config.DurabilityDisk
	// The status has a durability only if that is memory.
	inMemory := v.Durability != ""
	if inMemory {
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
func scrubText(scrub *api.ScrubStatus) string {
	text := "no complete pass yet"
	if !scrub.Finished.IsZero() {
		text = "last complete pass " + scrub.Finished.Local().Format(time.DateTime)
	}
	if scrub.Running {
		text += "; running, " + humanize.IBytes(scrub.ReadBytes) + " read" + remainingText(scrub.Remaining)
	}
	if scrub.RepairedBytes == 0 {
		return text + "; nothing repaired"
	}
	return fmt.Sprintf("%s; %s repaired, last at %s",
		text, humanize.IBytes(scrub.RepairedBytes), scrub.RepairedAt.Local().Format(time.DateTime))
}

// addressLines passes line the rows of `volume show` for a volume's mount addresses and their
// problems. A row with an empty key continues the one above.
func addressLines(volume *api.Volume, line func(key string, value any)) {
	var lost []api.AddressStatus
	if volume.Status != nil {
		lost = volume.Status.Lost()
	}

	// If the addresses move with the leader, moving has all of them in the order of MountAddrs.
	// Otherwise it is empty.
	moving := volume.Spec.FloatingMounts()
	for i, address := range volume.Spec.MountAddrs() {
		key := "address"
		if i > 0 {
			key = ""
		}
		text := address.String()
		if i < len(moving) {
			text += fmt.Sprintf(" (network %s", moving[i].Prefix.Masked())
			if moving[i].Device != "" {
				text += ", device " + moving[i].Device
			}
			text += ")"
		}
		line(key, text)

		for _, a := range lost {
			if a.Address == address.String() {
				line("", cell{a.Problem, bad})
			}
		}
	}

	if a := &volume.Spec.Address; a.Agent != "" {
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

// exportTable lists exports. It has a column for their rarer settings only if any has one.
func exportTable(exports []config.Export) *table {
	if !slices.ContainsFunc(exports, func(e config.Export) bool { return otherSettings(&e) != "" }) {
		plain := newTable("EXPORT", "CLIENTS")
		for _, e := range exports {
			plain.row(e.Path, clientList(e.Clients))
		}
		return plain
	}

	wide := newTable("EXPORT", "CLIENTS", "OTHER")
	for _, e := range exports {
		wide.row(e.Path, clientList(e.Clients), otherSettings(&e))
	}
	return wide
}

// printParts prints the tables of a volume's exports, replicas and clients. Each table is aligned
// separately, so that a long client name does not shift the other tables' columns.
func printParts(o *options, volume *api.Volume) error {
	var tables []*table
	tables = append(tables, exportTable(volume.Spec.Exports))

	if status := volume.Status; status != nil {
		copies := newTable("COPY", "STATE", "LOG INDEX", "BEHIND", "ENCRYPTED")
		for _, replica := range status.Replicas {
			state := cell{replicaState(status, replica), good}
			if !replica.Active {
				state.style = bad
			} else if !replica.Dependable() {
				state.style = warn
			}
			copies.row(replica.Node, state, replica.Match, replica.Lag, cmp.Or(replica.Encrypted, "-"))
		}

		clients := newTable("CLIENT", "ADDRESS", "SESSIONS", "OPENS", "LOCKS", "DELEGATIONS")
		for _, c := range status.Clients {
			clients.row(printable(c.Owner), c.Address, c.Sessions, c.Opens, c.Locks, c.Delegations)
		}
		tables = append(tables, copies, clients)
	}

	for _, t := range tables {
		if len(t.rows) == 1 { // only the header
			continue
		}
		fmt.Fprintln(o.out)
		if err := t.print(o.out, o.painter()); err != nil {
			return err
		}
	}
	return nil
}

// fastSpaceText describes the fullest fast part of a volume.
func fastSpaceText(fast *api.FastSpaceStatus) string {
	text := fmt.Sprintf("%s free of %s on %s, with a reserve of %s; the metadata takes %s",
		humanize.IBytes(fast.FreeBytes), humanize.IBytes(fast.TotalBytes), fast.Node,
		humanize.IBytes(fast.ReserveBytes), humanize.IBytes(fast.MetadataBytes))
	if len(fast.LowNodes) > 0 {
		text += fullNote(fast.LowNodes, fast.FewInodes)
	}
	return text
}

// fullNote ends the description of a disk that keeps a volume from growing.
func fullNote(lowNodes, fewInodes []string) string {
	note := "; FULL: growth is refused until there is more space on " + api.List(lowNodes)
	if len(fewInodes) > 0 {
		note += ", with too few free inodes on " + api.List(fewInodes)
	}
	return note
}
