package api

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"holdfast/internal/base/lists"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/internal/cluster/right"
)

var (
	// OpOpenAPI returns the OpenAPI description.
	OpOpenAPI = public[None, json.RawMessage]("GET /v1/openapi.json", right.Read)
	// OpStatus returns the cluster's status.
	OpStatus = public[StatusOptions, Status]("GET /v1/status", right.Status)
	// OpEvents returns the cluster's events, oldest first.
	OpEvents = public[EventOptions, []event.Event]("GET /v1/events", right.Read)
)

// Status is one node's view of the cluster: its own state plus the replies of the other nodes.
type Status struct {
	Cluster   string    `json:"cluster"`
	ClusterID string    `json:"cluster_id"`
	Node      string    `json:"node"` // the responding node
	ID        uint64    `json:"id"`
	Role      string    `json:"role"`
	Release   string    `json:"release"`
	Started   time.Time `json:"started"`
	// Time is the responding node's clock when it responded.
	Time time.Time `json:"time,omitzero"`
	// ClusterVersion selects the formats that the cluster writes. It rises when an upgrade is
	// finalized.
	ClusterVersion uint32 `json:"cluster_version"`
	// Upgrade is present from the first upgraded node until the upgrade is finalized or undone.
	Upgrade *Upgrade `json:"upgrade,omitempty"`
	// ElectionSlack is how much longer a change of leader may take at present than in a calm
	// cluster with the default tick.
	ElectionSlack time.Duration `json:"election_slack_ns,omitempty"`
	// Revision counts configuration changes.
	Revision uint64 `json:"revision"`
	// ClusterLeader is the leader of the cluster's Raft group. Without a leader the configuration
	// cannot change, but volumes are still served.
	ClusterLeader string         `json:"cluster_leader"`
	Quorum        Quorum         `json:"quorum"`
	Maintenance   string         `json:"maintenance,omitempty"` // reason and end time; empty outside maintenance
	Nodes         []NodeStatus   `json:"nodes"`
	Volumes       []VolumeStatus `json:"volumes"`
	// Holds lists the switches from other servers that are keeping clients waiting.
	Holds []Hold `json:"holds,omitempty"`
	// Groups are the failover groups.
	Groups []GroupStatus `json:"groups,omitempty"`
	// DiskFreeBytes and DiskTotalBytes describe the file system that holds the responding node's
	// data directory.
	DiskFreeBytes  uint64 `json:"disk_free_bytes,omitempty"`
	DiskTotalBytes uint64 `json:"disk_total_bytes,omitempty"`
	// Authority describes the cluster's certificate authority.
	Authority AuthorityStatus `json:"authority,omitzero"`
	// Revoked is set if the responding node knows that its certificate was revoked.
	Revoked bool `json:"revoked,omitempty"`
	// Data is the responding node's data directory.
	Data string `json:"data,omitempty"`
	// NewestEvent is the time of the newest event known to the responding node.
	NewestEvent time.Time `json:"newest_event,omitzero"`
	// Verdict summarizes the cluster's health, and Alerts lists the problems that need attention,
	// worst first. Both are derived from the other fields; see package alert.
	Verdict Verdict `json:"verdict,omitzero"`
	Alerts  []Alert `json:"alerts,omitempty"`
	// Tolerance is omitted if nothing is running, or if something is down or in an unknown state.
	Tolerance *Tolerance `json:"tolerance,omitempty"`
	// Checklist lists the precautions that the cluster lacks, and suggestions. They are not alerts.
	Checklist []ChecklistItem `json:"checklist,omitzero"`
	// ChecklistDismissed has the codes of all dismissed items, even of those that are not missing.
	ChecklistDismissed []string `json:"checklist_dismissed,omitzero"`
}

// Warnings returns the alerts as text, each followed by its detail.
func (s *Status) Warnings() (all []string) {
	for _, alert := range s.Alerts {
		if alert.NamesCause {
			// The remedy already ends with the detail.
			alert.Detail = ""
		}
		all = append(all, strings.TrimSuffix(alert.String()+". "+alert.Detail, ". "))
	}
	return all
}

// CutOff reports whether no other node responds and at least one is unreachable because of a
// certificate problem.
func (s *Status) CutOff() bool {
	certificateProblem := false
	for i := range s.Nodes {
		switch state := s.Nodes[i].State; {
		case state == NodeAnswers:
			return false
		case state.Untrusted():
			certificateProblem = true
		}
	}
	return certificateProblem
}

