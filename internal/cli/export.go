package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/base/shell"
	"holdfast/internal/cluster/config"
	"holdfast/internal/wire/exportfs"
)

func newExport(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "export",
		Short: "Manage exports: the directories that clients can mount",
		Long: `An export is a directory of a volume that clients can mount. Its client list specifies which clients
may mount it, and with which options.

If several entries match a client, the most specific one wins: an address or host name, then a
network, then a name pattern, then a netgroup, then *. Among equals, the first wins. As in
exports(5), clients must use a port below 1024 unless the entry has the option "insecure".

Exit code: 2 without a subcommand.`,
		Example: `  holdfast export add main /home --client '10.0.0.0/24:rw' --client '10.0.0.7:rw,no_root_squash'
  holdfast export list`,
	}
	cmd.AddCommand(newExportAdd(o), newExportSet(o), newExportList(o), newExportMap(o), newExportRemove(o),
		newFile(o))
	return cmd
}

var clientHelp = `CLIENT is an address, a network (10.0.0.0/24), a host name, a name pattern (*.example.com),
a netgroup (@name), or * for all clients.

The options are as in exports(5): ` + strings.Join(exportfs.OptionNames, ", ") + `.

By default, access is read-only (ro), root is mapped to nobody (root_squash), requests must come
from a port below 1024 (secure), and the node looks up the Unix groups of users in more than 16
(manage_gids). no_snapdir takes .snapshot away from the clients of that entry.`

// cleanPath removes the trailing slash from an export path.
func cleanPath(path string) string {
	if path == "/" {
		return path
	}
	return strings.TrimSuffix(path, "/")
}

// changeExport lets change modify the export at path in the named volume, and sends the result to
// the cluster. After a concurrent change to the configuration, it calls change again.
func (o *options) changeExport(
	cmd *cobra.Command, name, path string, change func(e *config.Export) error,
) (api.Change, error) {
	update := func(ctx context.Context, c *client.Client, spec *config.VolumeSpec, base uint64) (api.Change, error) {
		export := spec.Export(path)
		if export == nil {
			return api.Change{}, fmt.Errorf("%w. To export it, use `holdfast export add %s %s --client CLIENT:OPTIONS`",
				api.NotFound("export", path, spec.ExportPaths()), name, path)
		}

		unchanged := api.ExportRequest{Export: export.Clone(), Base: base}
		if refusal := change(export); refusal != nil {
			// The refusal may be that a client is not listed, although a change that has timed out
			// is about to add it. The node waits for such changes before it accepts no change.
			if _, err := c.UpdateExport(ctx, name, unchanged); ignoreObjection(err) != nil {
				return api.Change{}, err
			}
			return api.Change{}, refusal
		}
		return c.UpdateExport(ctx, name, api.ExportRequest{Export: *export, Base: base})
	}
	return o.updateVolume(cmd, name, update)
}

