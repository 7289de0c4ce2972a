package cli

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

func newSnapshot(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "snapshot",
		Short: "Manage snapshots: earlier states of an export",
		Long: `A snapshot is a read-only state of an export. Taking one copies nothing. It needs space only as files are
changed or deleted afterward. Users find it as .snapshot/NAME in every directory of the export.

Where PATH is optional, omitting it selects all exports of the volume. For snapshots on a schedule, see
--snapshots in ` + "`holdfast export set --help`" + `. To restore a single file or directory, see
` + "`holdfast export file --help`" + `.

Exit code: 2 without a subcommand.`,
		Example: `  holdfast snapshot add main /home before-upgrade
  holdfast snapshot list main
  holdfast snapshot rollback main /home before-upgrade`,
	}
	cmd.AddCommand(newSnapshotAdd(o), newSnapshotList(o), newSnapshotDiff(o), newSnapshotClone(o),
		newSnapshotRollback(o), newSnapshotLock(o), newSnapshotRemove(o))
	return cmd
}

// snapshotRef is the arguments VOLUME [PATH] [NAME]. Only a path starts with a slash.
type snapshotRef struct{ volume, path, name string }

// parseSnapshotRef parses the arguments VOLUME [PATH] [NAME]. With needsName, NAME is required.
func parseSnapshotRef(args []string, needsName bool) (ref snapshotRef, err error) {
	ref.volume = args[0]
	args = args[1:]
	if len(args) > 0 && strings.HasPrefix(args[0], "/") {
		ref.path = cleanPath(args[0])
		args = args[1:]
	}

	switch {
	case len(args) > 1 || slices.Contains(args, ""):
		return ref, usagef("%q is not the path of an export, which starts with a slash", args[0])
	case len(args) == 1:
		ref.name = args[0]
	case needsName:
		return ref, usagef("specify the snapshot's name: see `holdfast snapshot list %s`", ref.volume)
	}
	return ref, nil
}

// checkExportPath keeps an empty or mistaken argument from selecting all exports.
func checkExportPath(path string) error {
	if !strings.HasPrefix(path, "/") {
		return usagef("%q is not the path of an export, which starts with a slash", path)
	}
	return nil
}

// exports describes the selected exports for a message.
func (r snapshotRef) exports() string {
	if r.path == "" {
		return "all exports of volume " + r.volume
	}
	return r.path + " in volume " + r.volume
}

// exportsOf names the exports that the snapshots belong to.
func exportsOf(snapshots []api.Snapshot) string {
	paths := namesOf(snapshots, func(s api.Snapshot) string { return s.Path })
	return pathsText(slices.Compact(paths))
}

// pathsText lists the paths of a few exports, and only counts them if there are more.
func pathsText(paths []string) string {
	if len(paths) > 3 {
		return count(len(paths), "export", "exports")
	}
	return api.List(paths)
}

// completeSnapshot completes VOLUME [PATH] and then the names of up to the given number of
// snapshots.
func (o *options) completeSnapshot(names int) completion {
	return func(cmd *cobra.Command, args []string, word string) ([]string, cobra.ShellCompDirective) {
		mayBePath := word == "" || word[0] == '/'
		atPath := len(args) == 1 && mayBePath
		if len(args) == 0 || atPath {
			return o.complete(volumeNames, exportPaths)(cmd, args, word)
		}

		filter := api.SnapshotOptions{}
		given := len(args) - 1 // the names of snapshots so far, which follow the volume and any path
		if given > 0 && strings.HasPrefix(args[1], "/") {
			filter.Path = cleanPath(args[1])
			given--
		}
		if given >= names {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}

		list := func(c *client.Client, ctx context.Context) ([]api.Snapshot, error) {
			return c.Snapshots(ctx, args[0], filter)
		}
		return completeFrom(cmd, o, list, func(all []api.Snapshot) []string {
			known := namesOf(all, func(s api.Snapshot) string { return s.Name })
			slices.Sort(known)
			return slices.Compact(known)
		})
	}
}

const timeFormatsHelp = "a date such as 2030-01-31, a time in RFC 3339, or a duration such as 90d or 12h"

// The directions in which parseTime counts a duration from now.
const (
	intoPast   = -1
	intoFuture = 1
)

