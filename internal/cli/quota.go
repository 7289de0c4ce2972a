package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

func newQuota(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "quota",
		Short: "Show usage, and limit what exports, users and groups can store",
		Long: `A quota limits the bytes and the files of an export, or of a user or Unix group in it. At the limit,
clients get "No space left on device" for an export, and "Disk quota exceeded" for a user or group. An
alert is raised at 90 %. Snapshots and nested exports do not count.

Exit code: 2 without a subcommand.`,
		Example: `  holdfast quota set main /home --size 2TiB
  holdfast quota set main /home --user default --size 20GiB
  holdfast quota list main /home`,
	}
	cmd.AddCommand(newQuotaSet(o), newQuotaRemove(o), newQuotaList(o))
	return cmd
}

// ownerFlags select one of the limits in an export's quota.
type ownerFlags struct{ user, group string }

func (f *ownerFlags) register(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.user, "user", "",
		"the user's `ID` or name, or default for each user other than root that has no quota of its own")
	cmd.Flags().StringVar(&f.group, "group", "", "the Unix group's `ID` or name, or default")
	cmd.MarkFlagsMutuallyExclusive("user", "group")
}

// resolve replaces a name with its ID, if the node knows it.
func (f *ownerFlags) resolve(cmd *cobra.Command, o *options) {
	for kind, subject := range map[string]*string{api.OwnerUser: &f.user, api.OwnerGroup: &f.group} {
		if *subject == "" || *subject == "default" || isID(*subject) {
			continue
		}

		// A name that stays is refused by edit, which says what to do.
		id, _ := o.idOf(cmd, kind, *subject)
		*subject = cmp.Or(id, *subject)
	}
}

// edit lets change modify one limit in quota, or removes that limit if change is nil. The flags
// select the limit: that of one user or group, the default for each user or group, or without flags
// that of the whole export.
func (f *ownerFlags) edit(cmd *cobra.Command, quota *config.Quota, change func(l *config.Limit) error) error {
	removesLimit := change == nil
	update := func(l *config.Limit) error {
		if removesLimit {
			*l = config.Limit{}
			return nil
		}
		return change(l)
	}

	flag := "user"
	subject := f.user
	each := &quota.EachUser
	list := &quota.Users
	if cmd.Flags().Changed("group") {
		flag = "group"
		subject = f.group
		each = &quota.EachGroup
		list = &quota.Groups
	}

	switch {
	case !cmd.Flags().Changed(flag):
		// Without --user and --group, the limit is that of the whole export.
		total := quota.Total()
		err := update(&total)
		quota.Size = total.Size
		quota.Files = total.Files
		return err
	case subject == "default":
		return update(each)
	}

	id, err := strconv.ParseUint(subject, 10, 32)
	if err != nil {
		return usagef("--%s %q: the node knows no such name; specify a numeric ID, as `id` prints it on a client, "+
			"or default", flag, subject)
	}
	return editOwnerLimit(list, uint32(id), *each, change)
}

// editOwnerLimit lets change modify the limit of the user or group with the given ID, or removes
// that entry from the list if change is nil. An existing entry keeps its position. A new entry
// starts from defaultLimit and goes last, except that one for ID 0 starts without limits and goes
// first.
func editOwnerLimit(
	list *[]config.OwnerLimit, id uint32, defaultLimit config.Limit, change func(*config.Limit) error,
) error {
	var limit config.Limit
	position := slices.IndexFunc(*list, func(o config.OwnerLimit) bool { return o.ID == id })
	switch {
	case position >= 0:
		// The entry is taken out here, and put back below unless it is to be removed.
		limit = (*list)[position].Limit()
		*list = slices.Delete(*list, position, position+1)
	case id == 0:
		// The default does not apply to root.
		position = 0
	default:
		limit = defaultLimit
		position = len(*list)
	}

	removesLimit := change == nil
	if removesLimit {
		return nil
	}

	err := change(&limit)
	*list = slices.Insert(*list, position, config.OwnerLimit{ID: id, Size: limit.Size, Files: limit.Files})
	return err
}

