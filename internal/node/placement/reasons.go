package placement

import (
	"fmt"
	"strings"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/node/peerreport"
)

// Reasons is a set of reasons against a member as the leader. The empty set means that the member
// is fit to lead.
type Reasons uint32

// The reasons, the mildest first: of two members, the one with the smaller set is the better.
const (
	// FullDisk: the member's disk has less space than the volume's reserve.
	FullDisk Reasons = 1 << iota
	// SlowDisk: the member's disk takes long for each write.
	SlowDisk
	// Standby: an administrator has put the member's node into standby.
	Standby
	// Leaving: the node is being removed, or the volume's copy is moving away from it.
	Leaving
	// Partial: the member lacks one of the volume's further networks, and the leader does not.
	Partial
	// Stalled: the member recently gave up leadership because requests waited there.
	Stalled
	// Shunned: the member recently gave up leadership because clients did not reach it.
	Shunned
	// Lagging: the member receives entries as they come, but lacks committed ones.
	Lagging
	// Isolated: no machine in the clients' network answers the member.
	Isolated
	// Damaged: the member's disk has returned bad data.
	Damaged
	// NoCarrier: the member's interface to the clients is down.
	NoCarrier
	// NoNetwork: the member has no interface in the clients' network.
	NoNetwork
	// PortTaken: another program has the volume's port on the member's node.
	PortTaken
	// Rebuilding: the member's copy is about to be discarded and rebuilt.
	Rebuilding
	// DiskHangs: the member's disk completes no writes.
	DiskHangs
	// CatchingUp: the member has no vote yet, needs a snapshot, or has a gap in its log.
	CatchingUp
	// Silent: the member does not answer the leader.
	Silent
	// Witness: the member keeps no data.
	Witness
)

// Classes of reasons. Each includes the ones before it.
const (
	// minor reasons do not keep a member from taking over in a planned transfer.
	minor = FullDisk | SlowDisk
	// overridable reasons lie in the past, and the member cannot tell whether they are over. An
	// administrator who names the member is trusted to know.
	overridable = minor | Stalled | Shunned
	// lastResort reasons leave a member better than a leader that fails its clients.
	lastResort = overridable | Standby | Leaving | Partial
	// desperate reasons leave a member better than no leader at all.
	desperate = lastResort | Lagging | Isolated | Damaged

	// Transient reasons often end within moments, so a request to move waits for them briefly.
	Transient = Lagging | CatchingUp | Silent
)

// reasons describes each reason. One that a member reports as an obstacle has that obstacle's text.
var reasons = []struct {
	reason   Reasons
	code     string
	obstacle peerreport.Obstacles
	text     string
}{
	{Witness, "witness", 0, "node %s is a witness and keeps no data"},
	{Silent, "silent", 0, "node %s does not answer"},
	{CatchingUp, api.ReasonCatchingUp, 0, "the copy on node %s is not in sync"},
	{DiskHangs, "disk-hangs", 0, "the disk of node %s hangs"},
	{Rebuilding, "rebuilding", 0, "the copy on node %s is being rebuilt"},
	{PortTaken, "port-taken", peerreport.ObstaclePort, ""},
	{NoNetwork, "no-network", peerreport.ObstacleNetwork, ""},
	{NoCarrier, "no-carrier", peerreport.ObstacleCarrier, ""},
	{Damaged, "damaged", 0, "the copy on node %s is damaged"},
	{Isolated, "isolated", peerreport.ObstacleAlone, ""},
	{Lagging, "lagging", 0, "the copy on node %s is behind"},
	{Shunned, "shunned", peerreport.ObstacleShunned, ""},
	{Stalled, "stalled", peerreport.ObstacleStalled, ""},
	{Partial, "partial", peerreport.ObstaclePart, ""},
	{Leaving, "leaving", 0, "node %s is being removed from the volume"},
	{Standby, api.ReasonStandby, 0, "node %s is in standby"},
	{SlowDisk, "slow-disk", peerreport.ObstacleSlow, ""},
	{FullDisk, "full-disk", peerreport.ObstacleFull, ""},
}

// fromObstacles returns the reasons that a member reports about itself.
func fromObstacles(o peerreport.Obstacles) (r Reasons) {
	for _, d := range reasons {
		if o&d.obstacle != 0 {
			r |= d.reason
		}
	}
	return r
}

// Explain lists the reasons for the status, the worst first. node names the member, and at is the
// volume's first address.
func (r Reasons) Explain(node string, at config.Mount) []api.Reason {
	var all []api.Reason
	for _, d := range reasons {
		if r&d.reason == 0 {
			continue
		}
		text := d.obstacle.Describe(node, at)
		if d.text != "" {
			text = fmt.Sprintf(d.text, node)
		}
		all = append(all, api.Reason{Code: d.code, Effect: d.reason.effect(), Text: text})
	}
	return all
}

func (r Reasons) effect() api.Effect {
	switch {
	case r&^minor == 0:
		return api.EffectAvoided
	case r&^(lastResort|Lagging|Isolated) == 0:
		return api.EffectLastResort
	}
	return api.EffectUnable
}

// describe joins the texts of the reasons.
func (r Reasons) describe(node string, at config.Mount) string {
	var texts []string
	for _, reason := range r.Explain(node, at) {
		texts = append(texts, reason.Text)
	}
	return strings.Join(texts, ", and ")
}
