package cli

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/adopt"
)

func newAdopt(host *machine) *cobra.Command {
	var flags volumeFlags
	var name string
	var lossy, dryRun, undo, force bool

	cmd := &cobra.Command{
		Use:   "adopt DIR (--address IP/LENGTH | --listen IP:PORT) --client CLIENT:OPTIONS",
		Short: "Create a volume from the files in a directory, without copying them",
		Long: `Create a volume from the files in a directory on this node. Run this as root. The data stays where
it is on disk, so even terabytes take only minutes. Afterwards the directory is empty, and clients
access the files through the volume. They mount the directory's original path, unless you set
another path with --export.

Before you start, stop the NFS server that exports the directory and all programs that use it. The
directory must be on the same mounted file system as the node's data directory, or as the disk given
with --disk. Files with hard links outside the directory are refused.

If the directory is on a failover group's storage, such as DRBD, add --group and run this on the
node where the group is running. The volume stays on that storage and moves with the group until
you run ` + "`holdfast volume replicate`" + `.

Volumes preserve owners, modes, POSIX ACLs, times, links, devices, holes and user extended
attributes ("user."). They do not preserve file capabilities, the NFSv4 ACLs of ZFS, or other
attributes. Files that have any of these are refused unless you add --lossy. A file that loses an
ACL is then left to its owner. --dry-run shows what would be refused, and lists all such files with
-o json.

If the command is interrupted, no file is lost. Run it again to finish, or use --undo to put
everything back. --undo works until the volume has been created.

Without --group, the volume starts with one copy. For more, run ` + "`holdfast volume set NAME --copies 3`" + `.

Exit code: 0 if the volume is being served, 2 if the command line is invalid, 3 if --dry-run found
something that would be refused, 1 otherwise.`,
		Example: `  holdfast volume adopt /srv/projects --dry-run
  holdfast volume adopt /srv/projects --address 10.0.0.50/24 --client '10.0.0.0/24:rw'
  holdfast volume adopt /srv/data/files --group disk --address 10.0.0.50/24 --client '10.0.0.0/24:rw'
  holdfast volume adopt /srv/projects --name main --export /data --address 10.0.0.50/24 --client '10.0.0.0/24:rw'`,
		Args: cobra.ExactArgs(1),
		ValidArgsFunction: func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
			return nil, cobra.ShellCompDirectiveFilterDirs
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx := cmd.Context()
			node := host.localNode()
			defer node.API.Close()

			// Only --group and --disk matter here: they say where the volume will be stored.
			place := flags.settings.value()
			adoption, err := node.NewAdoption(ctx, args[0], place.Group, place.Disk)
			if err != nil {
				return err
			}
			if dryRun {
				return surveyAdoption(ctx, host.o, adoption, lossy)
			}

			if err := adoption.Lock(); err != nil {
				return err
			}
			defer adoption.Unlock()
			if undo {
				return adoption.Undo(ctx)
			}

			if name == "" {
				name = filepath.Base(adoption.Files.Dir)
			}
			if flags.export == "" {
				flags.export = adoption.Files.Dir
			}

			spec := config.NewVolume(name)
			spec.Copies = 1
			if err := flags.apply(cmd, &spec); err != nil {
				return err
			}

			// flags.apply has added the only export. The adopted files appear at its path.
			adoption.Files.At = spec.Exports[0].Path
			result, err := adoption.Run(ctx, &spec, lossy, force)
			if err != nil {
				return err
			}
			finishedEarlierAttempt := result == nil
			if finishedEarlierAttempt {
				return nil
			}
			return host.o.print(result, func() error {
				printAdoption(host.o, result)
				return nil
			})
		},
	}

	flags.register(host.o, cmd, placeFlags...)
	cmd.Flags().StringVar(&name, "name", "", "`name` of the volume (default: the name of the directory)")
	cmd.Flags().StringVar(&flags.export, "export", "", "`path` that clients mount (default: the path of the directory)")
	clientFlag(cmd, &flags.clients,
		"clients that may use the export, as `CLIENT:OPTIONS` (see `holdfast export add`); can be repeated")
	cmd.Flags().BoolVar(&lossy, "lossy", false, "accept the loss of attributes that a volume does not preserve")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "show what would be refused or lost, without changing anything")
	cmd.Flags().BoolVar(&undo, "undo", false, "undo an earlier command that did not finish")
	forceFlag(cmd, &force)
	return cmd
}

// surveyAdoption implements --dry-run. It exits with ExitAttention if anything prevents the
// adoption. lossy is the value of --lossy.
func surveyAdoption(ctx context.Context, o *options, adoption *adopt.Adoption, lossy bool) error {
	survey, err := adoption.Survey(ctx, lossy)
	if err != nil {
		return err
	}

	err = o.print(adopt.Result{Survey: *survey}, func() error {
		files := count(int(survey.Files), "file", "files")
		o.sayf("%s: %s, %s", adoption.Files.Dir, files, humanize.IBytes(survey.Bytes))
		for _, text := range survey.Obstacles {
			o.sayf("! %s", text)
		}
		return nil
	})
	if err == nil && len(survey.Obstacles) > 0 {
		return withCode(ExitAttention, errSilent)
	}
	return err
}

func printAdoption(o *options, result *adopt.Result) {
	printCreated(o, result.Volume, "" /* suggestedExport */)
	took := time.Duration(result.Seconds * float64(time.Second))
	o.sayf("%s, %s, in %s; %s is now empty",
		count(int(result.Files), "file", "files"), humanize.IBytes(result.Bytes), durationText(took), result.Dir)

	if result.BelowReserve {
		fmt.Fprintf(o.errOut, "warning: clients cannot write until more than %v is free on the disk\n",
			result.Volume.Reserve)
	}
}
