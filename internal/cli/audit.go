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
	var q api.AuditOptions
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
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if n := len(args); n == 2 || (n == 1 && strings.Contains(args[0], "/")) {
				q.Path = cleanPath(args[n-1])
				args = args[:n-1]
			}
			q.Limit = uint64(lines)
			if since != "" {
				q.Since, err = parseTime("since", since, time.Now(), -1)
			}
			if err == nil && until != "" {
				q.Until, err = parseTime("until", until, time.Now(), -1)
			}
			if _, notDate := time.Parse(time.DateOnly, until); notDate == nil {
				q.Until = q.Until.AddDate(0, 0, 1)
			}
			if err != nil {
				return err
			}
			cfg, err := ask(cmd, o, o.config)
			if err != nil {
				return err
			}
			if len(args) == 0 {
				args = volumeNames(cfg)
			}
			found, err := o.searchAudit(cmd, args, q)
			if err == nil {
				err = o.printAudit(found, len(args) > 1)
			}
			if err == nil && !slices.ContainsFunc(args, func(name string) bool { return audits(cfg.Spec.Volume(name), q.Path) }) {
				o.warn([]string{"the audit log is off there; turn it on with `holdfast export set VOLUME PATH --audit changes`"})
			}
			if err == nil {
				for _, name := range args {
					o.warn(unrecorded(cfg.Spec.Volume(name), q.Path))
				}
			}
			if err == nil && (len(found.Missing) > 0 || slices.ContainsFunc(found.Records, func(r api.AuditRecord) bool { return r.FirstMissing != 0 })) {
				err = withCode(ExitAttention, errSilent)
			}
			return err
		},
	}
	cmd.Flags().StringVar(&since, "since", "", "show what happened from this `time` on: a date, a time as in RFC 3339, or an age such as 7d or 2h")
	cmd.Flags().StringVar(&until, "until", "", "show what happened up to this `time`, or the end of this date")
	cmd.Flags().StringVar(&q.Op, "op", "", "`operations` to show, separated by commas: "+strings.Join(api.AuditOps, ", "))
	cmd.Flags().StringVar(&q.User, "user", "", "show only this `user`: a UID, a Kerberos principal or an administrator")
	cmd.Flags().StringVar(&q.Client, "client", "", "show only clients with this `address`, or in this network")
	countVar(cmd.Flags(), &lines, "lines", "n", api.DefaultAuditRecords, 1, api.MaxAuditRecords, "most records to show")
	completeValues(cmd, "op", api.AuditOps...)
	return cmd
}

// audits reports whether a volume has an audit log for any export in or around path.
func audits(v *config.VolumeSpec, path string) bool {
	return slices.ContainsFunc(v.Exports, func(e config.Export) bool {
		return e.Audit != "" && overlaps(e.Path, path)
	})
}

// unrecorded returns a warning for each export in or around path that records less than an export
// above it. An empty result of a search proves nothing there.
func unrecorded(v *config.VolumeSpec, sought string) (warnings []string) {
	levels := map[string]string{}
	for _, e := range v.Exports {
		levels[e.Path] = e.Audit
	}
	rank := func(level string) int { return slices.Index(exportfs.AuditLevels[:], level) }

	for _, e := range v.Exports {
		if e.Refer != "" || !overlaps(e.Path, sought) {
			continue
		}
		for dir := e.Path; dir != "/"; {
			dir = path.Dir(dir)
			if rank(levels[dir]) > rank(e.Audit) {
				warnings = append(warnings, fmt.Sprintf(
					"%s is an export of its own, whose audit log records %s; change that with `holdfast export set %s %[1]s --audit %[4]s`",
					e.Path, cmp.Or(e.Audit, "nothing"), v.Name, levels[dir]))
				break
			}
		}
	}
	return warnings
}

// overlaps reports whether an export is in or around a path. An empty path stands for all.
func overlaps(export, path string) bool {
	if path == "" || path == export {
		return true
	}
	return exportfs.IsBelow(export, path) || exportfs.IsBelow(path, export)
}

// searchAudit returns the newest matches in all the volumes. One that is down must not keep the
// others from being searched.
func (o *options) searchAudit(cmd *cobra.Command, volumes []string, q api.AuditOptions) (all api.Audit, err error) {
	for _, name := range volumes {
		found, err := askSaying(cmd, o, "searching the audit log of volume "+name, func(ctx context.Context, c *client.Client) (api.Audit, error) { return c.Audit(ctx, name, q) })
		if e, ok := errors.AsType[*api.Error](err); ok && e.Status == http.StatusServiceUnavailable && len(volumes) > 1 {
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
	slices.SortStableFunc(all.Records, func(a, b api.AuditRecord) int { return a.Time.Compare(b.Time) })
	for i, matches := len(all.Records)-1, 0; i >= 0; i-- {
		if all.Records[i].FirstMissing == 0 {
			matches++
		}
		if matches > int(q.Limit) {
			all.Records = all.Records[i+1:]
			all.More = true
			break
		}
	}
	return all, nil
}

func (o *options) printAudit(found api.Audit, volumes bool) error {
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
	first := 1
	if volumes {
		first = 0
	}
	return printList(o, found.Records, "no record matches", columns[first:], func(r api.AuditRecord) []any {
		what := r.Path
		result := cell{r.Result, plain}
		if r.To != "" {
			what += " -> " + r.To
		}
		if r.FirstMissing != 0 {
			r.Detail = fmt.Sprintf("records %d to %d, from between %s and this time, are in no node's log", r.FirstMissing, r.Seq, cmp.Or(timeText(r.Since), "the start"))
		}
		if r.Partial {
			r.Detail = "some of the " + r.Detail
		}
		if what != "" && r.Detail != "" {
			r.Detail = " (" + r.Detail + ")"
		}
		if r.Result != "ok" {
			result = cell{cmp.Or(r.Result, "-"), warn}
		}
		return []any{r.Volume, timeText(r.Time), r.Client, api.Printable(cmp.Or(r.Principal, r.User)), r.Op, result, api.Printable(what + r.Detail)}[first:]
	})
}
