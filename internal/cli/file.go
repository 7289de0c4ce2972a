package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
)

func newFile(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "file",
		Short: "Find and restore files from snapshots and backups",
		Long: `Find an earlier version of a file or a directory, and restore it. No mount is needed, and no command
shows the content of a file.

PATH is a path in the volume, which starts with that of the export. Symbolic links are not followed. A
path with unprintable characters is shown in double quotes, and is accepted in that form.

Exit code: 2 without a subcommand.`,
		Example: `  holdfast export file list main /home/ann --deleted
  holdfast export file versions main /home/ann/report.odt
  holdfast export file restore main /home/ann/report.odt`,
	}
	cmd.AddCommand(newFileList(o), newFileVersions(o), newFileRestore(o), newRestores(o))
	return cmd
}

func fileSourceFlags(o *options, cmd *cobra.Command, source *api.FileSource) {
	cmd.Flags().StringVar(&source.Snapshot, "snapshot", "", "use the snapshot with this `name`")
	cmd.Flags().StringVar(&source.Backup, "backup", "", "use the backup with this `name`")
	cmd.Flags().StringVar(&source.Job, "job", "", "use the backups of the job with this `name`")
	o.completeFlag(cmd, "job", backupJobNames)
}

// filePath returns an argument in the form that the API expects.
func filePath(arg string) string { return api.QuotePath(cleanPath(arg)) }

// filePathText returns a path from the API in a form that is safe to print and can be typed again.
func filePathText(quoted string) string {
	file := api.UnquotePath(quoted)
	if api.Printable(file) != file {
		return strconv.Quote(file)
	}
	return file
}

func fileSizeText(kind string, size uint64) string {
	if kind != api.FileRegular {
		return kind
	}
	return humanize.IBytes(size)
}

func newFileList(o *options) *cobra.Command {
	var query api.FileListOptions
	var source api.FileSource
	var lines int

	cmd := &cobra.Command{
		Use:   "list VOLUME PATH",
		Short: "List a directory as it is now, in a snapshot or in a backup",
		Long: `List a directory. --deleted adds the names that only snapshots have, each with the newest of those
snapshots. --job without --backup selects the job's newest backup.

Exit code: 0 if the list is complete, 3 if there may be more entries than -n allows, 2 if the command
line is wrong, 1 otherwise.`,
		Example: `  holdfast export file list main /home/ann --deleted --match report
  holdfast export file list main /home/ann --snapshot daily.2030-01-31_0000`,
		Args:              cobra.ExactArgs(2),
		ValidArgsFunction: o.complete(volumeNames, exportPaths),
		RunE: func(cmd *cobra.Command, args []string) error {
			query.Path = filePath(args[1])
			query.Snapshot = source.Snapshot
			query.Job = source.Job
			query.Backup = source.Backup
			list, err := ask(cmd, o, func(ctx context.Context, c *client.Client) (api.FileList, error) {
				return collectFiles(ctx, c, args[0], query, lines)
			})
			if err != nil {
				return err
			}

			columns := []string{"MODE", "OWNER", "SIZE", "MODIFIED", "NAME"}
			if query.Deleted {
				columns = append(columns, "DELETED AFTER")
			}
			var owners []ownerID
			for _, entry := range list.Entries {
				owners = append(owners, unixUser(entry.UID), unixGroup(entry.GID))
			}
			names := o.ownerNames(cmd.Context(), owners)
			row := func(entry api.FileEntry) []any { return fileRow(&entry, names)[:len(columns)] }
			err = o.print(list, func() error { return printList(o, list.Entries, "no entries", columns, row) })
			if err == nil && list.Next != "" {
				return withCode(ExitAttention, errors.New("there may be more entries: use --match, or raise -n"))
			}
			return err
		},
	}

	const maxLines = 10_000_000
	fileSourceFlags(o, cmd, &source)
	cmd.Flags().BoolVar(&query.Deleted, "deleted", false, "also show the names that only snapshots have")
	cmd.Flags().StringVar(&query.Match, "match", "", "show only the names that contain this `text`, in any case")
	countVar(cmd.Flags(), &lines, "lines", "n", api.MaxFileEntries, 1, maxLines, "most entries to show")
	return cmd
}

// collectFiles joins the pages of a directory, until it has the given number of entries.
func collectFiles(
	ctx context.Context, c *client.Client, volume string, query api.FileListOptions, most int,
) (api.FileList, error) {
	entries := []api.FileEntry{}
	for {
		query.Limit = uint64(min(most-len(entries), api.MaxFileEntries))
		page, err := c.Files(ctx, volume, query)
		if err != nil {
			return page, err
		}
		entries = append(entries, page.Entries...)
		query.After = page.Next

		if page.Next == "" || len(entries) >= most {
			slices.SortFunc(entries, func(a, b api.FileEntry) int { return cmp.Compare(a.Name, b.Name) })
			page.Entries = entries
			return page, nil
		}
	}
}

