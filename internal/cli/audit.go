package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/wire/exportfs"
)

func newAudit(o *options) *cobra.Command {
	var search api.AuditOptions
	var since, until string
	var lines int

	cmd := &cobra.Command{
		Use:   "audit [VOLUME] [PATH]",
		Short: "Search the audit log: changes, refusals and administrators' actions",
		Long: `Search the audit logs on all nodes, of one volume or of all, and show the newest matches. Turn the
log on with ` + "`holdfast export set VOLUME PATH --audit changes`" + `.

PATH is a path in the volume. It matches everything below it, and also the renames and rollbacks of
the directories above it. --op remove finds every way in which a file there has disappeared: also
a rename over it, its removal under a later name, and a rollback. With -o json, each line is one
record.

Exit code: 0 if the search was complete, even without matches; 3 if records are missing or a node
could not be searched; 2 if the command line is wrong; 1 otherwise.`,
		Example: `  holdfast audit /home/x/thesis.tex --since 7d
  holdfast audit main --op remove,rename --user 1000 --since 2027-01-04 --until 2027-01-05
  holdfast audit --op refused --client 10.0.0.0/24 -o json`,
		Args:              cobra.MaximumNArgs(2),
		ValidArgsFunction: o.complete(volumeNames, exportPaths),
		RunE: func(cmd *cobra.Command, args []string) error {
			// A single argument is a path if it has a slash, and otherwise a volume.
			onlyPath := len(args) == 1 && strings.Contains(args[0], "/")
			volumes := args
			if len(args) == 2 || onlyPath {
				search.Path = cleanPath(args[len(args)-1])
				volumes = args[:len(args)-1]
			}
			search.Limit = uint64(lines)
			if err := setPeriod(&search.Since, &search.Until, since, until); err != nil {
				return err
			}

			cfg, err := ask(cmd, o, o.knownConfig)
			if err != nil {
				return err
			}
			if len(volumes) == 0 {
				volumes = volumeNames(cfg)
			}

			found, err := o.searchAudit(cmd, volumes, search)
			if err != nil {
				return err
			}
			if err := o.printAudit(cmd.Context(), found, len(volumes) > 1 /* withVolume */); err != nil {
				return err
			}
			o.warnOfUnaudited(&cfg.Spec, volumes, search.Path)

			if len(found.Missing) > 0 || slices.ContainsFunc(found.Records, isAuditGap) {
				return withCode(ExitAttention, errSilent)
			}
			return nil
		},
	}

	cmd.Flags().StringVar(&since, "since", "",
		"show what happened from this `time` on: a date, a time as in RFC 3339, or an age such as 7d or 2h")
	cmd.Flags().StringVar(&until, "until", "", "show what happened up to this `time`, or the end of this date")
	cmd.Flags().StringVar(&search.Op, "op",
		"", "`operations` to show, separated by commas: "+strings.Join(api.AuditOps, ", "))
	cmd.Flags().StringVar(&search.User, "user", "",
		"show only this `user`: a UID, a Kerberos principal or an administrator")
	cmd.Flags().StringVar(&search.Client, "client", "", "show only clients with this `address`, or in this network")
	countVar(cmd.Flags(), &lines, "lines", "n", api.DefaultAuditRecords, 1, api.MaxAuditRecords, "most records to show")
	completeValues(cmd, "op", api.AuditOps...)
	return cmd
}

// setPeriod sets start and end to the values of --since and --until, which may be empty.
func setPeriod(start, end *time.Time, since, until string) (err error) {
	if since != "" {
		*start, err = parseTime("since", since, time.Now(), intoPast)
		if err != nil {
			return err
		}
	}
	if until != "" {
		*end, err = parseTime("until", until, time.Now(), intoPast)
		if err != nil {
			return err
		}
	}

	// A date without a time includes that whole day.
	if _, err := time.Parse(time.DateOnly, until); err == nil {
		*end = end.AddDate(0, 0, 1)
	}
	return nil
}

// isAuditGap reports whether a record stands for records that no node has, rather than for a match.
func isAuditGap(record api.AuditRecord) bool { return record.FirstMissing != 0 }

// warnOfUnaudited warns if the volumes' audit logs may not cover sought, the path that was searched
// for. An empty path stands for the whole of each volume.
func (o *options) warnOfUnaudited(spec *config.Spec, volumes []string, sought string) {
	audited := func(name string) bool { return audits(spec.Volume(name), sought) }
	if !slices.ContainsFunc(volumes, audited) {
		o.warn([]string{
			"the audit log is off there; turn it on with `holdfast export set VOLUME PATH --audit changes`",
		})
	}

	for _, name := range volumes {
		o.warn(unrecorded(spec.Volume(name), sought))
	}
}

// audits reports whether the audit log is on for any export of the volume at, below or above path.
func audits(v *config.VolumeSpec, path string) bool {
	return slices.ContainsFunc(v.Exports, func(e config.Export) bool {
		return e.Audit != "" && overlaps(e.Path, path)
	})
}