// parseQuotaSize parses text, the value of the named flag, as a size or "none", and stores the
// result in to. It refuses a size of zero: the user would expect that to allow nothing, but the
// configuration uses zero for no limit.
func parseQuotaSize(flag, text string, to *config.Size) error {
	if err := parseSize(text, to); err != nil {
		return usagef("--%s: %v", flag, err)
	}
	if *to == 0 && text != "none" {
		return usagef("--%s: a limit of zero is not allowed; for no limit, use none", flag)
	}
	return nil
}

func newQuotaSet(o *options) *cobra.Command {
	var owner ownerFlags
	var size, files string

	cmd := &cobra.Command{
		Use:   "set VOLUME PATH [--user ID | --group ID] [--size SIZE] [--files COUNT]",
		Short: "Set the quota of an export, a user or a group",
		Long: `Set the quota of a whole export, or of a user or Unix group in it. A limit that you omit stays as it is.
A limit may be below the current usage; nothing more can then be stored until enough is deleted.

Exit code: 0 if the quota was set, 2 if the command line is wrong, 1 otherwise.`,
		Example: `  holdfast quota set main /home --size 2TiB --files 10000000
  holdfast quota set main /home --user default --size 20GiB
  holdfast quota set main /home --user 1000 --size none     # exempt from the default
  holdfast quota set main /projects --group 500 --size 1TiB`,
		Args:              cobra.ExactArgs(2),
		ValidArgsFunction: o.complete(volumeNames, exportPaths),
		RunE: func(cmd *cobra.Command, args []string) error {
			given := cmd.Flags().Changed
			if !given("size") && !given("files") {
				return usagef("specify a limit with --size or --files")
			}
			// "none" does not parse and yields 0, which means no limit.
			number, err := strconv.ParseUint(files, 10, 63)
			positive := err == nil && number > 0
			if given("files") && files != "none" && !positive {
				return usagef("--files %q: specify a positive number, or none", files)
			}

			return o.changeQuota(cmd, args, &owner, func(l *config.Limit) error {
				if given("files") {
					l.Files = number
				}
				if given("size") {
					return parseQuotaSize("size", size, &l.Size)
				}
				return nil
			})
		},
	}

	owner.register(cmd)
	cmd.Flags().StringVar(&size, "size", "", "the limit as a `size`, such as 50GiB, or none")
	cmd.Flags().StringVar(&files, "files", "", "the limit on the `count` of files and directories, or none")
	return cmd
}

// changeQuota passes the limit that owner selects to change, or removes it if change is nil. args
// has the volume and the export's path.
func (o *options) changeQuota(
	cmd *cobra.Command, args []string, owner *ownerFlags, change func(l *config.Limit) error,
) error {
	owner.resolve(cmd, o)
	res, err := o.changeExport(cmd, args[0], cleanPath(args[1]), func(e *config.Export) error {
		return owner.edit(cmd, &e.Quota, change)
	})
	if err != nil {
		return err
	}
	return printChanges(o, args[0], res)
}

func newQuotaRemove(o *options) *cobra.Command {
	var owner ownerFlags
	cmd := &cobra.Command{
		Use:   "remove VOLUME PATH [--user ID | --group ID]",
		Short: "Remove the quota of an export, a user or a group",
		Long: `Remove one quota. The default then applies to that user or group. Removing the quota of the whole export
leaves those of its users and groups in place.

Exit code: 0 if the quota no longer exists, 2 if the command line is wrong, 1 otherwise.`,
		Example:           "  holdfast quota remove main /home --user 1000",
		Args:              cobra.ExactArgs(2),
		ValidArgsFunction: o.complete(volumeNames, exportPaths),
		RunE: func(cmd *cobra.Command, args []string) error {
			return o.changeQuota(cmd, args, &owner, nil /* change */)
		},
	}
	owner.register(cmd)
	return cmd
}

