package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
)

func newRecover(o *options) *cobra.Command {
	var yes, force bool
	var group api.GroupRecoverRequest

	cmd := &cobra.Command{
		Use:   "recover [VOLUME | GROUP]",
		Short: "Continue with the best copy after nodes are permanently lost",
		Long: `A volume that has lost most of its nodes is not served, because the remaining copies may be out of
date. This command continues with the best remaining copy, at the same address. Run it on a working
node.

Do not use it if a lost node can be repaired or its disk is still readable: start that node instead,
and nothing is lost. Make sure that the lost nodes are off, because an unreachable node may still be
serving clients. Lost nodes can never rejoin with their old data.

The command prints the time up to which the copy is known to be complete; later changes may be
missing. It then asks you to type "yes"; without a terminal, add --yes. If it prints warnings, it
also needs --force.

Clients keep their mounts, but all locks are lost and open files return "stale file handle" or "bad
file descriptor". Restart databases and other programs that keep files open. If the command reports
that the copy has everything, clients keep their open files and locks.

If the whole cluster has lost its majority, this node continues alone and all others are removed.
Add new nodes with ` + "`holdfast node add`" + ` once the volumes are served again.

For a failover group, --on lets it start on a node whose DRBD copy is missing the latest writes. Those
writes are lost, and the complete copy is overwritten if its machine returns. If you have rolled back a
stopped group's storage yourself, use --rolled-back before starting the group. In both cases, the open
files of volumes on that storage become stale.

If the disk with the only copy of a volume was restored from a snapshot, run this command with the
volume's name and --rolled-back before clients can reach it. They then do not mistake the older files
for the ones that they have open or cached.

Exit code: 0 if the volumes are served again or nothing was lost; 2 if the recovery was not
confirmed; 3 if a volume has no usable copy; 1 otherwise.`,
		Example: `  holdfast recover
  holdfast recover main --yes
  holdfast recover web --on b
  holdfast backup run main --repository /srv/backups/last --as-is   # first, back up this node's copy`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: o.complete(volumeAndGroupNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			req := api.RecoverRequest{Force: force, RolledBack: group.RolledBack}
			if len(args) > 0 {
				req.Volume = args[0]
			}

			// That the configuration may be old goes without saying here.
			cfg, err := ask(cmd, o, func(ctx context.Context, c *client.Client) (*api.Config, error) {
				return o.knownConfig(api.WithWarnings(ctx, func(string) {}), c)
			})
			if err != nil {
				return err
			}
			// The argument, now in req.Volume, may name a failover group instead of a volume.
			if cfg.Spec.Group(req.Volume) != nil {
				return o.recoverGroup(cmd, req.Volume, group, yes)
			}
			if group.On != "" {
				return usagef("--on applies to a failover group: %w",
					api.NotFound("failover group", req.Volume, groupNames(cfg)))
			}

			// Until Do is set, the node only says what it would do.
			plan, err := o.askRecover(cmd, req)
			if err != nil {
				return err
			}
			if plan.Empty() {
				return o.print(plan, func() error {
					o.sayf("nothing is lost: the cluster and its volumes have leaders")
					return nil
				})
			}
			hasMajority := plan.Survivor == ""
			hasUsableCopy := len(plan.Volumes) > 0
			if hasMajority && !hasUsableCopy {
				return o.noCopyLeft(cmd, &plan)
			}

			fmt.Fprint(o.errOut, recoveryText(&plan))
			if len(plan.Objections) > 0 && !force {
				return withCode(ExitFailed, fmt.Errorf("nothing was changed. To recover anyway, add --force"))
			}
			if err := o.confirmYes(cmd, yes); err != nil {
				return err
			}

			before, err := ask(cmd, o, func(ctx context.Context, c *client.Client) (api.Status, error) {
				return c.BriefStatus(ctx, true /* local */)
			})
			if err != nil {
				return err
			}

			req.Do = true
			if plan, err = o.askRecover(cmd, req); err != nil {
				return err
			}
			if err := o.awaitRecovered(cmd, &plan, &before); err != nil {
				return err
			}

			err = o.print(plan, func() error {
				printRecovered(o, &plan)
				return nil
			})
			if err != nil {
				return err
			}
			return unrecoveredError(&plan)
		},
	}

	cmd.Flags().BoolVar(&yes, "yes", false, "confirm without prompting")
	cmd.Flags().BoolVar(&force, "force", false, "recover despite the warnings")
	cmd.Flags().StringVar(&group.On, "on", "", "start a failover group with the outdated copy on this `node`")
	cmd.Flags().BoolVar(&group.RolledBack, "rolled-back", false,
		"a failover group's storage, or the only copy of a volume, was rolled back to an earlier state")
	o.completeFlag(cmd, "on", dataNodeNames)
	return cmd
}

