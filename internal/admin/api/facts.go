package api

import (
	"strings"
	"time"
)

// Facts are what package alert makes its texts of. Whoever finds something out writes it down here
// as numbers, names and codes. How long something has been so is a duration, because the clocks of
// nodes differ.

// Fault is something wrong at one node: with the machine (NodeStatus.Faults) or with its replica of
// a volume (VolumeStatus.Faults). Each node reports its own, and may report those that it sees of
// others; the status of the cluster has all of them.
type Fault struct {
	Kind FaultKind `json:"kind"`
	// Node is where the fault is.
	Node string `json:"node"`
	// Peer is the other end, if the fault is between two nodes.
	Peer string `json:"peer,omitempty"`
	// Setting names what is not in effect, or the port that is closed, for the kinds that have one.
	Setting string `json:"setting,omitempty"`
	// Detail is for people: an error, or what is missing. No code reads it.
	Detail string `json:"detail,omitempty"`
	// Percent is how much, of a fault that has a share.
	Percent int `json:"percent,omitempty"`
	// For is how long it has been so, where that matters.
	For time.Duration `json:"for_ns,omitempty"`
}

// FaultKind says what is wrong. Package alert has an entry for each.
type FaultKind string

// The values of FaultKind.
const (
	// FaultFilesGone: the files of a replica were gone when its node started.
	FaultFilesGone FaultKind = "files-gone"
	// FaultDamaged: a replica is damaged, or cannot be opened.
	FaultDamaged FaultKind = "replica-damaged"
	// FaultSetBack: a replica was set back to an earlier state, and lacks what it has acknowledged
	// since.
	FaultSetBack FaultKind = "set-back"
	// FaultAhead: a replica has what was acknowledged and the others lack, as they were set back.
	FaultAhead FaultKind = "has-more"
	// FaultKept: Detail is the folder of a copy that a node keeps although it is not used any more.
	FaultKept FaultKind = "copy-kept"
	// FaultStray: Detail are volumes on a group's storage that the cluster does not know.
	FaultStray FaultKind = "stray-volumes"
	// FaultLeftover: Detail is why the files of a deleted volume stay on a group's storage.
	FaultLeftover FaultKind = "leftover-files"
	// FaultNoRoom: there is too little room for a replica.
	FaultNoRoom FaultKind = "no-room"
	// FaultDiskHangs: what was given to the disk is not on it, for as long as For says.
	FaultDiskHangs FaultKind = "disk-hangs"
	// FaultDiskSlow: a write to the disk takes as long as Detail says.
	FaultDiskSlow FaultKind = "disk-slow"
	// FaultCrowded: the node keeps more volumes than its processors have time for; Detail says how
	// many they are.
	FaultCrowded FaultKind = "crowded"
	// FaultExhausted: the node's storage waits for file descriptors or kernel memory.
	FaultExhausted FaultKind = "exhausted"
	// FaultCannotServe: the node cannot serve a volume's clients: its port is taken, or its
	// client-side interface has no carrier.
	FaultCannotServe FaultKind = "cannot-serve"
	// FaultNotInEffect: Setting was accepted, but is not in effect; Detail says why. Node is empty
	// if the cause lies at no particular node.
	FaultNotInEffect FaultKind = "not-in-effect"
	// FaultShutOut: new clients cannot connect to Setting; Detail says why.
	FaultShutOut FaultKind = "shut-out"
	// FaultNames: the name server does not answer, and an export's client list has host names.
	FaultNames FaultKind = "names-unanswered"

	// FaultUnknown: Detail are host names in client lists that the name server does not know.
	FaultUnknown FaultKind = "names-unknown"
	// FaultMustAnswer: Detail are addresses that the leader must reach, and does not.
	FaultMustAnswer FaultKind = "must-answer"
	// FaultClientPath: Detail says what is lost between the leader and its clients.
	FaultClientPath FaultKind = "client-path"
	// FaultForeign: the node's machine does not have the address where others look for it, Detail.
	FaultForeign FaultKind = "foreign-address"
	// FaultLockers: rpcbind sends the locks of NFSv3, or the notices of restarted clients, to the
	// node's own machine; Detail says which.
	FaultLockers FaultKind = "v3-locks-elsewhere"

	// Those that follow are between two nodes, Node and Peer.

	// FaultLargeLost: large packets are lost, small ones are not. Everything is sent in small ones.
	FaultLargeLost FaultKind = "large-packets-lost"
	// FaultLossy: Percent of the packets are lost.
	FaultLossy FaultKind = "packets-lost"
	// FaultReturned: Peer was given up when the cluster was recovered, and is up again, at Detail.
	FaultReturned FaultKind = "returned"
	// FaultOneWay: what Node sends does not reach Peer, what Peer sends does arrive.
	FaultOneWay FaultKind = "one-way"
	// FaultNoLink: Node hears nothing of Peer, which may be off.
	FaultNoLink FaultKind = "no-link"
	// FaultNoSuccessor: Node leads a volume that no other member could take over; Detail says why.
	FaultNoSuccessor FaultKind = "no-successor"

	// Those that follow are of a pair.

	// FaultPairUnready: Node could not go on if Peer were lost; Detail is why.
	FaultPairUnready FaultKind = "pair-unready"
	// FaultPairFencing: Peer is silent, and Node fences it or waits for its turn to. Detail is the
	// shared disk, if that is the device.
	FaultPairFencing FaultKind = "pair-fencing"
	// FaultPairStuck: Peer is silent, and Node cannot fence it; Detail is why.
	FaultPairStuck FaultKind = "pair-stuck"
	// FaultPairBehind: Peer is silent, and Node may lack the newest of what Detail names.
	FaultPairBehind FaultKind = "pair-behind"
	// FaultPairAlone: Node goes on without Peer.
	FaultPairAlone FaultKind = "pair-alone"
	// FaultPairWaits: so it did before it started, and it has not heard of Peer since.
	FaultPairWaits FaultKind = "pair-waits"
	// FaultPairSplit: both have gone on alone.
	FaultPairSplit FaultKind = "pair-split"
)

