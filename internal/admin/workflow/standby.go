package workflow

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/report"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
)

// standbyTimeout is how long a standby waits for volumes to move.
const standbyTimeout = time.Minute

// settlePolls is how many times the status is reread before a standby is refused.
const settlePolls = 10

// hurtBy is a function that returns the volumes and groups that cannot continue without a node.
type hurtBy func(s *api.Status, node string) []string

// Standby puts a node into standby, and waits until it leads nothing and can be stopped. A witness
// leads nothing, but marking it tells the next standby that it may be about to stop.
func (n Nodes) Standby(ctx context.Context, name string, q api.StandbyRequest) (api.Standby, error) {
	s := n.status(ctx)
	if _, err := nodeOf(s, name); err != nil {
		return api.Standby{}, err
	}
	if q.Timeout < 0 {
		return api.Standby{}, invalid("the timeout must not be negative")
	}
	timeout := q.Timeout
	if timeout == 0 {
		timeout = standbyTimeout + s.ElectionSlack
		if slices.ContainsFunc(s.Groups, func(g api.GroupStatus) bool { return g.Node == name }) {
			timeout = groupTimeout
		}
	}
	var err error
	hurt := hurtBy(report.HurtByDrain)
	switch {
	case q.Force:
	case q.Rolling:
		hurt = report.HurtByStop
		s, err = n.awaitDispensable(ctx, name, timeout)
	default:
		// A replica may be slightly behind, or a new leader may not have had a response from it
		// yet. Another node's standby does not end by itself, so it is no reason to wait.
		for i := 0; i < settlePolls && len(hurt(withoutStandby(*s), name)) > 0; i++ {
			wait.Pause(ctx, n.Poll)
			s = n.status(ctx)
		}
		err = standbyRefusal(s, name)
	}
	if err != nil {
		return api.Standby{}, err
	}
	node, err := nodeOf(s, name)
	if err != nil {
		return api.Standby{}, err
	}
	res := api.Standby{Node: *node, Stuck: report.HurtByStandby(s, name), AtRisk: hurt(s, name), Groups: baseline(s, name)}
	if err := n.setStandby(ctx, name, true); err != nil || q.NoWait {
		return res, err
	}
	ctx, cancel := withTimeout(ctx, timeout, "node %s is in standby, but is still needed after %v", name, timeout)
	defer cancel()
	return res, n.await(ctx, func(now *api.Status) (string, error) {
		if waits := stillNeeded(s, now, name, hurt); len(waits) > 0 {
			return "waiting for " + strings.Join(waits, ", "), nil
		}
		return "", nil
	})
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
	err := n.await(ctx, func(s *api.Status) (string, error) {
		last = s
		hurt := report.HurtByStop(s, name)
		if len(hurt) == 0 {
			return "", nil
		}
		text := "waiting until " + api.List(hurt) + " can continue without node " + name
		if v := s.Volume(hurt[0]); v != nil && report.Objections(v) != "" {
			text += ": " + report.Objections(v)
		}
		return text, nil
	})
	return last, err
}

// standbyRefusal explains why a node cannot be stopped now, or returns nil if it can.
func standbyRefusal(s *api.Status, node string) error {
	hurt := report.HurtByDrain(s, node)
	if len(hurt) == 0 {
		return nil
	}
	if away := otherStandbyNodes(s, node); len(away) > 0 && len(report.HurtByDrain(withoutStandby(*s), node)) == 0 {
		return conflict("without node %s, no node could serve %s if %s, in standby, were also stopped: end that standby first (`holdfast unstandby %s`), or add --force",
			node, api.List(hurt), api.List(away), away[0])
	}
	if g := s.GroupNamed(hurt[0]); g != nil {
		why := "too few nodes would be left to vote"
		if slices.Contains(report.PinnedGroups(s, node), g.Name) {
			why = cmp.Or(strings.Join(g.Obstacles, "; "), "no other node may run it")
		}
		return conflict("without node %s, group %s could not run: %s. Fix that first, or add --force", node, g.Name, why)
	}
	v := s.Volume(hurt[0])
	if why := report.Objections(v); why != "" && slices.Contains(report.HurtByStandby(s, node), v.Name) {
		return conflict("no other node can take over volume %s: %s. Fix that first (`holdfast explain %[1]s`), or add --force", v.Name, why)
	}
	if i := slices.IndexFunc(v.Replicas, func(r api.ReplicaStatus) bool { return !r.Active && r.Node != node }); i >= 0 {
		return conflict("without node %s, no node could serve %s, because node %s is not responding: start it first, or add --force", node, api.List(hurt), v.Replicas[i].Node)
	}
	if complete(s, hurt) {
		return conflict("without node %s, no node could serve %s, although all copies are in sync: first add a data node, or a witness if there are two data nodes (`holdfast node add --help`), or add --force", node, api.List(hurt))
	}
	return conflict("without node %s, no node could serve %s now: wait until another copy is in sync (`holdfast status`), or add --force", node, api.List(hurt))
}