func newQuotaList(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "list VOLUME [PATH]",
		Short: "Show usage and quotas",
		Long: `Show what each export of a volume stores. With PATH, show what each user and Unix group stores in that
export, largest first. The figures are exact, and no files are read for them.

Exit code: 0 if the volume's leader responded, 1 otherwise.`,
		Example:           "  holdfast quota list main\n  holdfast quota list main /home -o json",
		Args:              cobra.RangeArgs(1, 2),
		ValidArgsFunction: o.complete(volumeNames, exportPaths),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 2 {
				return listOwners(cmd, o, args[0], cleanPath(args[1]))
			}

			all, err := ask(cmd, o, func(ctx context.Context, c *client.Client) ([]api.Dataset, error) {
				return c.Datasets(ctx, args[0], api.DatasetOptions{})
			})
			if err != nil {
				return err
			}

			columns := []string{"PATH", "USED", "QUOTA", "FILES", "FILE QUOTA", "FULL", "IN SNAPSHOTS", "NOTE"}
			row := func(d api.Dataset) []any {
				held := ""
				if d.Snapshots > 0 || d.SnapshotBytes > 0 {
					held = humanize.IBytes(d.SnapshotBytes)
				}
				return append(usageCells(d.Path, d.Used, d.Limit), held, datasetNote(&d))
			}
			return printList(o, all, "nothing is exported: see `holdfast export add --help`", columns, row)
		},
	}
}

// listOwners prints the usage and quota of each user and Unix group in the export at path of the
// named volume.
func listOwners(cmd *cobra.Command, o *options, name, path string) error {
	all, err := ask(cmd, o, func(ctx context.Context, c *client.Client) ([]api.OwnerUsage, error) {
		return c.Usage(ctx, name, api.UsageOptions{Path: path})
	})
	if err != nil {
		return err
	}

	// Users come before groups, and within each kind the largest comes first.
	slices.SortStableFunc(all, func(a, b api.OwnerUsage) int {
		return cmp.Or(cmp.Compare(b.Kind, a.Kind), cmp.Compare(b.Used.Bytes, a.Used.Bytes))
	})

	ownerOf := func(u api.OwnerUsage) ownerID { return ownerID{kind: u.Kind, id: formatID(u.ID)} }
	var owners []ownerID
	for _, u := range all {
		owners = append(owners, ownerOf(u))
	}
	names := o.ownerNames(cmd.Context(), owners)

	return printList(o, all, path+" has no files", []string{"OWNER", "USED", "QUOTA", "FILES", "FILE QUOTA", "FULL"},
		func(u api.OwnerUsage) []any {
			title := fmt.Sprint(u.Kind, " ", u.ID) + names.suffix(ownerOf(u)) + omittedSuffix(u.Omitted)
			return usageCells(title, u.Used, u.Limit)
		})
}

// usageCells returns a name, followed by the columns USED, QUOTA, FILES, FILE QUOTA and FULL.
func usageCells(name string, used, limit api.Usage) []any {
	var byteQuota, fileQuota string
	if limit.Bytes != 0 {
		byteQuota = humanize.IBytes(limit.Bytes)
	}
	if limit.Files != 0 {
		fileQuota = strconv.FormatUint(limit.Files, 10)
	}

	var full cell
	if limit != (api.Usage{}) {
		fraction := used.Fraction(limit)
		full.text = fmt.Sprintf("%d %%", int(100*fraction))
		if fraction >= api.QuotaWarning {
			full.style = warn
		}
	}
	return []any{name, humanize.IBytes(used.Bytes), byteQuota, used.Files, fileQuota, full}
}

func datasetNote(dataset *api.Dataset) string {
	var notes []string
	if !dataset.Exported {
		notes = append(notes, "not exported")
	}
	if dataset.Mirror {
		notes = append(notes, "mirror")
	}
	if dataset.Counting {
		notes = append(notes, "still being counted")
	}
	if op := dataset.Operation; op != nil {
		notes = append(notes, op.Kind+" in progress", op.Stalled)
	}
	notes = append(notes, dataset.Problem)
	return strings.Join(words(notes), "; ")
}