func fileRow(entry *api.FileEntry, names ownerNames) []any {
	// A quoted path is shown in full, because only that form can be typed again.
	name := filePathText(entry.Path)
	if path.IsAbs(name) {
		name = entry.Name
	}

	owner := names.nameOrID(unixUser(entry.UID)) + ":" + names.nameOrID(unixGroup(entry.GID))
	return []any{
		fmt.Sprintf("%04o", entry.Mode), owner,
		fileSizeText(entry.Kind, entry.Size), timeText(entry.Modified), name, entry.Snapshot,
	}
}

func newFileVersions(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "versions VOLUME PATH",
		Short: "Show the earlier versions of a file, and its removal",
		Long: `Show each version of a file, with the newest snapshot or backup that has it. For a directory, all
snapshots and backups that have it are shown. If the path is gone and its export has an audit log, the
command also says which user has removed or renamed it.

Exit code: 0 if the search was complete, even without a result; 3 if backups or the audit log could not
be searched completely; 2 if the command line is wrong; 1 otherwise.`,
		Example:           `  holdfast export file versions main /home/ann/report.odt`,
		Args:              cobra.ExactArgs(2),
		ValidArgsFunction: o.complete(volumeNames, exportPaths),
		RunE: func(cmd *cobra.Command, args []string) error {
			search := func(ctx context.Context, c *client.Client) (api.FileVersions, error) {
				return c.FileVersions(ctx, args[0], api.FileVersionOptions{Path: filePath(args[1]), Backups: true})
			}
			found, err := askSaying(cmd, o, "searching snapshots and backups", search)
			if err != nil {
				return err
			}

			o.warn(found.Warnings)
			err = o.print(found, func() error {
				names := o.ownerNames(cmd.Context(), []ownerID{userOf(found.Removal)})
				o.sayf("%s: %s\n", filePathText(found.Path), fileStateText(&found, names))
				columns := []string{"AS OF", "SIZE", "MODIFIED", "IN"}
				return printList(o, found.Versions, "no snapshot or backup has it", columns, fileVersionRow)
			})
			if err == nil && len(found.Warnings) > 0 {
				return withCode(ExitAttention, errSilent)
			}
			return err
		},
	}
}

// fileStateText describes the current file, or what has become of it.
func fileStateText(found *api.FileVersions, names ownerNames) string {
	record := found.Removal
	switch {
	case found.Current != nil:
		return fileSizeText(found.Current.Kind, found.Current.Size) + ", modified " + timeText(found.Current.Modified)
	case !found.Audited:
		return "does not exist, and its export has no audit log that could say why"
	case record == nil:
		return "does not exist, and the audit log has no record of its removal"
	}

	user := api.Printable(cmp.Or(record.Principal, record.User)) + names.suffix(userOf(record))
	if record.Client != "" {
		user = "user " + user + " on " + record.Client
	}
	action := "removed " + filePathText(record.Path)
	switch record.Op {
	case "rename":
		action = "renamed " + filePathText(record.Path) + " to " + filePathText(record.To)
	case "admin":
		action = "changed " + filePathText(record.Path) + " (" + api.Printable(record.Detail) + ")"
	}
	return fmt.Sprintf("gone since %s, when %s %s", timeText(record.Time), user, action)
}

func fileVersionRow(version api.FileVersion) []any {
	source := api.Printable(version.Title())
	if version.Same {
		source += " (same as now)"
	}
	return []any{timeText(version.Time), fileSizeText(version.Kind, version.Size), timeText(version.Modified), source}
}

