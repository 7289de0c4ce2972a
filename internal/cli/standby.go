package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/report"
	"holdfast/internal/cluster"
)

// standbyTimeout is how long standby and drain wait for volumes to move.
const standbyTimeout = time.Minute

func newStandby(o *options) *cobra.Command {
	var force, noWait bool
	cmd := &cobra.Command{
		Use:   "standby NODE",
		Short: "Put a node into standby, so that it serves nothing",
		Long: `Put a node into standby. Other nodes take over its volumes and failover groups. It keeps its copies
and its vote, and leads a volume only if no other node can. The command returns when the node leads
nothing.

The command is refused if no other node can take over a volume now. With --force, the node keeps
serving that volume until another node can.

Exit code: 0 if the node is in standby and leads nothing, 1 otherwise.`,
		Example:           "  holdfast standby b\n  holdfast standby b --force",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(dataNodeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := o.setStandby(cmd, args[0], force, report.HurtByStandby)
			if err != nil {
				return err
			}
			stuck := len(report.HurtByStandby(&s, args[0])) > 0
			if !noWait {
				if err := o.awaitIdle(cmd.Context(), &s, args[0], report.HurtByStandby, 0); err != nil {
					return err
				}
			}
			return o.print(nodeOutcome{Node: args[0], Standby: true}, func() error {
				switch {
				case stuck:
					o.sayf("node %s is in standby; it remains the leader until another node can take over", args[0])
				case noWait:
					o.sayf("node %s is in standby", args[0])
				default:
					o.sayf("node %s is in standby and leads nothing", args[0])
				}
				return nil
			})
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "put the node into standby even if no other node can take over")
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return without waiting until the node leads nothing")
	return cmd
}

func newDrain(o *options) *cobra.Command {
	var force bool
	var timeout time.Duration
	cmd := &cobra.Command{
		Use:   "drain NODE",
		Short: "Prepare a node to be stopped",
		Long: `Put a node into standby, and wait until it leads nothing and all volumes are safe without it. You can
then stop, upgrade or restart its machine. The command shows what it is waiting for. Afterward, run
` + "`holdfast unstandby`" + `.

The command is refused if a volume or failover group could not continue without the node. With
--force, it waits only for the moves that are possible.

Exit code: 0 if you can stop the node, or have accepted the consequences with --force; 1 otherwise.`,
		Example:           "  holdfast drain b && ssh b reboot\n  holdfast drain b --timeout 10m",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(nodeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := o.setStandby(cmd, args[0], force, report.HurtByDrain)
			if err != nil {
				return err
			}
			if err := o.awaitIdle(cmd.Context(), &s, args[0], report.HurtByDrain, timeout); err != nil {
				return err
			}
			stuck, hurt := report.HurtByStandby(&s, args[0]), report.HurtByDrain(&s, args[0])
			return o.print(nodeOutcome{Node: args[0], Standby: true}, func() error {
				switch {
				case len(stuck) > 0:
					o.sayf("node %s is in standby, but no other node can take over from it: stopping it stops %s", args[0], list(stuck))
					return nil
				case len(hurt) > 0:
					o.sayf("node %s leads nothing, but too few other nodes are up: stopping it may stop %s", args[0], list(hurt))
					return nil
				}
				o.sayf("node %s leads nothing and can be stopped; when it is back: holdfast unstandby %s", args[0], args[0])
				return nil
			})
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "drain the node even if a volume cannot continue without it")
	durationVar(cmd.Flags(), &timeout, "timeout", 0, 0, longest, "how long to wait (default: 1m, or 10m if the node has a failover group)")
	return cmd
}

// nodeOutcome is the JSON output of standby, unstandby and drain.
type nodeOutcome struct {
	Node    string `json:"node"`
	Standby bool   `json:"standby"`
}

// hurtBy returns the volumes and groups that cannot continue without a node.
type hurtBy func(s *api.Status, node string) []string

// settlePolls is how many times the status is reread before a standby is refused.
const settlePolls = 10

// setStandby puts a node into standby, unless may returns volumes that would be harmed. A witness
// leads nothing, but marking it tells the next drain that it may be about to stop.
func (o *options) setStandby(cmd *cobra.Command, node string, force bool, may hurtBy) (api.Status, error) {
	s, err := ask(cmd, o, o.status)
	// A replica may be slightly behind, or a new leader may not have had a response from it yet.
	for range settlePolls {
		if err != nil || force || len(may(&s, node)) == 0 {
			break
		}
		pause(cmd.Context(), o.poll)
		s, err = ask(cmd, o, o.status)
	}
	if err != nil {
		return s, err
	}
	if !slices.ContainsFunc(s.Nodes, func(n api.NodeStatus) bool { return n.Name == node }) {
		var names []string
		for _, n := range s.Nodes {
			names = append(names, n.Name)
		}
		return s, fmt.Errorf("there is no node %q: %s", node, thereAre(names))
	}
	if hurt := may(&s, node); len(hurt) > 0 && !force {
		if away := otherStandbyNodes(&s, node); len(away) > 0 && len(may(withoutStandby(s), node)) == 0 {
			return s, fmt.Errorf("without node %s, no node could serve %s if %s, in standby, were also stopped: end that standby first (`holdfast unstandby %s`), or add --force",
				node, list(hurt), list(away), away[0])
		}
		if err := groupRefusal(&s, hurt[0], node); err != nil {
			return s, err
		}
		if v := report.VolumeOf(&s, hurt[0]); v.Leader == node && report.Objections(v) != "" && slices.Contains(report.HurtByStandby(&s, node), v.Name) {
			return s, fmt.Errorf("no other node can take over volume %s: %s. Fix that first (`holdfast explain %[1]s`), or add --force", v.Name, report.Objections(v))
		}
		if v := report.VolumeOf(&s, hurt[0]); v != nil {
			if i := slices.IndexFunc(v.Replicas, func(r api.ReplicaStatus) bool { return !r.Active && r.Node != node }); i >= 0 {
				return s, fmt.Errorf("without node %s, no node could serve %s, because node %s is not responding: start it first, or add --force", node, list(hurt), v.Replicas[i].Node)
			}
		}
		if complete(&s, hurt) {
			return s, fmt.Errorf("without node %s, no node could serve %s, although all copies are in sync: first add a data node, or a witness if there are two data nodes (`holdfast node add --help`), or add --force", node, list(hurt))
		}
		return s, fmt.Errorf("without node %s, no node could serve %s now: wait until another copy is in sync (`holdfast status`), or add --force", node, list(hurt))
	}
	return s, o.markStandby(cmd, node)
}

// markStandby puts a node into standby without checking the consequences.
func (o *options) markStandby(cmd *cobra.Command, node string) error {
	on := true
	_, err := o.do(cmd, cluster.Command{SetNode: &cluster.SetNode{Name: node, Standby: &on}})
	return err
}

// complete reports whether all replicas of the volumes are in sync, so that waiting cannot help and
// only more nodes can.
func complete(s *api.Status, volumes []string) bool {
	for i := range s.Volumes {
		v := &s.Volumes[i]
		lacks := func(r api.ReplicaStatus) bool { return r.Learner || !r.Active || !r.InSync && !r.Witness }
		if slices.Contains(volumes, v.Name) && (len(v.Replicas) == 0 || slices.ContainsFunc(v.Replicas, lacks)) {
			return false
		}
	}
	return true
}

// otherStandbyNodes returns the nodes in standby other than node.
func otherStandbyNodes(s *api.Status, node string) []string {
	var names []string
	for _, n := range s.Nodes {
		if n.Standby && n.Name != node {
			names = append(names, n.Name)
		}
	}
	return names
}

// withoutStandby returns the status as it would be if no node were in standby.
func withoutStandby(s api.Status) *api.Status {
	s.Nodes = slices.Clone(s.Nodes)
	for i := range s.Nodes {
		s.Nodes[i].Standby = false
	}
	s.Volumes = slices.Clone(s.Volumes)
	for i := range s.Volumes {
		v := &s.Volumes[i]
		v.Replicas = slices.Clone(v.Replicas)
		for k := range v.Replicas {
			r := &v.Replicas[k]
			r.Reasons = slices.DeleteFunc(slices.Clone(r.Reasons), func(x api.Reason) bool { return x.Code == api.ReasonStandby })
		}
	}
	return &s
}

// awaitIdle waits until everything that a node led is served elsewhere and may returns no new
// names. It does not wait for volumes or groups that had no successor beforehand, which only
// --force allows. A timeout of 0 selects a default based on what has to move.
func (o *options) awaitIdle(ctx context.Context, before *api.Status, node string, may hurtBy, timeout time.Duration) error {
	c, err := o.client()
	if err != nil {
		return err
	}
	defer c.Close()
	if timeout == 0 {
		timeout = standbyTimeout
		if slices.ContainsFunc(before.Groups, func(g api.GroupStatus) bool { return g.Node == node }) {
			timeout = groupTimeout
		}
	}
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("node %s is in standby, but is still needed after %v", node, timeout))
	defer cancel()
	return o.await(ctx, func(ctx context.Context) (string, bool, error) {
		s, err := o.status(ctx, c)
		if err != nil {
			return "", false, err
		}
		waits := stillNeeded(before, &s, node, may)
		return "waiting for " + strings.Join(waits, ", "), len(waits) == 0, nil
	})
}

// stillNeeded lists the conditions that awaitIdle is waiting for.
func stillNeeded(before, s *api.Status, node string, may hurtBy) []string {
	stuck, accepted := report.HurtByStandby(before, node), may(before, node)
	var waits []string
	for i := range s.Volumes {
		v := &s.Volumes[i]
		was := report.VolumeOf(before, v.Name)
		switch {
		case slices.Contains(stuck, v.Name) || slices.Contains(stuck, v.Group):
		case v.Leader == node && v.Group == "" && v.Placement != "":
			waits = append(waits, "volume "+v.Name+" to move to another node ("+v.Placement+")")
		case v.Leader == node:
			waits = append(waits, "volume "+v.Name+" to move to another node")
		case !v.Serving && v.Group == "" && slices.Contains(v.Members, node) && (was == nil || was.Serving || !slices.Contains(accepted, v.Name)):
			waits = append(waits, "volume "+v.Name+" to be served by "+leaderText(*v))
		}
	}
	moving := *s
	moving.Groups = slices.DeleteFunc(slices.Clone(s.Groups), func(g api.GroupStatus) bool { return slices.Contains(stuck, g.Name) })
	if waits = append(waits, groupsLeave(before, &moving, node)...); len(waits) > 0 {
		return waits
	}
	for _, name := range may(s, node) {
		if !slices.Contains(accepted, name) {
			waits = append(waits, name+" to be safe without the node")
		}
	}
	return waits
}

func newUnstandby(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "unstandby NODE",
		Short: "Take a node out of standby",
		Long: `Let a node lead volumes again. Volumes that prefer it and have automatic failback return after a
while. To move others back, use ` + "`holdfast move`" + `.

Exit code: 0 if the node may lead, 1 otherwise.`,
		Example:           "  holdfast unstandby b",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(dataNodeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			off := false
			if _, err := o.do(cmd, cluster.Command{SetNode: &cluster.SetNode{Name: args[0], Standby: &off}}); err != nil {
				return err
			}
			return o.print(nodeOutcome{Node: args[0]}, func() error { o.sayf("node %s is no longer in standby", args[0]); return nil })
		},
	}
}