func newExportAdd(o *options) *cobra.Command {
	var entries []string
	var settings settingFlags[config.Export]

	cmd := &cobra.Command{
		Use:   "add VOLUME PATH --client CLIENT:OPTIONS...",
		Short: "Export a directory",
		Long: `Export a directory of a volume so that clients can mount it. The directory is created if necessary.
Taking an existing directory from another export's clients needs confirmation on a terminal, or --yes.

Inside another export, only the new client list applies, so also list that export's clients if they
are to keep their access. An existing directory stays in that export's snapshots, backups and quota,
unless you give --quota or --snapshots. It gets that export's audit setting unless you give --audit.
If that export has sec=, xprtsec=, all_squash or no_snapdir, each entry must repeat the option or
name its opposite. A warning names the other protections that end there.

` + clientHelp + `

Exit code: 0 if clients can mount the directory, 2 if the command line is wrong or not confirmed, 1
otherwise.`,
		Example: `  holdfast export add main /home --client '10.0.0.0/24:rw'
  holdfast export add main /build --client '*.ci.example.com:rw,all_squash,anonuid=900,anongid=900' --uid 900 --gid 900
  holdfast export add main /team --client '10.0.0.0/24:rw' --quota 500GiB --snapshots hourly=24,daily=7
  holdfast export add main /home --client '10.0.0.0/24' --refer homes:/home
  holdfast export add main /iso --client '*'`,
		Args:              cobra.ExactArgs(2),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			args[1] = cleanPath(args[1])
			clients, err := parseClients(cmd, "client", entries)
			if err != nil {
				return err
			}
			if len(clients) == 0 {
				return usagef("specify which clients may mount it, for example with --client 'NETWORK:rw'")
			}

			export := config.NewExport(args[1])
			export.Clients = clients
			settings.apply(&export)
			if err := o.confirmExport(cmd, args[0], export.Path, &settings); err != nil {
				return err
			}
			given := cmd.Flags().Changed
			setsAttributes := given("uid") || given("gid") || given("mode")
			if export.Path == "/" && setsAttributes {
				return usagef("the root of volume %s already exists, so --uid, --gid and --mode do not apply: "+
					"omit them, and use chown or chmod on a client", args[0])
			}

			if export.Refer == "" {
				if err := o.checkOmissions(cmd, args[0], export.Clients, path.Dir(export.Path)); err != nil {
					return err
				}
			}
			if err := o.offerOuterClients(cmd, args[0], &export); err != nil {
				return err
			}

			request := export
			request.Audit, err = o.requestedAudit(cmd, export.Audit, args[0], export.Path)
			if err != nil {
				return err
			}
			change, err := o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
				return c.AddExport(ctx, args[0], request)
			})
			if err != nil {
				return err
			}

			o.warnOfReferral(&export)
			return o.print(change, func() error {
				o.sayf("volume %s exports %s", args[0], args[1])
				if change.PartOf != "" {
					o.sayf("its files stay in the snapshots, backups and quota of %s", change.PartOf)
				}
				o.sayf("on a client, as root: %s", change.Mount)
				return nil
			})
		},
	}

	clientFlag(cmd, &entries, "clients that may use the export, as `CLIENT:OPTIONS`; can be repeated")
	cmd.Flags().BoolP("yes", "y", false,
		"confirm that an outer export's other clients are shut out, or that snapshots are locked")
	settings.register(o, cmd)
	return cmd
}

// offerOuterClients asks a user at a terminal whether the clients of an enclosing export are to be
// admitted to a new export too, and adds them to its list if so. A script must either list them, or
// confirm with --yes that it means to shut them out.
func (o *options) offerOuterClients(cmd *cobra.Command, name string, export *config.Export) error {
	if yes, _ := cmd.Flags().GetBool("yes"); yes {
		return nil
	}
	cfg, err := ask(cmd, o, o.config)
	if err != nil {
		return err
	}
	spec, err := volumeOf(cfg, name)
	if err != nil {
		return err
	}

	others := spec.ShutOut(export)
	if len(others) == 0 {
		return nil
	}
	if !o.canPrompt() {
		return o.refuseShutOut(cmd, spec, export, others)
	}

	question := fmt.Sprintf("Only its own client list applies in %s. May the clients of %s (%s) use it too? "+
		"Type yes or no: ", export.Path, spec.ExportOf(export.Path).Path, clientList(others))
	word, _, err := o.prompt(cmd.Context(), question)
	switch {
	case err != nil:
		return err
	case word == "yes":
		export.Clients = append(export.Clients, others...)
	case word != "no":
		return usagef("%q is neither yes nor no: nothing was changed", word)
	}
	return nil
}