// parseTime parses text as a date, a time or a duration. A date means its start in the local time
// zone. A duration counts from now in the given direction, intoPast or intoFuture. flag names the
// flag in the error.
func parseTime(flag, text string, now time.Time, direction int) (time.Time, error) {
	for _, layout := range []string{time.DateOnly, time.DateTime, time.RFC3339} {
		if t, err := time.ParseInLocation(layout, text, time.Local); err == nil {
			return t, nil
		}
	}

	// Whole days follow the calendar, on which some do not have 24 hours.
	if number, ok := strings.CutSuffix(text, "d"); ok {
		if days, err := strconv.ParseUint(number, 10, 16); err == nil {
			return now.AddDate(0, 0, direction*int(days)).Round(time.Second), nil
		}
	}
	if d, err := time.ParseDuration(config.SpellDuration(text)); err == nil {
		return now.Add(time.Duration(direction) * d).Round(time.Second), nil
	}
	return time.Time{}, usagef("--%s %q: specify %s", flag, text, timeFormatsHelp)
}

// parseLockTime parses text, the value of the named flag, as the time at which a snapshot's lock
// ends. A lock cannot be shortened after a typing error, so the user must confirm an end that is
// more than 400 days away, on the terminal or with --yes.
func (o *options) parseLockTime(cmd *cobra.Command, flag, text string) (time.Time, error) {
	until, err := parseTime(flag, text, time.Now(), intoFuture)
	if err != nil {
		return until, err
	}

	const longestUnconfirmed = 400 * 24 * time.Hour
	yes, _ := cmd.Flags().GetBool("yes")
	if yes || time.Until(until) <= longestUnconfirmed {
		return until, nil
	}

	fmt.Fprintf(o.errOut, "No command can delete the snapshot or its volume before %s.\n", timeText(until))
	err = o.confirmYes(cmd, false /* yes */)
	return until, err
}

func newSnapshotAdd(o *options) *cobra.Command {
	var until string
	cmd := &cobra.Command{
		Use:   "add VOLUME [PATH] [NAME]",
		Short: "Take a snapshot",
		Long: `Take a snapshot of an export, or of all exports of a volume at one instant. It has what the server has
acknowledged, but not what clients still have in their caches. The default name contains the time in UTC.

Exit code: 0 if the snapshot exists, 2 if the command line is wrong, 1 otherwise.`,
		Example: `  holdfast snapshot add main
  holdfast snapshot add main /home before-upgrade
  holdfast snapshot add main /accounts year-end --lock-until 365d`,
		Args:              cobra.RangeArgs(1, 3),
		ValidArgsFunction: o.completeSnapshot(0 /* names */),
		RunE: func(cmd *cobra.Command, args []string) error {
			ref, err := parseSnapshotRef(args, false /* needsName */)
			if err != nil {
				return err
			}
			request := api.SnapshotRequest{Path: ref.path, Name: ref.name}
			if cmd.Flags().Changed("lock-until") {
				request.LockedUntil, err = o.parseLockTime(cmd, "lock-until", until)
				if err != nil {
					return err
				}
			}

			taken, err := ask(cmd, o, func(ctx context.Context, c *client.Client) ([]api.Snapshot, error) {
				return c.CreateSnapshot(ctx, ref.volume, request)
			})
			if err != nil {
				return err
			}

			o.warnOfSnapshots(taken)
			return o.print(taken, func() error {
				if len(taken) > 0 {
					o.sayf("took snapshot %s of %s; clients find it as .snapshot/%[1]s unless they have no_snapdir",
						taken[0].Name, exportsOf(taken))
				}
				if !request.LockedUntil.IsZero() {
					o.sayf("it cannot be deleted before %s", timeText(request.LockedUntil))
				}
				return nil
			})
		},
	}

	cmd.Flags().StringVar(&until, "lock-until", "", "refuse to delete it before this `time`: "+timeFormatsHelp)
	cmd.Flags().BoolP("yes", "y", false, "confirm a lock of more than 400 days")
	return cmd
}

