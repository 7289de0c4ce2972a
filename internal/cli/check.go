package cli

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/internal/admin/api"
)

func newCheck(o *options) *cobra.Command {
	var repair, discard bool
	var wrong string
	cmd := &cobra.Command{
		Use:   "check [VOLUME]",
		Short: "Compare the copies of a volume",
		Long: `Compare the file data, metadata and NFS client state of all copies of a volume, at the same log
index, while the volume stays in use. Files that change during the check are read again. If clients
never stop writing, their writes may be held for up to a second; if that is not enough, the check
fails after a few minutes.

Differing files are listed with their checksums on each node. The command cannot tell which copy is
right, even with three copies, because a copy may have been built from a damaged one. To decide,
check the files and the nodes' disks and kernel logs.
` + "`holdfast backup --as-is`" + ` with --node saves one node's copy.

The cluster rebuilds a copy with damaged metadata or a damaged log automatically, at most once a
week, if all other copies are healthy.

--repair replaces copies whose disks reported errors, or the copy on the node given with --wrong,
while the volume stays in use. The old copy is kept in a directory that the command prints; delete it
when you no longer need it. If there is no space for both, --discard deletes it immediately.

Exit code: 0 if all copies are equal (with --repair: afterward), 3 if they differ, 1 if not all of
them could be compared.`,
		Example: `  holdfast check
  holdfast check main -o json
  holdfast check main --repair
  holdfast check main --repair --wrong b`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: o.withVolume(func(cmd *cobra.Command, volume string) error {
			if wrong != "" && !repair {
				return withCode(ExitUsage, fmt.Errorf("--wrong selects the copy for --repair to rebuild: specify both"))
			}
			done, err := o.compare(cmd.Context(), volume, func(ctx context.Context, c *client.Client) (done api.Repair, err error) {
				if repair {
					return c.Repair(ctx, volume, api.RepairRequest{Wrong: wrong, Discard: discard})
				}
				done.Check, err = c.Check(ctx, volume)
				return done, err
			})
			if refusal, ok := errors.AsType[*api.Error](err); ok && refusal.Check != nil {
				printCheck(o, *refusal.Check)
				if refusal.Status == http.StatusConflict && len(refusal.Check.Missing) == 0 {
					return withCode(ExitAttention, err)
				}
			}
			if err != nil {
				return err
			}
			for _, step := range done.Steps {
				o.sayf("%s", step)
			}
			res := done.Check
			if err := o.print(res, func() error { printCheck(o, res); return nil }); err != nil {
				return err
			}
			return checkOutcome(res)
		}),
	}
	cmd.Flags().BoolVar(&repair, "repair", false, "replace copies that are damaged, or named with --wrong")
	cmd.Flags().BoolVar(&discard, "discard", false, "delete the old copy immediately when --repair replaces it")
	cmd.Flags().StringVar(&wrong, "wrong", "", "`node` whose copy is wrong")
	o.completeFlag(cmd, "wrong", dataNodeNames)
	return cmd
}

// compare sends a request that compares a volume's replicas, and shows its progress.
func (o *options) compare(ctx context.Context, volume string, request func(context.Context, *client.Client) (api.Repair, error)) (api.Repair, error) {
	c, err := o.client()
	if err != nil {
		return api.Repair{}, err
	}
	defer c.Close()
	var res api.Repair
	var reported atomic.Value // the progress of a rebuild
	asked := make(chan error, 1)
	go func() {
		var err error
		res, err = request(client.WithProgress(ctx, func(text string) { reported.Store(text) }), c)
		asked <- err
	}()
	p := o.progress()
	defer p.end()
	tick := time.NewTicker(max(o.progressDelay/2, o.poll))
	defer tick.Stop()
	for {
		select {
		case err := <-asked:
			return res, err
		case <-tick.C:
			s, _ := o.status(ctx, c) // only for the progress
			if v := s.Volume(volume); v != nil && v.Check != "" {
				p.say("volume " + volume + ": " + v.Check)
			} else if text, ok := reported.Load().(string); ok {
				p.say(text)
			}
		}
	}
}

func printCheck(o *options, res api.CheckResult) {
	for _, r := range res.Replicas {
		if r.Error != "" {
			fmt.Fprintf(o.out, "%s: %s\n", r.Node, r.Error)
			continue
		}
		fmt.Fprintf(o.out, "%s: index %d, digest %s\n", r.Node, r.Index, r.Digest)
	}
	for _, f := range res.Files {
		fmt.Fprintf(o.out, "differs: %s\n", differenceText(&f))
	}
	if more := res.DifferingFiles - len(res.Files); more > 0 {
		fmt.Fprintf(o.out, "and %d more files\n", more)
	}
	if res.Equal {
		fmt.Fprintf(o.out, "volume %s: all %d copies are equal\n", res.Volume, len(res.Replicas))
	}
}

// differenceText formats a file's name and its checksum on each node.
func differenceText(f *api.FileDifference) string {
	name := printable(f.Path)
	if name == "" {
		name = fmt.Sprintf("inode %d", f.Inode)
	}
	var sums []string
	for _, node := range slices.Sorted(maps.Keys(f.Checksums)) {
		sums = append(sums, node+" "+f.Checksums[node])
	}
	return name + " (" + strings.Join(sums, ", ") + ")"
}

func checkOutcome(res api.CheckResult) error {
	if len(res.Missing) > 0 {
		return withCode(ExitFailed, fmt.Errorf("volume %s: no digest from %s: check again when all nodes are up and in sync", res.Volume, strings.Join(res.Missing, ", ")))
	}
	if damaged := res.Damaged(); len(damaged) > 0 {
		return withCode(ExitAttention, fmt.Errorf("volume %s: damaged on %s: check the disk there; `holdfast check %s --repair` rebuilds the copy", res.Volume, strings.Join(damaged, ", "), res.Volume))
	}
	if !res.Equal {
		return withCode(ExitAttention, fmt.Errorf("volume %s: the copies differ. Check the files, the disks and the kernel logs to find the wrong copy; `holdfast check %s --repair --wrong NODE` rebuilds it", res.Volume, res.Volume))
	}
	return nil
}