func newFileRestore(o *options) *cobra.Command {
	var request api.FileRestoreRequest

	cmd := &cobra.Command{
		Use:   "restore VOLUME PATH",
		Short: "Restore a file or a directory, in its place or beside it",
		Long: `Restore a file, or a directory with everything in it, with the owners and permissions that it had.
Without --snapshot or --backup, this takes the newest version that differs from the present one. For a
directory, that is the newest snapshot or backup that has it. To restore an existing directory in place,
name the last one from before the loss; if there are several, the command lists them.

If PATH exists, choose one of these; on a terminal, the command asks:

  --only missing   brings back what is missing, and changes nothing else
  --only changed   also brings back the files that have changed
  --replace        also sets aside newer files, so that PATH is as it was
  --beside         restores a copy under a new name

The first three keep PATH and its subdirectories, so their mounts go on working, and leave unchanged
files alone. PATH may then be a whole export. Nothing is deleted: displaced files go to a directory
.replaced-DATE-RANDOM at the top of the export, which only one user can enter. Programs that have
one open keep using it, until they open its path again. A client may take a minute to notice the
restore, unless you list the directory there.

The restore goes on if you interrupt the command; see "holdfast export file restores". If the backup is
damaged, what is intact is restored beside PATH, and the rest is listed.

Exit code: 0 if it is restored completely, 2 if the command line is wrong, 1 otherwise.`,
		Example: `  holdfast export file restore main /home/ann/report.odt
  holdfast export file restore main /home/ann --snapshot daily.2030-01-31_0000 --only missing
  holdfast export file restore main /home/ann/thesis --snapshot daily.2030-01-31_0000 --beside
  holdfast export file restore main /home/ann/report.odt --backup 2030-01-04T02:30:00Z --replace`,
		Args:              cobra.ExactArgs(2),
		ValidArgsFunction: o.complete(volumeNames, exportPaths),
		RunE: func(cmd *cobra.Command, args []string) error {
			request.Path = filePath(args[1])
			if !slices.Contains([]string{"", api.OnlyMissing, api.OnlyChanged}, request.Only) {
				return usagef("--only takes %s or %s", api.OnlyMissing, api.OnlyChanged)
			}
			undecided := !request.Beside && !request.Replace && request.Only == ""
			if undecided && isTerminal(o.in) && isTerminal(o.errOut) {
				if err := askWhereToRestore(cmd, o, args[0], &request); err != nil {
					return err
				}
			}

			result, err := restoreFile(cmd, o, args[0], request)
			if err != nil {
				return ifInterrupted(err, restoreGoesOn(args[0]))
			}

			o.warn(result.Warnings)
			err = o.print(result, func() error {
				o.sayRestoredFile(&result)
				return nil
			})
			if err != nil {
				return err
			}
			return result.Err()
		},
	}

	fileSourceFlags(o, cmd, &request.FileSource)
	cmd.Flags().BoolVar(&request.Beside, "beside", false, "restore it under a new name in the same directory")
	cmd.Flags().BoolVar(&request.Replace, "replace", false, "restore in place, and set aside changed and newer files")
	cmd.Flags().StringVar(&request.Only, "only", "",
		"restore in place only the files of this `kind`: missing, or changed (which includes missing)")
	cmd.MarkFlagsMutuallyExclusive("beside", "replace", "only")
	return cmd
}

func restoredAmountText(result *api.RestoredFile) string {
	text := count(int(result.Files), "file", "files") + ", " + humanize.IBytes(result.Bytes)
	if result.Unchanged > 0 {
		text += fmt.Sprintf(" (%d more left alone)", result.Unchanged)
	}
	return text
}

func (o *options) sayRestoredFile(result *api.RestoredFile) {
	file, source := filePathText(result.Path), api.Printable(result.Title())
	if result.Files+result.SetAside+result.Skipped == 0 {
		o.sayf("%s needs nothing from %s, so nothing was changed", file, source)
		o.sayf("`holdfast export file versions` lists the older versions, which --snapshot or --backup selects")
		return
	}

	o.sayf("restored %s from %s: %s", file, source, restoredAmountText(result))
	o.sayKept(result)
	o.sayLosses(&result.BackupLosses)
}

// sayKept says where a restore has put what it has displaced. result may be nil.
func (o *options) sayKept(result *api.RestoredFile) {
	switch {
	case result == nil || result.Kept == "":
	case result.Kind == api.FileDirectory && result.SetAside > 0:
		o.sayf("set aside %s in %s", count(int(result.SetAside), "file", "files"), filePathText(result.Kept))
	default:
		o.sayf("what was there is now %s", filePathText(result.Kept))
	}
}

func restoreFile(
	cmd *cobra.Command, o *options, volume string, request api.FileRestoreRequest,
) (api.RestoredFile, error) {
	restore := func(ctx context.Context, c *client.Client) (api.RestoredFile, error) {
		return c.RestoreFile(ctx, volume, request)
	}
	return askSaying(cmd, o, "looking for the files", restore)
}

// askWhereToRestore lets the user choose what happens if the path exists. It also
// fixes the request's source, so that the version is the one that the question has named.
func askWhereToRestore(cmd *cobra.Command, o *options, volume string, request *api.FileRestoreRequest) error {
	trial := *request
	trial.DryRun = true
	trial.Replace = true
	plan, err := restoreFile(cmd, o, volume, trial)
	request.FileSource = plan.FileSource
	if err != nil || plan.Kept == "" {
		return err
	}

	o.warn(plan.Warnings)
	question := fmt.Sprintf("%s exists. The version in %s can go beside it, or replace it.\n"+
		"What is replaced is kept in %s.\n",
		filePathText(plan.Path), api.Printable(plan.Title()), filePathText(plan.Kept))
	choices := "beside or replace"
	if plan.Kind == api.FileDirectory {
		question += "You can also restore only the missing files, or the missing and the changed ones.\n"
		choices = "missing, changed, replace or beside"
	}
	word, _, err := o.prompt(cmd.Context(), question+"Type "+choices+": ")
	if err != nil {
		return err
	}

	switch answer := strings.ToLower(word); answer {
	case "beside":
		request.Beside = true
	case "replace":
		request.Replace = true
	case api.OnlyMissing, api.OnlyChanged:
		request.Only = answer
	default:
		return usagef("%q is not one of %s: nothing was changed", word, choices)
	}
	return nil
}
