package placement

import (
	"fmt"
	"strings"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

// Reasons is a set of reasons why a member should not be the leader. The empty set means that the
// member is eligible to lead.
type Reasons uint32

// The reasons up to Witness are ordered from mildest to worst; see severity. Nodes exchange these
// values, so changing them needs a new cluster version. A node ignores those that it does not know.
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
	// CatchingUp means that the member has no vote yet, needs a Raft snapshot, or has a gap in its
	// log.
	CatchingUp
	// Silent means that the member is not responding to the leader.
	Silent
	// Witness means that the member holds no data.
	Witness
	// Starved means that the member's process is short of CPU or keeps being paused.
	Starved
	// Outdated means that the member's node is behind in the cluster's log, so that changes to the
	// volume's settings would not take effect.
	Outdated
)

// Classes of reasons. Each includes the ones before it.
const (
	// Minor reasons concern a disk that still works.
	Minor = FullDisk | SlowDisk
	// Tolerable reasons do not keep a member from taking over in a planned transfer.
	Tolerable = Minor | Starved
	// overridable reasons are based on past events, and the member cannot detect whether they have
	// cleared. If an administrator names the member explicitly, they are assumed to have cleared.
	overridable = Tolerable | Stalled | Shunned | Unpublished
	// A member with only lastResort reasons is still better than a leader that is failing its
	// clients.
	lastResort = overridable | Standby | Leaving | Partial | Outdated
	// A member with only desperate reasons is still better than having no leader.
	desperate = lastResort | Lagging | Isolated | Incomplete | Damaged

	// Mild and Starved are the obstacles despite which a node serves clients if no other node can.
	Mild = overridable&^Starved | Partial
	// obstacles are the reasons that a member finds out and reports itself.
	obstacles = Mild | Starved | Isolated | NoCarrier | NoNetwork | PortTaken

	// Transient reasons often clear within moments, so a request to move waits for them briefly.
	Transient = Lagging | Incomplete | CatchingUp | Silent
)

// within reports whether all of the reasons belong to a class.
func (r Reasons) within(class Reasons) bool { return r&^class == 0 }

// severity returns a number that is smaller for the better choice of leader.
func (r Reasons) severity() Reasons {
	if r&Starved != 0 {
		r = r&^Starved | SlowDisk // it delays clients in the same way
	}
	if r&Outdated != 0 {
		r = r&^Outdated | Leaving // it would have to hand over again too
	}
	return r
}

// descriptions has the code and the text of each reason, the worst first.
var descriptions = []struct {
	reason Reasons
	code   string
	text   string
}{
	{Witness, "witness", "node $node is a witness and holds no data"},
	{Silent, "silent", "node $node is not responding"},
	{CatchingUp, api.ReasonCatchingUp, "the copy on node $node is not in sync"},
	{DiskHangs, api.ReasonDiskHangs, "the disk of node $node is hung"},
	{Rebuilding, "rebuilding", "the copy on node $node is being rebuilt"},
	{PortTaken, "port-taken", "another program on node $node is using port $port"},
	{NoNetwork, "no-network", "node $node has no interface in $network"},
	{NoCarrier, "no-carrier", "the interface of node $node to $network is down or has no carrier"},
	{Damaged, "damaged", "the copy on node $node is damaged"},
	{Incomplete, "incomplete", "the copy on node $node is still receiving file data"},
	{Isolated, "isolated", "node $node cannot reach any host in $network"},
	{Lagging, "lagging", "the copy on node $node is behind"},
	{
		Unpublished,
		"unpublished",
		"node $node cannot publish the address: check holdfast-groups.service and `holdfast doctor` there",
	},
	{Shunned, "shunned", "clients recently could not reach node $node"},
	{Stalled, "stalled", "node $node recently kept clients waiting"},
	{Partial, "partial", "node $node cannot reach all networks in which the volume has addresses"},
	{Outdated, "outdated", "node $node lacks the cluster's newest settings"},
	{Leaving, "leaving", "node $node is being removed from the volume"},
	{Standby, api.ReasonStandby, "node $node is in standby"},
	{Starved, "starved", "node $node is short of CPU or is being paused"},
	{SlowDisk, "slow-disk", "the disk of node $node is slow"},
	{FullDisk, api.ReasonFullDisk, "the disk of node $node is full or nearly full"},
}

// Explain lists the reasons for the status, the worst first. node names the member, and mount is
// the volume's first address.
func (r Reasons) Explain(node string, mount config.Mount) []api.Reason {
	var all []api.Reason
	for _, description := range descriptions {
		if r&description.reason == 0 {
			continue
		}

		text := description.text
		network := "the clients' network"
		if mount.Prefix.IsValid() {
			network = "the network " + mount.Prefix.Masked().String()
		} else if description.reason == NoNetwork {
			// A fixed address has no prefix, and the node itself must have it.
			text = "node $node does not have the address " + mount.Addr.Addr().String()
		}
		if description.reason == DiskHangs && r&FullDisk != 0 {
			// Writes that wait for space look like a hung disk, but the disk is not at fault.
			text = "the writes of node $node are waiting"
		}

		variables := strings.NewReplacer("$node", node, "$network", network, "$port", fmt.Sprint(mount.Addr.Port()))
		text = variables.Replace(text)
		all = append(all, api.Reason{Code: description.code, Effect: description.reason.effect(), Text: text})
	}
	return all
}

// effect returns what the reasons mean for the member's chances to lead, as the status shows it.
func (r Reasons) effect() api.Effect {
	switch {
	case r.within(Tolerable):
		return api.EffectAvoided
	case r.within(lastResort | Lagging | Isolated):
		return api.EffectLastResort
	}
	return api.EffectUnable
}

// Describe joins the texts of the reasons.
func (r Reasons) Describe(node string, mount config.Mount) string {
	var texts []string
	for _, reason := range r.Explain(node, mount) {
		texts = append(texts, reason.Text)
	}
	return strings.Join(texts, ", and ")
}
