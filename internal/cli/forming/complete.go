package forming

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
)

// Node is the API of this machine's node.
type Node interface {
	BriefStatus(ctx context.Context, local bool) (api.Status, error)
	CreateToken(ctx context.Context, request api.TokenRequest) (api.TokenResult, error)
	DeleteToken(ctx context.Context, id string) (api.Change, error)
}

// tokenLifetime limits the tokens of a run that is killed before it can withdraw them.
const tokenLifetime = 5 * time.Minute

// Completion is the result of Complete.
type Completion struct {
	// Invited lists the machines that accepted an invitation from this run.
	Invited []string `json:"invited"`
	// Down lists the nodes that are not responding.
	Down []string `json:"down"`
}

// completer holds the state of Complete.
type completer struct {
	*Run
	node           Node
	nodesToReplace []string
	tokenIDs       map[string]string // the ID of the last token that each machine accepted
	downNodes      []string
}

// permanentError is an obstacle that only an administrator can remove.
type permanentError struct{ error }

// Complete waits until all listed machines are nodes, and on a data node it invites them. A blank
// machine takes the place of a node that has run only if replace names it.
func (r *Run) Complete(ctx context.Context, node Node, replace []string) (Completion, error) {
	state := &completer{Run: r, node: node, nodesToReplace: replace, tokenIDs: map[string]string{}}
	defer func() {
		for _, id := range state.tokenIDs {
			state.withdraw(ctx, id)
		}
	}()

	for {
		obstacle, err := state.round(ctx)
		if err != nil {
			return Completion{}, err
		}
		if obstacle == "" {
			invited := slices.Sorted(maps.Keys(state.tokenIDs))
			if invited == nil {
				invited = []string{} // JSON then has a list rather than null
			}
			return Completion{Invited: invited, Down: state.downNodes}, nil
		}

		if err := r.pause(ctx, r.Poll, obstacle); err != nil {
			return Completion{}, err
		}
	}
}

// round advances each machine by one step. It describes what it is still waiting for, or returns ""
// if all machines are done. An error means that waiting would not help.
func (c *completer) round(ctx context.Context) (obstacle string, err error) {
	status, err := c.node.BriefStatus(ctx, false /* local */)
	switch {
	case err != nil:
		return fmt.Sprintf("waiting for this machine's node to respond: %v", err), nil
	case status.ClusterLeader == "":
		return "waiting for the cluster to have a leader, which needs a majority of its nodes", nil
	}

	c.downNodes = []string{}
	var missing []string
	for _, machine := range c.Plan.Machines {
		err := c.advance(ctx, &status, machine)
		if permanent, ok := errors.AsType[permanentError](err); ok {
			return "", permanent.error
		}
		if err != nil {
			missing = append(missing, describe(machine, err))
		}
	}

	if len(missing) == 0 {
		return "", nil
	}
	return "waiting for " + strings.Join(missing, "; "), nil
}

// advance takes the next step toward making a machine a voting node: it invites the machine if that
// is blank, which means that it has no node's data. It returns nil if nothing remains to be done.
// Otherwise the error says what to wait for, even after a successful invitation. Only a
// permanentError means that waiting will not help.
func (c *completer) advance(ctx context.Context, status *api.Status, machine Machine) error {
	node := status.NodeNamed(machine.Name)
	isLocalNode := node != nil && node.ID == status.ID
	switch {
	case machine == c.Self && !isLocalNode:
		return errors.New("its own node has not caught up with the cluster")
	case node == nil:
		// The machine is not a node yet.
	case node.Role != string(machine.Role):
		return permanentError{
			fmt.Errorf("node %s is a %s node, but the list describes it as a %s node: correct the list",
				machine.Name, node.Role, machine.Role),
		}
	case node.Leaving:
		return permanentError{
			fmt.Errorf("node %s is being removed: remove it from the list, or wait until the removal is done",
				machine.Name),
		}
	case node.State == api.NodeSelf || node.State == api.NodeAnswers:
		return checkVotes(status, node)
	}

	// A node reports its certificate when it first runs. A node that never did so was interrupted
	// while it joined, and has nothing to lose.
	hasRun := node != nil && !node.Expires.IsZero()
	established := hasRun && !slices.Contains(c.nodesToReplace, machine.Name)

	// Only a blank machine answers with a greeting.
	greeting, err := c.Key.greet(ctx, machine)
	isBlank := err == nil
	switch {
	case established && isBlank:
		return permanentError{
			fmt.Errorf("the machine at %s has lost the data of node %s. If its disk is only not mounted, mount it. "+
				"Otherwise add --replace %[2]s on a data node, which rebuilds its copies from the other nodes",
				machine.Peer, machine.Name),
		}
	case established && ctx.Err() == nil:
		// The node is merely down. It is a member already, so Complete does not wait for it.
		c.downNodes = append(c.downNodes, machine.Name)
		return nil
	case err != nil:
		return err
	case c.Self.Role == cluster.RoleWitness:
		return errors.New("only a data node can invite it, so run this command on one")
	}

	request := api.TokenRequest{Role: string(machine.Role), Lifetime: tokenLifetime}
	if node != nil {
		request.Replaces = machine.Name
	}
	if err := c.invite(ctx, machine, request); err != nil {
		return err
	}

	// The machine is not done until a later round finds that it votes.
	if greeting.Failure != "" {
		return fmt.Errorf("it failed to join: %s", greeting.Failure)
	}
	return errors.New("it is joining")
}

// checkVotes returns an error until a new node has run and counts toward the cluster's majority.
func checkVotes(status *api.Status, node *api.NodeStatus) error {
	hasRun := !node.Expires.IsZero() // a node reports its certificate when it first runs
	votes := slices.ContainsFunc(status.Quorum.Voters, func(v api.VoterStatus) bool { return v.ID == node.ID })
	if !hasRun || !votes {
		return errors.New("it is not voting yet")
	}
	return nil
}

// invite hands a new token to a blank machine, in place of any that it got earlier.
func (c *completer) invite(ctx context.Context, machine Machine, request api.TokenRequest) error {
	if id, ok := c.tokenIDs[machine.Name]; ok {
		c.withdraw(ctx, id)
	}

	token, err := c.node.CreateToken(ctx, request)
	if err != nil {
		return err
	}
	if err := c.Key.invite(ctx, machine, token.Address, token.Token); err != nil {
		c.withdraw(ctx, token.ID)
		return err
	}
	c.tokenIDs[machine.Name] = token.ID
	return nil
}

// withdraw removes a token. If that fails, the token was used, or it will soon expire. It ignores
// the cancellation of ctx, because an interrupted run must remove its tokens too.
func (c *completer) withdraw(ctx context.Context, id string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), exchangeTimeout)
	defer cancel()
	_, _ = c.node.DeleteToken(ctx, id)
}