func newSnapshotList(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "list VOLUME [PATH]",
		Short: "List the snapshots and the space that they hold",
		Long: `List the snapshots, oldest first. SIZE is what the export stored at the time. HOLDS is the space that
deleting the snapshot alone would free, and WITH OLDER the space that deleting it and all older ones would
free. Data that a clone shares is included, but stays in use. Times are in this machine's time zone, and
the names of scheduled snapshots in the cluster's.

Exit code: 0 if the volume's leader responded, 1 otherwise.`,
		Example:           "  holdfast snapshot list main\n  holdfast snapshot list main /home -o json",
		Args:              cobra.RangeArgs(1, 2),
		ValidArgsFunction: o.completeSnapshot(0 /* names */),
		RunE: func(cmd *cobra.Command, args []string) error {
			var filter api.SnapshotOptions
			if len(args) > 1 {
				if err := checkExportPath(args[1]); err != nil {
					return err
				}
				filter.Path = cleanPath(args[1])
			}

			all, err := ask(cmd, o, func(ctx context.Context, c *client.Client) ([]api.Snapshot, error) {
				return c.Snapshots(ctx, args[0], filter)
			})
			if err != nil {
				return err
			}

			const none = "there are no snapshots: see `holdfast snapshot add --help`"
			columns := []string{"PATH", "NAME", "TAKEN", "SIZE", "HOLDS", "WITH OLDER", "MANAGED BY", "LOCKED UNTIL"}
			return printList(o, all, none, columns, snapshotRow)
		},
	}
}

func snapshotRow(s api.Snapshot) []any {
	return []any{
		s.Path, s.Name, zonedTimeText(s.Time), humanize.IBytes(s.Used.Bytes), humanize.IBytes(s.UniqueBytes),
		humanize.IBytes(s.CumulativeBytes), api.Printable(s.Owner), zonedTimeText(s.LockedUntil),
	}
}

// withOlder returns the names of the snapshots that --older selects: in each export, the one with
// the given name and those before it. all is oldest first.
func withOlder(all []api.Snapshot, name string) (names []string) {
	reached := map[string]bool{}
	for _, s := range slices.Backward(all) {
		if reached[s.Path] || s.Name == name {
			reached[s.Path] = true
			names = append(names, s.Name)
		}
	}
	slices.Reverse(names)
	return names
}

func newSnapshotRemove(o *options) *cobra.Command {
	var yes string
	var older bool

	cmd := &cobra.Command{
		Use:   "remove VOLUME [PATH] NAME",
		Short: "Delete a snapshot",
		Long: `Delete a snapshot. This cannot be undone. It works on a full disk, and the space is reclaimed in the
background. If a backup or a mirror manages the snapshot, its next run may have to copy everything. To
confirm, retype the name on a terminal, or add --yes=NAME.

Exit code: 0 if the snapshot was deleted, 2 if it was not confirmed, 1 otherwise, as when it is locked.`,
		Example: `  holdfast snapshot remove main /home before-upgrade
  holdfast snapshot remove main /home daily.2030-01-31_0000 --older --yes=daily.2030-01-31_0000`,
		Args:              cobra.RangeArgs(2, 3),
		ValidArgsFunction: o.completeSnapshot(1 /* names */),
		RunE: func(cmd *cobra.Command, args []string) error {
			ref, err := parseSnapshotRef(args, true /* needsName */)
			if err != nil {
				return err
			}

			what := ref.name + " of " + ref.exports()
			doomed := []string{ref.name}
			if older {
				all, err := ask(cmd, o, func(ctx context.Context, c *client.Client) ([]api.Snapshot, error) {
					return c.Snapshots(ctx, ref.volume, api.SnapshotOptions{Path: ref.path})
				})
				if err != nil {
					return err
				}
				doomed = withOlder(all, ref.name)
			}
			if len(doomed) > 1 {
				shown := doomed
				if len(shown) > 10 {
					shown = slices.Concat(doomed[:8], []string{"...", ref.name})
				}
				what += fmt.Sprintf(", and all older ones (%d snapshots in all: %s),",
					len(doomed), api.Printable(strings.Join(shown, ", ")))
			}

			if slices.ContainsFunc(doomed, func(name string) bool { return strings.HasPrefix(name, "backup-") }) {
				o.warn([]string{"if a backup job loses its snapshot, its next backup copies the whole export"})
			}
			if strings.HasPrefix(ref.name, "mirror-") {
				o.warn([]string{
					"if this is the only snapshot that both sides of a mirror have, the mirror must start again with " +
						"an empty export and copy everything; `holdfast mirror sync` replaces it safely",
				})
			}
			question := "Snapshot " + what + " will be permanently deleted. Type its name to delete it: "
			if err := o.confirmByName(cmd, ref.name, yes, question, "snapshot "+what+" would be deleted"); err != nil {
				return err
			}

			selection := api.DeleteSnapshotOptions{Path: ref.path, Name: ref.name, Older: older}
			remove := func(ctx context.Context, c *client.Client) ([]api.Snapshot, error) {
				return c.DeleteSnapshots(ctx, ref.volume, selection)
			}
			gone, err := askSaying(cmd, o, "deleting", remove)
			if err != nil {
				return err
			}

			return o.print(gone, func() error {
				o.sayf("deleted %s of %s; the space is reclaimed in the background",
					count(len(gone), "snapshot", "snapshots"), exportsOf(gone))
				return nil
			})
		},
	}

	cmd.Flags().BoolVar(&older, "older", false, "also delete all older snapshots")
	cmd.Flags().StringVar(&yes, "yes", "", "confirm by repeating the snapshot's `name`")
	return cmd
}

