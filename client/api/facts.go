package api

import (
	"strings"
	"time"
)

// The types in this file are the facts from which package alert builds its messages. Code that
// detects a condition records it here as numbers, names and codes. Durations are used instead of
// timestamps because the nodes' clocks differ.

// Fault is a problem on one node, either with the machine (NodeStatus.Faults) or with its replica
// of a volume (VolumeStatus.Faults). Each node reports its own faults and may report faults that it
// observes on other nodes. The cluster status contains them all.
type Fault struct {
	Kind FaultKind `json:"kind"`
	// Node is the affected node.
	Node string `json:"node"`
	// Peer is the other end, if the fault is between two nodes.
	Peer string `json:"peer,omitempty"`
	// Setting names the setting that is not in effect (FaultNotInEffect), the port that clients
	// cannot connect to (FaultShutOut), the disk (FaultDiskFailed), or the client
	// (FaultClientRefused).
	Setting string `json:"setting,omitempty"`
	// Detail is human-readable text, such as an error or a missing item. No code parses it.
	Detail string `json:"detail,omitempty"`
	// Suggests is the step that Detail suggests, if any.
	Suggests *Step `json:"suggests,omitzero"`
	// Corrupt is set for FaultDamaged if the metadata or the log is known to be damaged, which an
	// automatic rebuild repairs.
	Corrupt bool `json:"corrupt,omitempty"`
	// Rebuilt is the time of the last automatic rebuild, if it is too recent to allow another.
	Rebuilt time.Time `json:"rebuilt,omitzero"`
	// Disk is the state of the disk, for FaultDiskFailed.
	Disk DiskState `json:"disk,omitempty"`
	// Moving is set with Corrupt while copies are moving, which rules out an automatic rebuild.
	Moving bool `json:"moving,omitempty"`
	// Audit is set for FaultAuditLoss.
	Audit *AuditLoss `json:"audit,omitempty"`
	// Percent is the extent of a fault that is measured as a percentage.
	Percent int `json:"percent,omitempty"`
	// For is how long the fault has lasted, if that is relevant.
	For time.Duration `json:"for_ns,omitempty"`
}

// FaultKind classifies a Fault. Package alert has an entry for each kind.
type FaultKind string

