package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/wire/predecessor"
)

func newMirror(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "mirror",
		Short: "Manage mirrors of exports in another cluster",
		Long: `A mirror pairs an export with one in another cluster. One side is writable, and sends its changes at
an interval. The other side is read-only until it is promoted.

Exit code: 2 without a subcommand.`,
		Example: `  holdfast mirror add main /data --accept paris      # in the receiving cluster,
  holdfast mirror demote main /data                  # whose export is empty
  holdfast mirror add main /data --to lyon1,lyon2 --certificate-file lyon.pem   # in the source
  holdfast mirror list`,
	}
	cmd.AddCommand(newMirrorAdd(o), newMirrorSet(o), newMirrorRemove(o), newMirrorList(o))
	cmd.AddCommand(newMirrorSync(o), newMirrorPromote(o), newMirrorDemote(o))
	return cmd
}

func newMirrorSync(o *options) *cobra.Command {
	const long = `Send the changes up to now, and wait until the other cluster has them.

Exit code: 0 if it has them, 1 otherwise.`
	return newMirrorAction(o, api.MirrorSync, "Send a mirror's changes now", long, "" /* forceHelp */)
}

func newMirrorPromote(o *options) *cobra.Command {
	const long = `Make the export writable, with the content of the last complete transfer. The other cluster
cannot overwrite it afterward.

If any node of the other cluster responds, it must have been demoted first, so that nothing is lost.

Exit code: 0 if the export is writable, 1 otherwise.`
	const forceHelp = "promote even if the other side is writable or has newer changes"
	return newMirrorAction(o, api.MirrorPromote, "Make this side of a mirror writable", long, forceHelp)
}

func newMirrorDemote(o *options) *cobra.Command {
	const long = `Make the export read-only, so that it can receive changes. If the other side is read-only too,
send it the last changes, so that it can be promoted without loss.

If the other side is writable, its next transfer makes this export equal to it. Changes that were made
only here are kept in a snapshot whose name starts with "unsent-".

Exit code: 0 if the export is read-only and has nothing left to send, 1 otherwise.`
	const forceHelp = "demote without contacting the other side"
	return newMirrorAction(o, api.MirrorDemote, "Make this side of a mirror read-only", long, forceHelp)
}

func mirroredExports(c *api.Config) (paths []string) {
	for i := range c.Spec.Volumes {
		paths = append(paths, namesOf(c.Spec.Volumes[i].Mirrors, func(m config.Mirror) string { return m.Export })...)
	}
	slices.Sort(paths)
	return slices.Compact(paths)
}

func newMirrorAdd(o *options) *cobra.Command {
	return o.onlyNew(newMirrorChange(o), func(cfg *api.Config, args []string) error {
		export := cleanPath(args[1])
		if spec := cfg.Spec.Volume(args[0]); spec != nil && spec.Mirror(export) != nil {
			return fmt.Errorf("%s has a mirror already: change it with `holdfast mirror set`", export)
		}
		return nil
	})
}

func newMirrorSet(o *options) *cobra.Command {
	cmd := newMirrorChange(o)
	cmd.Use = "set VOLUME EXPORT FLAGS..."
	cmd.Short = "Change this cluster's side of a mirror"
	cmd.Long = `Change only the settings given as flags, which ` + "`holdfast mirror add --help`" + ` explains. A mirror
that does not exist is added.

Exit code: 0 if the mirror is configured, 2 if the command line is wrong, 1 otherwise.`
	cmd.Example = "  holdfast mirror set main /data --every 5m"
	return cmd
}

// newMirrorChange returns a command that adds or changes a mirror, with the help for adding one.
func newMirrorChange(o *options) *cobra.Command {
	var settings settingFlags[config.Mirror]
	cmd := &cobra.Command{
		Use:   "add VOLUME EXPORT FLAGS...",
		Short: "Add this cluster's side of a mirror",
		Long: `Add a mirror. A side needs --accept to receive changes, and
--to and --certificate-file to send them. Give both sides all three, so that the mirror can be
reversed. The receiving cluster issues the certificate, with ` + "`holdfast cert add NAME --mirror`" + `.

Exit code: 0 if the mirror is configured, 2 if the command line is wrong, 1 otherwise.`,
		Example: "  holdfast mirror add main /data --to lyon1,lyon2,lyon3 --certificate-file lyon.pem " +
			"--accept lyon --every 1m --rate 2MiB",
		Args:              cobra.ExactArgs(2),
		ValidArgsFunction: o.complete(volumeNames, exportPaths),
		RunE: func(cmd *cobra.Command, args []string) error {
			export := cleanPath(args[1])
			change, err := o.changeVolume(cmd, args[0], false /* force */, func(spec *config.VolumeSpec) error {
				if spec.Mirror(export) == nil {
					m := config.Default[config.Mirror]()
					m.Export = export
					spec.Mirrors = append(spec.Mirrors, m)
				}
				settings.apply(spec.Mirror(export))
				return nil
			})
			if err != nil {
				return err
			}
			return printChanges(o, args[0], change)
		},
	}

	settings.register(o, cmd)
	return cmd
}

