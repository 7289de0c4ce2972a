package workflow

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/redundancy"
	"holdfast/internal/admin/report"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
)

// standbyTimeout is how long a standby waits for volumes to move.
const standbyTimeout = time.Minute

// settlePolls is how many times the status is reread before a standby is refused.
const settlePolls = 10

// hurtBy is a function that returns the volumes and groups that cannot continue without a node.
type hurtBy func(status *api.Status, node string) []string

// Standby puts a node into standby, and waits until it leads nothing and can be stopped. A witness
// has nothing to hand over, but its standby keeps the checks for other nodes from counting on its
// vote.
func (n Nodes) Standby(ctx context.Context, name string, request api.StandbyRequest) (api.Standby, error) {
	status := n.status(ctx)
	if _, err := nodeOf(status, name); err != nil {
		return api.Standby{}, err
	}
	if request.Timeout < 0 {
		return api.Standby{}, invalid("the timeout must not be negative")
	}

	timeout := request.Timeout
	if timeout == 0 {
		timeout = standbyTimeout + status.ElectionSlack
		if slices.ContainsFunc(status.Groups, func(group api.GroupStatus) bool { return group.Node == name }) {
			timeout = groupTimeout
		}
	}

	var err error
	hurt := hurtBy(report.HurtByDrain)
	switch {
	case request.Force:
		// A forced standby does not ask whether the node is needed.
	case request.Rolling:
		// The caller stops one node at a time, so other nodes in standby keep running.
		hurt = report.HurtByStop
		status, err = n.awaitDispensable(ctx, name, timeout)
	default:
		status = n.settledStatus(ctx, status, name)
		err = standbyRefusal(status, name)
	}
	if err != nil {
		return api.Standby{}, err
	}

	// The status may have been read again, so the node is looked up anew.
	node, err := nodeOf(status, name)
	if err != nil {
		return api.Standby{}, err
	}
	result := api.Standby{
		Node:   *node,
		Stuck:  report.HurtByStandby(status, name),
		AtRisk: hurt(status, name),
		Groups: baseline(status, name),
	}

	if err := n.setStandby(ctx, name, true /* on */); err != nil {
		return result, err
	}
	if request.NoWait {
		return result, nil
	}

	ctx, cancel := withTimeout(ctx, timeout, "node %s is in standby, but is still needed after %v", name, timeout)
	defer cancel()
	err = n.await(ctx, func(now *api.Status) (string, error) {
		if waits := pendingBeforeStop(status, now, name, hurt); len(waits) > 0 {
			return "waiting for " + strings.Join(waits, ", "), nil
		}
		return "", nil
	})
	return result, err
}

// settledStatus returns status, or a newer one if status shows that a volume or group needs the
// named node. It rereads the status up to settlePolls times, because the need may be brief: a
// replica may be slightly behind, or may not have responded to a new leader yet.
func (n Nodes) settledStatus(ctx context.Context, status *api.Status, name string) *api.Status {
	for range settlePolls {
		// Another node's standby does not end by itself, so it is no reason to wait.
		if len(report.HurtByDrain(withoutStandby(*status), name)) == 0 {
			break
		}

		wait.Pause(ctx, n.Poll)
		status = n.status(ctx)
	}
	return status
}

func (n Nodes) setStandby(ctx context.Context, name string, on bool) error {
	_, err := n.do(ctx, cluster.Command{SetNode: &cluster.SetNode{Name: name, Standby: &on}})
	return err
}

// awaitDispensable returns the status once everything could continue without the node.
func (n Nodes) awaitDispensable(ctx context.Context, name string, timeout time.Duration) (*api.Status, error) {
	ctx, cancel := withTimeout(ctx, timeout, "timed out after %v, and node %s was not put into standby", timeout, name)
	defer cancel()

	var last *api.Status
	err := n.await(ctx, func(status *api.Status) (string, error) {
		last = status
		hurt := report.HurtByStop(status, name)
		if len(hurt) == 0 {
			return "", nil
		}

		text := "waiting until " + api.List(hurt) + " can continue without node " + name
		if volume := status.Volume(hurt[0]); volume != nil && redundancy.Objections(volume) != "" {
			text += ": " + redundancy.Objections(volume)
		}
		return text, nil
	})
	return last, err
}