// The values of FaultKind.
const (
	// FaultFilesGone means that a replica's files were missing when its node started.
	FaultFilesGone FaultKind = "files-gone"
	// FaultDamaged means that a replica is damaged or cannot be opened.
	FaultDamaged FaultKind = "replica-damaged"
	// FaultRolledBack means that a replica was rolled back and is missing data that it had
	// acknowledged.
	FaultRolledBack FaultKind = "rolled-back"
	// FaultPowerLost means that a replica lost power while it had acknowledged changes in memory,
	// and has not caught up since.
	FaultPowerLost FaultKind = "power-lost"
	// FaultAhead means that a replica holds acknowledged data that the other replicas lost in a
	// rollback.
	FaultAhead FaultKind = "ahead"
	// FaultKept means that a node retains an unused replica. Detail is its directory.
	FaultKept FaultKind = "copy-kept"
	// FaultStray means that a group's storage holds volumes unknown to the cluster. Detail lists
	// them.
	FaultStray FaultKind = "stray-volumes"
	// FaultLeftover means that the files of a deleted volume remain on a group's storage. Detail is
	// the reason.
	FaultLeftover FaultKind = "leftover-files"
	// FaultNoSpace means that there is too little space for a replica.
	FaultNoSpace FaultKind = "no-space"
	// FaultDiskFull means that writes to the directory in Detail are waiting for space. Setting
	// names the disk, unless it is the data directory.
	FaultDiskFull FaultKind = "disk-full"
	// FaultDiskHangs means that a disk write has been outstanding for the duration in For. Detail
	// is the disk's directory, if it is known.
	FaultDiskHangs FaultKind = "disk-hangs"
	// FaultDiskFailed means that the named disk in Setting has failed or is missing. Detail is the
	// reason.
	FaultDiskFailed FaultKind = "disk-failed"
	// FaultDiskSlow means that disk writes are slow. Detail is their latency.
	FaultDiskSlow FaultKind = "disk-slow"
	// FaultCrowded means that the node holds more volumes than its processors can handle. Detail
	// gives the count.
	FaultCrowded FaultKind = "crowded"
	// FaultJobOff means that a background job has crashed twice, and is turned off on the node.
	// Setting names the job, and Detail is the file whose deletion turns it on again.
	FaultJobOff FaultKind = "job-off"
	// FaultExhausted means that the node's storage is waiting for file descriptors or kernel
	// memory.
	FaultExhausted FaultKind = "exhausted"
	// FaultCannotServe means that the node cannot serve a volume's clients because its port is in
	// use or its client-side interface has no carrier.
	FaultCannotServe FaultKind = "cannot-serve"
	// FaultNotInEffect means that Setting was accepted but is not in effect. Detail is the reason.
	// Node is empty if the cause is not specific to a node.
	FaultNotInEffect FaultKind = "not-in-effect"
	// FaultBackupUnready means that the node could not run the backup job in Setting, and
	// FaultMirrorUnready the same for the mirror of the export in Setting. Detail is the reason.
	FaultBackupUnready FaultKind = "backup-unready"
	FaultMirrorUnready FaultKind = "mirror-unready"
	// FaultNotify means that the node keeps failing to deliver to the channel in Setting. Detail is
	// the reason.
	FaultNotify FaultKind = "notify-failed"
	// FaultShutOut means that new clients cannot connect to Setting. Detail is the reason.
	FaultShutOut FaultKind = "shut-out"
	// FaultNames means that the name server is not responding and an export's client list contains
	// host names.
	FaultNames FaultKind = "names-unanswered"

	// FaultUnknownHosts means that the name server does not know some names in client lists.
	// Detail lists them.
	FaultUnknownHosts FaultKind = "names-unknown"
	// FaultTLSExpiry means that a certificate of the volume or of a connected client has expired or
	// expires soon. Detail names it and says when.
	FaultTLSExpiry FaultKind = "tls-expiry"
	// FaultClientRefused means that a client that holds locks is being refused. Setting is its
	// address, and Detail says why.
	FaultClientRefused FaultKind = "client-refused"
	// FaultAuditLoss means that the node's audit log has lost young records.
	FaultAuditLoss FaultKind = "audit-loss"
	// FaultMustAnswer means that the leader cannot reach addresses that it is required to reach.
	// Detail lists them.
	FaultMustAnswer FaultKind = "must-answer"
	// FaultClientPath means that traffic is lost between the leader and its clients. Detail
	// describes the loss.
	FaultClientPath FaultKind = "client-path"
	// FaultClientsSilent means that Node stopped leading only because the connections of its
	// clients fell silent, so the fault may be on their side. Detail lists their addresses.
	FaultClientsSilent FaultKind = "clients-silent"
	// FaultGrace means that clients must wait for the end of the grace period after a switch.
	FaultGrace FaultKind = "grace-period"
	// FaultWithdrawn means that a volume has its address, but has given its clients back to the
	// server from which it took them over.
	FaultWithdrawn FaultKind = "withdrawn"
	// FaultForeign means that the node's machine does not have the address that other nodes use for
	// it. Detail is that address.
	FaultForeign FaultKind = "foreign-address"
	// FaultLockers means that rpcbind directs NFSv3 lock requests or client restart notifications
	// to the machine's own services. Detail says which.
	FaultLockers FaultKind = "v3-locks-elsewhere"
	// FaultKeysExposed means that the clients of the kernel's NFS server can read the node's keys.
	// Detail lists the exports through which they can.
	FaultKeysExposed FaultKind = "keys-exposed"

	// The following faults are between two nodes, Node and Peer.

	// FaultLargeLost means that large packets are lost but small packets are not. All data is then
	// sent in small packets.
	FaultLargeLost FaultKind = "large-packets-lost"
	// FaultLossy means that packets are being lost. Percent is the loss rate.
	FaultLossy FaultKind = "packets-lost"
	// FaultReturned means that Peer was abandoned in a cluster recovery and is up again. Detail is
	// its address.
	FaultReturned FaultKind = "returned"
	// FaultNoLink means that Node receives nothing from Peer, which may be off.
	FaultNoLink FaultKind = "no-link"
	// FaultOneLink means that Node reaches Peer at only one of its two addresses. Detail is the
	// other address.
	FaultOneLink FaultKind = "one-link"
	// FaultNoSuccessor means that Node leads a volume that no other member could take over. Detail
	// is the reason.
	FaultNoSuccessor FaultKind = "no-successor"

	// The following faults apply to a pair.

	// FaultPairUnready means that Node could not continue if Peer were lost. Detail is the reason.
	FaultPairUnready FaultKind = "pair-unready"
	// FaultPairFencing means that Peer is not responding and Node is fencing it or waiting for its
	// turn to do so. Detail is the shared disk, if that is the fencing device.
	FaultPairFencing FaultKind = "pair-fencing"
	// FaultPairStuck means that Peer is not responding and Node cannot fence it. Detail is the
	// reason.
	FaultPairStuck FaultKind = "pair-stuck"
	// FaultPairBehind means that Peer is not responding and may have newer data than Node. Detail
	// lists the affected data.
	FaultPairBehind FaultKind = "pair-behind"
	// FaultPairAlone means that Node is running without Peer.
	FaultPairAlone FaultKind = "pair-alone"
	// FaultPairWaits means that Node was running without Peer before it restarted and has received
	// nothing from Peer since.
	FaultPairWaits FaultKind = "pair-waits"
	// FaultPairSplit means that both nodes have continued alone.
	FaultPairSplit FaultKind = "pair-split"
)

