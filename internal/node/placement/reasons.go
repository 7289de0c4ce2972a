package placement

import (
	"fmt"
	"strings"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/node/peerreport"
)

// Reasons is a set of reasons why a member should not be the leader. The empty set means that the
// member is eligible to lead.
type Reasons uint32

// The reasons are ordered from mildest to worst, so the member with the numerically smaller set is
// the better choice.
const (
	// FullDisk means that the member's disk has less free space than the volume's reserve.
	FullDisk Reasons = 1 << iota
	// SlowDisk means that the member's disk has high write latency.
	SlowDisk
	// Standby means that an administrator has put the member's node into standby.
	Standby
	// Leaving means that the node is being removed, or that the volume's replica is moving away
	// from it.
	Leaving
	// Partial means that the member cannot reach one of the volume's additional networks, and the
	// leader can.
	Partial
	// Stalled means that the member recently stepped down because requests were stuck there.
	Stalled
	// Shunned means that the member recently stepped down because clients could not reach it.
	Shunned
	// Unpublished means that the member cannot publish the volume's address through its agent.
	Unpublished
	// Lagging means that the member is receiving new entries but is missing committed entries.
	Lagging
	// Isolated means that no machine on the client network responds to the member.
	Isolated
	// Incomplete means that the member has not received all file data yet.
	Incomplete
	// Damaged means that the member's disk has returned bad metadata.
	Damaged
	// NoCarrier means that the member's interface to the clients is down.
	NoCarrier
	// NoNetwork means that the member has no interface on the client network.
	NoNetwork
	// PortTaken means that another program is using the volume's port on the member's node.
	PortTaken
	// Rebuilding means that the member's replica is about to be discarded and rebuilt.
	Rebuilding
	// DiskHangs means that the member's disk is not completing writes.
	DiskHangs
	// CatchingUp means that the member has no vote yet, needs a snapshot, or has a gap in its log.
	CatchingUp
	// Silent means that the member is not responding to the leader.
	Silent
	// Witness means that the member holds no data.
	Witness
)

// Classes of reasons. Each includes the ones before it.
const (
	// minor reasons do not keep a member from taking over in a planned transfer.
	minor = FullDisk | SlowDisk
	// overridable reasons are based on past events, and the member cannot detect whether they have
	// cleared. If an administrator names the member explicitly, they are assumed to have cleared.
	overridable = minor | Stalled | Shunned | Unpublished
	// A member with only lastResort reasons is still better than a leader that is failing its
	// clients.
	lastResort = overridable | Standby | Leaving | Partial
	// A member with only desperate reasons is still better than having no leader.
	desperate = lastResort | Lagging | Isolated | Incomplete | Damaged

	// Transient reasons often clear within moments, so a request to move waits for them briefly.
	Transient = Lagging | Incomplete | CatchingUp | Silent
)

// reasons describes each reason. A reason that a member reports as an obstacle uses that obstacle's
// text.
var reasons = []struct {
	reason   Reasons
	code     string
	obstacle peerreport.Obstacles
	text     string
}{
	{Witness, "witness", 0, "node %s is a witness and holds no data"},
	{Silent, "silent", 0, "node %s is not responding"},
	{CatchingUp, api.ReasonCatchingUp, 0, "the copy on node %s is not in sync"},
	{DiskHangs, "disk-hangs", 0, "the disk of node %s is hung"},
	{Rebuilding, "rebuilding", 0, "the copy on node %s is being rebuilt"},
	{PortTaken, "port-taken", peerreport.ObstaclePort, ""},
	{NoNetwork, "no-network", peerreport.ObstacleNetwork, ""},
	{NoCarrier, "no-carrier", peerreport.ObstacleCarrier, ""},
	{Damaged, "damaged", 0, "the copy on node %s is damaged"},
	{Incomplete, "incomplete", 0, "the copy on node %s is still receiving file data"},
	{Isolated, "isolated", peerreport.ObstacleAlone, ""},
	{Lagging, "lagging", 0, "the copy on node %s is behind"},
	{Unpublished, "unpublished", peerreport.ObstacleAgent, ""},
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
		if d.reason == DiskHangs && r&FullDisk != 0 {
			text = "the writes of node " + node + " are waiting"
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
