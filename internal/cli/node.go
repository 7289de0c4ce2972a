package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
)

func newNode(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "node",
		Aliases: []string{"nodes"},
		Short:   "Add, remove and replace nodes",
		Long: `Nodes are the machines of the cluster. Data nodes hold copies of volumes. A witness holds no data but
has a vote: if two data nodes lose contact with each other, it decides which one continues.

Exit code: 2 without a subcommand.`,
		Example: `  holdfast node list
  holdfast node add                  # prints the command for the new machine
  holdfast node add --role witness
  holdfast node replace c            # after losing its disk
  holdfast node remove c`,
	}
	cmd.AddCommand(newNodeList(o), newNodeAdd(o), newNodeRemove(o), newNodeReplace(o), newNodeFence(o), newNodeConfirmOff(o))
	return cmd
}

func newNodeList(o *options) *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List the nodes",
		Long: `List the nodes: whether they respond, which volumes they hold and lead, and when their certificates
expire. Nodes renew their certificates automatically.

Exit code: 0 if the node responded, 1 otherwise.`,
		Example: "  holdfast node list\n  holdfast node list -o json | jq -r '.[].name'",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := ask(cmd, o, o.status)
			if err != nil {
				return err
			}
			return o.print(s.Nodes, func() error {
				t := newTable("NODE", "NUMBER", "ROLE", "STATE", "ADDRESS", "ZONE", "RELEASE", "KEEPS", "LEADS", "CERTIFICATE")
				for _, n := range s.Nodes {
					var keeps, leads []string
					for _, v := range s.Volumes {
						if slices.Contains(v.Members, n.Name) {
							keeps = append(keeps, v.Name)
						}
						if v.Leader == n.Name {
							leads = append(leads, v.Name)
						}
					}
					until := ""
					if !n.Expires.IsZero() {
						until = "until " + n.Expires.Local().Format(time.DateOnly)
					}
					t.row(n.Name, number(n.ID), n.Role, nodeCell(n), n.Peer, n.Zone, n.Release, strings.Join(keeps, " "), strings.Join(leads, " "), until)
				}
				return t.print(o.out, o.painter())
			})
		},
	}
}

func newNodeAdd(o *options) *cobra.Command {
	var flags tokenFlags
	cmd := &cobra.Command{
		Use:   "add",
		Short: "Print the command that adds a new machine",
		Long: `Create a token for one new machine, and print the command to run there. After joining, the machine
gets copies of the volumes that need more.

A witness token is refused if a witness would not help: with one data node, or with three data nodes
and no volume with two copies.

Exit code: 0 if the token was created, 1 otherwise.`,
		Example: "  holdfast node add\n  holdfast node add --role witness --lifetime 24h",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return createToken(cmd, o, api.TokenRequest{Role: flags.role, Lifetime: flags.lifetime}, "")
		},
	}
	flags.register(cmd)
	return cmd
}

func newNodeReplace(o *options) *cobra.Command {
	var flags tokenFlags
	var force bool
	cmd := &cobra.Command{
		Use:   "replace NAME",
		Short: "Print the command that replaces a lost node",
		Long: `Create a token for a machine that replaces a lost node, and print the command to run there. The new
node gets the old node's copies, and the old node is removed. You can reuse the machine and its name
with an empty data directory.

The command is refused if the old node still responds; use ` + "`holdfast node remove`" + ` instead, which first
moves its copies to other nodes. --force replaces it anyway, and may lose data that only it has.

The command is also refused if a volume has no leader without the old node. If its disk is
permanently lost, run ` + "`holdfast recover`" + ` first.

Exit code: 0 if the token was created, 1 otherwise.`,
		Example:           "  holdfast node replace c",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(nodeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			state, err := ask(cmd, o, o.state)
			if err != nil {
				return err
			}
			n := state.NodeNamed(args[0])
			if n == nil {
				return noNode(state, args[0])
			}
			status, err := ask(cmd, o, o.status)
			if err != nil {
				return err
			}
			if status.Group.Leaderless > leaderlessLong {
				return fmt.Errorf("the cluster has no leader, so no node can be replaced: start a majority of the nodes. If most nodes are permanently lost, run `holdfast recover` on a remaining data node")
			}
			answers := slices.ContainsFunc(status.Nodes, func(s api.NodeStatus) bool {
				return s.Name == n.Name && s.State != api.NodeSilent && s.State != api.NodeExpired
			})
			switch {
			case answers && !force:
				return fmt.Errorf("node %s is still responding: to remove it, use `holdfast node remove %s`, which moves its data first. To replace it anyway, stop it or add --force", n.Name, n.Name)
			case answers:
				fmt.Fprintf(o.errOut, "holdfast: node %s is still responding: once a machine joins with this token, the node is removed from the cluster and its copies are rebuilt from the others; data that only it has is lost\n", n.Name)
			case !force && n.Role == cluster.RoleData:
				if err := o.mayReplace(cmd, n.Name); err != nil {
					return err
				}
			}
			return createToken(cmd, o, api.TokenRequest{Role: string(n.Role), Lifetime: flags.lifetime, Replaces: n.Name}, joinAt(&status, n.Name))
		},
	}
	flags.registerLifetime(cmd)
	cmd.Flags().BoolVar(&force, "force", false, "replace the node even if it responds; data that only it has may be lost")
	return cmd
}

// joinAt returns another node's address for the replacement to join at, if the queried node is the
// node being replaced. Otherwise it returns "", which means the queried node.
func joinAt(s *api.Status, replaced string) string {
	if s.Node != replaced {
		return ""
	}
	for _, role := range []cluster.Role{cluster.RoleData, cluster.RoleWitness} {
		for _, n := range s.Nodes {
			if n.State == api.NodeAnswers && n.Role == string(role) && !n.Leaving {
				return n.Peer
			}
		}
	}
	return ""
}