// refuseShutOut returns an error unless a new export's directory is known to be new too, so that
// the clients in others lose nothing.
func (o *options) refuseShutOut(
	cmd *cobra.Command, spec *config.VolumeSpec, export *config.Export, others []config.Client,
) error {
	plan, err := ask(cmd, o, func(ctx context.Context, c *client.Client) (api.Change, error) {
		return c.UpdateExport(ctx, spec.Name, api.ExportRequest{Export: *export, New: true, DryRun: true})
	})
	// Earlier releases refuse this dry run. The real request will report any other error.
	if err == nil && plan.DirectoryIsNew {
		return nil
	}

	var flags []string
	for _, other := range others {
		flags = append(flags, "--client", shell.Quote(other.Flag()))
	}
	doubt := " if it exists, which the cluster could not tell"
	if plan.DirectoryExists {
		doubt = ""
	}
	return usagef("nothing was changed, because the other clients of %s could no longer use %s%s: "+
		"to keep their access, add `%s`; to shut them out, add --yes",
		spec.ExportOf(export.Path).Path, export.Path, doubt, strings.Join(flags, " "))
}

// checkOmissions refuses the client list of a new export in the named volume if it would drop a
// restriction, such as Kerberos, merely by not mentioning it. The restrictions are those of the
// export that contains dir. A warning would come too late, when the files are already exposed.
func (o *options) checkOmissions(cmd *cobra.Command, name string, clients []config.Client, dir string) error {
	cfg, err := ask(cmd, o, o.config)
	if err != nil {
		return err
	}
	spec, err := volumeOf(cfg, name)
	if err != nil {
		return err
	}

	origin := spec.ExportOf(dir)
	var remedies []string
	for _, omission := range origin.Omissions(clients) {
		remedies = append(remedies, fmt.Sprintf("for %s, add %s to keep that restriction, or %s to do without it",
			omission.Client.Match, omission.Keep, omission.Drop))
	}
	if len(remedies) == 0 {
		return nil
	}

	if len(origin.Clients) > 1 {
		remedies = append(remedies, "if a restriction is meant for only some clients, give those an entry of their own")
	}
	return usagef("nothing was changed: the new export would not have the restrictions of %s. In --client, %s",
		origin.Path, strings.Join(remedies, "; "))
}

// requestedAudit returns the audit setting to send for a new export in the named volume. audit is
// the parsed value of --audit, which is empty both for "none" and without the flag.
//
// If the setting is sent empty, the new export may inherit that of an export that contains one of
// the paths. To prevent this, "none" must be spelled out. Nodes of release 1.0 refuse that word, so
// it is sent only if such an export has its audit log on.
func (o *options) requestedAudit(cmd *cobra.Command, audit, name string, paths ...string) (string, error) {
	declinesAudit := audit == "" && cmd.Flags().Changed("audit")
	if !declinesAudit {
		return audit, nil
	}

	cfg, err := ask(cmd, o, o.config)
	if err != nil {
		return "", err
	}
	spec, err := volumeOf(cfg, name)
	if err != nil {
		return "", err
	}

	for _, dir := range paths {
		if origin := spec.ExportOf(dir); origin != nil && origin.Audit != "" {
			return config.Off, nil
		}
	}
	return "", nil
}

// warnOfReferral warns if an export that refers its clients elsewhere has settings that would apply
// only to its own files.
func (o *options) warnOfReferral(e *config.Export) {
	hasLocalSettings := e.Audit != "" || e.Limit != config.RateLimit{} || e.Quota.Size != 0
	if e.Refer != "" && hasLocalSettings {
		o.warn([]string{
			"the quota, the limit and the audit log of a referral do not apply to " + e.Refer + "; set them there",
		})
	}
}

