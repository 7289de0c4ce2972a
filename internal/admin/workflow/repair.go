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
	"holdfast/internal/admin/redundancy"
	"holdfast/internal/base/lists"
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

// Move moves a volume's leadership to another node. A volume on a failover group's storage moves
// with its whole group.
func (r Replicas) Move(ctx context.Context, volume string, request api.MoveRequest) (api.TransferResult, error) {
	_, recorded, err := r.volume(ctx, volume)
	if err != nil {
		return api.TransferResult{}, err
	}

	var result api.TransferResult
	if recorded.OnGroup() {
		result, err = r.moveWithGroup(ctx, &recorded.Spec, request)
	} else {
		result, err = onLeader(ctx, r.Env, peerapi.OpTransfer, volume, request)
	}
	if err != nil || recorded.Spec.Address.Agent == "" {
		return result, err
	}

	// Clients cannot reach the new leader until the agent has published the address there.
	began := time.Now()
	err = r.await(ctx, func(status *api.Status) (string, error) {
		// Until the new leader reports on its address, that counts as unpublished.
		publication := api.Publication{Agent: "its agent"}
		if live := status.Volume(volume); live != nil && live.Publication != nil && live.Leader == result.To {
			publication = *live.Publication
		}
		return pendingPublication("volume "+volume+" has moved to node "+result.To, began, publication)
	})
	result.Seconds += time.Since(began).Seconds()
	return result, err
}

// successorTimeout is how long a move waits for an obstacle to clear. A node reports every five
// seconds whether it can run a group, so a reported obstacle may be up to five seconds old.
const successorTimeout = 7 * time.Second

// moveWithGroup moves the group whose storage holds a volume.
func (r Replicas) moveWithGroup(
	ctx context.Context, spec *config.VolumeSpec, request api.MoveRequest,
) (api.TransferResult, error) {
	result := api.TransferResult{Volume: spec.Name}
	asked := time.Now()

	// Choose the target, and wait briefly if it cannot run the group yet.
	err := r.await(ctx, func(status *api.Status) (string, error) {
		group := cmp.Or(status.GroupNamed(spec.Group), &api.GroupStatus{})
		result.From = group.Node
		result.To = cmp.Or(request.To, bestNode(status, spec.Group))

		eligible := slices.Contains(group.EligibleNodes, result.To) && !redundancy.InStandbyOrLeaving(status, result.To)
		switch {
		case group.Node == "":
			return "", conflict("volume %s moves with group %s, which is not running: %s",
				spec.Name, spec.Group, group.Plan)
		case result.To == group.Node || eligible:
			return "", nil
		case len(group.Obstacles) > 0 && time.Since(asked) < successorTimeout:
			return "waiting until another node can run group " + group.Name, nil
		}

		target := cmp.Or(request.To, "another node")
		why := cmp.Or(strings.Join(group.Obstacles, "; "), "it is in standby, or not among the group's nodes")
		return "", conflict(
			"volume %s moves with group %s, which cannot move to %s now: %s. See `holdfast explain %[2]s`",
			spec.Name, group.Name, target, why)
	})
	if err != nil || result.To == result.From {
		return result, err
	}

	began := time.Now()
	_, err = Groups(r).Move(ctx, spec.Group, api.MoveRequest{To: result.To})
	result.Seconds = time.Since(began).Seconds()
	return result, err
}