func newMirrorRemove(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "remove VOLUME EXPORT",
		Short: "Remove this cluster's side of a mirror",
		Long: `Stop sending and accepting changes, and delete the mirror's snapshots. The files stay. A read-only side
stays read-only, so promote it first if clients are to write to it.

Exit code: 0 if the mirror was removed, 2 if that was not confirmed, 1 otherwise.`,
		Example:           "  holdfast mirror remove main /data",
		Args:              cobra.ExactArgs(2),
		ValidArgsFunction: o.complete(volumeNames, mirroredExports),
		RunE: func(cmd *cobra.Command, args []string) error {
			export := cleanPath(args[1])
			remove := func(spec *config.VolumeSpec) {
				spec.Mirrors = slices.DeleteFunc(spec.Mirrors, func(m config.Mirror) bool { return m.Export == export })
			}
			if err := o.confirmLoss(cmd, args[0], remove); err != nil {
				return err
			}

			change, err := o.changeVolume(cmd, args[0], false /* force */, func(spec *config.VolumeSpec) error {
				if spec.Mirror(export) == nil {
					known := namesOf(spec.Mirrors, func(m config.Mirror) string { return m.Export })
					return api.NotFound("mirror", export, known)
				}
				remove(spec)
				return nil
			})
			if err != nil {
				return err
			}
			return printChanges(o, args[0], change)
		},
	}

	cmd.Flags().BoolP("yes", "y", false, "confirm without prompting")
	return cmd
}

// mirrorRow is the JSON output for a mirror. Status is absent if the volume is not served.
type mirrorRow struct {
	Volume string            `json:"volume"`
	Spec   config.Mirror     `json:"spec"`
	Status *api.MirrorStatus `json:"status,omitempty"`
}

func sideText(m *api.MirrorStatus) string {
	if m.ReadOnly {
		return "read-only"
	}
	return "writable"
}

// runningText continues the line of a job whose transfer is long enough to have an estimated end.
func runningText(job *api.JobState) string {
	if job.Remaining == 0 {
		return ""
	}
	return "; " + api.Printable(job.Progress)
}

// offsiteSummary returns the lines of `holdfast status` for a volume's backups, its old
// server, and its slowest mirror.
func offsiteSummary(volume *api.VolumeStatus) (lines []string) {
	for _, b := range volume.Backups {
		age := durationText(b.Age) + " ago"
		if b.Newest.IsZero() {
			age = "none is known"
		}
		lines = append(lines, "last backup of "+volume.Name+" by job "+b.Name+": "+age+runningText(&b.JobState))
	}
	for _, r := range volume.Restores {
		lines = append(lines, "restore from "+api.Printable(r.Export)+" in "+volume.Name+": "+api.Printable(r.Progress))
	}

	if p := volume.Predecessor; p != nil && p.Stage != predecessor.Retired {
		lines = append(lines, predecessorLine(volume.Name, p))
	}
	if len(volume.Mirrors) == 0 {
		return lines
	}

	slowest := slices.MaxFunc(volume.Mirrors, func(a, b api.MirrorStatus) int { return cmp.Compare(a.Age, b.Age) })
	text := "mirror of " + api.Printable(slowest.Export) + " in " + volume.Name + ": " + sideText(&slowest) +
		" here, lag " + durationText(slowest.Age)
	if slowest.Newest.IsZero() {
		text += " (no complete transfer is known)"
	}
	text += runningText(&slowest.JobState)
	if n := len(volume.Mirrors) - 1; n > 0 {
		text += "; " + count(n, "other mirror has", "other mirrors have") + " less"
	}
	return append(lines, text)
}

func newMirrorList(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List the mirrors and their lag",
		Long: `List this cluster's sides of mirrors. The lag is the age of the newest snapshot that both sides have.

Exit code: 0 if the node responded, 1 otherwise.`,
		Example: "  holdfast mirror list",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			cfg, status, err := o.configAndStatus(cmd)
			if err != nil {
				return err
			}

			rows := []mirrorRow{}
			for _, volume := range cfg.Spec.Volumes {
				var known []api.MirrorStatus
				if served := status.Volume(volume.Name); served != nil {
					known = served.Mirrors
				}
				for _, mirror := range volume.Mirrors {
					row := mirrorRow{Volume: volume.Name, Spec: mirror}
					i := slices.IndexFunc(known, func(k api.MirrorStatus) bool { return k.Export == mirror.Export })
					if i >= 0 {
						row.Status = &known[i]
					}
					rows = append(rows, row)
				}
			}

			columns := []string{"VOLUME", "EXPORT", "SIDE", "LAG", "STATE"}
			return printList(o, rows, "no mirrors found: add one with `holdfast mirror add`", columns, mirrorCells)
		},
	}
}

func mirrorCells(row mirrorRow) []any {
	export := api.Printable(row.Spec.Export)
	if row.Status == nil {
		return []any{row.Volume, export, "", "", "unknown"}
	}
	return []any{row.Volume, export, sideText(row.Status), durationText(row.Status.Age), jobText(&row.Status.JobState)}
}

// newMirrorAction returns the command for an action on a mirror, with the help texts short and
// long. forceHelp is the help of --force; if it is empty, the command lacks that flag.
func newMirrorAction(o *options, action api.MirrorAction, short, long, forceHelp string) *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use:               string(action) + " VOLUME EXPORT",
		Short:             short,
		Long:              long,
		Example:           "  holdfast mirror " + string(action) + " main /data",
		Args:              cobra.ExactArgs(2),
		ValidArgsFunction: o.complete(volumeNames, mirroredExports),
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := ask(cmd, o, func(ctx context.Context, c *client.Client) (api.MirrorResult, error) {
				return c.Mirror(ctx, args[0], api.MirrorRequest{
					Export: cleanPath(args[1]),
					Action: action,
					Force:  force,
				})
			})
			if err != nil {
				return err
			}

			return o.print(res, func() error {
				note := cmp.Or(res.Note, "the other cluster has its changes up to "+timeText(res.Newest))
				o.sayf("%s is %s; %s", api.Printable(res.Export), sideText(&res.MirrorStatus), api.Printable(note))
				return nil
			})
		},
	}

	if forceHelp != "" {
		cmd.Flags().BoolVar(&force, "force", false, forceHelp)
	}
	return cmd
}