// confirmExport asks for confirmation if the flags in settings would delete or lock the snapshots
// of the export at path in the named volume, or hide its files behind a referral. It serves both
// `export add` and `export set`, but only the latter changes an existing export.
func (o *options) confirmExport(cmd *cobra.Command, name, path string, settings *settingFlags[config.Export]) error {
	given := cmd.Flags().Changed
	want := settings.value()
	if !given("snapshots") && !given("refer") {
		return nil
	}

	// Only these two settings are edited, so that no other change asks for confirmation. A new
	// export has nothing to delete or hide, but its schedule may lock snapshots.
	return o.confirmLoss(cmd, name, func(spec *config.VolumeSpec) {
		export := spec.Export(path)
		isNew := export == nil
		switch {
		case isNew && want.Snapshots.LockedUntil != "":
			spec.Exports = append(spec.Exports, config.Export{Path: path, Snapshots: want.Snapshots})
		case !isNew && cmd.Name() == "set":
			changed := export.Clone()
			settings.apply(&changed)
			o.warnOfDropped("snapshots", export.Snapshots, changed.Snapshots, takesNoMore)
			export.Snapshots = changed.Snapshots
			export.Refer = changed.Refer
		}
	})
}

// takesNoMore is the consequence of leaving a period out of --snapshots.
const takesNoMore = "the schedule stops taking and deleting snapshots for"

func newExportSet(o *options) *cobra.Command {
	var entries []string
	var settings settingFlags[config.Export]
	var addEntries, removeEntries []string

	cmd := &cobra.Command{
		Use:   "set VOLUME PATH FLAGS...",
		Short: "Change the clients or other settings of an export",
		Long: `Change the settings of an export. --client replaces the whole client list; --add-client and
--remove-client change single entries. The change applies immediately, even to existing mounts.

` + clientHelp + `

Exit code: 0 if the export was changed, 2 if the command line is wrong or not confirmed, 1 otherwise.`,
		Example: `  holdfast export set main /home --client '10.0.0.0/24:rw'
  holdfast export set main /home --add-client '10.0.0.7:rw,no_root_squash'
  holdfast export set main /home --remove-client 10.0.0.7
  holdfast export set main /home --snapshots hourly=24,daily=7,weekly=4
  holdfast export set main /build --limit ops=2000,bytes=50MiB --audit changes`,
		Args:              cobra.ExactArgs(2),
		ValidArgsFunction: o.complete(volumeNames, exportPaths),
		RunE: func(cmd *cobra.Command, args []string) error {
			args[1] = cleanPath(args[1])
			replace, err := parseClients(cmd, "client", entries)
			if err != nil {
				return err
			}
			add, err := parseClients(cmd, "add-client", addEntries)
			if err != nil {
				return err
			}
			if err := o.confirmExport(cmd, args[0], args[1], &settings); err != nil {
				return err
			}

			// hidSnapshots records whether any client entry had no_snapdir before the change.
			var hidSnapshots bool
			hides := func(c config.Client) bool { return slices.Contains(c.Options, "no_snapdir") }
			change, err := o.changeExport(cmd, args[0], args[1], func(export *config.Export) error {
				hidSnapshots = slices.ContainsFunc(export.Clients, hides)
				if cmd.Flags().Changed("client") {
					export.Clients = replace
				}
				schedule := export.Snapshots
				settings.apply(export)
				o.warnOfDropped("snapshots", schedule, export.Snapshots, takesNoMore)
				o.warnOfReferral(export)
				return editClients(export, add, removeEntries)
			})
			if err != nil {
				return err
			}

			// no_snapdir applies to one entry only, which is easy to forget when adding another.
			for _, entry := range slices.Concat(replace, add) {
				if hidSnapshots && !hides(entry) {
					o.warn([]string{entry.Match + " can reach .snapshot, because its own entry lacks no_snapdir"})
				}
			}
			return printChanges(o, args[0], change)
		},
	}

	clientFlag(cmd, &entries, "replace the whole client list with `CLIENT:OPTIONS`; can be repeated")
	cmd.Flags().StringArrayVar(&addEntries, "add-client", nil,
		"add the entry `CLIENT:OPTIONS`, or replace the entry for CLIENT; can be repeated")
	cmd.Flags().StringArrayVar(&removeEntries, "remove-client", nil, "remove the entry for `CLIENT`; can be repeated")
	cmd.Flags().BoolP("yes", "y", false, "confirm a change that deletes or locks snapshots, or hides files")
	settings.register(o, cmd)
	cmd.Flags().Lookup("snapshots").Usage += ". This replaces the whole schedule: periods that you omit stop"
	return cmd
}