// recoverGroup lets the named failover group continue with outdated or rolled-back data. It asks
// for confirmation first, unless yes is set.
func (o *options) recoverGroup(cmd *cobra.Command, name string, request api.GroupRecoverRequest, yes bool) error {
	data := "the data on node " + request.On
	switch {
	case request.RolledBack == (request.On != ""): // both or neither
		return usagef("to recover a failover group, specify either --on or --rolled-back")
	case request.RolledBack:
		data = "the storage as it is"
	}

	fmt.Fprintf(o.errOut, "Group %s continues with %s. Newer writes are lost.\n", name, data)
	if err := o.confirmYes(cmd, yes); err != nil {
		return err
	}

	_, err := o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
		return c.RecoverGroup(ctx, name, request)
	})
	if err != nil {
		return err
	}
	return o.doneGroup(name, "may continue with "+data)
}

func (o *options) askRecover(cmd *cobra.Command, r api.RecoverRequest) (api.Recovery, error) {
	return ask(cmd, o, func(ctx context.Context, c *client.Client) (api.Recovery, error) { return c.Recover(ctx, r) })
}

// unrecoveredError returns an error that names the volumes that a recovery has left out, or nil if
// there are none.
func unrecoveredError(plan *api.Recovery) error {
	switch {
	case len(plan.Lost) == 0:
		return nil
	case len(plan.Objections) > 0:
		// An objection may name a copy that is intact, and newer than any backup.
		return withCode(ExitAttention, fmt.Errorf("no usable copy of %s was found: "+
			"see the warnings above before you restore a backup", api.List(plan.Lost)))
	default:
		return withCode(ExitAttention, fmt.Errorf(
			"no copy is left of %s: restore a backup (`holdfast backup restore`)", api.List(plan.Lost)))
	}
}

// noCopyLeft returns an error that says where the replicas of the unrecoverable volumes are.
func (o *options) noCopyLeft(cmd *cobra.Command, plan *api.Recovery) error {
	status, err := ask(cmd, o, o.status)
	if err != nil {
		return err
	}

	var where, nodesToStart []string
	for _, name := range plan.Lost {
		volume := status.Volume(name)
		if volume == nil {
			continue
		}

		holders := volume.ReplicaNodes()
		kept := "the copies of volume " + name + " are on "
		if len(holders) == 1 {
			kept = "the only copy of volume " + name + " is on "
		}
		where = append(where, kept+api.List(holders))
		nodesToStart = append(nodesToStart, holders...)

		for i := range status.Nodes {
			remedy := status.Nodes[i].DiskRemedy(name, volume.DiskOn(status.Nodes[i].Name))
			// Nodes of earlier releases do not object to a missing disk here.
			isNew := remedy != "" && !slices.Contains(plan.Objections, remedy)
			if isNew && slices.Contains(holders, status.Nodes[i].Name) {
				where = append(where, remedy)
			}
		}
	}

	if len(plan.Objections) > 0 {
		// A copy is probably intact, and would be newer than any backup.
		where = append(where, plan.Objections...)
		return withCode(ExitAttention, fmt.Errorf("nothing was changed: %s. "+
			"Restore a backup (`holdfast backup restore`) only if no copy can be brought back",
			strings.Join(where, "; ")))
	}

	slices.Sort(nodesToStart)
	return withCode(ExitAttention,
		fmt.Errorf("no usable copy is left, and nothing was changed: %s. "+
			"Start %s, or restore a backup (`holdfast backup restore`)",
			strings.Join(where, "; "), api.List(slices.Compact(nodesToStart))))
}