// Repair compares a volume's replicas, rebuilds the wrong ones one at a time, and compares again.
func (r Replicas) Repair(ctx context.Context, volume string, request api.RepairRequest) (api.Repair, error) {
	before, err := onLeader(ctx, r.Env, api.OpCheck, volume, api.None{})
	result := api.Repair{Check: before}
	if err != nil {
		return result, err
	}
	if before.Equal {
		if request.Wrong != "" {
			// A misspelled name must not pass for success.
			_, err = wrongCopies(before, request.Wrong)
		}
		return result, err
	}

	wrong, err := wrongCopies(before, request.Wrong)
	if err != nil {
		return result, withCheck(err, &before)
	}
	if len(wrong) == 0 {
		// Only file data is lost, which no other copy has either.
		return result, nil
	}

	good := slices.IndexFunc(before.Replicas, func(d api.ReplicaDigest) bool {
		return d.Digest != "" && !slices.Contains(wrong, d.Node)
	})
	if good < 0 {
		err = conflict("volume %s: there is no good copy to rebuild from: "+
			"restore a backup (`holdfast backup restore --take-over`)", volume)
		return result, withCheck(err, &before)
	}

	// New replicas are copied from the leader's, so a leader with a wrong copy must hand over
	// first.
	if live := r.status(ctx).Volume(volume); live != nil && slices.Contains(wrong, live.Leader) {
		target := before.Replicas[good].Node
		if _, err := r.Move(ctx, volume, api.MoveRequest{To: target}); err != nil {
			return result, err
		}
		result.Steps = append(result.Steps,
			fmt.Sprintf("volume %s: moved from node %s, whose copy is wrong, to %s", volume, live.Leader, target))
	}

	for _, node := range wrong {
		if err := r.rebuild(ctx, &before, node, request.Discard); err != nil {
			if len(result.Steps) > 0 {
				err = fmt.Errorf("%w (already done: %s)", err, strings.Join(result.Steps, "; "))
			}
			return result, err
		}
		result.Steps = append(result.Steps, fmt.Sprintf("volume %s: the copy on node %s was rebuilt", volume, node))
		result.Steps = append(result.Steps, keptCopiesTexts(r.status(ctx), node)...)
	}

	result.Check, err = onLeader(ctx, r.Env, api.OpCheck, volume, api.None{})
	return result, err
}

// withCheck attaches the comparison of a volume's replicas to the refusal to repair it.
func withCheck(err error, check *api.CheckResult) error {
	refusal := api.ErrorFrom(err)
	refusal.Check = check
	return refusal
}

// keptCopiesTexts describes where the named node keeps former copies.
func keptCopiesTexts(status *api.Status, name string) []string {
	node := status.NodeNamed(name)
	if node == nil {
		return nil
	}

	var texts []string
	for _, fault := range node.Faults {
		if fault.Kind == api.FaultKept {
			texts = append(texts, fmt.Sprintf(
				"node %s keeps the former copy in %s: delete it when it is no longer needed", name, fault.Detail))
		}
	}
	return texts
}

// wrongCopies returns the nodes whose replicas are known to be wrong. If the administrator named a
// node, it returns that node, even if its replica could not be compared. Otherwise it returns the
// nodes with unreadable replicas. A replica is not considered wrong merely because it differs from
// the majority, since the majority may have been copied from a bad replica. If readable replicas
// differ and named is empty, it therefore returns an error.
func wrongCopies(check api.CheckResult, named string) ([]string, error) {
	onlyNamedIsMissing := slices.Equal(check.Missing, []string{named})
	if len(check.Missing) > 0 && !onlyNamedIsMissing {
		return nil, conflict("volume %s: no digest from %s: check again when all nodes are up and in sync",
			check.Volume, api.List(check.Missing))
	}

	if named != "" {
		hasCopy := slices.ContainsFunc(check.Replicas, func(r api.ReplicaDigest) bool { return r.Node == named })
		if !hasCopy {
			return nil, invalid("node %s has no copy of volume %s", named, check.Volume)
		}
		return []string{named}, nil
	}

	nodesByDigest := map[string][]string{}
	for _, replica := range check.Replicas {
		if !replica.Damaged {
			nodesByDigest[replica.Digest] = append(nodesByDigest[replica.Digest], replica.Node)
		}
	}
	if len(nodesByDigest) > 1 {
		// Each set of equal replicas is listed once, in the position of its first node.
		var sides []string
		for _, replica := range check.Replicas {
			if nodes := nodesByDigest[replica.Digest]; !replica.Damaged && nodes[0] == replica.Node {
				sides = append(sides, api.List(nodes))
			}
		}
		return nil, conflict("volume %s: nothing was changed: the copies of %s differ, and nothing proves which is "+
			"right. Check the disks and the kernel logs, and name the node with the wrong copy with --wrong",
			check.Volume, strings.Join(sides, " / "))
	}
	return check.Damaged(), nil
}

