package workflow

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/report"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// Replicas implements the operations on a volume's replicas.
type Replicas struct{ Env }

// Routes returns the routes of the operations.
func (r Replicas) Routes() []apiserver.Route {
	return []apiserver.Route{
		apiserver.HandleNamed(api.OpMoveVolume, r.Move),
		apiserver.HandleNamed(api.OpDrill, r.Drill),
		apiserver.HandleNamed(api.OpRepair, r.Repair),
	}
}

// Move moves a volume's leadership.
func (r Replicas) Move(ctx context.Context, volume string, q api.MoveRequest) (api.TransferResult, error) {
	_, v, err := r.volume(ctx, volume)
	if err != nil {
		return api.TransferResult{}, err
	}
	var res api.TransferResult
	if v.OnGroup() {
		res, err = r.moveWithGroup(ctx, &v.Spec, q)
	} else {
		res, err = onLeader(ctx, r.Env, peerapi.OpTransfer, volume, q)
	}
	if err != nil || v.Spec.Address.Agent == "" {
		return res, err
	}
	began := time.Now()
	err = r.await(ctx, func(s *api.Status) (string, error) {
		p := api.Publication{Agent: "its agent"}
		if v := s.Volume(volume); v != nil && v.Publication != nil && v.Leader == res.To {
			p = *v.Publication
		}
		return awaitPublished("volume "+volume+" has moved to node "+res.To, began, p)
	})
	res.Seconds += time.Since(began).Seconds()
	return res, err
}

// successorTimeout is how long a move waits for an obstacle to clear. A node reports every five
// seconds whether it can run a group, so a reported obstacle may be up to five seconds old.
const successorTimeout = 7 * time.Second

// moveWithGroup moves the group whose storage holds a volume.
func (r Replicas) moveWithGroup(ctx context.Context, spec *config.VolumeSpec, q api.MoveRequest) (api.TransferResult, error) {
	res, asked := api.TransferResult{Volume: spec.Name}, time.Now()
	err := r.await(ctx, func(s *api.Status) (string, error) {
		g := cmp.Or(s.GroupNamed(spec.Group), &api.GroupStatus{})
		res.From, res.To = g.Node, cmp.Or(q.To, bestNode(s, spec.Group))
		switch {
		case g.Node == "":
			return "", conflict("volume %s moves with group %s, which is not running: %s", spec.Name, spec.Group, g.Plan)
		case res.To == g.Node, slices.Contains(g.EligibleNodes, res.To) && !report.InStandby(s, res.To):
			return "", nil
		case len(g.Obstacles) > 0 && time.Since(asked) < successorTimeout:
			return "waiting until another node can run group " + g.Name, nil
		}
		return "", conflict("volume %s moves with group %s, which cannot move to %s now: %s. See `holdfast explain %[2]s`",
			spec.Name, g.Name, cmp.Or(q.To, "another node"), cmp.Or(strings.Join(g.Obstacles, "; "), "it is in standby, or not among the group's nodes"))
	})
	if err != nil || res.To == res.From {
		return res, err
	}
	began := time.Now()
	_, err = Groups(r).Move(ctx, spec.Group, api.MoveRequest{To: res.To})
	res.Seconds = time.Since(began).Seconds()
	return res, err
}

// Repair compares a volume's replicas, rebuilds the wrong ones one at a time, and compares again.
func (r Replicas) Repair(ctx context.Context, volume string, q api.RepairRequest) (res api.Repair, err error) {
	if res.Check, err = onLeader(ctx, r.Env, api.OpCheck, volume, api.None{}); err != nil {
		return res, err
	}
	if res.Check.Equal {
		if q.Wrong != "" {
			_, err = wrongCopies(res.Check, q.Wrong) // a misspelled name must not pass for success
		}
		return res, err
	}
	before := res.Check
	wrong, err := wrongCopies(before, q.Wrong)
	if err == nil && len(wrong) == 0 {
		return res, nil // only file data is lost, which no other copy has either
	}
	good := slices.IndexFunc(before.Replicas, func(d api.ReplicaDigest) bool { return d.Digest != "" && !slices.Contains(wrong, d.Node) })
	if err == nil && good < 0 {
		err = conflict("volume %s: there is no good copy to rebuild from: restore a backup (`holdfast backup restore --take-over`)", volume)
	}
	if err != nil {
		refusal := api.ErrorFrom(err)
		refusal.Check = &before
		return res, refusal
	}
	// New replicas are copied from the leader's.
	if v := r.status(ctx).Volume(volume); v != nil && slices.Contains(wrong, v.Leader) {
		to := before.Replicas[good].Node
		if _, err := r.Move(ctx, volume, api.MoveRequest{To: to}); err != nil {
			return res, err
		}
		res.Steps = append(res.Steps, fmt.Sprintf("volume %s: moved from node %s, whose copy is wrong, to %s", volume, v.Leader, to))
	}
	for _, node := range wrong {
		if err := r.rebuild(ctx, &before, node, q.Discard); err != nil {
			if len(res.Steps) > 0 {
				err = fmt.Errorf("%w (already done: %s)", err, strings.Join(res.Steps, "; "))
			}
			return res, err
		}
		res.Steps = append(res.Steps, fmt.Sprintf("volume %s: the copy on node %s was rebuilt", volume, node))
		if n := r.status(ctx).NodeNamed(node); n != nil {
			for _, f := range n.Faults {
				if f.Kind == api.FaultKept {
					res.Steps = append(res.Steps, fmt.Sprintf("node %s keeps the former copy in %s: delete it when it is no longer needed", node, f.Detail))
				}
			}
		}
	}
	res.Check, err = onLeader(ctx, r.Env, api.OpCheck, volume, api.None{})
	return res, err
}

