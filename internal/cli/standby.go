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
		Long: `Put a node into standby. Other nodes take over the volumes and failover groups that it has. It keeps
its copies and its vote, and leads a volume only if no other node can. The command returns when the
node leads nothing.

If no other node can take over a volume now, the command is refused. With --force, the node
continues to serve it until another one can.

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
					o.sayf("node %s is in standby; it leads until another node is able", args[0])
				case noWait:
					o.sayf("node %s is in standby", args[0])
				default:
					o.sayf("node %s is in standby and leads nothing", args[0])
				}
				return nil
			})
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "put the node into standby although no other node can take over")
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return without waiting until the node leads nothing")
	return cmd
}

func newDrain(o *options) *cobra.Command {
	var force bool
	var timeout time.Duration
	cmd := &cobra.Command{
		Use:   "drain NODE",
		Short: "Prepare a node to be stopped",
		Long: `Put a node into standby, and wait until it leads nothing and all volumes are safe without it. Then
you can stop, upgrade or restart its machine. The command says what it waits for. Afterwards, run
` + "`holdfast unstandby`" + `.

If a volume or a failover group could not continue without the node, the command is refused. With
--force, it waits only until the node leads nothing that another one can lead.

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
					o.sayf("node %s is in standby, but leads what no other node can: stopping it stops %s", args[0], list(stuck))
					return nil
				case len(hurt) > 0:
					o.sayf("node %s leads nothing, but too few others are there: stopping it may stop %s", args[0], list(hurt))
					return nil
				}
				o.sayf("node %s leads nothing and can be stopped; when it is back: holdfast unstandby %s", args[0], args[0])
				return nil
			})
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "drain the node although a volume cannot continue without it")
	spanVar(cmd.Flags(), &timeout, "timeout", 0, 0, longest, "how long to wait (default: 1m, or 10m if the node has a failover group)")
	return cmd
}

// nodeOutcome is what standby, unstandby and drain print for programs.
type nodeOutcome struct {
	Node    string `json:"node"`
	Standby bool   `json:"standby"`
}

// hurtBy names the volumes and groups that cannot do without a node.
type hurtBy func(s *api.Status, node string) []string

// settlePolls is how often the status is read again before a standby is refused.
const settlePolls = 10

// setStandby puts a node into standby, unless may names volumes that this would hurt. A witness
// leads nothing anyway, but the mark tells the next drain that it may be about to stop.
func (o *options) setStandby(cmd *cobra.Command, node string, force bool, may hurtBy) (api.Status, error) {
	s, err := ask(cmd, o, o.status)
	// A copy may be a moment behind, or a new leader may not have heard from it yet.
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
		if away := inStandbyToo(&s, node); len(away) > 0 && len(may(withoutStandby(s), node)) == 0 {
			return s, fmt.Errorf("without node %s nobody could serve %s if %s, in standby, were stopped as well: take that back first (`holdfast unstandby %s`), or tell this command --force",
				node, list(hurt), list(away), away[0])
		}
		if err := groupRefusal(&s, hurt[0], node); err != nil {
			return s, err
		}
		if v := report.VolumeOf(&s, hurt[0]); v.Leader == node && report.Objections(v) != "" && slices.Contains(report.HurtByStandby(&s, node), v.Name) {
			return s, fmt.Errorf("no other node can take over volume %s: %s. Fix that first (`holdfast explain %[1]s`), or tell this command --force", v.Name, report.Objections(v))
		}
		if v := report.VolumeOf(&s, hurt[0]); v != nil {
			if i := slices.IndexFunc(v.Replicas, func(r api.ReplicaStatus) bool { return !r.Active && r.Node != node }); i >= 0 {
				return s, fmt.Errorf("without node %s nobody could serve %s, as node %s does not answer: start that first, or tell this command --force", node, list(hurt), v.Replicas[i].Node)
			}
		}
		if complete(&s, hurt) {
			return s, fmt.Errorf("without node %s nobody could serve %s, although all is in sync: add a data node or, beside two, a witness first (`holdfast node add --help`), or tell this command --force", node, list(hurt))
		}
		return s, fmt.Errorf("without node %s nobody could serve %s now: wait until another copy is in sync (`holdfast status`), or tell this command --force", node, list(hurt))
	}
	return s, o.markStandby(cmd, node)
}

// markStandby puts a node of the status into standby without asking what that would hurt.
func (o *options) markStandby(cmd *cobra.Command, node string) error {
	on := true
	_, err := o.do(cmd, cluster.Command{SetNode: &cluster.SetNode{Name: node, Standby: &on}})
	return err
}

// complete reports whether volumes have all that could be waited for: what they lack are nodes.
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

// inStandbyToo names the nodes in standby but this one.
func inStandbyToo(s *api.Status, node string) []string {
	var names []string
	for _, n := range s.Nodes {
		if n.Standby && n.Name != node {
			names = append(names, n.Name)
		}
	}
	return names
}

// withoutStandby is a status as it would be if no node were in standby.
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

// awaitIdle waits until what a node led is served elsewhere, and until may names nothing new. It
// does not wait for what had no successor before, which only --force accepts. A timeout of 0 is
// chosen by what has to move.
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

// stillNeeded says what awaitIdle waits for.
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
		Short: "End the standby of a node",
		Long: `Let a node lead volumes again. Volumes that prefer it return after a while if their failback is
automatic. To move others back, use ` + "`holdfast move`" + `.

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