// leaderlessLong is how long the cluster's Raft group must be without a leader to rule out a normal
// election.
const leaderlessLong = 3 * time.Second

// leaderPolls is the number of consecutive polls for which a volume may have no leader. Another
// node takes over within a second.
const leaderPolls = 25

// mayReplace returns an error if a volume needs data that only this node may have.
func (o *options) mayReplace(cmd *cobra.Command, node string) error {
	c, err := o.client()
	if err != nil {
		return err
	}
	defer c.Close()
	polls := 0
	return o.await(cmd.Context(), func(ctx context.Context) (string, bool, error) {
		s, err := o.status(ctx, c)
		if err != nil {
			return "", false, err
		}
		var need []string
		for _, v := range s.Volumes {
			if v.Group == "" && slices.Contains(v.Members, node) && (v.Leader == "" || v.OneCopy && v.Leader == node) {
				need = append(need, v.Name)
			}
		}
		if polls++; polls > leaderPolls && len(need) > 0 {
			return "", false, fmt.Errorf("node %s may be the only node with the newest data of %s, which would be lost: start it, or wait until another copy is in sync. If its disk is permanently lost, run `holdfast recover` to continue with the remaining copies, then replace the node", node, list(need))
		}
		return "waiting for " + list(need) + " to be served without node " + node, len(need) == 0, nil
	})
}

func noNode(s *cluster.State, name string) error {
	return fmt.Errorf("there is no node %q: %s", name, thereAre(nodeNames(s)))
}

func newNodeRemove(o *options) *cobra.Command {
	var force, noWait bool
	cmd := &cobra.Command{
		Use:     "remove NAME",
		Aliases: []string{"rm"},
		Short:   "Remove a node from the cluster",
		Long: `Remove a node from the cluster. Other nodes take over its volumes and copies, and then its
certificate is revoked. Copying can take a long time; the removal continues if you interrupt the
command. Run it on another node, because the removed node cannot tell when the removal is done.

The command is refused if volumes would survive fewer failures without the node, unless you add
--force. If a volume is limited to certain nodes (` + "`holdfast volume set --nodes`" + `), --force also removes
the node from that list. If it is the only node on the list, add another one first.

Exit code: 0 if the node was removed, 1 otherwise.`,
		Example:           "  holdfast node remove c\n  holdfast node remove c --no-wait\n  holdfast node remove c --force   # even if no other node can take its copies",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(nodeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			name := args[0]
			state, err := ask(cmd, o, o.state)
			if err != nil {
				return err
			}
			n := state.NodeNamed(name)
			if n == nil {
				return noNode(state, name)
			}
			status, err := ask(cmd, o, o.status)
			if err != nil {
				return err
			}
			res, err := o.do(cmd, cluster.Command{RemoveNode: &cluster.RemoveNode{Name: name, Force: force}})
			if err != nil {
				return err
			}
			if noWait {
				return o.print(res, func() error {
					o.sayf("node %s is being removed; `holdfast status` shows the progress", name)
					return nil
				})
			}
			if status.ID == n.Number {
				// The node gets no more updates once the other nodes have removed it.
				return o.print(res, func() error {
					o.sayf("node %s is being removed; because it is the node that you are connected to, run `holdfast status` on another node to see when that is done", name)
					return nil
				})
			}
			if err := o.awaitGone(cmd, n.Number, name); err != nil {
				return err
			}
			return o.print(res, func() error {
				o.sayf("node %s is removed: on its machine, stop holdfast and delete the data directory", name)
				return nil
			})
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "remove the node even if volumes will survive fewer failures")
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return without waiting until the node is removed")
	return cmd
}

// awaitGone waits until a node is no longer a member.
func (o *options) awaitGone(cmd *cobra.Command, number uint64, name string) error {
	c, err := o.client()
	if err != nil {
		return err
	}
	defer c.Close()
	return o.await(cmd.Context(), func(ctx context.Context) (string, bool, error) {
		state, err := o.state(ctx, c)
		if err != nil {
			return "", false, err
		}
		if state.Node(number) == nil {
			return "", true, nil
		}
		status, err := o.status(ctx, c)
		if err != nil {
			return "", false, err
		}
		return removalText(state, &status, number, name), false, nil
	})
}

// removalText describes what the removal of a node is waiting for.
func removalText(state *cluster.State, status *api.Status, number uint64, name string) string {
	var waits []string
	for i := range state.Volumes {
		v := &state.Volumes[i]
		if !slices.Contains(v.ReplicaNodes(), number) {
			continue
		}
		text := "volume " + v.Spec.Name
		if slices.Contains(v.Members, number) && len(v.Former) == 0 {
			// The cluster would have started moving the replica by now if it could.
			text += " (no other node may hold it: add a node, allow other nodes with `holdfast volume set " + v.Spec.Name + " --nodes`, or delete it)"
		}
		if s := volumeStatus(status, v.Spec.Name); s != nil {
			for _, r := range s.Replicas {
				if r.Learner || r.Snapshot || (!r.InSync && !r.Witness) {
					text += ": " + r.Node + " " + replicaState(r)
					break
				}
			}
		}
		waits = append(waits, text)
	}
	if len(waits) == 0 {
		return "node " + name + " no longer holds any volumes; waiting for the other nodes to agree"
	}
	return "moving the copies off node " + name + ": " + strings.Join(waits, "; ")
}