// standbyRefusal explains why a node cannot be stopped now, or returns nil if it can.
func standbyRefusal(status *api.Status, node string) error {
	hurt := report.HurtByDrain(status, node)
	if len(hurt) == 0 {
		return nil
	}

	away := otherStandbyNodes(status, node)
	blockedByStandby := len(away) > 0 && len(report.HurtByDrain(withoutStandby(*status), node)) == 0
	if blockedByStandby {
		return conflict("without node %s, no node could serve %s if %s, in standby, were also stopped: "+
			"end that standby first (`holdfast unstandby %s`), or add --force",
			node, api.List(hurt), api.List(away), away[0])
	}

	// The remaining messages explain the first name in the list, which is a group or a volume.
	if group := status.GroupNamed(hurt[0]); group != nil {
		why := "too few nodes would be left to vote"
		if slices.Contains(report.PinnedGroups(status, node), group.Name) {
			why = cmp.Or(strings.Join(group.Obstacles, "; "), "no other node may run it")
		}
		return conflict("without node %s, group %s could not run: %s. Fix that first, or add --force",
			node, group.Name, why)
	}

	volume := status.Volume(hurt[0])
	why := redundancy.Objections(volume)
	if why != "" && slices.Contains(report.HurtByStandby(status, node), volume.Name) {
		return conflict(
			"no other node can take over volume %s: %s. Fix that first (`holdfast explain %[1]s`), or add --force",
			volume.Name, why)
	}
	for _, replica := range volume.Replicas {
		if !replica.Active && replica.Node != node {
			return conflict("without node %s, no node could serve %s, because node %s is not responding: "+
				"start it first, or add --force", node, api.List(hurt), replica.Node)
		}
	}

	if allInSync(status, hurt) {
		return conflict("without node %s, no node could serve %s, although all copies are in sync: "+
			"first add a data node, or a witness if there are two data nodes (`holdfast node add --help`), "+
			"or add --force", node, api.List(hurt))
	}
	return conflict("without node %s, no node could serve %s now: "+
		"wait until another copy is in sync (`holdfast status`), or add --force", node, api.List(hurt))
}

// allInSync reports whether all replicas of the given volumes are in sync. If they are, waiting
// cannot improve redundancy and more nodes are needed.
func allInSync(status *api.Status, volumes []string) bool {
	for i := range status.Volumes {
		volume := &status.Volumes[i]
		if !slices.Contains(volumes, volume.Name) {
			continue
		}
		if len(volume.Replicas) == 0 {
			return false
		}

		for _, replica := range volume.Replicas {
			if !redundancy.Counts(&replica, redundancy.ForMajority).Yes {
				return false
			}
		}
	}
	return true
}

// otherStandbyNodes returns the nodes in standby other than node.
func otherStandbyNodes(status *api.Status, node string) []string {
	var names []string
	for _, other := range status.Nodes {
		if other.Standby && other.Name != node {
			names = append(names, other.Name)
		}
	}
	return names
}

// withoutStandby returns the status as it would be if no node were in standby.
func withoutStandby(status api.Status) *api.Status {
	// The lists are cloned before each change, because the caller's status shares them.
	status.Nodes = slices.Clone(status.Nodes)
	for i := range status.Nodes {
		status.Nodes[i].Standby = false
	}

	status.Volumes = slices.Clone(status.Volumes)
	for i := range status.Volumes {
		volume := &status.Volumes[i]
		volume.Replicas = slices.Clone(volume.Replicas)
		for k := range volume.Replicas {
			replica := &volume.Replicas[k]
			reasons := slices.Clone(replica.Reasons)
			replica.Reasons = slices.DeleteFunc(reasons, func(r api.Reason) bool { return r.Code == api.ReasonStandby })
		}
	}
	return &status
}

// pendingBeforeStop lists what must still happen before a node in standby can be stopped. It omits
// the volumes and groups that had no successor beforehand, which only a forced request allows.
// before is the status at the time of the request. status is the current one, and hurt lists what
// could not continue without the node.
func pendingBeforeStop(before, status *api.Status, node string, hurt hurtBy) []string {
	// By forcing the request, the caller has accepted that the volumes and groups in stuck cannot
	// move, and that those in accepted may stop with the node.
	stuck := report.HurtByStandby(before, node)
	accepted := hurt(before, node)

	var waits []string
	for i := range status.Volumes {
		volume := &status.Volumes[i]
		if slices.Contains(stuck, volume.Name) || slices.Contains(stuck, volume.Group) {
			continue
		}

		old := before.Volume(volume.Name)
		outageAccepted := old != nil && !old.Serving && slices.Contains(accepted, volume.Name)
		onNodesOwnDisks := volume.Group == ""
		isMember := onNodesOwnDisks && slices.Contains(volume.Members, node)
		switch {
		case volume.Leader == node && onNodesOwnDisks && volume.Placement != "":
			waits = append(waits, "volume "+volume.Name+" to move to another node ("+volume.Placement+")")
		case volume.Leader == node:
			waits = append(waits, "volume "+volume.Name+" to move to another node")
		case !volume.Serving && isMember && !outageAccepted:
			waits = append(waits, "volume "+volume.Name+" to be served by "+cmp.Or(volume.Leader, "another node"))
		}
	}

	// Only the groups that can move are waited for.
	moving := *status
	moving.Groups = slices.DeleteFunc(slices.Clone(status.Groups), func(group api.GroupStatus) bool {
		return slices.Contains(stuck, group.Name)
	})
	waits = append(waits, pendingGroupMoves(before, &moving, node)...)
	if len(waits) > 0 {
		return waits
	}

	// Everything has moved, but the node may still be needed for a majority.
	for _, name := range hurt(status, node) {
		if !slices.Contains(accepted, name) {
			waits = append(waits, name+" to be safe without the node")
		}
	}
	return waits
}

