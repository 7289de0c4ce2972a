package node

import (
	"cmp"
	"context"
	"net/http"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/node/volumeserver"
)

// Replicate implements publicapi.Leaders.
func (n *Node) Replicate(ctx context.Context, by, name string, q api.ReplicateRequest) (api.ReplicateResult, error) {
	here := func(*volumeserver.Server) (api.ReplicateResult, error) {
		v, err := n.cluster.Volume(name)
		if err != nil {
			return api.ReplicateResult{}, err
		}
		return n.kindOf(&v.Spec).replicate(ctx, by, v, q.Copies)
	}
	return onLeader(ctx, n, by, name, here, func(c *peerapi.Client) (api.ReplicateResult, error) { return c.Replicate(ctx, name, q) })
}

// movePoll is the interval between checks of whether a group has moved.
const movePoll = 200 * time.Millisecond

// move moves the group whose storage holds a volume, and waits until the volume is served.
func (k groupVolume) move(ctx context.Context, by string, v *cluster.Volume, to string) (api.TransferResult, error) {
	n := k.n
	res := api.TransferResult{Volume: v.Spec.Name, To: to}
	g, next, err := n.awaitSuccessor(ctx, v.Spec.Group, to)
	if err != nil {
		return res, err
	}
	if res.From = g.Node; res.From == "" {
		return res, api.Errorf(http.StatusConflict, "volume %s moves with group %s, which is not running: %s", res.Volume, g.Name, g.Plan)
	}
	if to == g.Node {
		return res, nil
	}
	if next == nil {
		return res, api.Errorf(http.StatusConflict, "volume %s moves with group %s, which cannot move to %s now: %s. See `holdfast explain %[2]s --without %[5]s`",
			res.Volume, g.Name, cmp.Or(to, "another node"), cmp.Or(strings.Join(g.Obstacles, "; "), "it is in standby, or not among the group's nodes"), g.Node)
	}
	res.To = next.Name
	began := time.Now()
	r, err := n.cluster.Do(ctx, by, cluster.Command{EndGroup: &cluster.EndGroup{Name: g.Name, Next: next.Number, Why: "it is moving to node " + res.To}})
	if err = cmp.Or(err, r.Err()); err == nil {
		err = n.awaitMoved(ctx, res.Volume, res.To)
	}
	res.Seconds = time.Since(began).Seconds()
	return res, err
}

// successorTimeout is how long a move waits for an obstacle to clear. A node reports every five
// seconds whether it can run a group, so a reported obstacle may be up to five seconds old.
const successorTimeout = 7 * time.Second

// awaitSuccessor returns a group's status and the node to move it to. That is the requested node
// or, if none was requested, the best candidate. The returned node is nil if the group cannot move.
func (n *Node) awaitSuccessor(ctx context.Context, group, to string) (*api.GroupStatus, *cluster.Node, error) {
	limited, cancel := context.WithTimeout(ctx, successorTimeout)
	defer cancel()
	for ; ; wait.Pause(limited, movePoll) {
		x, err := n.groupController.ExplainGroup(ctx, group, nil)
		if err != nil {
			return nil, nil, err
		}
		g, state := &x.Status, n.state()
		for _, name := range g.EligibleNodes {
			if m := state.NodeNamed(name); m != nil && !m.Standby && !m.Leaving && name != g.Node && (to == "" || to == name) {
				return g, m, nil
			}
		}
		if g.Node == "" || g.Node == to || len(g.Obstacles) == 0 || limited.Err() != nil {
			return g, nil, nil
		}
	}
}

// awaitMoved waits until a volume's group is running on the given node or the move is known to have
// failed.
func (n *Node) awaitMoved(ctx context.Context, volume, to string) error {
	for ; ctx.Err() == nil; wait.Pause(ctx, movePoll) {
		status := n.Status(ctx, false)
		v := status.Volume(volume)
		if v == nil {
			return api.Errorf(http.StatusNotFound, "volume %s was deleted in the meantime", volume)
		}
		switch g := status.GroupOf(v); {
		case g == nil:
		case g.State == api.GroupRunning && g.Node == to:
			return nil
		case g.State == api.GroupRunning, g.State == api.GroupOff, g.Stuck, g.Problem != "":
			return api.Errorf(http.StatusConflict, "group %s has not moved to node %s: %s", g.Name, to, cmp.Or(g.Problem, "`holdfast explain "+g.Name+"` shows why"))
		}
	}
	return context.Cause(ctx)
}