func newSnapshotLock(o *options) *cobra.Command {
	var until string
	cmd := &cobra.Command{
		Use:   "lock VOLUME [PATH] NAME --until TIME",
		Short: "Protect a snapshot from deletion until a date",
		Long: `Protect a snapshot from deletion until a date. A lock can be extended, but neither shortened nor removed.
Until it ends, the export's data and the volume cannot be deleted either, even if the disk is full.

Exit code: 0 if the snapshot is locked, 2 if the command line is wrong, 1 otherwise.`,
		Example:           "  holdfast snapshot lock main /accounts year-end --until 90d",
		Args:              cobra.RangeArgs(2, 3),
		ValidArgsFunction: o.completeSnapshot(1 /* names */),
		RunE: func(cmd *cobra.Command, args []string) error {
			ref, err := parseSnapshotRef(args, true /* needsName */)
			if err != nil {
				return err
			}
			request := api.LockRequest{Path: ref.path, Name: ref.name}
			request.Until, err = o.parseLockTime(cmd, "until", until)
			if err != nil {
				return err
			}

			locked, err := ask(cmd, o, func(ctx context.Context, c *client.Client) ([]api.Snapshot, error) {
				return c.LockSnapshot(ctx, ref.volume, request)
			})
			if err != nil {
				return err
			}

			o.warnOfSnapshots(locked)
			return o.print(locked, func() error {
				o.sayf("snapshot %s of %s cannot be deleted before %s",
					ref.name, exportsOf(locked), timeText(request.Until))
				return nil
			})
		},
	}

	cmd.Flags().StringVar(&until, "until", "", "the `time` at which the lock ends: "+timeFormatsHelp)
	cmd.Flags().BoolP("yes", "y", false, "confirm a lock of more than 400 days")
	return cmd
}

// warnOfSnapshots prints any warning about a lock. The node attaches it to the first snapshot only.
func (o *options) warnOfSnapshots(snapshots []api.Snapshot) {
	if len(snapshots) > 0 && snapshots[0].Warning != "" {
		o.warn([]string{snapshots[0].Warning})
	}
}

func newSnapshotRollback(o *options) *cobra.Command {
	var yes string
	cmd := &cobra.Command{
		Use:   "rollback VOLUME [PATH] NAME",
		Short: "Return an export to the state of a snapshot",
		Long: `Return an export to the state of a snapshot. All snapshots are kept, and the state before the rollback
becomes another, so a second rollback undoes the first. To restore single files, copy them from
.snapshot/NAME instead.

Clients wait during the rollback. Afterward, programs get "Stale file handle" for the files and directories
that they had open, so stop them first. Mounts of the export's top directory keep working. The rollback
continues if you interrupt this command. To confirm, retype the name on a terminal, or add --yes=NAME.

Exit code: 0 if the rollback is complete, 2 if it was not confirmed, 1 otherwise.`,
		Example:           "  holdfast snapshot rollback main /home before-upgrade",
		Args:              cobra.RangeArgs(2, 3),
		ValidArgsFunction: o.completeSnapshot(1 /* names */),
		RunE: func(cmd *cobra.Command, args []string) error {
			ref, err := parseSnapshotRef(args, true /* needsName */)
			if err != nil {
				return err
			}

			question := fmt.Sprintf("The files of %s will return to snapshot %s, and open files will become stale. "+
				"Type the snapshot's name to continue: ", ref.exports(), ref.name)
			if err := o.confirmByName(cmd, ref.name, yes, question, ref.exports()+" would be rolled back"); err != nil {
				return err
			}

			rollback := func(ctx context.Context, c *client.Client) (api.Rollback, error) {
				return c.Rollback(ctx, ref.volume, api.RollbackRequest{Path: ref.path, Name: ref.name})
			}
			done, err := askSaying(cmd, o, "rolling back", rollback)
			if err != nil {
				return err
			}

			return o.print(done, func() error {
				o.sayf("rolled %s back to snapshot %s", pathsText(done.Paths), ref.name)
				undoArgs := words([]string{ref.volume, ref.path, done.Undo})
				o.sayf("snapshot %s has the previous state; to undo this, run `holdfast snapshot rollback %s`",
					done.Undo, strings.Join(undoArgs, " "))
				return nil
			})
		},
	}

	cmd.Flags().StringVar(&yes, "yes", "", "confirm by repeating the snapshot's `name`")
	return cmd
}