// pendingGroupMoves lists the pending moves that must finish before a node has no failover groups
// and its former groups are running elsewhere. A group that fails on its new node may move back.
func pendingGroupMoves(before, status *api.Status, node string) []string {
	var waits []string
	for i := range status.Groups {
		group := &status.Groups[i]
		wasOnNode := slices.ContainsFunc(before.Groups, func(old api.GroupStatus) bool {
			return old.Name == group.Name && old.Node == node
		})
		unsettled := group.State != api.GroupRunning && group.State != api.GroupOff
		stuckElsewhere := group.Stuck && !wasOnNode

		why := ""
		if len(group.Obstacles) > 0 {
			why = " (" + strings.Join(group.Obstacles, "; ") + ")"
		}

		switch {
		case group.Node == node && group.State == api.GroupUnmanaged:
			waits = append(waits,
				"group "+group.Name+" to be managed again (`holdfast group set "+group.Name+" --unmanaged=false`)")
		case group.Node == node:
			waits = append(waits, "group "+group.Name+" to move to another node"+why)
		case unsettled && !stuckElsewhere:
			waits = append(waits, "group "+group.Name+" to run elsewhere"+why)
		}
	}
	return waits
}

// Resume takes a node out of standby, and returns its status. If request.Await is set, it first
// waits until the node has caught up and the failover groups are as they were before the standby.
func (n Nodes) Resume(ctx context.Context, name string, request api.ResumeRequest) (api.NodeStatus, error) {
	if request.Await != nil {
		err := n.await(ctx, func(status *api.Status) (string, error) {
			node, err := nodeOf(status, name)
			if err != nil {
				return "", err
			}
			if waitsFor := pendingNodeRecovery(status, node); waitsFor != "" {
				return waitsFor, nil
			}
			return pendingGroupRecovery(request.Await, status, name), nil
		})
		if err != nil {
			return api.NodeStatus{}, err
		}
	}

	if !request.StayInStandby {
		if err := n.setStandby(ctx, name, false /* on */); err != nil {
			return api.NodeStatus{}, err
		}
	}

	node, err := nodeOf(n.status(ctx), name)
	if err != nil {
		return api.NodeStatus{}, err
	}
	return *node, nil
}

// pendingNodeRecovery describes what a node's recovery is still waiting for, or returns "" if the
// node has fully recovered.
func pendingNodeRecovery(status *api.Status, node *api.NodeStatus) string {
	if !node.Responds() {
		return "waiting for node " + node.Name + " to respond"
	}

	if status.Quorum.Behind(node.Name) > 0 {
		return "waiting until node " + node.Name + " has the cluster's current settings"
	}

	for _, volume := range status.Volumes {
		for _, replica := range volume.Replicas {
			caughtUp := replica.Active && replica.InSync
			if replica.Node == node.Name && !caughtUp {
				return fmt.Sprintf("waiting until the copy of volume %s on node %s is in sync", volume.Name, node.Name)
			}
		}
		if !volume.Serving {
			return "waiting until volume " + volume.Name + " is served"
		}
	}
	return ""
}

// baseline records which groups are running and which ones the node could run, so that Resume can
// wait for the same again.
func baseline(status *api.Status, node string) api.GroupBaseline {
	var groups api.GroupBaseline
	for _, group := range status.Groups {
		if group.State == api.GroupRunning {
			groups.Running = append(groups.Running, group.Name)
		}
		if slices.Contains(group.EligibleNodes, node) {
			groups.Able = append(groups.Able, group.Name)
		}
	}
	return groups
}

// pendingGroupRecovery describes what must still happen before the failover groups have returned to
// a baseline. It returns "" if nothing remains.
func pendingGroupRecovery(before *api.GroupBaseline, status *api.Status, node string) string {
	for _, group := range status.Groups {
		if group.State == api.GroupOff {
			continue
		}
		if slices.Contains(before.Running, group.Name) && group.State != api.GroupRunning {
			return "waiting until group " + group.Name + " is running"
		}

		shouldBeAble := slices.Contains(before.Able, group.Name) && slices.Contains(group.Nodes, node)
		if shouldBeAble && !slices.Contains(group.EligibleNodes, node) {
			return fmt.Sprintf("waiting until node %s could run group %s again: %s",
				node, group.Name, strings.Join(group.Obstacles, "; "))
		}
	}
	return ""
}
