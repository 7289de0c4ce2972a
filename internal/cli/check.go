package cli

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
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
			res, err := o.compare(cmd.Context(), volume)
			if err != nil {
				return err
			}
			if repair && !res.Equal {
				if err := o.repair(cmd, res, wrong, discard); err != nil {
					return err
				}
				if res, err = o.compare(cmd.Context(), volume); err != nil {
					return err
				}
			}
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

// compare requests a comparison of a volume's replicas and shows its progress.
func (o *options) compare(ctx context.Context, volume string) (api.CheckResult, error) {
	c, err := o.client()
	if err != nil {
		return api.CheckResult{}, err
	}
	defer c.Close()
	var res api.CheckResult
	asked := make(chan error, 1)
	go func() {
		var err error
		res, err = c.Check(ctx, volume)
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
			if s, err := o.status(ctx, c); err == nil {
				if v := volumeStatus(&s, volume); v != nil && v.Check != "" {
					p.say("volume " + volume + ": " + v.Check)
				}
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
	if more := res.Differ - len(res.Files); more > 0 {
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
	if damaged := damagedCopies(res); len(damaged) > 0 {
		return withCode(ExitAttention, fmt.Errorf("volume %s: damaged on %s: check the disk there; `holdfast check %s --repair` rebuilds the copy", res.Volume, strings.Join(damaged, ", "), res.Volume))
	}
	if !res.Equal {
		return withCode(ExitAttention, fmt.Errorf("volume %s: the copies differ. Check the files, the disks and the kernel logs to find the wrong copy; `holdfast check %s --repair --wrong NODE` rebuilds it", res.Volume, res.Volume))
	}
	return nil
}

// damagedCopies returns the nodes whose replicas could not be read.
func damagedCopies(res api.CheckResult) []string {
	var nodes []string
	for _, r := range res.Replicas {
		if r.Damaged {
			nodes = append(nodes, r.Node)
		}
	}
	return nodes
}

// wrongCopies returns the nodes whose replicas are known to be wrong: the node that the
// administrator named, even if its replica could not be compared, or otherwise the nodes with
// unreadable replicas. Differing from the majority proves nothing, because the majority may have
// been copied from a bad replica.
func wrongCopies(res api.CheckResult, named string) ([]string, error) {
	if err := checkOutcome(res); len(res.Missing) > 0 && !slices.Equal(res.Missing, []string{named}) {
		return nil, err
	}
	if named != "" {
		if !slices.ContainsFunc(res.Replicas, func(r api.ReplicaDigest) bool { return r.Node == named }) {
			return nil, withCode(ExitUsage, fmt.Errorf("node %s has no copy of volume %s", named, res.Volume))
		}
		return []string{named}, nil
	}
	digests := map[string][]string{}
	for _, r := range res.Replicas {
		if !r.Damaged {
			digests[r.Digest] = append(digests[r.Digest], r.Node)
		}
	}
	if len(digests) > 1 {
		var sides []string
		for _, r := range res.Replicas {
			if nodes := digests[r.Digest]; !r.Damaged && nodes[0] == r.Node {
				sides = append(sides, list(nodes))
			}
		}
		return nil, withCode(ExitAttention, fmt.Errorf("volume %s: nothing was changed: the copies of %s differ, and nothing proves which is right. Check the differing files, the disks and the kernel logs, and name the node with the wrong copy with --wrong",
			res.Volume, strings.Join(sides, " / ")))
	}
	return damagedCopies(res), nil
}

// repair rebuilds the wrong replicas one at a time.
func (o *options) repair(cmd *cobra.Command, res api.CheckResult, named string, discard bool) error {
	wrong, err := wrongCopies(res, named)
	if err != nil {
		printCheck(o, res)
		return err
	}
	if err := o.moveToGoodCopy(cmd, res, wrong); err != nil {
		return err
	}
	for _, node := range wrong {
		why := "it differs from the others"
		if slices.Contains(damagedCopies(res), node) {
			why = "it is damaged"
		}
		if slices.Contains(res.Missing, node) {
			why = "it cannot be compared with the others"
			if err := o.requireNodeUp(cmd, node); err != nil {
				return err
			}
		}
		o.sayf("volume %s: the copy on node %s is being rebuilt", res.Volume, node)
		rebuild := cluster.Command{RebuildCopy: &cluster.RebuildCopy{Volume: res.Volume, Node: node, Why: why, Discard: discard}}
		if _, err := ask(cmd, o, func(ctx context.Context, c *api.Client) (cluster.Result, error) { return c.Do(ctx, rebuild) }); err != nil {
			return err
		}
		if err := o.awaitRebuilt(cmd, res.Volume, node); err != nil {
			return err
		}
		if err := o.reportKept(cmd, node); err != nil {
			return err
		}
	}
	return nil
}

// reportKept prints where a node keeps its replaced replica.
func (o *options) reportKept(cmd *cobra.Command, node string) error {
	s, err := ask(cmd, o, o.status)
	if err != nil {
		return err
	}
	for i := range s.Nodes {
		for _, f := range s.Nodes[i].Faults {
			if f.Kind == api.FaultKept && f.Node == node {
				o.sayf("node %s keeps the former copy in %s: delete it when it is no longer needed", node, f.Detail)
			}
		}
	}
	return nil
}

// moveToGoodCopy moves leadership to a node with a good replica, because new replicas are copied
// from the leader's.
func (o *options) moveToGoodCopy(cmd *cobra.Command, res api.CheckResult, wrong []string) error {
	right := slices.IndexFunc(res.Replicas, func(r api.ReplicaDigest) bool { return r.Digest != "" && !slices.Contains(wrong, r.Node) })
	if right < 0 {
		return withCode(ExitAttention, fmt.Errorf("volume %s: there is no good copy to rebuild from: restore a backup (`holdfast restore`)", res.Volume))
	}
	s, err := ask(cmd, o, o.status)
	if err != nil {
		return err
	}
	v := volumeStatus(&s, res.Volume)
	if v == nil || !slices.Contains(wrong, v.Leader) {
		return nil
	}
	to := res.Replicas[right].Node
	_, err = ask(cmd, o, func(ctx context.Context, c *api.Client) (api.TransferResult, error) {
		return c.Transfer(ctx, res.Volume, to)
	})
	if err != nil {
		return err
	}
	o.sayf("volume %s: moved from node %s, whose copy is wrong, to %s", res.Volume, v.Leader, to)
	return nil
}

// requireNodeUp returns an error unless the node is up. A node that is down may have a good
// replica, and cannot build a new one.
func (o *options) requireNodeUp(cmd *cobra.Command, node string) error {
	s, err := ask(cmd, o, o.status)
	if err != nil {
		return err
	}
	for _, n := range s.Nodes {
		switch {
		case n.Name != node:
		case n.State == api.NodeRefuses, n.State == api.NodeExpired:
			return fmt.Errorf("node %s is unreachable because of a certificate problem, so its copy cannot be rebuilt: see `holdfast status`", node)
		case n.State == api.NodeSilent:
			return fmt.Errorf("node %s is not responding, so its copy cannot be rebuilt: start it, or replace it (`holdfast node replace %s`)", node, node)
		}
	}
	return nil
}

// awaitRebuilt waits until a replica has been discarded and is in sync again.
func (o *options) awaitRebuilt(cmd *cobra.Command, volume, node string) error {
	c, err := o.client()
	if err != nil {
		return err
	}
	defer c.Close()
	return o.await(cmd.Context(), func(ctx context.Context) (string, bool, error) {
		state, err := c.State(ctx)
		if err != nil {
			return "", false, err
		}
		v := state.Volume(volume)
		if v == nil {
			return "", false, fmt.Errorf("volume %s was deleted in the meantime", volume)
		}
		if len(v.Rebuild) > 0 || len(v.Former) > 0 {
			return "waiting for node " + node + " to discard its copy", false, nil
		}
		status, err := c.Status(ctx, false)
		if err != nil {
			return "", false, err
		}
		for _, vs := range status.Volumes {
			for _, r := range vs.Replicas {
				if vs.Name == volume && r.Node == node {
					return rebuildText(r), r.InSync && !r.Learner, nil
				}
			}
		}
		return "waiting for node " + node + " to receive a copy", false, nil
	})
}

// rebuildText describes the progress of a rebuild.
func rebuildText(r api.ReplicaStatus) string {
	text := "node " + r.Node + " is receiving its copy"
	if r.Snapshot {
		text += ": " + bytesText(uint64(r.SentBytes))
	}
	if r.Remaining > 0 {
		text += fmt.Sprintf(" at %s/s, %.0f s left", bytesText(uint64(r.Rate)), r.Remaining)
	}
	return text
}
