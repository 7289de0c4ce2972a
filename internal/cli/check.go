package cli

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
)

func newCheck(o *options) *cobra.Command {
	var repair, discard bool
	var wrong string

	cmd := &cobra.Command{
		Use:   "check [VOLUME]",
		Short: "Verify, repair and compare the copies of a volume",
		Long: `Read all data of all copies of a volume while it stays in use, and verify it against its checksums.
Damaged blocks are repaired from the other copies. Files with blocks that no copy has intact are
listed: restore or delete them. The scrub does the same in the background, but more slowly.

The check also compares the metadata and NFS client state of the copies at the same log index.

The cluster rebuilds a copy with damaged metadata or a damaged log automatically, at most once a
week, if all other copies are healthy.

--repair replaces copies whose metadata is damaged, or the copy on the node given with --wrong,
while the volume stays in use. The old copy is kept in a directory that the command prints; delete it
when you no longer need it. If there is no space for both, --discard deletes it immediately.
Nothing is replaced if all copies are equal.

Exit code: 0 if all copies are equal and intact afterward, 3 if they differ or data is lost, 1 if
not all of them could be compared.`,
		Example: `  holdfast volume check
  holdfast volume check main -o json
  holdfast volume check main --repair
  holdfast volume check main --repair --wrong b`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: o.withVolume(func(cmd *cobra.Command, volume string) error {
			if wrong != "" && !repair {
				return withCode(ExitUsage, fmt.Errorf("--wrong selects the copy for --repair to rebuild: specify both"))
			}

			request := func(ctx context.Context, c *client.Client) (api.Repair, error) {
				if repair {
					return c.Repair(ctx, volume, api.RepairRequest{Wrong: wrong, Discard: discard})
				}
				result, err := c.Check(ctx, volume)
				return api.Repair{Check: result}, err
			}
			done, err := o.compare(cmd.Context(), volume, request)

			// A refusal to repair comes with the comparison that led to it. If that covers all
			// copies, it is a finding about the volume rather than a failure of this command.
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
			err = o.print(done.Check, func() error {
				printCheck(o, done.Check)
				return nil
			})
			if err != nil {
				return err
			}
			return checkOutcome(done.Check)
		}),
	}

	cmd.Flags().BoolVar(&repair, "repair", false, "replace copies that are damaged, or named with --wrong")
	cmd.Flags().BoolVar(&discard, "discard", false, "delete the old copy immediately when --repair replaces it")
	cmd.Flags().StringVar(&wrong, "wrong", "", "`node` whose copy is wrong")
	o.completeFlag(cmd, "wrong", dataNodeNames)
	return cmd
}

// compare calls request, which must check or repair the volume, and returns its result. Meanwhile
// it shows the progress of the check from the volume's status or, while the status has none, the
// progress that the node reports for the request.
func (o *options) compare(
	ctx context.Context, volume string, request func(context.Context, *client.Client) (api.Repair, error),
) (api.Repair, error) {
	conn, err := o.client()
	if err != nil {
		return api.Repair{}, err
	}
	defer conn.Close()

	var res api.Repair
	var reported atomic.Value // the progress of a rebuild
	finished := make(chan error, 1)
	go func() {
		reporting := client.WithProgress(ctx, func(text string) { reported.Store(text) })
		var err error
		res, err = request(reporting, conn)
		finished <- err
	}()

	line := o.progress()
	defer line.end()
	tick := time.NewTicker(max(o.progressDelay/2, o.pollInterval))
	defer tick.Stop()

	for {
		select {
		case err := <-finished:
			return res, err
		case <-tick.C:
			status, _ := o.status(ctx, conn) // only for the progress
			if v := status.Volume(volume); v != nil && v.Check != "" {
				line.say("volume " + volume + ": " + v.Check + remainingText(v.CheckRemaining))
			} else if text, ok := reported.Load().(string); ok {
				line.say(text)
			}
		}
	}
}

// lostNames names the first of the files, and says whether there are others. There must be at least
// one.
func lostNames(files []api.LostFile) string {
	if len(files) > 1 {
		return printable(files[0].Name()) + " and other files"
	}
	return printable(files[0].Name())
}

func printCheck(o *options, res api.CheckResult) {
	for _, replica := range res.Replicas {
		if replica.Error != "" {
			fmt.Fprintf(o.out, "%s: %s\n", replica.Node, replica.Error)
			continue
		}

		fmt.Fprintf(o.out, "%s: checksum %s after change %d\n", replica.Node, replica.Digest, replica.Index)
		if replica.RepairedBytes > 0 {
			fmt.Fprintf(o.out, "%s: %s was damaged and has been repaired: check the disk\n",
				replica.Node, humanize.IBytes(replica.RepairedBytes))
		}
		if replica.LostBytes > 0 {
			fmt.Fprintf(o.out, "%s: %s is damaged and could not be repaired\n",
				replica.Node, humanize.IBytes(replica.LostBytes))
		}
	}

	for _, f := range res.LostFiles {
		fmt.Fprintf(o.out, "lost: %s, %s from offset %d\n", printable(f.Name()), humanize.IBytes(f.Bytes), f.Offset)
	}
	if len(res.LostFiles) == api.MaxLostFiles {
		fmt.Fprintln(o.out, "there may be more: check again after dealing with these files")
	}

	switch {
	case res.Equal && len(res.Replicas) == 1:
		fmt.Fprintf(o.out, "volume %s: its only copy has been checked\n", res.Volume)
	case res.Equal:
		fmt.Fprintf(o.out, "volume %s: all %d copies are equal\n", res.Volume, len(res.Replicas))
	}
}

// checkOutcome returns the error and exit code for a check's result, or nil if all is well. It
// reports only the first of these that applies: a replica that was not compared, a damaged replica,
// lost file data, and replicas that differ.
func checkOutcome(res api.CheckResult) error {
	if len(res.Missing) > 0 {
		return withCode(ExitFailed, fmt.Errorf(
			"volume %s: no digest from %s: check again when all nodes are up and in sync",
			res.Volume, strings.Join(res.Missing, ", ")))
	}
	if damaged := res.Damaged(); len(damaged) > 0 {
		return withCode(ExitAttention, fmt.Errorf(
			"volume %s: damaged on %s: check the disk there; `holdfast volume check %s --repair` rebuilds the copy",
			res.Volume, strings.Join(damaged, ", "), res.Volume))
	}
	if res.Lost() {
		return withCode(ExitAttention, fmt.Errorf("volume %s: some file data is damaged on every copy: "+
			"restore the listed files from a backup, or delete them", res.Volume))
	}
	if !res.Equal {
		return withCode(ExitAttention, fmt.Errorf("volume %s: the copies differ. "+
			"Check the disks and the kernel logs to find the wrong copy; "+
			"`holdfast volume check %s --repair --wrong NODE` rebuilds it", res.Volume, res.Volume))
	}
	return nil
}
