package cli

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// The exit codes that DRBD expects from a fence-peer handler (drbd.conf(5)).
const (
	peerOutdated = 4 // the other copy will not be promoted
	peerUnclear  = 1 // writing stays suspended
)

// fenceRetryDelay is the delay before retrying when the cluster does not respond.
const fenceRetryDelay = 500 * time.Millisecond

func newGroupFencePeer(host *machine) *cobra.Command {
	return &cobra.Command{
		Use:   "fence-peer",
		Short: "Tell DRBD whether this node may write alone",
		Long: `DRBD runs this command when it loses the connection to the other copy, and suspends all writes until
the command exits.

DRBD may write only if the resource's failover group is on this node. The cluster then records that
the other copy is outdated.

Add this to DRBD's configuration on all machines: ` + "`net { fencing resource-and-stonith; }`" + ` (before
DRBD 9, ` + "`disk`" + ` instead of ` + "`net`" + `) and
` + "`handlers { fence-peer \"/usr/bin/holdfast group fence-peer\"; }`" + `.

Exit code: 4 if this node may write, 1 if it may not. DRBD expects these codes.`,
		Example: "  DRBD_RESOURCE=r0 holdfast group fence-peer",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			name := os.Getenv("DRBD_RESOURCE")
			if name == "" {
				return usagef("DRBD_RESOURCE is not set: this command is meant to be run by DRBD")
			}

			c := host.internalClient()
			defer c.Close()
			for {
				_, err := host.fencePeer(cmd.Context(), c, name)
				if err == nil {
					// DRBD expects a code other than 0 for success, and only an error carries one.
					return withCode(peerOutdated,
						errors.New("the cluster has recorded that the other copy is behind: this node may write"))
				}

				// Giving up leaves all writes suspended, so anything but a refusal is retried.
				failure, ok := errors.AsType[*api.Error](err)
				refused := ok && failure.Status < http.StatusInternalServerError
				if refused || errors.Is(err, errMustNotWrite) || cmd.Context().Err() != nil {
					return withCode(peerUnclear, err)
				}
				wait.Pause(cmd.Context(), fenceRetryDelay)
			}
		},
	}
}

// errMustNotWrite means that this node must not write.
var errMustNotWrite = errors.New("this node does not have the failover group")

// fencePeer asks the cluster to record that the other node's copy of a DRBD resource is outdated.
// Despite DRBD's term, no machine is powered off. This node may write alone only if the error is
// nil.
func (m *machine) fencePeer(ctx context.Context, conn *peerapi.Client, resource string) (cluster.Result, error) {
	limited, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	status, err := conn.BriefStatus(limited, true /* local */) // the cluster-wide status would wait for the lost node
	if err != nil {
		return cluster.Result{}, err
	}
	state, err := m.state(ctx)
	if err != nil {
		return cluster.Result{}, err
	}

	i := slices.IndexFunc(state.Failover, func(g cluster.FailoverGroup) bool {
		return slices.ContainsFunc(g.Spec.Resources, func(r config.GroupResource) bool { return r.DRBD == resource })
	})
	if i < 0 {
		return cluster.Result{}, fmt.Errorf("%w: no group has the DRBD resource %s", errMustNotWrite, resource)
	}

	group := &state.Failover[i]
	peer, err := peerOf(state, group, status.ID, os.Getenv("DRBD_PEER"))
	if err != nil {
		return cluster.Result{}, err
	}
	mark := &cluster.SetCopies{Name: group.Spec.Name, Epoch: group.Epoch, By: status.ID, Behind: peer}
	return conn.Do(ctx, cluster.Command{SetCopies: mark})
}

// peerOf returns the number of the node that has the other DRBD copy of a group. self is this
// node's number, and host is DRBD's name for the other machine.
func peerOf(state *cluster.State, group *cluster.FailoverGroup, self uint64, host string) (uint64, error) {
	var others []uint64
	short, _, _ := strings.Cut(host, ".")
	for i := range state.Nodes {
		node := &state.Nodes[i]
		if node.Number == self || !state.MayRun(group, node.Number) {
			continue
		}
		if node.Name == host || node.Name == short {
			return node.Number, nil
		}
		others = append(others, node.Number)
	}

	// No node has the machine's name, so the peer is known only if there is one candidate.
	if len(others) != 1 {
		return 0, fmt.Errorf(
			"%w: cannot tell which node the machine %q is: name the nodes of group %s after their machines",
			errMustNotWrite, host, group.Spec.Name)
	}
	return others[0], nil
}
