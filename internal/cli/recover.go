package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"holdfast/internal/admin/api"
)

func newRecover(o *options) *cobra.Command {
	var yes, force bool
	cmd := &cobra.Command{
		Use:   "recover [VOLUME]",
		Short: "Continue with the best copy after most nodes are lost for good",
		Long: `If most nodes of a volume are lost, nobody serves it, because nobody can know whether the remaining
copies are the newest. This command continues with the best remaining copy, at the same address. Run
it on a node that still works.

DO NOT use it if a lost node can be repaired, or its disk can still be read. Start that node
instead, and nothing is lost. Make sure that the lost nodes are off: a node that you cannot reach
from here may still serve clients. Lost nodes can never rejoin with their old data.

The command first says until when the copy is known to be complete. Changes after that time may be
missing. Then it asks you to type "yes"; where there is no terminal, add --yes. If something speaks
against the recovery, the command says what, and needs --force, too.

Clients keep their mounts. Files that they have open give "stale file handle" or "bad file
descriptor", and all locks are lost. Restart databases and other programs that keep files open.
There is one exception: if the copy is known to have everything, clients keep their open files and
locks. The command tells you if this is so.

If the whole cluster has lost its majority, this node continues alone, and all others are removed.
Add new nodes with ` + "`holdfast node add`" + ` when the volumes are served again.

Exit code: 0 if the volumes are served again, or nothing was lost; 2 if the recovery was not
confirmed; 3 if no copy of a volume remains; 1 otherwise.`,
		Example: `  holdfast recover
  holdfast recover main --yes
  holdfast backup main /srv/backups/ --as-is   # before, if there is room: all that the copy of this node has`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			req := api.RecoverRequest{Force: force}
			if len(args) > 0 {
				req.Volume = args[0]
			}
			plan, err := o.askRecover(cmd, req)
			if err != nil {
				return err
			}
			if plan.Nothing() {
				return o.print(plan, func() error {
					o.sayf("nothing is lost: there is a leader for everything")
					return nil
				})
			}
			if plan.Alone == "" && len(plan.Volumes) == 0 {
				return o.noCopyLeft(cmd, plan.Lost)
			}
			fmt.Fprint(o.errOut, recoveryText(&plan))
			if len(plan.Doubts) > 0 && !force {
				return withCode(ExitFailed, fmt.Errorf("nothing was changed. To recover anyway, add --force"))
			}
			if err := o.confirmRecovery(cmd, yes); err != nil {
				return err
			}
			req.Do = true
			if plan, err = o.askRecover(cmd, req); err != nil {
				return err
			}
			if err := o.awaitRecovered(cmd, &plan); err != nil {
				return err
			}
			if err := o.print(plan, func() error { printRecovered(o, &plan); return nil }); err != nil {
				return err
			}
			if len(plan.Lost) > 0 {
				return withCode(ExitAttention, fmt.Errorf("no copy is left of %s: restore a backup (`holdfast restore`)", list(plan.Lost)))
			}
			return nil
		},
	}
	cmd.Flags().BoolVar(&yes, "yes", false, "confirm, and do not ask")
	cmd.Flags().BoolVar(&force, "force", false, "recover in spite of the warnings")
	return cmd
}

func (o *options) askRecover(cmd *cobra.Command, r api.RecoverRequest) (api.Recovery, error) {
	return ask(cmd, o, func(ctx context.Context, c *api.Client) (api.Recovery, error) { return c.Recover(ctx, r) })
}

// noCopyLeft says where the copies are of volumes that cannot go on with any.
func (o *options) noCopyLeft(cmd *cobra.Command, lost []string) error {
	s, err := ask(cmd, o, o.status)
	if err != nil {
		return err
	}
	var where, start []string
	for _, name := range lost {
		v := volumeStatus(&s, name)
		if v == nil {
			continue
		}
		kept := "the copies of volume " + name + " are on "
		if len(v.Members) == 1 {
			kept = "the only copy of volume " + name + " is on "
		}
		where = append(where, kept+list(v.Members))
		start = append(start, v.Members...)
	}
	slices.Sort(start)
	return withCode(ExitAttention, fmt.Errorf("no usable copy is left, and nothing was changed: %s. Start %s, or restore a backup (`holdfast restore`)",
		strings.Join(where, "; "), list(slices.Compact(start))))
}

