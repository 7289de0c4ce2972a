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
		Long: `Compare all copies of a volume: file data, metadata and the state of NFS clients. Each node computes
checksums of its copy at the same log index. The volume stays in use. If files change while they are
read, the check reads them again. If clients never stop writing, their writes may wait for up to a
second. If even that is not enough, the check gives up after some minutes and says so.

If copies differ, the command names the files that differ, with their checksums on each node. It
cannot know which copy is right, not even with three copies: a copy may have been made from a
damaged one. To decide, look at the disks and the kernel logs of the nodes, and at the files.
` + "`holdfast backup --as-is`" + ` with --node saves the copy of one node.

--repair replaces copies whose disks reported errors. To replace another copy, name its node with
--wrong. The volume stays in use. The node keeps the old copy in a folder that the command names;
delete it when you no longer need it. If there is no room for both, use --discard to delete the old
copy at once.

Exit code: 0 if all copies are equal (with --repair: in the end), 3 if they differ, 1 if not all of
them could be compared.`,
		Example: `  holdfast check
  holdfast check main -o json
  holdfast check main --repair
  holdfast check main --repair --wrong b`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: o.withVolume(func(cmd *cobra.Command, volume string) error {
			if wrong != "" && !repair {
				return withCode(ExitUsage, fmt.Errorf("--wrong says which copy --repair is to make anew: give both"))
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
	cmd.Flags().BoolVar(&discard, "discard", false, "delete the old copy at once when --repair replaces it")
	cmd.Flags().StringVar(&wrong, "wrong", "", "`node` whose copy is wrong")
	o.completeFlag(cmd, "wrong", dataNodeNames)
	return cmd
}

// compare asks for a comparison of a volume's copies, and says meanwhile how far it is.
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
	tick := time.NewTicker(max(o.patience/2, o.poll))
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

// differenceText names a file, and what it is on each node.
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
		return withCode(ExitFailed, fmt.Errorf("volume %s: no digest from %s: check again when all are up and in sync", res.Volume, strings.Join(res.Missing, ", ")))
	}
	if damaged := damagedCopies(res); len(damaged) > 0 {
		return withCode(ExitAttention, fmt.Errorf("volume %s: damaged on %s: look at the disk there; `holdfast check %s --repair` rebuilds the copy", res.Volume, strings.Join(damaged, ", "), res.Volume))
	}
	if !res.Equal {
		return withCode(ExitAttention, fmt.Errorf("volume %s: the copies differ. Find out which is wrong, by the files, the disks and the kernel's logs: `holdfast check %s --repair --wrong NODE` rebuilds it", res.Volume, res.Volume))
	}
	return nil
}

// damagedCopies returns the nodes whose copies could not be read.
func damagedCopies(res api.CheckResult) []string {
	var nodes []string
	for _, r := range res.Replicas {
		if r.Damaged {
			nodes = append(nodes, r.Node)
		}
	}
	return nodes
}

// wrongCopies returns the nodes whose copies are known to be wrong: those that could not be read,
// and the one that a person has named, if any, whose copy may be one that cannot even be compared.
// That a copy differs from most proves nothing, as they may have been made of one that was wrong.
func wrongCopies(res api.CheckResult, named string) ([]string, error) {
	if err := checkOutcome(res); len(res.Missing) > 0 && !slices.Equal(res.Missing, []string{named}) {
		return nil, err
	}
	if named != "" {
		if !slices.ContainsFunc(res.Replicas, func(r api.ReplicaDigest) bool { return r.Node == named }) {
			return nil, withCode(ExitUsage, fmt.Errorf("node %s keeps no copy of volume %s", named, res.Volume))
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
		return nil, withCode(ExitAttention, fmt.Errorf("volume %s: nothing was changed: the copies of %s differ, and nothing proves which is right. Look at the files that differ, at the disks and at the kernel's logs, and name the wrong one with --wrong",
			res.Volume, strings.Join(sides, " / ")))
	}
	return damagedCopies(res), nil
}

// repair has wrong copies rebuilt, one after the other.
func (o *options) repair(cmd *cobra.Command, res api.CheckResult, named string, discard bool) error {
	wrong, err := wrongCopies(res, named)
	if err != nil {
		printCheck(o, res)
		return err
	}
	if err := o.leadElsewhere(cmd, res, wrong); err != nil {
		return err
	}
	for _, node := range wrong {
		why := "it differs from the others"
		if slices.Contains(damagedCopies(res), node) {
			why = "it is damaged"
		}
		if slices.Contains(res.Missing, node) {
			why = "it cannot be compared with the others"
			if err := o.mustAnswer(cmd, node); err != nil {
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
		if err := o.sayKept(cmd, node); err != nil {
			return err
		}
	}
	return nil
}

// sayKept says where a node keeps what was replaced.
func (o *options) sayKept(cmd *cobra.Command, node string) error {
	s, err := ask(cmd, o, o.status)
	if err != nil {
		return err
	}
	for i := range s.Nodes {
		for _, f := range s.Nodes[i].Faults {
			if f.Kind == api.FaultKept && f.Node == node {
				o.sayf("node %s keeps the former copy in %s: delete it when nobody needs it", node, f.Detail)
			}
		}
	}
	return nil
}

// leadElsewhere moves a volume to a node whose copy is right: new copies are made of the leader's.
func (o *options) leadElsewhere(cmd *cobra.Command, res api.CheckResult, wrong []string) error {
	right := slices.IndexFunc(res.Replicas, func(r api.ReplicaDigest) bool { return r.Digest != "" && !slices.Contains(wrong, r.Node) })
	if right < 0 {
		return withCode(ExitAttention, fmt.Errorf("volume %s: there is no good copy to make others of: restore a backup (`holdfast restore`)", res.Volume))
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

// mustAnswer is an error unless a node is up: one that is not may have a good copy, and could not
// make another.
func (o *options) mustAnswer(cmd *cobra.Command, node string) error {
	s, err := ask(cmd, o, o.status)
	if err != nil {
		return err
	}
	for _, n := range s.Nodes {
		switch {
		case n.Name != node:
		case n.State == api.NodeRefuses, n.State == api.NodeExpired:
			return fmt.Errorf("node %s cannot be reached because of a certificate, so that its copy cannot be rebuilt: see `holdfast status`", node)
		case n.State == api.NodeSilent:
			return fmt.Errorf("node %s does not answer, so that its copy cannot be rebuilt: start it, or replace it (`holdfast node replace %s`)", node, node)
		}
	}
	return nil
}

// awaitRebuilt waits until a copy was thrown away and is in sync again.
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
			return "", false, fmt.Errorf("volume %s was deleted meanwhile", volume)
		}
		if len(v.Rebuild) > 0 || len(v.Former) > 0 {
			return "waiting until node " + node + " has thrown its copy away", false, nil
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
		return "waiting until node " + node + " gets a copy", false, nil
	})
}

// rebuildText says how far a copy is.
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