// unrecorded returns a warning for each export at, below or above the path sought whose audit log
// records less than that of an enclosing export. In such an export, a search without matches does
// not prove that nothing happened.
func unrecorded(volume *config.VolumeSpec, sought string) (warnings []string) {
	levels := map[string]string{}
	for _, e := range volume.Exports {
		levels[e.Path] = e.Audit
	}
	// AuditLevels starts with the level that records least.
	rank := func(level string) int { return slices.Index(exportfs.AuditLevels[:], level) }

	for _, export := range volume.Exports {
		if export.Refer != "" || !overlaps(export.Path, sought) {
			continue
		}
		for dir := export.Path; dir != "/"; {
			dir = path.Dir(dir)
			if rank(levels[dir]) > rank(export.Audit) {
				warnings = append(warnings, fmt.Sprintf(
					"%s is an export of its own, whose audit log records %s; "+
						"change that with `holdfast export set %s %[1]s --audit %[4]s`",
					export.Path, cmp.Or(export.Audit, "nothing"), volume.Name, levels[dir]))
				break
			}
		}
	}
	return warnings
}

// overlaps reports whether an export is at, below or above a path. An empty path stands for all.
func overlaps(export, path string) bool {
	if path == "" || path == export {
		return true
	}
	return exportfs.IsBelow(export, path) || exportfs.IsBelow(path, export)
}

// searchAudit returns the newest search.Limit matches in all the volumes together, oldest first. If
// there are several volumes, one that is down causes only a warning and an entry in Missing, so
// that the others are still searched.
func (o *options) searchAudit(
	cmd *cobra.Command, volumes []string, search api.AuditOptions,
) (all api.Audit, err error) {
	for _, name := range volumes {
		request := func(ctx context.Context, c *client.Client) (api.Audit, error) { return c.Audit(ctx, name, search) }
		found, err := askSaying(cmd, o, "searching the audit log of volume "+name, request)
		failure, ok := errors.AsType[*api.Error](err)
		down := ok && failure.Status == http.StatusServiceUnavailable
		if down && len(volumes) > 1 {
			found.Missing = []string{"any node"}
		} else if err != nil {
			return all, err
		}

		for _, node := range found.Missing {
			o.warn([]string{fmt.Sprintf("the log of volume %s could not be searched on %s", name, node)})
		}
		all.Records = append(all.Records, found.Records...)
		all.More = all.More || found.More
		all.Missing = append(all.Missing, found.Missing...)
	}

	// Each volume has returned up to search.Limit matches. Keep only that many of the newest in
	// total. Records that mark gaps do not count as matches.
	slices.SortStableFunc(all.Records, func(a, b api.AuditRecord) int { return a.Time.Compare(b.Time) })
	matches := 0
	for i := len(all.Records) - 1; i >= 0; i-- {
		if !isAuditGap(all.Records[i]) {
			matches++
		}
		if matches > int(search.Limit) {
			all.Records = all.Records[i+1:]
			all.More = true
			break
		}
	}
	return all, nil
}

// printAudit prints the records as a table, or as one line of JSON each. The table has the column
// VOLUME only if withVolume is set.
func (o *options) printAudit(ctx context.Context, found api.Audit, withVolume bool) error {
	if found.More {
		fmt.Fprintln(o.errOut, "these are the newest matches; for older ones, use -n or --until")
	}

	if o.json() {
		for _, r := range found.Records {
			if err := json.NewEncoder(o.out).Encode(r); err != nil {
				return fmt.Errorf("print: %w", err)
			}
		}
		return nil
	}

	columns := []string{"VOLUME", "TIME", "CLIENT", "USER", "OP", "RESULT", "WHAT"}
	firstColumn := 1
	if withVolume {
		firstColumn = 0
	}

	var users []ownerID
	for _, record := range slices.Backward(found.Records) {
		users = append(users, userOf(&record))
	}
	names := o.ownerNames(ctx, users)
	row := func(record api.AuditRecord) []any { return auditRow(record, names)[firstColumn:] }
	return printList(o, found.Records, "no record matches", columns[firstColumn:], row)
}

// auditRow returns a record's cells for all the columns of printAudit.
func auditRow(record api.AuditRecord, names ownerNames) []any {
	what := record.Path
	if record.To != "" {
		what += " -> " + record.To
	}

	if isAuditGap(record) {
		record.Detail = fmt.Sprintf("records %d to %d, from between %s and this time, are in no node's log",
			record.FirstMissing, record.Seq, cmp.Or(timeText(record.Since), "the start"))
	}
	if record.Partial {
		record.Detail = "some of the " + record.Detail
	}
	if what != "" && record.Detail != "" {
		record.Detail = " (" + record.Detail + ")"
	}

	result := cell{record.Result, plain}
	if record.Result != "ok" {
		result = cell{cmp.Or(record.Result, "-"), warn}
	}
	user := api.Printable(cmp.Or(record.Principal, record.User)) + names.suffix(userOf(&record))
	return []any{
		record.Volume, timeText(record.Time), record.Client, user, record.Op, result,
		api.Printable(what + record.Detail),
	}
}