// Setting names a setting that limits clients' resources.
type Setting string

const (
	// SettingClientState is a volume setting.
	SettingClientState Setting = "client_state"
	// SettingConnections is a setting in the node's configuration file.
	SettingConnections Setting = "limits.connections"
)

// Refusal describes a client's requests that were refused because a limit was reached. Only the
// leader reports refusals.
type Refusal struct {
	// Limit names the exhausted resource. Setting is the setting that raises the limit, or empty if
	// there is none.
	Limit   string    `json:"limit"`
	Setting Setting   `json:"setting"`
	Address string    `json:"address"`
	Times   int       `json:"times"`
	Last    time.Time `json:"last"`
}

// DuplicateOwners describes machines that use the same client owner name, so that each one destroys
// the others' state on the server when it reconnects. Only the leader reports it.
type DuplicateOwners struct {
	Name string `json:"name"`
	// Addresses may contain a single address that the machines share.
	Addresses []string `json:"addresses"`
	// Reconnects is the number of times that an evicted client reconnected, and Last is when that
	// last happened.
	Reconnects int       `json:"returns"`
	Last       time.Time `json:"last"`
}

// Rereading estimates what a volume would gain from setting its delegations to old.
type Rereading struct {
	// Requests is the number of requests that clients have sent.
	Requests int64 `json:"requests"`
	// Avoidable is how many fewer they would have sent.
	Avoidable int64 `json:"avoidable"`
	// Hours is the length of the period, from 1 to 24. It has ended within the last hour.
	Hours int `json:"hours"`
}

// AddressStatus is an address that clients mount.
type AddressStatus struct {
	Address string `json:"address"`
	// Problem explains why the address is missing from the node that should have it, or why the
	// leader is unreachable from the address's network.
	Problem string `json:"problem,omitempty"`
	// GoneFor is how long Problem has lasted.
	GoneFor time.Duration `json:"gone_ns,omitempty"`
	// Rival is the link-layer address of a machine outside the cluster that also uses the address.
	Rival string `json:"rival,omitempty"`
}

// Lost lists the addresses at which clients cannot reach the leader.
func (v *VolumeStatus) Lost() []AddressStatus {
	var lost []AddressStatus
	for _, address := range v.Addresses {
		if address.Problem != "" {
			lost = append(lost, address)
		}
	}

	// An address that is on the leader is still of no use until its resource agent directs clients
	// there.
	unpublished := v.Publication != nil && !v.Publication.Published
	if len(lost) == 0 && unpublished {
		lost = append(lost, AddressStatus{
			Address: v.Address,
			Problem: v.Publication.String(),
			GoneFor: v.Publication.For,
		})
	}
	return lost
}

// Publication is the state of an address that a resource agent directs to a node.
type Publication struct {
	Agent string `json:"agent"`
	// Published means that the address led to the node when that was last known.
	Published bool `json:"published"`
	// Misdirected means that the agent has found that the address does not lead to the node, or
	// cannot run there. Otherwise an unpublished address may only be unverified.
	Misdirected bool `json:"misdirected,omitempty"`
	// Problem explains why the address cannot be published or, if it is published, verified.
	Problem string `json:"problem,omitempty"`
	// For is how long the address has been unpublished or unverified.
	For time.Duration `json:"for_ns,omitempty"`
}