// Quorum describes the nodes that vote on the configuration. It is the
// leader's view if the leader was reachable, and otherwise the responding node's.
type Quorum struct {
	// Pair is set for a two-node cluster in which either node can continue alone after fencing the
	// other.
	Pair    bool   `json:"pair,omitempty"`
	Role    string `json:"role"` // Raft role of the reporting node
	Term    uint64 `json:"term"`
	Serving bool   `json:"serving"` // the node is the leader and has a majority
	// Changing is set during a membership change, when both the old and the new members must agree.
	Changing bool          `json:"changing,omitempty"`
	Voters   []VoterStatus `json:"voters"`
	// Learners lists the nodes that receive the settings, and get their votes once they have caught
	// up.
	Learners []VoterStatus `json:"learners,omitzero"`
	// Majority is the number of voters that must be up and connected to each other.
	Majority int `json:"majority"`
	// Leaderless is how long there has been no known leader with a majority.
	Leaderless time.Duration `json:"leaderless_ns,omitempty"`
}

// Behind returns VoterStatus.Behind for the named node, or 0 if it is not a member.
func (q *Quorum) Behind(node string) time.Duration {
	for _, member := range slices.Concat(q.Voters, q.Learners) {
		if member.Node == node {
			return member.Behind
		}
	}
	return 0
}

// VoterStatus describes a voter in the cluster's Raft group.
type VoterStatus struct {
	Node string `json:"node"`
	ID   uint64 `json:"id"`
	// State reports whether the leader is in contact with the voter or, if there is no leader,
	// whether the voter responded.
	State NodeState `json:"state"`
	// Behind is how long the voter has lacked a change to the cluster's settings or records. Only
	// the leader knows it.
	Behind time.Duration `json:"behind_ns,omitzero"`
	// Recovering is set while the voter may lack changes that it once had, as after its files were
	// lost. Only the leader knows it.
	Recovering bool `json:"recovering,omitzero"`
}

// NodeStatus is one member of the cluster.
type NodeStatus struct {
	Name    string    `json:"name"`
	ID      uint64    `json:"id"`
	Role    string    `json:"role"` // data or witness
	Peer    string    `json:"peer"`
	Zone    string    `json:"zone,omitempty"`
	State   NodeState `json:"state"`
	Release string    `json:"release,omitempty"`
	Started time.Time `json:"started,omitzero"` // set if the node was reachable
	Standby bool      `json:"standby,omitempty"`
	Leaving bool      `json:"leaving,omitempty"` // being removed or replaced
	// Connected is set if the node's process has a connection open to another node that responds.
	// It is then running, even if it is too slow to report its status.
	Connected bool `json:"connected,omitempty"`
	// AbsentFor is how long none of the responding nodes has had a connection to the node. It is
	// zero while they may be looking for it at the wrong address.
	AbsentFor time.Duration `json:"absent_ns,omitempty"`
	// NewPeer is an address from `holdfast node set --peer` that the cluster has not recorded yet.
	NewPeer string `json:"new_peer,omitzero"`
	// Unaware is set if the node has not noticed that the cluster has no leader, or has an older
	// configuration than the responding node. It is only for that node's own use.
	Unaware bool `json:"-"`
	// Page is the URL of the node's web page, if the node was reachable and serves one.
	Page string `json:"page,omitempty"`
	// Expires is when the node's certificate expires. Nodes renew their certificates automatically.
	Expires time.Time `json:"certificate_expires,omitzero"`
	// Serial is the serial number that the cluster has recorded for the node's certificate.
	Serial string `json:"certificate_serial,omitempty"`
	// Disks are the data directory and the named disks of a data node that was reachable.
	Disks []DiskStatus `json:"disks,omitempty"`
	// Resources describes the CPU, memory, disks and network of a node that was reachable.
	Resources *ResourceStatus `json:"resources,omitempty"`
	// Faults are the machine's problems, as reported by the node itself and by other nodes.
	Faults []Fault `json:"faults,omitempty"`
	// ClockOffset is how far the node's clock is ahead of the responding node's, in nanoseconds; it
	// is negative if the clock is behind. It is an estimate with a maximum error of
	// ClockUncertainty (nanoseconds). It is absent for the responding node and for nodes that did
	// not report their time.
	ClockOffset      *time.Duration `json:"clock_offset_ns,omitempty"`
	ClockUncertainty time.Duration  `json:"clock_uncertainty_ns,omitempty"`
}

// StrandedByMove reports whether the responding node has no leader, and is not at the address that
// the cluster has recorded. The other nodes have then probably moved too.
func (s *Status) StrandedByMove() bool {
	self := s.NodeNamed(s.Node)
	hasLeader := s.ClusterLeader != "" && s.Quorum.Leaderless == 0
	if self == nil || hasLeader {
		return false
	}
	return self.NewPeer != "" || slices.ContainsFunc(self.Faults, func(f Fault) bool { return f.Kind == FaultForeign })
}