func (o *options) confirmRecovery(cmd *cobra.Command, yes bool) error {
	if yes {
		return nil
	}
	word, ok, err := o.typed(cmd.Context(), "Type yes to continue without them: ")
	switch {
	case err != nil:
		return err
	case !ok:
		return usagef("nothing was changed: to confirm, add --yes")
	case word != "yes":
		return usagef("%q is not yes: nothing was changed", word)
	}
	return nil
}

// recoveryText says what is about to be decided.
func recoveryText(r *api.Recovery) string {
	var b strings.Builder
	if r.Alone != "" {
		fmt.Fprintf(&b, "Cluster %s has lost its majority. Node %s continues alone; %s can never rejoin with their old data.\n", r.Cluster, r.Alone, list(r.GivenUp))
		if len(r.Up) > 0 {
			fmt.Fprintf(&b, "Of those, %s may still be running: to rejoin, they need empty data folders.\n", list(r.Up))
		}
	}
	for i := range r.Volumes {
		c := &r.Volumes[i]
		fmt.Fprintf(&b, "Volume %s continues with the copy of node %s. %s\n", c.Volume, c.Node, copyText(c))
	}
	if len(r.Lost) > 0 {
		fmt.Fprintf(&b, "No copy of %s is left that could be used.\n", list(r.Lost))
	}
	for _, d := range r.Doubts {
		fmt.Fprintf(&b, "! %s\n", d)
	}
	b.WriteString("If a lost machine can be started, or its disk be read, do that instead. Be sure that the others are off: clients could reach two servers.\n")
	return b.String()
}

// copyText says what a copy is known to have, and what that means for clients.
func copyText(c *api.LastCopy) string {
	if c.Whole {
		return "It has everything that was acknowledged. Clients keep their open files and locks."
	}
	return completeText(c.Until) + " Clients keep their mounts, but must reopen their files; all locks are lost."
}

// completeText says what a copy is known to have.
func completeText(until time.Time) string {
	if until.Unix() <= 0 {
		return "Nobody knows until when it is complete."
	}
	return "It is complete until " + until.Local().Format(time.DateTime) + "; what was acknowledged after that may be missing."
}

// awaitRecovered waits until the volumes are served.
func (o *options) awaitRecovered(cmd *cobra.Command, plan *api.Recovery) error {
	c, err := o.client()
	if err != nil {
		return err
	}
	defer c.Close()
	heard := time.Now()
	return o.await(cmd.Context(), func(ctx context.Context) (string, bool, error) {
		s, err := o.status(ctx, c)
		if err != nil {
			return startText(time.Since(heard)), false, nil
		}
		heard = time.Now()
		var waits []string
		for _, v := range plan.Volumes {
			now := volumeStatus(&s, v.Volume)
			if now == nil || now.ID == v.Group || now.Leader == "" || !now.Serving {
				waits = append(waits, v.Volume)
			}
		}
		others := plan.Alone != "" && slices.ContainsFunc(s.Nodes, func(n api.NodeStatus) bool { return slices.Contains(plan.GivenUp, n.Name) })
		return "waiting until " + list(waits) + " is served", len(waits) == 0 && !others, nil
	})
}

// startText says what is waited for when the node has not answered for a while.
func startText(silent time.Duration) string {
	if silent < 20*time.Second {
		return "waiting until the node has started again"
	}
	return "the node does not start again: look at `systemctl status holdfast`, and start it. It then goes on with the recovery"
}

func printRecovered(o *options, r *api.Recovery) {
	for i := range r.Volumes {
		c := &r.Volumes[i]
		o.sayf("volume %s is served again, with the copy of node %s. %s", c.Volume, c.Node, copyText(c))
	}
	if r.Alone != "" {
		o.sayf("node %s is the only one: add others with `holdfast node add`", r.Alone)
	}
}