func newSnapshotClone(o *options) *cobra.Command {
	var settings settingFlags[config.Export]
	var entries []string

	cmd := &cobra.Command{
		Use:   "clone VOLUME PATH NAME NEW-PATH",
		Short: "Create a writable export from a snapshot",
		Long: `Create a writable export in the same volume that starts with the files of a snapshot. It shares their
data, so only changes need space. The metadata is copied, and the clone's clients wait until that is done.
The clone gets the client list and the audit setting of PATH unless you give others. A warning names
the protections that it does not get, such as a quota, a rate limit or a snapshot schedule.

To delete a clone, run ` + "`holdfast export remove VOLUME NEW-PATH --delete-data`" + `.

Exit code: 0 if clients can use the clone, 2 if the command line is wrong, 1 otherwise.`,
		Example:           "  holdfast snapshot clone main /db before-upgrade /db-test --client '10.0.0.9:rw'",
		Args:              cobra.ExactArgs(4),
		ValidArgsFunction: o.completeSnapshot(1 /* names */),
		RunE: func(cmd *cobra.Command, args []string) error {
			clients, err := parseClients(cmd, "client", entries)
			if err != nil {
				return err
			}
			if err := checkExportPath(args[1]); err != nil {
				return err
			}

			request := api.CloneRequest{
				Path:    cleanPath(args[1]),
				Name:    args[2],
				To:      cleanPath(args[3]),
				Clients: clients,
			}
			if err := o.checkOmissions(cmd, args[0], clients, request.Path); err != nil {
				return err
			}
			request.Audit, err = o.requestedAudit(cmd, settings.value().Audit, args[0], request.Path, request.To)
			if err != nil {
				return err
			}

			change, err := o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
				return c.Clone(ctx, args[0], request)
			})
			if err != nil {
				return err
			}
			return o.print(change, func() error {
				o.sayf("volume %s exports %s, a clone of snapshot %s of %s",
					args[0], request.To, request.Name, request.Path)
				o.sayf("on a client, as root: %s", change.Mount)
				return nil
			})
		},
	}

	clientFlag(cmd, &entries, "clients that may use the clone, as `CLIENT:OPTIONS`; can be repeated")
	settings.register(o, cmd, "audit")
	return cmd
}

func newSnapshotDiff(o *options) *cobra.Command {
	var limit int
	cmd := &cobra.Command{
		Use:   "diff VOLUME PATH NAME [OTHER-NAME]",
		Short: "List what has changed since a snapshot",
		Long: `List the paths that were added, removed, modified or renamed between a snapshot and another, or the
current files. Directories end in a slash.

Exit code: 0 if the list is complete, 3 if --limit cut it short, 1 otherwise.`,
		Example: `  holdfast snapshot diff main /home before-upgrade
  holdfast snapshot diff main /home before-upgrade after-upgrade -o json`,
		Args:              cobra.RangeArgs(3, 4),
		ValidArgsFunction: o.completeSnapshot(2 /* names */),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := checkExportPath(args[1]); err != nil {
				return err
			}

			request := api.DiffOptions{
				Path:  cleanPath(args[1]),
				From:  args[2],
				To:    optionalArg(args, 3),
				Limit: uint64(limit),
			}
			diff, err := askSaying(cmd, o, "comparing", func(ctx context.Context, c *client.Client) (api.Diff, error) {
				return c.Diff(ctx, args[0], request)
			})
			if err != nil {
				return err
			}

			err = o.print(diff, func() error {
				for _, d := range diff.Differences {
					path := d.Path
					if d.Directory && path != "/" {
						path += "/"
					}
					if d.OldPath != "" {
						path = d.OldPath + " -> " + path
					}
					o.sayf("%-8s  %s", d.Kind, api.Printable(path))
				}
				return nil
			})
			if err == nil && diff.More {
				return withCode(ExitAttention, fmt.Errorf(
					"there are more than %d differences: raise --limit to see others", len(diff.Differences)))
			}
			return err
		},
	}

	countVar(cmd.Flags(), &limit, "limit", "", 10_000, 1, 1_000_000, "the maximum number of differences")
	return cmd
}