// Responds reports whether the node has reported its status.
func (n *NodeStatus) Responds() bool { return n.State == NodeSelf || n.State == NodeAnswers }

// Slow reports whether the node is connected although it has not reported its status. A machine
// that has lost its power or its network looks like that for up to ConnectionLinger.
func (n *NodeStatus) Slow() bool { return n.Connected && !n.Responds() }

// Gone reports whether there is evidence that the node is lost: no responding node has had any
// contact with it for longer than a restart of the service takes. Only an administrator can tell
// whether the loss is permanent.
func (n *NodeStatus) Gone() bool {
	return n.State == NodeSilent && !n.Connected && n.AbsentFor >= time.Minute
}

// ConnectionLinger is how long the connections to a silent machine may stay open.
const ConnectionLinger = 7 * time.Second

// FitsSecondCopy reports false if the disk or its fast part is known to have no room for another
// copy of a volume, with spare bytes left free on the disk.
func (d *DiskStatus) FitsSecondCopy(volume *VolumeStatus, spare uint64) bool {
	if d == nil || d.TotalBytes == 0 {
		return true
	}
	return d.FreeBytes >= volume.UsedBytes+spare && d.FastPartFits(volume)
}

// FastPartFits reports false if the disk's fast part is known to have no room for another copy of a
// volume's metadata.
func (d *DiskStatus) FastPartFits(volume *VolumeStatus) bool {
	space := volume.Space.Fast
	if space == nil || d.Fast == nil || d.Fast.TotalBytes == 0 {
		return true
	}
	return d.Fast.FreeBytes >= space.MetadataBytes+space.ReserveBytes
}

// Disk returns the node's disk with the given name, or nil. The empty name stands for the data
// directory.
func (n *NodeStatus) Disk(name string) *DiskStatus {
	return lists.Find(n.Disks, func(d *DiskStatus) bool { return d.Name == name })
}

// MoveOf returns the move of the node's copy of a volume to another disk, or nil.
func (n *NodeStatus) MoveOf(volume string) *DiskMove {
	for i := range n.Disks {
		move := lists.Find(n.Disks[i].Moves, func(m *DiskMove) bool { return m.Whole && m.Volume == volume })
		if move != nil {
			return move
		}
	}
	return nil
}

// DiskOn returns the name of the disk that holds the volume's copy on a node.
func (v *VolumeStatus) DiskOn(node string) string {
	if disk, moving := v.MovingFrom[node]; moving {
		return disk
	}
	return v.Disk
}

// SettingDisk is the Fault.Setting of a copy that cannot move to its volume's disk.
const SettingDisk = "the setting `disk`"

// DiskStatus describes a directory in which a node stores volumes, and its file system.
type DiskStatus struct {
	Name       string `json:"name,omitempty"` // empty for the data directory
	Path       string `json:"path"`
	FreeBytes  uint64 `json:"free_bytes"`
	TotalBytes uint64 `json:"total_bytes"` // 0 if unknown
	// Encrypted is yes, no or unknown, or declared if only the node's configuration says so.
	Encrypted string `json:"encrypted,omitempty"`
	// State is empty if the node's release is older than 1.2.
	State DiskState `json:"state,omitempty"`
	// Failed is set if the node does not use the disk, whatever the reason.
	Failed bool `json:"failed,omitempty"`
	// Fast is the disk's fast part, if one is configured.
	Fast *FastStatus `json:"fast,omitempty"`
	// Moves lists the copies on this disk that have yet to leave it, or to get, change or lose
	// their fast part.
	Moves []DiskMove `json:"moves,omitempty"`
	// Forecast is omitted until there is about a week of history.
	Forecast *Forecast `json:"forecast,omitzero"`
}

// DiskState is what a node finds in the directory of a disk.
type DiskState string

const (
	// DiskAbsent means that the disk is not mounted. The node uses it as soon as it is.
	DiskAbsent DiskState = "absent"
	// DiskForeign means that something else is mounted there, which the node leaves alone.
	DiskForeign DiskState = "foreign"
	// DiskWorking means that the node uses the disk.
	DiskWorking DiskState = "working"
	// DiskFull means that the node uses the disk, but it has almost no space.
	DiskFull DiskState = "full"
	// DiskHung means that the disk has not responded for several seconds.
	DiskHung DiskState = "hung"
	// DiskFailed means that the disk returns errors. If it has lost a write, it stays out of use
	// until it is added again or replaced.
	DiskFailed DiskState = "failed"
)

// DiskMove describes the move of a copy, or of its log and metadata, to another directory of its
// node.
type DiskMove struct {
	Volume     string `json:"volume"`
	To         string `json:"to"`
	DoneBytes  uint64 `json:"done_bytes"`
	TotalBytes uint64 `json:"total_bytes"` // 0 until the move has begun
	// Whole is set if the file data moves too, because the volume has a new disk.
	Whole bool `json:"whole,omitzero"`
	// Problem is why the last attempt failed. The node will try again.
	Problem string `json:"problem,omitempty"`
}

