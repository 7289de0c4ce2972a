package cli

import (
	"errors"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/cutover"
)

func newSwitchCopy(o *options) *cobra.Command {
	var file, rate string
	cmd := &cobra.Command{
		Use:   "copy -f FILE",
		Short: "Copy the files of another NFS server while it is in use",
		Long: `Copy the exports of each volume that has ` + "`copy_from`" +
			` from that server, over NFS. The volume is created
without its address, which it gets from ` + "`holdfast switch`" + `. Nothing is written to the old server. It must
export the directories to all data nodes, with no_root_squash.

Each run copies only what has changed. If the command is interrupted, run it again to continue.

Exit code: 0 if all files were copied as they are, 2 if the file is invalid, 3 if the output lists
something that was not carried over, 1 otherwise.`,
		Example: `  holdfast config import exports --address 10.0.0.10/24 --copy-from 10.0.0.10 >cluster.yaml
  holdfast switch copy -f cluster.yaml --rate 100MiB`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var limit config.Size
			if rate != "" {
				if err := parseSize(strings.TrimSuffix(rate, "/s"), &limit); err != nil {
					return usagef("--rate: %v", err)
				}
			}

			parsed, err := o.readSpec(file)
			if err != nil {
				return err
			}
			volumes := cutover.VolumesToCopy(parsed.spec)
			if len(volumes) == 0 {
				return usagef("no volume in %s has `copy_from`: add it, or import with --copy-from", file)
			}

			cluster, err := o.client()
			if err != nil {
				return err
			}
			defer cluster.Close()
			env := cutover.Env{Cluster: cluster, Console: &switchTerminal{terminal: terminal{o}}}

			results := map[string]*api.CopyResult{}
			lossy := false
			for _, volume := range volumes {
				result, err := env.Copy(cmd.Context(), parsed.spec, &volume, uint64(limit))
				if err != nil {
					return err
				}
				results[volume.Name] = result
				lossy = lossy || len(result.Problems) > 0
				if !o.json() {
					o.describeCopy(volume.Name, result)
				}
			}

			// The text was printed after each volume, so only JSON is left to print.
			if err := o.print(results, func() error { return nil }); err != nil {
				return err
			}
			if !lossy {
				return nil
			}
			return withCode(ExitAttention, errors.New("not everything was carried over: "+
				"remove the causes and run this again, or accept them with `holdfast switch --lossy`, "+
				"and unread files with --force as well"))
		},
	}

	cmd.Flags().StringVarP(&file, "file", "f", "", "the `file`, YAML or JSON; - for standard input")
	cmd.Flags().StringVar(&rate, "rate", "", "read at most this `size` per second, such as 100MiB")
	return cmd
}

// maxPathsShown is how many files of a problem the text output names.
const maxPathsShown = 10

func (o *options) describeCopy(volume string, result *api.CopyResult) {
	o.sayf("volume %s has %s, whose sizes add up to %s (holes in sparse files take no space)",
		volume, count(int(result.Files), "file", "files"), humanize.IBytes(result.Bytes))
	o.sayf("this pass found %d changed, and read %s in %v with NFS %s",
		result.Changed, humanize.IBytes(result.ReadBytes), result.Took.Round(100*time.Millisecond),
		api.List(result.Versions))
	if result.Changing > 0 {
		o.sayf("%s being changed; the next pass takes care of that",
			count(int(result.Changing), "file was", "files were"))
	}

	for _, text := range result.Warnings {
		o.warn([]string{api.Printable(text)})
	}
	o.listProblems(result)
}

func (o *options) listProblems(result *api.CopyResult) {
	for _, problem := range result.Problems {
		o.sayf("%s: %s", count(int(problem.Count), "file", "files"), api.Printable(problem.Reason))
		for _, path := range problem.Paths[:min(len(problem.Paths), maxPathsShown)] {
			o.sayf("  %s", api.Printable(path))
		}
		if problem.Count > maxPathsShown {
			o.sayf("  ... (-o json lists more)")
		}
	}
}