// Setting is one that limits what clients may have.
type Setting string

const (
	// SettingClientState is of the volume.
	SettingClientState Setting = "client_state"
	// SettingConnections is in the node's own file.
	SettingConnections Setting = "limits.connections"
)

// Refused is a client that was refused something because a limit was reached. Only a leader knows.
type Refused struct {
	// Limit names what is used up, Setting what gives more room; it is empty if nothing does.
	Limit   string    `json:"limit"`
	Setting Setting   `json:"setting"`
	Address string    `json:"address"`
	Times   int       `json:"times"`
	Last    time.Time `json:"last"`
}

// Namesakes are machines that call themselves the same, so that each ends what the others have on
// the server when it comes back. Only a leader knows.
type Namesakes struct {
	Name string `json:"name"`
	// Addresses may be a single one that the machines share.
	Addresses []string `json:"addresses"`
	// Returns is how often one came back that another had replaced, Last when that was.
	Returns int       `json:"returns"`
	Last    time.Time `json:"last"`
}

// AddressStatus is an address that clients mount.
type AddressStatus struct {
	Address string `json:"address"`
	// Problem is why the address is not where it should be, or why its network does not reach the
	// leader.
	Problem string `json:"problem,omitempty"`
	// Gone is for how long that has been so.
	Gone time.Duration `json:"gone_ns,omitempty"`
	// Rival is the link address of a machine outside the cluster that has the address, too.
	Rival string `json:"rival,omitempty"`
}

// Lost lists the addresses that clients do not reach the leader by. Releases that know of one
// address only say less.
func (v *VolumeStatus) Lost() []AddressStatus {
	var all []AddressStatus
	for _, a := range v.Addresses {
		if a.Problem != "" {
			all = append(all, a)
		}
	}
	if len(all) == 0 && v.AddressProblem != "" {
		all = append(all, AddressStatus{Address: v.Address, Problem: v.AddressProblem, Gone: v.AddressGone})
	}
	return all
}

// Answer is what a node got when it asked a volume's address as a client does.
type Answer struct {
	// By is the node that asked.
	By string `json:"by"`
	// Address is what it asked.
	Address string `json:"address,omitempty"`
	// OK tells whether there was an answer the last time, For how long that has been so.
	OK  bool          `json:"ok"`
	For time.Duration `json:"for_ns"`
	// Never: there was none since the node began to ask, so that For says nothing of the time
	// before.
	Never bool `json:"never,omitempty"`
	// Ago is how long ago it asked.
	Ago time.Duration `json:"ago_ns"`
	// Detail is why there was none, for people.
	Detail string `json:"detail,omitempty"`
}

// Alert is one thing that a person should look at. Package alert has the list of them.
type Alert struct {
	// Code names the kind of alert for programs. It does not change between releases.
	Code     string   `json:"code"`
	Severity Severity `json:"severity"`
	// Node, Volume and Group are what it is about, where it is about one.
	Node   string `json:"node,omitempty"`
	Volume string `json:"volume,omitempty"`
	Group  string `json:"group,omitempty"`
	// Text says what is wrong, Cure what to do, in sentences.
	Text string `json:"text"`
	Cure string `json:"cure,omitempty"`
	// For is how long it has been so, where that is known.
	For time.Duration `json:"for_ns,omitempty"`
}

// String returns the alert in a line, for people.
func (a *Alert) String() string {
	text := a.Text
	if a.Volume != "" {
		text = "volume " + a.Volume + ": " + text
	}
	if a.Cure != "" {
		text += ". " + a.Cure
	}
	return text
}

// Severity is how bad an alert is, and with it the whole cluster: the verdict is that of the worst.
type Severity string

// The values of Severity, from the best to the worst.
const (
	// SeverityOK: a client of any volume gets an answer, and nothing needs a person.
	SeverityOK Severity = "ok"
	// SeverityAttention: it is served, and survives losses, but something needs a person.
	SeverityAttention Severity = "attention"
	// SeverityReduced: a replica is missing; another loss is survived.
	SeverityReduced Severity = "reduced"
	// SeverityRisk: the next loss stops a volume, or costs the newest data if one disk has it.
	SeverityRisk Severity = "at risk"
	// SeverityDown: clients of a volume get no answer.
	SeverityDown Severity = "down"
	// SeverityCutOff: the node that was asked reaches no other, so that it cannot tell.
	SeverityCutOff Severity = "cut off"
	// SeverityRemoved: the node that was asked is none of the cluster any more.
	SeverityRemoved Severity = "removed"
)

// Severities are all values of Severity, from the best to the worst.
var Severities = []Severity{
	SeverityOK, SeverityAttention, SeverityReduced, SeverityRisk, SeverityDown, SeverityCutOff, SeverityRemoved,
}

// Verdict sums the state of the cluster up.
type Verdict struct {
	Severity Severity `json:"severity"`
	Text     string   `json:"text"`
}

// String returns the verdict as status prints it.
func (v Verdict) String() string { return strings.ToUpper(string(v.Severity)) + ": " + v.Text }