// Progress describes the state of the move in a few words.
func (m *DiskMove) Progress() string {
	switch {
	case m.Problem != "":
		return m.Problem
	case m.TotalBytes == 0:
		return "not begun yet"
	default:
		return fmt.Sprintf("%d %% copied", 100*m.DoneBytes/m.TotalBytes)
	}
}

// FastStatus describes the directory that holds the logs and the metadata of a disk's copies.
// Several disks may share one.
type FastStatus struct {
	Path       string `json:"path"`
	FreeBytes  uint64 `json:"free_bytes"`
	TotalBytes uint64 `json:"total_bytes"` // 0 if unknown
	// Encrypted has the same values as for a disk.
	Encrypted string `json:"encrypted,omitempty"`
	// State and Failed are as for a disk.
	State  DiskState `json:"state,omitempty"`
	Failed bool      `json:"failed,omitempty"`
	// Forecast is omitted until there is about a week of history.
	Forecast *Forecast `json:"forecast,omitzero"`
}

// NodeState is a node's reachability as seen by the responding node.
type NodeState string

// The values of NodeState.
const (
	NodeSelf    NodeState = "self"
	NodeAnswers NodeState = "up"
	NodeSilent  NodeState = "unresponsive"
	NodeUnknown NodeState = "unknown"    // not queried yet
	NodeRefuses NodeState = "refuses"    // rejects the querying node's certificate
	NodeExpired NodeState = "expired"    // its certificate has expired by the querying node's clock
	NodeOldKeys NodeState = "old keys"   // has missed a rotation of the cluster's keys
	NodeNewKeys NodeState = "newer keys" // the querying node has missed a rotation
)

// Untrusted reports whether the node is running, but a certificate keeps the two from connecting.
func (s NodeState) Untrusted() bool {
	return s == NodeRefuses || s == NodeExpired || s == NodeOldKeys || s == NodeNewKeys
}

// Safety summarizes how many more failures a volume can survive.
type Safety string

// The values of Safety.
const (
	// SafetyFull means that all configured replicas are in sync.
	SafetyFull Safety = "safe"
	// SafetyReduced means that a replica is missing or behind, but the volume survives another
	// failure.
	SafetyReduced Safety = "reduced"
	// SafetyNone means that the next failure stops the volume, or loses the newest data if only one
	// disk has it.
	SafetyNone Safety = "at risk"
	// SafetyDown means that no node serves the volume.
	SafetyDown Safety = "down"
	// SafetyUnknown means that the volume has a leader according to other nodes, but that leader
	// cannot be queried.
	SafetyUnknown Safety = "unknown"
)

