package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"holdfast/internal/admin/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

func newGroupAccept(o *options) *cobra.Command {
	var on string
	var setBack bool
	cmd := &cobra.Command{
		Use:   "accept-loss NAME (--on NODE | --set-back)",
		Short: "Start a group with data that is not complete",
		Long: `Let a failover group start on a node whose copy of the data (DRBD) lacks the latest writes. Do this
only if the machine with the complete copy is lost for good. Those writes are lost then. If the
other machine returns, its copy is overwritten.

If you have set the storage of a stopped group back yourself, as to a snapshot, say so with
--set-back before you start the group.

In both cases clients of volumes on that storage keep their mounts. Files that they have open become
stale, so that no program goes on as if its writes were there.

Exit code: 0 if the group can start on that node, 1 otherwise.`,
		Example:           "  holdfast group accept-loss web --on b",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(groupNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			if setBack && on != "" {
				return usagef("give --on or --set-back, not both")
			}
			if err := o.decideGroup(cmd, args[0], func(s *cluster.State, g *cluster.FailoverGroup) (cluster.Command, error) {
				if setBack {
					return cluster.Command{SetCopies: &cluster.SetCopies{Name: args[0], Epoch: g.Epoch, SetBack: true}}, nil
				}
				n := s.NodeNamed(on)
				if n == nil || !slices.ContainsFunc(g.Behind, func(b cluster.CopyBehind) bool { return b.Node == n.Number }) {
					return cluster.Command{}, usagef("node %q has no copy that lacks something, as far as is known: name one with --on", on)
				}
				return cluster.Command{SetCopies: &cluster.SetCopies{Name: args[0], Epoch: g.Epoch, Accept: n.Number}}, nil
			}); err != nil {
				return err
			}
			if setBack {
				return o.doneGroup(args[0], "may go on with the storage as it is")
			}
			return o.doneGroup(args[0], "may go on with the data on node "+on)
		},
	}
	cmd.Flags().StringVar(&on, "on", "", "`node` whose copy is used")
	cmd.Flags().BoolVar(&setBack, "set-back", false, "the storage was set back to an earlier state")
	o.completeFlag(cmd, "on", dataNodeNames)
	return cmd
}

// What DRBD understands of a fence-peer handler (drbd.conf(5)).
const (
	peerOutdated = 4 // the other copy will not be promoted
	peerUnclear  = 1 // writing stays suspended
)

// fenceAgain is how soon the cluster is asked again that did not answer.
const fenceAgain = 500 * time.Millisecond

func newGroupFencePeer(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "fence-peer",
		Short: "Tell DRBD whether this node may write alone",
		Long: `DRBD runs this command when it has lost the connection to the other copy. It stops all writes until
the command ends.

If the failover group with the DRBD resource is on this node, the cluster notes that the other copy
is outdated, and DRBD may write. Otherwise it may not.

Add this to DRBD's configuration on all machines: ` + "`net { fencing resource-and-stonith; }`" + ` (before
DRBD 9, ` + "`disk`" + ` in place of ` + "`net`" + `) and ` + "`handlers { fence-peer \"/usr/bin/holdfast group fence-peer\"; }`" + `.

Exit code: 4 if this node may write, 1 if it may not. DRBD expects these codes.`,
		Example: "  DRBD_RESOURCE=r0 holdfast group fence-peer",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			name := os.Getenv("DRBD_RESOURCE")
			if name == "" {
				return usagef("DRBD runs this: DRBD_RESOURCE says which of its resources it is about")
			}
			for {
				_, err := ask(cmd, o, func(ctx context.Context, c *api.Client) (cluster.Result, error) { return o.fencePeer(ctx, c, name) })
				var refused *api.Error
				switch {
				case err == nil:
					return withCode(peerOutdated, errors.New("the cluster knows that the other copy is behind: this node may write"))
				case errors.As(err, &refused) && refused.Status < 500, errors.Is(err, errNotOurs), cmd.Context().Err() != nil:
					return withCode(peerUnclear, err)
				}
				wait.Pause(cmd.Context(), fenceAgain)
			}
		},
	}
}

// errNotOurs: this node must not write.
var errNotOurs = errors.New("this node does not have the failover group")

// fencePeer marks the other copy of a DRBD resource as behind.
func (o *options) fencePeer(ctx context.Context, c *api.Client, resource string) (cluster.Result, error) {
	limited, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	status, err := c.Status(limited, true) // that of all nodes would wait for the one that is lost
	if err != nil {
		return cluster.Result{}, err
	}
	s, err := o.state(ctx, c)
	if err != nil {
		return cluster.Result{}, err
	}
	i := slices.IndexFunc(s.Failover, func(g cluster.FailoverGroup) bool {
		return slices.ContainsFunc(g.Spec.Resources, func(r config.GroupResource) bool { return r.DRBD == resource })
	})
	if i < 0 {
		return cluster.Result{}, fmt.Errorf("%w: none has the DRBD resource %s", errNotOurs, resource)
	}
	g := &s.Failover[i]
	peer, err := peerOf(s, g, status.ID, os.Getenv("DRBD_PEER"))
	if err != nil {
		return cluster.Result{}, err
	}
	return c.Do(ctx, cluster.Command{SetCopies: &cluster.SetCopies{Name: g.Spec.Name, Epoch: g.Epoch, By: status.ID, Behind: peer}})
}

// peerOf finds the node that has the other copy; host is what DRBD calls its machine.
func peerOf(s *cluster.State, g *cluster.FailoverGroup, self uint64, host string) (uint64, error) {
	var others []uint64
	short, _, _ := strings.Cut(host, ".")
	for i := range s.Nodes {
		n := &s.Nodes[i]
		if n.Number == self || !s.MayRun(g, n.Number) {
			continue
		}
		if n.Name == host || n.Name == short {
			return n.Number, nil
		}
		others = append(others, n.Number)
	}
	if len(others) != 1 {
		return 0, fmt.Errorf("%w: it is not known which node the machine %q is: give the nodes of group %s the names of their machines", errNotOurs, host, g.Spec.Name)
	}
	return others[0], nil
}