// editClients removes the entries named in remove from an export's client list, and then adds those
// in add. Entries are identified by their Match field, so an added entry replaces one with the same
// Match.
func editClients(export *config.Export, add []config.Client, remove []string) error {
	indexOf := func(match string) int {
		return slices.IndexFunc(export.Clients, func(c config.Client) bool { return c.Match == match })
	}

	for _, match := range remove {
		i := indexOf(match)
		if i < 0 {
			return usagef("%s has no entry for %q in its client list: %s",
				export.Path, match, clientList(export.Clients))
		}
		export.Clients = slices.Delete(export.Clients, i, i+1)
	}

	for _, entry := range add {
		if i := indexOf(entry.Match); i >= 0 {
			export.Clients[i] = entry
		} else if i := config.HiddenBy(export.Clients, entry); i >= 0 {
			// The first of equally specific entries wins, so the new one would have no effect at
			// the end.
			export.Clients = slices.Insert(export.Clients, i, entry)
		} else {
			export.Clients = append(export.Clients, entry)
		}
	}
	return nil
}

func newExportList(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "list [VOLUME]",
		Short: "List the exports",
		Long: `List the exports of one volume or of all volumes. "with /data" means that an export's files are in
the quota and the snapshots of /data. That is shown only while the volume is served.

Exit code: 0 if the node responded, 1 otherwise.`,
		Example:           "  holdfast export list\n  holdfast export list main -o json",
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			cfg, err := ask(cmd, o, o.knownConfig)
			if err != nil {
				return err
			}
			if len(args) > 0 && cfg.Spec.Volume(args[0]) == nil {
				return api.NotFound("volume", args[0], volumeNames(cfg))
			}

			type row struct {
				Volume string `json:"volume"`
				Mount  string `json:"mount"` // the arguments for mount -t nfs
				// PartOf is the export whose snapshots and quota have the files, if it is another.
				PartOf string `json:"part_of,omitempty"`
				config.Export
			}
			rows := []row{}
			for i := range cfg.Spec.Volumes {
				spec := &cfg.Spec.Volumes[i]
				if len(args) > 0 && spec.Name != args[0] {
					continue
				}
				known := serverNames(cmd, o, spec)
				holders := holdersOf(cmd, o, spec)
				for _, e := range spec.Exports {
					options, mount := spec.MountArguments(e.Path, known)
					if len(options) > 0 {
						mount = "-o " + strings.Join(options, ",") + " " + mount
					}
					rows = append(rows, row{Volume: spec.Name, Mount: mount, PartOf: holders[e.Path], Export: e})
				}
			}

			columns := []string{"VOLUME", "PATH", "MOUNT", "CLIENTS", "QUOTA", "SNAPSHOTS", "OTHER"}
			cells := func(r row) []any {
				if r.IsClaim() {
					r.Mount = "claim " + r.Claim.Name
				}
				var quota, snapshots any = r.Quota.Total(), r.Snapshots
				if r.PartOf != "" {
					quota, snapshots = "with "+r.PartOf, "with "+r.PartOf
				}
				return []any{
					r.Volume, r.Path, r.Mount, clientList(r.Clients), quota, snapshots, otherSettings(&r.Export),
				}
			}
			return printList(o, rows, "nothing is exported: see `holdfast export add --help`", columns, cells)
		},
	}
}

// holdersTimeout limits holdersOf, so that the exports of a volume that is down are listed soon.
const holdersTimeout = 2 * time.Second