// VolumeStatus describes one volume. It is the leader's view if the leader was reachable, and
// otherwise the responding node's.
type VolumeStatus struct {
	Name    string `json:"name"`
	ID      uint32 `json:"id"`
	Address string `json:"address,omitempty"` // the address that clients mount
	Role    string `json:"role"`              // of the reporting node: leader, follower, candidate, ...
	Leader  string `json:"leader"`            // name of the leader, empty if none is known
	Safety  Safety `json:"safety"`
	Term    uint64 `json:"term"`
	// Serving reports whether the leader is serving clients, which requires that it holds the lease
	// and has applied an entry of its own term.
	Serving bool `json:"serving"`
	// Group is the failover group whose storage holds the volume. If it is set, Members are the
	// nodes that may run that group.
	Group string `json:"group,omitempty"`
	// Disk names the disk that holds the volume on each node. It is empty for the data directory.
	Disk string `json:"disk,omitempty"`
	// MovingFrom maps the nodes whose copies have yet to move to Disk to the disks that have them.
	MovingFrom map[string]string `json:"moving_from,omitzero"`
	// Down is set if an alert reports that the volume's clients get no response.
	Down bool `json:"down,omitempty"`
	// OneCopy is set if one of two data nodes is lost and only the other has the newest data.
	OneCopy bool `json:"one_copy,omitempty"`
	// Durability is memory if the volume is configured so, or if changes that were acknowledged
	// from memory are not on disk yet. Otherwise it is empty.
	Durability string `json:"durability,omitempty"`
	// Buffering is set while the leader acknowledges changes from memory. With durability memory it
	// still waits for the disks while a copy is missing or the members change.
	Buffering bool `json:"buffering,omitempty"`
	// Losses counts the times that the volume continued after most copies had lost power, each of
	// which may have cost acknowledged changes.
	Losses uint32 `json:"losses,omitempty"`
	// UnservedFor is how long the volume has been without a known serving node.
	UnservedFor time.Duration `json:"unserved_ns,omitempty"`
	// WaitingFor is the age of the oldest request at a stalled leader, or 0 if the leader responds
	// normally; leader only.
	WaitingFor time.Duration `json:"waiting_ns,omitempty"`
	// LongWaits describes the recent long waits of clients, also those under earlier leaders.
	LongWaits LongWaits `json:"long_waits,omitzero"`
	// ElectionTimeout is how long the leader must be silent at present before a failover begins.
	ElectionTimeout time.Duration `json:"election_timeout_ns,omitempty"`
	// TimingLengthened is set while ElectionTimeout is longer than configured, because nodes were
	// recently slow to respond.
	TimingLengthened bool `json:"timing_lengthened,omitempty"`
	// Probes are the results of the probes that nodes send to Address to check that clients can
	// reach it.
	Probes []Answer `json:"answers,omitempty"`
	// Faults are the replicas' problems, by node.
	Faults []Fault `json:"faults,omitempty"`
	// Former lists the nodes that are no longer members, but still have their copies and perhaps
	// their votes.
	Former []string `json:"former_members,omitempty"`
	// Voting is the newest configuration of the Raft group that a responding node has. It is empty
	// for a volume of a failover group, and if those nodes are out of date or run older releases.
	Voting Voting `json:"voting,omitzero"`
	// Changing is set during a membership change, when both the old and the new members must agree.
	Changing bool            `json:"changing,omitempty"`
	Copies   int             `json:"copies"` // configured number
	Members  []string        `json:"members"`
	Replicas []ReplicaStatus `json:"replicas,omitempty"` // as the leader sees them; leader only
	Clients  []ClientStatus  `json:"clients,omitempty"`  // leader only
	Refusals []Refusal       `json:"refused,omitempty"`  // clients that hit a limit; leader only
	// RefusedClients lists the clients that the exports' rules have refused in the last hour, and
	// still would; leader only. A brief status omits it.
	RefusedClients []RefusedClient `json:"refused_clients,omitzero"`
	// ClientCount is the number of Clients, which a brief status omits; leader only.
	ClientCount int `json:"client_count,omitempty"`
	// DuplicateOwners are clients that share an owner name and evict each other; leader only.
	DuplicateOwners []DuplicateOwners `json:"duplicate_owners,omitempty"`
	// Rereading is set if the volume is busy, and delegations would save most of its requests;
	// leader only.
	Rereading *Rereading `json:"rereading,omitzero"`
	// Exports lists the first MaxStatusExports of the ExportCount exports.
	Exports     []string `json:"exports"`
	ExportCount int      `json:"export_count"`
	// Published is a digest of the exports and quotas that this node's replica has. It can briefly
	// lag behind the configuration. It is opaque, and has more digits than JavaScript keeps.
	Published config.ExportsDigest `json:"published,omitempty"`
	// KeysRevision is the revision of the configuration that set the keys in effect.
	KeysRevision uint64 `json:"keys_revision,omitempty"`
	// Datasets describes usage, quotas and snapshots; leader only.
	Datasets *DatasetSummary `json:"datasets,omitempty"`
	Prefer   []string        `json:"prefer,omitempty"`
	// Placement explains why the leader is on its current node.
	Placement string `json:"placement,omitempty"`
	// Scrubs describes the background verification of each replica whose node responds.
	Scrubs []ScrubStatus `json:"scrubs,omitempty"`
	// LostFiles lists files with blocks that no replica has intact, up to MaxLostFiles.
	LostFiles []LostFile `json:"lost_files,omitempty"`
	// Backups and Mirrors describe the copies outside the cluster; leader only.
	Backups []BackupStatus `json:"backups,omitempty"`
	Mirrors []MirrorStatus `json:"mirrors,omitempty"`
	// Restores lists the running restores from backups; leader only.
	Restores []RestoreStatus `json:"restores,omitempty"`
	// Predecessor is set if the volume has taken over from another NFS server; leader only.
	Predecessor *PredecessorStatus `json:"predecessor,omitempty"`
	// Check is the progress of a running replica comparison.
	Check string `json:"check,omitempty"`
	// CheckRemaining is the estimated time until the comparison ends, in seconds, or 0 if unknown.
	CheckRemaining float64 `json:"check_remaining_seconds,omitempty"`
	// Addresses are all addresses that clients can mount, starting with Address.
	Addresses []AddressStatus `json:"addresses,omitempty"`
	// Publication is set if a resource agent publishes Address.
	Publication *Publication `json:"publication,omitempty"`
	SizeBytes   uint64       `json:"size_bytes,omitempty"` // the limit; 0 means unlimited
	UsedBytes   uint64       `json:"used_bytes"`
	Space       SpaceStatus  `json:"space"`
	Raft        RaftStatus   `json:"raft"`
	// Forecast is omitted until there is about a week of history.
	Forecast *Forecast `json:"forecast,omitzero"`
}

