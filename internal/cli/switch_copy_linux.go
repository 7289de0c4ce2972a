package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

func newSwitchCopy(o *options) *cobra.Command {
	var file, rate string
	cmd := &cobra.Command{
		Use:   "copy -f FILE",
		Short: "Copy the files of another NFS server while it is in use",
		Long: `Copy the exports of each volume that has ` + "`copy_from`" + ` from that server, over NFS. The volume is created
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
				if err := parseSize(rate, &limit); err != nil {
					return usagef("--rate: %v", err)
				}
			}
			f, err := o.readSpec(file)
			if err != nil {
				return err
			}
			results, lossy := map[string]*api.CopyResult{}, false
			for i := range f.spec.Volumes {
				v := &f.spec.Volumes[i]
				if v.CopyFrom == "" {
					continue
				}
				if err := o.park(cmd, f.spec, v, false); err != nil {
					return err
				}
				res, err := o.copyPass(cmd, v, "copying", api.CopyRequest{Rate: uint64(limit)})
				if err != nil {
					return err
				}
				if results[v.Name], lossy = &res, lossy || len(res.Problems) > 0; !o.json() {
					o.describeCopy(v.Name, &res)
				}
			}
			if len(results) == 0 {
				return usagef("no volume in %s has `copy_from`: add it, or import with --copy-from", file)
			}
			if err := o.print(results, func() error { return nil }); err != nil || !lossy {
				return err
			}
			return withCode(ExitAttention, errors.New("not everything was carried over: remove the causes and run this again, or accept them with `holdfast switch --lossy`, and unread files with --force as well"))
		},
	}
	cmd.Flags().StringVarP(&file, "file", "f", "", "the `file`, YAML or JSON; - for standard input")
	cmd.Flags().StringVar(&rate, "rate", "", "read at most this `size` per second, such as 100MiB")
	return cmd
}

// park makes the volume v of a file exist with its settings, but without its addresses. Unless
// again is set, it refuses to take them from a volume.
func (o *options) park(cmd *cobra.Command, file *config.Spec, v *config.VolumeSpec, again bool) error {
	res, err := o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
		cfg, err := o.config(ctx, c)
		if err != nil {
			return api.Change{}, err
		}
		if err := file.CheckCluster(cfg.Spec.Cluster); err != nil {
			return api.Change{}, withCode(ExitUsage, err)
		}
		q := api.VolumeRequest{Spec: cfg.Spec.Park(v), Base: cfg.Revision}
		switch was := cfg.Spec.Volume(v.Name); {
		case was == nil:
			return c.CreateVolume(ctx, q)
		case was.Parked():
			q.Spec.Listen = was.Listen
		case !again:
			return api.Change{}, fmt.Errorf("volume %s exists and has its address, so nothing is copied into it: give the volume in the file another name", v.Name)
		}
		return c.UpdateVolume(ctx, v.Name, q)
	})
	if err != nil || !slices.Contains(res.NewAddresses, v.Name) {
		return err
	}
	return o.awaitServed(cmd, v.Name, "volume "+v.Name+" exists")
}

func (o *options) copyPass(cmd *cobra.Command, v *config.VolumeSpec, doing string, q api.CopyRequest) (api.CopyResult, error) {
	q.From = v.CopyFrom
	res, err := askSaying(cmd, o, doing, func(ctx context.Context, c *client.Client) (api.CopyResult, error) { return c.Copy(ctx, v.Name, q) })
	if err != nil {
		err = fmt.Errorf("volume %s: %w", v.Name, err)
	}
	return res, err
}

// shownPaths is how many files of a problem the text output names.
const shownPaths = 10

func (o *options) describeCopy(volume string, res *api.CopyResult) {
	o.sayf("volume %s has %s (%s); %d changed, and %s was read in %v with NFS %s", volume, count(int(res.Files), "file", "files"), humanize.IBytes(res.Bytes),
		res.Changed, humanize.IBytes(res.ReadBytes), res.Took.Round(100*time.Millisecond), api.List(res.Versions))
	if res.Changing > 0 {
		o.sayf("%s being changed; the next pass takes care of that", count(int(res.Changing), "file was", "files were"))
	}
	for _, text := range res.Warnings {
		o.warn([]string{api.Printable(text)})
	}
	o.listProblems(res)
}

func (o *options) listProblems(res *api.CopyResult) {
	for _, p := range res.Problems {
		o.sayf("%s: %s", count(int(p.Count), "file", "files"), api.Printable(p.Reason))
		for _, path := range p.Paths[:min(len(p.Paths), shownPaths)] {
			o.sayf("  %s", api.Printable(path))
		}
		if p.Count > shownPaths {
			o.sayf("  ... (-o json lists more)")
		}
	}
}