// rebuild replaces a node's replica, and waits until the new one is in sync. The old files are
// deleted if discard is set, and otherwise set aside. check is the comparison of the replicas,
// which gives the volume's name and the reason to record.
func (r Replicas) rebuild(ctx context.Context, check *api.CheckResult, node string, discard bool) error {
	volume := check.Volume
	why := "it differs from the others"
	if slices.Contains(check.Damaged(), node) {
		why = "it is damaged"
	}
	if slices.Contains(check.Missing, node) {
		why = "it cannot be compared with the others"
		status := r.status(ctx)
		if err := requireUp(status, node); err != nil {
			return err
		}
		if err := refuseCopyInProgress(status.Volume(volume), node); err != nil {
			return err
		}
	}

	// A node that is being removed gets no new copy. That is read beforehand, because the node may
	// be gone from the state afterward.
	before, err := r.Cluster.State(ctx)
	if err != nil {
		return err
	}
	wasLeaving := before.NodeNamed(node) != nil && before.NodeNamed(node).Leaving

	rebuild := &cluster.RebuildCopy{Volume: volume, Node: node, Why: why, Discard: discard}
	if _, err := r.do(ctx, cluster.Command{RebuildCopy: rebuild}); err != nil {
		return err
	}
	return r.awaitRebuilt(ctx, volume, node, wasLeaving)
}

// awaitRebuilt waits until a node has discarded its replica and, if it gets a new one, until that
// is in sync. wasLeaving says that the node was being removed from the cluster.
func (r Replicas) awaitRebuilt(ctx context.Context, volume, node string, wasLeaving bool) error {
	discarded := false
	return r.await(ctx, func(status *api.Status) (string, error) {
		state, recorded, err := r.volume(ctx, volume)
		if err != nil {
			return "", err
		}

		// The status is older than the state, so it may still show the old replica when the state
		// first shows that it is gone. It is therefore trusted only from the next poll on.
		discardedAtLastPoll := discarded
		discarded = len(recorded.Rebuild) == 0 && len(recorded.Former) == 0
		confirmed := discardedAtLastPoll && discarded
		if !confirmed {
			return "waiting for node " + node + " to discard its copy", nil
		}

		known := state.NodeNamed(node)
		dropped := known != nil && !slices.Contains(recorded.Members, known.Number)
		replaced := dropped && len(recorded.DataMembers()) >= recorded.Spec.Copies
		if wasLeaving || replaced {
			// The node will get no new copy.
			return "", nil
		}

		return newCopyProgress(status.Volume(volume), node), nil
	})
}

// newCopyProgress describes what the new copy on a node is waiting for, or returns "" once it is in
// sync and votes. volume is nil if the status lacks it.
func newCopyProgress(volume *api.VolumeStatus, node string) string {
	var replica *api.ReplicaStatus
	if volume != nil {
		replica = lists.Find(volume.Replicas, func(r *api.ReplicaStatus) bool { return r.Node == node })
	}

	switch {
	case replica == nil:
		return "waiting for node " + node + " to receive a copy"
	case redundancy.Counts(replica, redundancy.ForData).Yes:
		return ""
	}
	return copyProgress(replica)
}

// requireUp returns an error unless the node is up. A node that is down may have a good replica,
// and cannot build a new one.
func requireUp(status *api.Status, name string) error {
	node, err := nodeOf(status, name)
	if err != nil {
		return err
	}

	switch {
	case node.State.Untrusted():
		return conflict("node %s is unreachable because of a certificate problem, so its copy cannot be rebuilt: "+
			"see `holdfast status`", name)
	case node.State == api.NodeSilent && !node.Gone():
		return conflict(
			"node %s is not responding, so its copy cannot be rebuilt: start it, or check its load and network", name)
	case node.Gone():
		return conflict("node %s is not responding, so its copy cannot be rebuilt: "+
			"start it, or replace it (`holdfast node replace %[1]s`)", name)
	}
	return nil
}

// refuseCopyInProgress returns an error if a node's replica cannot be compared only because it is
// still being received. A rebuild would start that from the beginning.
func refuseCopyInProgress(volume *api.VolumeStatus, node string) error {
	if volume == nil || volume.FaultAt(api.FaultDamaged, node) != nil {
		return nil
	}

	for _, replica := range volume.Replicas {
		advancing := replica.Active && replica.FullCopy && replica.Rate > 0
		if replica.Node == node && advancing {
			return conflict("nothing was changed, because %s: wait until it is in sync", copyProgress(&replica))
		}
	}
	return nil
}