// Voting says which nodes elect a volume's leader. They differ from its members until a new copy
// has caught up, and has taken the place of the old one.
type Voting struct {
	Voters []string `json:"voters"`
	// Outgoing lists the previous voters while a decision needs a majority of them too (Raft paper,
	// section 6).
	Outgoing []string `json:"outgoing,omitempty"`
	// Index is the position of this configuration in the volume's log.
	Index uint64 `json:"index"`
}

// RaftStatus holds details of the reporting node's replication, for diagnosis.
type RaftStatus struct {
	Commit  uint64 `json:"commit_index"`
	Applied uint64 `json:"applied_index"`
	First   uint64 `json:"first_index"`
	Last    uint64 `json:"last_index"`
	// LeaseMS is the remaining lease time in milliseconds; leader only.
	LeaseMS int64 `json:"lease_ms"`
	// MissedTicks counts late ticks since the node started. They indicate an overloaded or paused
	// machine.
	MissedTicks uint64    `json:"missed_ticks"`
	Log         LogStatus `json:"log"`
}

// ReplicaNodes returns the members and the former members. While the volume has no leader, any of
// them may have its latest data, or a vote that it needs.
func (v *VolumeStatus) ReplicaNodes() []string {
	return slices.Concat(v.Members, v.Former)
}

// MayVote reports whether a node has a vote in the volume's Raft group. If Voting is empty, that is
// assumed of all ReplicaNodes.
func (v *VolumeStatus) MayVote(node string) bool {
	if len(v.Voting.Voters) == 0 {
		return slices.Contains(v.ReplicaNodes(), node)
	}
	return slices.Contains(v.Voting.Voters, node) || slices.Contains(v.Voting.Outgoing, node)
}

// FaultAt returns the fault of the given kind of the replica on a node, or nil.
func (v *VolumeStatus) FaultAt(kind FaultKind, node string) *Fault {
	return lists.Find(v.Faults, func(f *Fault) bool { return f.Kind == kind && f.Node == node })
}

// FaultTexts describes the volume's faults of one kind.
func (v *VolumeStatus) FaultTexts(kind FaultKind) (all []string) {
	for _, f := range v.Faults {
		if f.Kind == kind {
			all = append(all, "node "+f.Node+": "+f.Detail)
		}
	}
	return all
}

// ReplicaStatus is the leader's view of one replica of a volume.
type ReplicaStatus struct {
	Node   string `json:"node"`
	ID     uint64 `json:"id"`
	Role   string `json:"role"`
	Match  uint64 `json:"match_index"`
	Lag    uint64 `json:"lag_entries"`
	Active bool   `json:"active"`
	InSync bool   `json:"in_sync"`
	// Behind is the age of the replica's newest data, if newer data has been committed since.
	Behind time.Duration `json:"behind_ns,omitempty"`
	// Upstream is the node through which the replica gets a stream of writes, if not the leader.
	Upstream string `json:"upstream,omitempty"`
	// Incomplete is set if an active member may lack more than the latest entries, as after its
	// disk was replaced. Match and Behind may then describe the data that it has lost.
	Incomplete bool `json:"incomplete,omitzero"`
	// DiskFailed is set if the replica has stopped because its disk or fast part has failed.
	DiskFailed bool `json:"disk_failed,omitzero"`
	// A Learner is catching up and has no vote yet. A Witness votes but stores no data.
	Learner bool `json:"learner,omitempty"`
	Witness bool `json:"witness,omitempty"`
	// Encrypted is DiskStatus.Encrypted of the replica's disk, as its node last reported it.
	Encrypted string `json:"encrypted,omitempty"`
	// FullCopy is set while the replica is receiving a copy of the volume. SentBytes have been sent
	// so far, at Rate bytes per second.
	FullCopy  bool    `json:"full_copy,omitempty"`
	SentBytes int64   `json:"sent_bytes,omitempty"`
	Rate      float64 `json:"bytes_per_second,omitempty"`
	// MissingBytes is the file data that the replica has yet to receive.
	MissingBytes uint64 `json:"missing_bytes,omitempty"`
	// Remaining is the estimated time until the copy is complete, in seconds, or 0 if unknown.
	Remaining float64 `json:"remaining_seconds,omitempty"`
	// MetadataRemaining is like Remaining for the metadata alone, which is sent first.
	MetadataRemaining float64 `json:"metadata_remaining_seconds,omitzero"`
	// Reasons explains why the replica should not become the next leader, most serious reason
	// first.
	Reasons []Reason `json:"reasons,omitempty"`
}