// wrongCopies returns the nodes whose replicas are known to be wrong. If the administrator named a
// node, it returns that node, even if its replica could not be compared. Otherwise it returns the
// nodes with unreadable replicas. A replica is not considered wrong merely because it differs from
// the majority, since the majority may have been copied from a bad replica.
func wrongCopies(res api.CheckResult, named string) ([]string, error) {
	if len(res.Missing) > 0 && !slices.Equal(res.Missing, []string{named}) {
		return nil, conflict("volume %s: no digest from %s: check again when all nodes are up and in sync", res.Volume, api.List(res.Missing))
	}
	if named != "" {
		if !slices.ContainsFunc(res.Replicas, func(r api.ReplicaDigest) bool { return r.Node == named }) {
			return nil, invalid("node %s has no copy of volume %s", named, res.Volume)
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
				sides = append(sides, api.List(nodes))
			}
		}
		return nil, conflict("volume %s: nothing was changed: the copies of %s differ, and nothing proves which is right. Check the disks and the kernel logs, and name the node with the wrong copy with --wrong",
			res.Volume, strings.Join(sides, " / "))
	}
	return res.Damaged(), nil
}

// rebuild discards a node's replica, and waits until the new one is in sync.
func (r Replicas) rebuild(ctx context.Context, check *api.CheckResult, node string, discard bool) error {
	volume := check.Volume
	why := "it differs from the others"
	if slices.Contains(check.Damaged(), node) {
		why = "it is damaged"
	}
	if slices.Contains(check.Missing, node) {
		why = "it cannot be compared with the others"
		s := r.status(ctx)
		if err := cmp.Or(requireUp(s, node), refuseRunningCopy(s.Volume(volume), node)); err != nil {
			return err
		}
	}
	before, err := r.Cluster.State(ctx)
	if err != nil {
		return err
	}
	wasLeaving := before.NodeNamed(node) != nil && before.NodeNamed(node).Leaving
	if _, err := r.do(ctx, cluster.Command{RebuildCopy: &cluster.RebuildCopy{Volume: volume, Node: node, Why: why, Discard: discard}}); err != nil {
		return err
	}
	discarded := false
	return r.await(ctx, func(s *api.Status) (string, error) {
		state, v, err := r.volume(ctx, volume)
		if err != nil {
			return "", err
		}
		// s is older than v, so it may still show the old replica when v first shows that it is
		// gone.
		was := discarded
		if discarded = len(v.Rebuild) == 0 && len(v.Former) == 0; !was || !discarded {
			return "waiting for node " + node + " to discard its copy", nil
		}
		if n := state.NodeNamed(node); wasLeaving || (n != nil && !slices.Contains(v.Members, n.Number) && len(v.DataMembers()) >= v.Spec.Copies) {
			return "", nil // the node will get no new copy
		}
		if now := s.Volume(volume); now != nil {
			for _, replica := range now.Replicas {
				switch {
				case replica.Node != node:
				case replica.InSync && !replica.Learner:
					return "", nil
				default:
					return copyProgress(&replica), nil
				}
			}
		}
		return "waiting for node " + node + " to receive a copy", nil
	})
}

// requireUp returns an error unless the node is up. A node that is down may have a good replica,
// and cannot build a new one.
func requireUp(s *api.Status, name string) error {
	switch n, err := nodeOf(s, name); {
	case err != nil:
		return err
	case n.State == api.NodeRefuses, n.State == api.NodeExpired:
		return conflict("node %s is unreachable because of a certificate problem, so its copy cannot be rebuilt: see `holdfast status`", name)
	case n.State == api.NodeSilent && !n.Gone():
		return conflict("node %s is not responding, so its copy cannot be rebuilt: start it, or check its load and network", name)
	case n.Gone():
		return conflict("node %s is not responding, so its copy cannot be rebuilt: start it, or replace it (`holdfast node replace %[1]s`)", name)
	}
	return nil
}

// refuseRunningCopy returns an error if a node's replica cannot be compared only because it is
// still being received. A rebuild would start that from the beginning.
func refuseRunningCopy(v *api.VolumeStatus, node string) error {
	if v == nil || v.FaultAt(api.FaultDamaged, node) != nil {
		return nil
	}

	for _, replica := range v.Replicas {
		advancing := replica.Active && replica.FullCopy && replica.Rate > 0
		if replica.Node == node && advancing {
			return conflict("nothing was changed, because %s: wait until it is in sync", copyProgress(&replica))
		}
	}
	return nil
}