// holdersOf maps each export that is only an access rule to the export that has its files. It
// returns nil if the volume cannot be asked.
func holdersOf(cmd *cobra.Command, o *options, volume *config.VolumeSpec) map[string]string {
	sharing := volume.MayShare()
	if len(sharing) == 0 {
		return nil
	}
	datasets, err := ask(cmd, o, func(ctx context.Context, c *client.Client) ([]api.Dataset, error) {
		ctx, cancel := context.WithTimeout(ctx, holdersTimeout)
		defer cancel()
		return c.Datasets(ctx, volume.Name, api.DatasetOptions{})
	})
	if err != nil {
		return nil
	}

	for _, dataset := range datasets {
		delete(sharing, dataset.Path)
	}
	holders := map[string]string{}
	for inner := range sharing {
		holders[inner] = volume.Holder(volume.Export(inner), sharing).Path
	}
	return holders
}

// otherSettings describes the settings that few exports have.
func otherSettings(e *config.Export) string {
	var parts []string
	if e.Refer != "" {
		parts = append(parts, "refers to "+e.Refer)
	}
	if limit := e.Limit.String(); limit != "" {
		parts = append(parts, "limit "+limit)
	}
	if e.Audit != "" {
		parts = append(parts, "audit "+e.Audit)
	}
	return strings.Join(parts, "; ")
}

func newExportMap(o *options) *cobra.Command {
	var network string
	cmd := &cobra.Command{
		Use:   "map VOLUME DIRECTORY",
		Short: "Print an autofs map of a volume's tree, for NFSv3 clients",
		Long: `NFSv4 clients follow a volume's referrals by themselves. NFSv3 has no referrals, so this prints a
direct map for autofs(5) that gives a client the same tree at DIRECTORY. Print it again after a
referral or an address has changed.

If volumes have addresses in several networks, print a map for each network with --client. Without
it, the map has each volume's first address.

Exit code: 0 if the map was printed, 2 if the command line is wrong, 1 otherwise.`,
		Example: `  holdfast export map main /org > auto.org
  # on a client: copy it to /etc/auto.org, and add the line "/- /etc/auto.org" to /etc/auto.master`,
		Args:              cobra.ExactArgs(2),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			top := path.Clean(args[1])
			if !path.IsAbs(top) || top == "/" {
				return usagef("the directory must be an absolute path other than /, such as /org")
			}
			clients, err := parseMapClients(network)
			if err != nil {
				return err
			}

			cfg, err := ask(cmd, o, o.knownConfig)
			if err != nil {
				return err
			}
			volume := cfg.Spec.Volume(args[0])
			if volume == nil {
				return api.NotFound("volume", args[0], volumeNames(cfg))
			}

			parts := append([]config.TreePart{}, cfg.Spec.TreeFor(volume, clients)...) // JSON must have [], not null
			for i := range parts {
				parts[i].Path = path.Join(top, parts[i].Path)
			}
			return o.print(parts, func() error {
				_, err := io.WriteString(o.out, autofsMap(parts))
				return err
			})
		},
	}

	cmd.Flags().StringVar(&network, "client", "",
		"print the map for the client with this `address`, or for those in this network")
	return cmd
}

// parseMapClients parses the flag --client of `export map`, which may be empty.
func parseMapClients(text string) (netip.Prefix, error) {
	if text == "" {
		return netip.Prefix{}, nil
	}
	if addr, err := netip.ParseAddr(text); err == nil {
		addr = exportfs.Canonical(addr)
		return netip.PrefixFrom(addr, addr.BitLen()), nil
	}

	network, err := netip.ParsePrefix(text)
	if err != nil {
		return network, usagef("--client: %q is not an address or a network such as 10.0.0.0/24", text)
	}
	return network.Masked(), nil
}