// Counts reports whether the member votes, responds and is in sync.
func (r *ReplicaStatus) Counts() bool { return r.Active && r.InSync && !r.Learner }

// Dependable is like Counts, but lets a witness lag, because it needs no data to catch up.
func (r *ReplicaStatus) Dependable() bool {
	votingWitness := r.Witness && r.Active && !r.Learner && !r.Incomplete
	return r.Counts() || votingWitness
}

// Eligible reports whether the leader would choose the replica's node in a planned transfer.
func (r *ReplicaStatus) Eligible() bool {
	follows := r.Role != "leader" && r.Counts() && !r.Witness
	rulesOut := func(reason Reason) bool { return reason.Effect != EffectAvoided }
	return follows && !slices.ContainsFunc(r.Reasons, rulesOut)
}

// Reason explains why a node should not become the leader of a volume.
type Reason struct {
	Code   string `json:"code"` // for programs, such as "damaged"
	Effect Effect `json:"effect"`
	Text   string `json:"text"`
}

// These values of Reason.Code get special treatment.
const (
	ReasonStandby    = "standby"
	ReasonCatchingUp = "catching-up"
	ReasonDiskHangs  = "disk-hangs"
	ReasonFullDisk   = "full-disk"
)

// Effect is the consequence of a Reason.
type Effect string

// The values of Effect.
const (
	// EffectAvoided means that the node takes over only if no better node can.
	EffectAvoided Effect = "avoided"
	// EffectLastResort means that the node takes over only from a leader that is lost or is failing
	// its clients.
	EffectLastResort Effect = "last resort"
	// EffectUnable means that the node could not serve the volume's clients.
	EffectUnable Effect = "unable"
)

// ClientStatus describes an NFSv4 client, or an NFSv3 client that holds locks.
type ClientStatus struct {
	ID       string `json:"id"`
	Owner    string `json:"owner"`
	Address  string `json:"address"`
	Sessions int    `json:"sessions"`
	Opens    int    `json:"opens"`
	Locks    int    `json:"locks"`
	// Delegations is the number of files delegated to the client.
	Delegations int `json:"delegations"`
	// SilentSince is when the client's lease expired. The client keeps its state until a
	// conflicting request arrives from another client or a day has passed. NFSv3 clients have no
	// lease. They keep their state, and may be healthy even after more than a minute of silence.
	SilentSince time.Time `json:"silent_since,omitzero"`
	// V3 is set for an NFSv3 client.
	V3 bool `json:"v3,omitempty"`
}

// RefusedClient describes a client that the rules of an export have kept from something.
type RefusedClient struct {
	Address string `json:"address"`
	// Export is absent if the client was refused before it had named a path.
	Export string `json:"export,omitzero"`
	// Reason is unlisted, port, security, read-only or root-squash. Text says the same to people.
	Reason string `json:"reason"`
	Text   string `json:"text"`
	// Rule is the entry of the client list that applies, or else a summary of the list.
	Rule string `json:"rule,omitzero"`
	// Command admits this address, and changes nothing for others. Without Export, it has the
	// placeholder EXPORT.
	Command string    `json:"command"`
	Times   int       `json:"times"`
	Last    time.Time `json:"last"`
}

// The values of RefusedClient.Reason.
const (
	RefusedUnlisted   = "unlisted"
	RefusedPort       = "port"
	RefusedSecurity   = "security"
	RefusedReadOnly   = "read-only"
	RefusedRootSquash = "root-squash"
)