// recoveryText describes the recovery that is about to be confirmed.
func recoveryText(plan *api.Recovery) string {
	var text strings.Builder
	if plan.Survivor != "" {
		fmt.Fprintf(&text,
			"Cluster %s has lost its majority. Node %s continues alone; %s can never rejoin with their old data.\n",
			plan.Cluster, plan.Survivor, api.List(plan.Abandoned))
		if len(plan.Up) > 0 {
			fmt.Fprintf(&text,
				"Of these nodes, %s may still be running: to rejoin, they need empty data directories.\n",
				api.List(plan.Up))
		}
	}

	for i := range plan.Volumes {
		c := &plan.Volumes[i]
		fmt.Fprintf(&text, "Volume %s continues with the copy on node %s. %s\n", c.Volume, c.Node, copyText(c))
	}
	if len(plan.Lost) > 0 {
		fmt.Fprintf(&text, "No usable copy of %s is left.\n", api.List(plan.Lost))
	}

	for _, objection := range plan.Objections {
		fmt.Fprintf(&text, "! %s\n", objection)
	}
	text.WriteString("If you can start a lost machine or read its disk, do that instead. " +
		"Make sure that the lost machines are off, or clients could reach two servers.\n")
	return text.String()
}

// copyText describes what a replica is known to contain and the consequences for clients.
func copyText(c *api.LastCopy) string {
	var lacks string
	if c.MissingBytes > 0 {
		lacks = "It was still being copied: " + humanize.IBytes(c.MissingBytes) +
			" of file data is missing, and `holdfast volume check` will list the files. "
	}

	switch {
	case !c.Complete:
		return lacks + completeText(c.Until) +
			" Clients keep their mounts, but must reopen their files; all locks are lost."
	case lacks != "":
		return lacks + "Clients keep their open files and locks."
	}
	return "It has everything that was acknowledged. Clients keep their open files and locks."
}

// completeText returns a sentence that states how recent a replica's data is known to be.
func completeText(until time.Time) string {
	if until.Unix() <= 0 {
		return "It is not known how recent its data is."
	}
	return "The copy has every write up to " + until.Local().Format(time.DateTime) +
		"; data acknowledged after that may be missing."
}

// awaitRecovered waits until the plan's volumes are served again and, if one node continues alone,
// until the abandoned nodes have left the cluster. before is the status before the recovery.
func (o *options) awaitRecovered(cmd *cobra.Command, plan *api.Recovery, before *api.Status) error {
	c, err := o.client()
	if err != nil {
		return err
	}
	defer c.Close()

	// New nodes may take the names of the abandoned ones at once, but never their IDs.
	abandoned := func(node api.NodeStatus) bool {
		former := before.NodeNamed(node.Name)
		return former != nil && former.ID == node.ID && slices.Contains(plan.Abandoned, node.Name)
	}

	lastResponse := time.Now()
	return o.await(cmd.Context(), func(ctx context.Context) (string, bool, error) {
		status, err := o.status(ctx, c)
		if err != nil {
			// The node may restart as part of the recovery, so a failure only means to wait.
			return startText(time.Since(lastResponse)), false, nil
		}
		lastResponse = time.Now()

		var unserved []string
		for _, planned := range plan.Volumes {
			// A recovery gives the volume a new ID. Until it takes effect, the status shows the old
			// ID, which is planned.Group.
			volume := status.Volume(planned.Volume)
			recovered := volume != nil && volume.ID != planned.Group
			served := recovered && volume.Leader != "" && volume.Serving
			if !served {
				unserved = append(unserved, planned.Volume)
			}
		}

		if len(unserved) > 0 {
			return "waiting for " + api.List(unserved) + " to be served", false, nil
		}
		return "waiting for the lost nodes to be removed", !slices.ContainsFunc(status.Nodes, abandoned), nil
	})
}

// startText returns the progress message to show while waiting for the node to restart, given how
// long the node has been unresponsive.
func startText(silent time.Duration) string {
	if silent < 20*time.Second {
		return "waiting for the node to restart"
	}
	return "the node has not restarted: check `systemctl status holdfast` and start it. " +
		"It will then continue the recovery"
}

func printRecovered(o *options, plan *api.Recovery) {
	for i := range plan.Volumes {
		c := &plan.Volumes[i]
		o.sayf("volume %s is served again, from the copy on node %s. %s", c.Volume, c.Node, copyText(c))
	}
	if plan.Survivor != "" {
		o.sayf("node %s is the only node: add others with `holdfast node add`", plan.Survivor)
	}
}