// autofsMap formats the result of config.Spec.TreeFor as a direct map for autofs(5). The keys of
// such a map cannot be nested, so the parts within another become offsets of its entry.
func autofsMap(parts []config.TreePart) string {
	// Any ASCII character other than letters, digits and _/.:+[]- gets a backslash.
	special := regexp.MustCompile(`[^\w/.:+\[\]\x80-\x{10ffff}-]`)
	escape := func(s string) string { return special.ReplaceAllString(s, `\$0`) }

	var out strings.Builder
	for len(parts) > 0 {
		// The parts are sorted, so those within the first follow it directly.
		key := parts[0].Path
		end := 1
		for end < len(parts) && exportfs.IsBelow(parts[end].Path, key) {
			end++
		}
		entry := parts[:end]
		parts = parts[end:]

		out.WriteString(escape(key))
		for _, part := range entry {
			if len(entry) > 1 {
				offset := cmp.Or(part.Path[len(key):], "/")
				if special.MatchString(offset) {
					offset = strconv.Quote(offset) // autofs fails on an escaped space there
				}
				out.WriteString(" \\\n\t" + offset)
			}
			fmt.Fprintf(&out, " -fstype=nfs,%s %s", strings.Join(part.Options, ","), escape(part.Source))
		}
		out.WriteString("\n")
	}
	return out.String()
}

func newExportRemove(o *options) *cobra.Command {
	var destroy bool
	var yes string

	cmd := &cobra.Command{
		Use:   "remove VOLUME PATH",
		Short: "Stop exporting a directory",
		Long: `Remove an export. Clients that have it mounted lose access immediately. The files and snapshots stay in
the volume and become available if you export the directory again. Inside another export, that
export's clients can then use the files.

--delete-data also deletes the directory with everything below it and all its snapshots, even if the
export was removed earlier. This cannot be undone, and is refused while a snapshot is locked, or while
a copy, a restore or a mirror is writing there. The space is reclaimed in the background. To
confirm, retype the path on a terminal, or add --yes=PATH.

Exit code: 0 if the directory is no longer exported, 2 if the deletion was not confirmed, 1 otherwise.`,
		Example: `  holdfast export remove main /home
  holdfast export remove main /scratch --delete-data --yes=/scratch`,
		Args:              cobra.ExactArgs(2),
		ValidArgsFunction: o.complete(volumeNames, exportPaths),
		RunE: func(cmd *cobra.Command, args []string) error {
			name, path := args[0], cleanPath(args[1])
			remove := (*client.Client).DeleteExport
			files := "the files remain in the volume"
			if destroy {
				remove = (*client.Client).DestroyExport
				files = "its files and snapshots are deleted"

				what := fmt.Sprintf("%s in volume %s", path, name)
				question := "All files and snapshots of " + what +
					" will be permanently deleted. Type the path to delete them: "
				would := "all files and snapshots of " + what + " would be deleted"
				if err := o.confirmByName(cmd, path, cleanPath(yes), question, would); err != nil {
					return err
				}
			}

			change, err := o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
				return remove(c, ctx, name, path)
			})
			if err != nil {
				return err
			}
			return o.print(change, func() error {
				o.sayf("volume %s no longer exports %s; %s", name, path, files)
				return nil
			})
		},
	}

	cmd.Flags().BoolVar(&destroy, "delete-data", false, "also delete the files and snapshots")
	cmd.Flags().StringVar(&yes, "yes", "", "confirm --delete-data by repeating the `path`")
	return cmd
}

// serverNames returns the names in a volume's keys, if its exports use any. It returns none if it
// cannot get them.
func serverNames(cmd *cobra.Command, o *options, volume *config.VolumeSpec) (known config.ServerNames) {
	if volume.KerberosExport() == "" && !volume.MentionsTLS() {
		return known
	}

	keys, _ := ask(cmd, o, func(ctx context.Context, c *client.Client) (api.Keys, error) {
		return c.Keys(ctx, volume.Name)
	})
	for _, key := range keys.Keytab {
		known.Principals = append(known.Principals, key.Principal)
	}
	if keys.Certificate != nil {
		known.Certified = keys.Certificate.Names
	}
	return known
}