// String describes a publication that is not in order.
func (p *Publication) String() string {
	if p.Problem == "" {
		return "waiting for " + p.Agent
	}
	return p.Agent + ": " + p.Problem
}

// Answer is the result of a probe in which a node contacts a volume's address as a client would.
type Answer struct {
	// By is the probing node.
	By string `json:"by"`
	// Address is the probed address.
	Address string `json:"address,omitempty"`
	// OK reports whether the last probe got a response. For is how long OK has had its current
	// value.
	OK  bool          `json:"ok"`
	For time.Duration `json:"for_ns"`
	// NeverResponded is set if there has been no response since the node started probing. The
	// outage may then have lasted longer than the For field indicates.
	NeverResponded bool `json:"never,omitempty"`
	// Detail is the human-readable reason why there was no response.
	Detail string `json:"detail,omitempty"`
}

// Alert is a condition that needs an administrator's attention. Package alert lists all alerts.
type Alert struct {
	// Code names the kind of alert for programs. It does not change between releases.
	Code     string   `json:"code"`
	Severity Severity `json:"severity"`
	// Node, Volume and Group identify the subject of the alert, if any.
	Node   string `json:"node,omitempty"`
	Volume string `json:"volume,omitempty"`
	Group  string `json:"group,omitempty"`
	// Affects lists the volumes that suffer from the fault of a node or a disk.
	Affects []string `json:"affects,omitempty"`
	// Text states the problem and Remedy says what to do, each in one short sentence.
	Text   string `json:"text"`
	Remedy string `json:"remedy"`
	// Steps is Remedy as data, in the order in which to take them.
	Steps []Step `json:"steps,omitempty"`
	// Detail holds causes and further advice, of any length. `holdfast explain` prints it.
	Detail string `json:"detail,omitempty"`
	// Cause is the cause of the failure in Detail, for an alert about a job, an export or a disk.
	Cause Cause `json:"cause,omitzero"`
	// NamesCause is set if Detail is the cause that has to be fixed. Remedy then ends with it, so
	// it need not be shown again.
	NamesCause bool `json:"names_cause,omitempty"`
	// For is how long the condition has lasted, if known.
	For time.Duration `json:"for_ns,omitempty"`
}

// String returns the alert as one human-readable line, without its detail.
func (a *Alert) String() string {
	text := a.Text
	if a.Volume != "" {
		text = "volume " + a.Volume + ": " + text
	}
	if a.Remedy != "" {
		text += ". " + a.Remedy
	}
	return text
}

// Severity ranks an alert. The cluster's verdict has the severity of its worst alert.
type Severity string

// The values of Severity, from best to worst.
const (
	// SeverityOK means that all volumes are served and nothing needs attention.
	SeverityOK Severity = "ok"
	// SeverityAttention means that volumes are served and survive failures, but something needs
	// attention.
	SeverityAttention Severity = "attention"
	// SeverityReduced means that a replica is missing, but the volume survives another failure.
	SeverityReduced Severity = "reduced"
	// SeverityRisk means that the next failure stops a volume, or loses the newest data if only one
	// disk has it.
	SeverityRisk Severity = "at risk"
	// SeverityDown means that the clients of a volume get no response, or cannot write because it
	// is full.
	SeverityDown Severity = "down"
	// SeverityCutOff means that the queried node cannot reach any other node, so the cluster's
	// state is unknown.
	SeverityCutOff Severity = "cut off"
	// SeverityRemoved means that the queried node is no longer a cluster member.
	SeverityRemoved Severity = "removed"
)

// Severities lists all values of Severity, from best to worst.
var Severities = []Severity{
	SeverityOK, SeverityAttention, SeverityReduced, SeverityRisk, SeverityDown, SeverityCutOff, SeverityRemoved,
}

// Verdict summarizes the state of the cluster.
type Verdict struct {
	Severity Severity `json:"severity"`
	Text     string   `json:"text"`
}

// String formats the verdict as `holdfast status` prints it.
func (v Verdict) String() string { return strings.ToUpper(string(v.Severity)) + ": " + v.Text }