// SpaceStatus describes the space on the file system that holds the volume. The leader reports the
// replica with the least space.
type SpaceStatus struct {
	// AvailableBytes is what clients can still write, within the disks' reserve and the volume's
	// size. UsedPercent is how full that makes the volume. Both are as `df` shows them on a client,
	// and are absent if no leader of release 1.2 or later has reported them.
	AvailableBytes *uint64 `json:"available_bytes,omitzero"`
	UsedPercent    int     `json:"used_percent,omitzero"`

	Node       string `json:"node,omitempty"` // the node with that file system
	FreeBytes  uint64 `json:"free_bytes"`
	TotalBytes uint64 `json:"total_bytes"`
	// UnusableBytes is neither used nor free, such as the blocks that ext4 reserves for root.
	UnusableBytes uint64 `json:"unusable_bytes,omitzero"`
	// ReserveBytes is the space that must stay free. The volume cannot grow while less than this is
	// free. It exceeds the volume's setting if the volumes on that disk need more.
	ReserveBytes uint64 `json:"reserve_bytes,omitempty"`
	Full         bool   `json:"full"` // growth is refused: a replica is down to its reserve
	// Refused means that a client's write has failed for lack of disk space, and that there has
	// been no room since. Full is then set too.
	Refused bool `json:"refused,omitzero"`
	// AtSize is like Full for the volume's size.
	AtSize bool `json:"at_size,omitzero"`
	// Warning is 80 or 90 from when the disk is that many percent full until it is clearly less
	// so, and otherwise 0. SizeWarning is the same for the volume's size.
	Warning     int `json:"warning_percent,omitzero"`
	SizeWarning int `json:"size_warning_percent,omitzero"`
	// Fullest lists Node and the nodes that have about as little space, sorted by name.
	Fullest []string `json:"fullest,omitzero"`
	// Exhausted means that there is no room for any overwrite, because the reserve is used up.
	Exhausted bool `json:"exhausted,omitempty"`
	// WritesWait means that clients have tried to overwrite data, and are waiting for space.
	WritesWait bool `json:"writes_wait,omitempty"`
	// LowNodes lists the nodes that are below their reserve, as far as the leader knows.
	LowNodes []string `json:"low,omitempty"`
	// FewInodes lists the nodes in Low whose file systems lack free inodes, but not free bytes.
	FewInodes []string `json:"few_inodes,omitempty"`
	// Fast is present if a replica has a fast part. Full, Exhausted and Low cover both parts, and
	// the other fields describe the disks with the file data.
	Fast *FastSpaceStatus `json:"fast,omitempty"`
	// Inodes is present while a disk or a fast part of the volume has a warning about its inodes.
	Inodes *InodeStatus `json:"inodes,omitzero"`
}

// InodeStatus describes the file system that has used the largest share of its inodes.
type InodeStatus struct {
	// Nodes lists the nodes that have this warning, sorted by name.
	Nodes []string `json:"nodes"`
	// FastPart means that the file system is a fast part, and not the disk with the file data.
	FastPart bool `json:"fast_part,omitzero"`
	// Used counts the inodes in use, also by other programs.
	Used uint64 `json:"used"`
	// Available counts the free inodes, without those that must stay free.
	Available uint64 `json:"available"`
	// Warning is 80 or 90, as for bytes.
	Warning int `json:"warning_percent"`
}

// FastSpaceStatus describes the space for a volume's log and metadata on the fast part that has the
// least of it.
type FastSpaceStatus struct {
	Node       string `json:"node,omitempty"` // the node with that fast part
	FreeBytes  uint64 `json:"free_bytes"`
	TotalBytes uint64 `json:"total_bytes"`
	// UnusableBytes is neither used nor free, such as the blocks that ext4 reserves for root.
	UnusableBytes uint64 `json:"unusable_bytes,omitzero"`
	// ReserveBytes is the space that must stay free there for the volume to grow.
	ReserveBytes uint64 `json:"reserve_bytes"`
	// MetadataBytes is about what the volume's metadata and smallest files take on each fast part.
	MetadataBytes uint64 `json:"metadata_bytes"`
	// Warning and Fullest are as for the disks with the file data.
	Warning int      `json:"warning_percent,omitzero"`
	Fullest []string `json:"fullest,omitzero"`
	// LowNodes lists the nodes whose fast parts keep the volume from growing.
	LowNodes []string `json:"low,omitempty"`
	// FewInodes lists the nodes in Low whose fast parts lack free inodes, but not free bytes.
	FewInodes []string `json:"few_inodes,omitempty"`
}

// LogStatus describes the size of the local Raft log.
type LogStatus struct {
	Segments   int    `json:"segments"`
	Bytes      uint64 `json:"bytes"`
	LastSyncUS int64  `json:"last_sync_us"`
}

// StatusOptions select a status.
type StatusOptions struct {
	// Local returns only the responding node's view, without querying other nodes.
	Local bool `json:"local,omitempty"`
	// Brief omits the lists of clients. It is for frequent polling, and may be half a second old.
	Brief bool `json:"brief,omitempty"`
	// Fresh makes a brief status as recent as a full one. Release 1.0 rejects it.
	Fresh bool `json:"fresh,omitempty"`
}

// Volume returns the status of the named volume, or nil.
func (s *Status) Volume(name string) *VolumeStatus {
	return lists.Find(s.Volumes, func(v *VolumeStatus) bool { return v.Name == name })
}

// NodeNamed returns the status of the named node, or nil.
func (s *Status) NodeNamed(name string) *NodeStatus {
	return lists.Find(s.Nodes, func(n *NodeStatus) bool { return n.Name == name })
}

// GroupNamed returns the status of the named failover group, or nil.
func (s *Status) GroupNamed(name string) *GroupStatus {
	return lists.Find(s.Groups, func(g *GroupStatus) bool { return g.Name == name })
}