// complete reports whether all replicas of the given volumes are in sync. If they are, waiting
// cannot improve redundancy and more nodes are needed.
func complete(s *api.Status, volumes []string) bool {
	for i := range s.Volumes {
		v := &s.Volumes[i]
		lacks := func(r api.ReplicaStatus) bool { return r.Learner || !r.Active || (!r.InSync && !r.Witness) }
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

// stillNeeded lists what must still happen before a node in standby can be stopped. It omits the
// volumes and groups that had no successor beforehand, which only a forced request allows.
func stillNeeded(before, s *api.Status, node string, may hurtBy) []string {
	stuck := report.HurtByStandby(before, node)
	accepted := may(before, node)
	var waits []string
	for i := range s.Volumes {
		v := &s.Volumes[i]
		was := before.Volume(v.Name)
		switch {
		case slices.Contains(stuck, v.Name) || slices.Contains(stuck, v.Group):
		case v.Leader == node && v.Group == "" && v.Placement != "":
			waits = append(waits, "volume "+v.Name+" to move to another node ("+v.Placement+")")
		case v.Leader == node:
			waits = append(waits, "volume "+v.Name+" to move to another node")
		case !v.Serving && v.Group == "" && slices.Contains(v.Members, node) && (was == nil || was.Serving || !slices.Contains(accepted, v.Name)):
			waits = append(waits, "volume "+v.Name+" to be served by "+cmp.Or(v.Leader, "another node"))
		}
	}
	moving := *s
	moving.Groups = slices.DeleteFunc(slices.Clone(s.Groups), func(g api.GroupStatus) bool { return slices.Contains(stuck, g.Name) })
	waits = append(waits, groupsLeave(before, &moving, node)...)
	if len(waits) > 0 {
		return waits
	}
	for _, name := range may(s, node) {
		if !slices.Contains(accepted, name) {
			waits = append(waits, name+" to be safe without the node")
		}
	}
	return waits
}

// groupsLeave lists the pending moves that must finish before a node has no failover groups and its
// former groups are running elsewhere. A group that fails on its new node may move back.
func groupsLeave(before, s *api.Status, node string) []string {
	var waits []string
	for i := range s.Groups {
		g := &s.Groups[i]
		had := slices.ContainsFunc(before.Groups, func(b api.GroupStatus) bool { return b.Name == g.Name && b.Node == node })
		why := ""
		if len(g.Obstacles) > 0 {
			why = " (" + strings.Join(g.Obstacles, "; ") + ")"
		}
		switch {
		case g.Node == node && g.State == api.GroupUnmanaged:
			waits = append(waits, "group "+g.Name+" to be managed again (`holdfast group set "+g.Name+" --unmanaged=false`)")
		case g.Node == node:
			waits = append(waits, "group "+g.Name+" to move to another node"+why)
		case g.State != api.GroupRunning && g.State != api.GroupOff && (had || !g.Stuck):
			waits = append(waits, "group "+g.Name+" to run elsewhere"+why)
		}
	}
	return waits
}

// Resume takes a node out of standby, and returns its status.
func (n Nodes) Resume(ctx context.Context, name string, q api.ResumeRequest) (api.NodeStatus, error) {
	if q.Await != nil {
		err := n.await(ctx, func(s *api.Status) (string, error) {
			node, err := nodeOf(s, name)
			if err != nil {
				return "", err
			}
			return cmp.Or(comesBack(s, node), groupsBack(q.Await, s, name)), nil
		})
		if err != nil {
			return api.NodeStatus{}, err
		}
	}
	if !q.StayInStandby {
		if err := n.setStandby(ctx, name, false); err != nil {
			return api.NodeStatus{}, err
		}
	}
	node, err := nodeOf(n.status(ctx), name)
	if err != nil {
		return api.NodeStatus{}, err
	}
	return *node, nil
}

// comesBack describes what a node's recovery is still waiting for, or returns "" if the node has
// fully recovered.
func comesBack(s *api.Status, n *api.NodeStatus) string {
	if n.State != api.NodeAnswers && n.State != api.NodeSelf {
		return "waiting for node " + n.Name + " to respond"
	}
	for _, v := range s.Volumes {
		for _, c := range v.Replicas {
			if c.Node == n.Name && (!c.Active || !c.InSync) {
				return fmt.Sprintf("waiting until the copy of volume %s on node %s is in sync", v.Name, n.Name)
			}
		}
		if !v.Serving {
			return "waiting until volume " + v.Name + " is served"
		}
	}
	return ""
}

func baseline(s *api.Status, node string) (b api.GroupBaseline) {
	for _, g := range s.Groups {
		if g.State == api.GroupRunning {
			b.Running = append(b.Running, g.Name)
		}
		if slices.Contains(g.EligibleNodes, node) {
			b.Able = append(b.Able, g.Name)
		}
	}
	return b
}

// groupsBack describes what must still happen before the failover groups have returned to a
// baseline. It returns "" if nothing remains.
func groupsBack(before *api.GroupBaseline, s *api.Status, node string) string {
	for _, g := range s.Groups {
		switch {
		case g.State == api.GroupOff:
		case slices.Contains(before.Running, g.Name) && g.State != api.GroupRunning:
			return "waiting until group " + g.Name + " is running"
		case slices.Contains(before.Able, g.Name) && slices.Contains(g.Nodes, node) && !slices.Contains(g.EligibleNodes, node):
			return fmt.Sprintf("waiting until node %s could run group %s again: %s", node, g.Name, strings.Join(g.Obstacles, "; "))
		}
	}
	return ""
}
