package cluster

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"holdfast/internal/base/lists"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/transport"
)

// OwnGroup is the ID of the Raft group that replicates the State. Each volume has its own Raft
// group, whose ID is the volume's ID, starting at 1.
const OwnGroup = 0

// MaxNodes limits the size of a cluster, because every node votes in the cluster's Raft group.
const MaxNodes = 9

// State is the replicated state of a cluster. It is immutable; Apply creates a new State.
type State struct {
	ID      string    `json:"id"` // empty before the first command
	Name    string    `json:"name"`
	Created time.Time `json:"created"`
	// Version determines the semantics of commands; see clusterversion.Newest.
	Version uint32 `json:"version"`
	// CA holds the certificates (PEM) that the nodes trust. SealedKey is the certificate
	// authority's key, which only data nodes can decrypt.
	CA        string        `json:"ca"`
	SealedKey []byte        `json:"sealed_key,omitempty"`
	Timing    config.Timing `json:"timing"`
	// Tick replaces the tick of Timing, which never changes, unless it is 0; see TimingInForce.
	Tick config.Duration `json:"tick,omitempty"`
	// TimeZone names the time zone of all schedules. It is empty if it has never been set.
	TimeZone string `json:"time_zone,omitzero"`

	Nodes   []Node   `json:"nodes"`
	Tokens  []Token  `json:"tokens,omitempty"`
	Volumes []Volume `json:"volumes,omitempty"`
	// Failover holds the failover groups. Epochs is the counter from which their epochs and marks
	// (OutdatedCopy.Mark) are drawn. It is cluster-wide so that no value is ever reused, even if a
	// group is deleted and created again.
	Failover []FailoverGroup `json:"failover,omitempty"`
	Epochs   uint64          `json:"epochs,omitempty"`
	// GroupLease is the length of the failover groups' leases.
	GroupLease GroupLease `json:"group_lease,omitzero"`
	// Revoked lists the node numbers and certificates that are no longer admitted.
	Revoked []Revocation `json:"revoked,omitempty"`
	// Certificates are the certificates issued to administrators.
	Certificates []Certificate `json:"certificates,omitempty"`
	// Users may use the web page and the API at its port.
	Users []User `json:"users,omitempty"`
	// AdmittedRemotely is set once a node has joined with a remote caller's token, from
	// clusterversion.Owners on. Unlike a certificate, an owner can vanish without a trace.
	AdmittedRemotely bool `json:"admitted_remotely,omitzero"`
	// SessionEpoch rises to end all sessions of the web page. EndedSessions lists single sessions
	// that have ended early.
	SessionEpoch  uint64         `json:"session_epoch,omitempty"`
	EndedSessions []EndedSession `json:"ended_sessions,omitempty"`
	// Maintenance suspends all automatic volume moves.
	Maintenance *Maintenance  `json:"maintenance,omitempty"`
	Events      []event.Event `json:"events,omitempty"` // oldest first; see trimEvents
	// Reports describes the newest failovers and moves, oldest first; see reports.go.
	Reports []Report `json:"reports,omitempty"`
	// Alerts lists the active alerts.
	Alerts []AlertKey `json:"alerts,omitempty"`
	// Checklist holds the last drill and the dismissed reminders.
	Checklist Checklist `json:"checklist,omitzero"`
	// Channels are the destinations for notifications.
	Channels []Channel `json:"channels,omitempty"`
	// Secrets are those that the cluster stores for channels, backup jobs and mirrors.
	Secrets StoredSecrets `json:"secrets,omitzero"`

	// SealedBy is the public key that verifies sealed commands, and Count is the count of the last
	// sealed command; see seal.go.
	SealedBy []byte `json:"sealed_by,omitempty"`
	Count    uint64 `json:"count,omitempty"`

	// Rotation says which generation CA, SealedKey and SealedBy belong to.
	Rotation Rotation `json:"rotation,omitzero"`

	// Abandoned lists the Raft groups of volumes that were abandoned along with their nodes
	// (Recover).
	Abandoned []uint32 `json:"given_up,omitempty"`

	// Revision counts configuration changes. ApplySpec uses it to detect concurrent changes.
	// NextEvent and NextReport are the last numbers that were assigned, whereas NextNode and
	// NextVolume are the first unused ones.
	Revision   uint64 `json:"revision"`
	NextNode   uint64 `json:"next_node"`
	NextVolume uint32 `json:"next_volume"`
	NextEvent  uint64 `json:"next_event"`
	// LastUnredacted is the sequence number of the last event from before
	// clusterversion.RedactedMessages.
	LastUnredacted uint64 `json:"last_unredacted,omitzero"`
	NextReport     uint64 `json:"next_report,omitempty"`
	// Deleted identifies the volumes most recently deleted from failover group storage; see
	// Volume.Stamp.
	Deleted []string `json:"deleted_volumes,omitempty"`
}

// Role determines whether a node stores data.
type Role string

// The roles.
const (
	RoleData    Role = "data"
	RoleWitness Role = "witness" // votes and stores the terms and indexes of the volumes' logs, but no data
)

// Node is a member of the cluster. Its number is never reused.
type Node struct {
	Number uint64 `json:"number"`
	Name   string `json:"name"`
	Role   Role   `json:"role"`
	// Peer is the host and port at which other nodes reach this node.
	Peer string `json:"peer"`
	// SecondPeer is config.NodeSpec.SecondPeer.
	SecondPeer string    `json:"second_peer,omitempty"`
	Zone       string    `json:"zone,omitempty"`
	Joined     time.Time `json:"joined"`
	// Release and MaxVersion describe the node's software, as reported at its last start.
	Release    string `json:"release,omitempty"`
	MaxVersion uint32 `json:"max_version"`
	// Serial is the serial number of the node's newest certificate, in hex, and Expires is that
	// certificate's expiration time. Serial also identifies the node's key (identity.BindsKey), so
	// a node that has joined but never run has a placeholder.
	Serial  string    `json:"serial,omitempty"`
	Expires time.Time `json:"expires,omitzero"`
	// Generation is that of the certificate with Serial. It is old if the node has missed a
	// rotation.
	Generation uint64 `json:"generation,omitzero"`
	// Standby means that the node keeps its replicas, but leads only when no other node can.
	// StandbyBy is the user that requested it.
	Standby   bool   `json:"standby,omitempty"`
	StandbyBy string `json:"standby_by,omitempty"`
	// Leaving means that the node is being removed. Its replicas move to ReplacedBy if that is set,
	// and otherwise to any available node.
	Leaving    bool   `json:"leaving,omitempty"`
	ReplacedBy uint64 `json:"replaced_by,omitempty"`
	// Lost means that the node is being replaced, or is being removed by force while it or one of
	// its disks is down. Other replicas then do not wait for the data that only this node has.
	Lost bool `json:"lost,omitempty"`
	// Disks lists the node's named disks that are working, as it last reported them.
	Disks []string `json:"disks,omitempty"`
	// Encrypted maps the name of each disk to what the node last reported about it, such as
	// config.EncryptedYes. The data directory has the empty name. An unknown state has no entry.
	Encrypted map[string]string `json:"encrypted,omitempty"`
	// Fence is the device that powers off the node, if there is one.
	Fence config.Fence `json:"fence,omitzero"`
}

// Token allows one machine to join. Only a hash of its secret is stored.
type Token struct {
	ID      string    `json:"id"`
	Hash    []byte    `json:"hash,omitempty"` // SHA-256 of the secret; WithoutSecrets omits it
	Role    Role      `json:"role"`
	Expires time.Time `json:"expires"`
	// Replaces is the name of the node that the new node replaces.
	Replaces string `json:"replaces,omitempty"`
	// IfLost means that the token is refused while the node that it replaces is back.
	IfLost bool `json:"if_lost,omitempty"`
	// Issuer names the credentials of the token's creator; see issuers.go.
	Issuer string `json:"issuer,omitempty"`
}

// Revocation denies access to a removed node or a certificate.
type Revocation struct {
	Node   uint64 `json:"node,omitempty"`
	Serial string `json:"serial,omitempty"` // of a certificate, in hex
	Why    string `json:"why"`
	// Name and Peer identify a node that Recover removed from the cluster without notifying it.
	Name string    `json:"name,omitempty"`
	Peer string    `json:"peer,omitempty"`
	Time time.Time `json:"time"`
}

// Maintenance is a period during which an administrator works on the cluster.
type Maintenance struct {
	Since time.Time `json:"since"`
	Until time.Time `json:"until,omitzero"` // zero means until it is turned off
	Why   string    `json:"why,omitempty"`
}

// Group records the nodes that replicate an object, one of which is the leader. Resource combines
// it with the administrator's configuration.
//
// Its fields are stored inline in the embedding struct, in this order.
type Group struct {
	// First is the Raft group's initial configuration, which never changes.
	First []transport.MemberID `json:"first"`
	// Members are the nodes that should vote in the Raft group: the data nodes, plus the witness if
	// there are two data nodes.
	Members []uint64 `json:"members"`
	// Former lists the nodes that were dropped from Members but that the Raft group has not removed
	// yet.
	Former []uint64 `json:"former,omitempty"`
	// Generations maps each replica node to the generation in its member ID (transport.MemberID).
	// The generation is 0 for the members in First. For other members, it is the value that Changes
	// had when the node was added. Changes is the number of times that Members has changed.
	Generations map[uint64]uint32 `json:"parts,omitempty"`
	Changes     uint32            `json:"changes,omitempty"`
	// Rebuild lists the nodes that must discard their replica, which is then rebuilt.
	Rebuild []uint64 `json:"rebuild,omitempty"`
	// Discard means that the node in Rebuild deletes the old replica's files instead of setting
	// them aside.
	Discard bool `json:"discard,omitempty"`
	// Rebuilt maps nodes to the time of the last automatic rebuild of their replica.
	Rebuilt map[uint64]time.Time `json:"rebuilt,omitempty"`
	// LastLeader is the node that most recently reported that it serves, and LastTerm is its term.
	LastLeader uint64 `json:"led,omitempty"`
	LastTerm   uint64 `json:"led_term,omitempty"`
}

// Volume is a replicated volume.
type Volume struct {
	// ID is the ID of the volume's Raft group. It is never reused.
	ID uint32 `json:"id"`
	// Handle is the volume number in NFS file handles. It is normally the volume's own ID. A
	// restored volume can use the original volume's number instead, so that existing clients keep
	// working.
	Handle uint32            `json:"handle"`
	Spec   config.VolumeSpec `json:"spec"`
	Group
	Keys    Keys      `json:"keys,omitzero"`
	Created time.Time `json:"created"`
	// Revision rises with each change to the volume's Settings. It is 0 before
	// clusterversion.CarriedSettings. It is at least the time of the change in milliseconds, so
	// that a cluster that has lost changes in a recovery does not give their revisions out again.
	Revision uint64 `json:"revision,omitzero"`
	// MayBeOlder means that the cluster was recovered on a node that may have been behind, so that
	// the volume may carry newer settings than these. They get no new revision, which would
	// override those, until the volume's leader has sent ReturnSettings.
	MayBeOlder bool `json:"may_be_older,omitzero"`
	// MovingFrom maps the nodes whose replicas are not on Spec.Disk yet to the disks that have
	// them.
	MovingFrom map[uint64]string `json:"moving_from,omitzero"`
	// Restored is the backup that the volume starts from, or empty if the volume starts empty.
	Restored string `json:"restored,omitempty"`
	// LockedUntil is when the last lock of its snapshots ends. It keeps the volume from being
	// deleted even while no leader can be asked.
	LockedUntil time.Time `json:"locked_until,omitzero"`
	// Begun means that the volume has files on its failover group's storage (VolumeBegun).
	Begun bool `json:"begun,omitempty"`
	// Beginnings is the number of VolumeBegun commands applied for this volume.
	Beginnings uint64 `json:"beginnings,omitempty"`
	// RollbackMark gets a new value whenever the failover group's storage may have lost
	// acknowledged writes. The volume then starts a new epoch the next time it is opened.
	RollbackMark uint64 `json:"set_back,omitempty"`
	// FormerStamp is the volume's former Stamp, if VolumeLeft moved it off a failover group's
	// storage.
	FormerStamp string `json:"left,omitempty"`
	// FormerGroups lists the IDs of the Raft groups that the volume had before each recovery,
	// oldest first; see Recover. The current group starts from the replica that its first member
	// held in the last of those groups.
	FormerGroups []uint32 `json:"continues,omitempty"`
	// Whole means that the replica used for the last recovery is known to contain every
	// acknowledged write. Otherwise the volume starts a new epoch.
	Whole bool `json:"whole,omitempty"`
	// Excluded lists the nodes that had a replica when the volume was recovered but did not take
	// part in the recovery. Such a node can get a new replica only after it has returned and set
	// its old replica aside.
	Excluded []uint64 `json:"without,omitempty"`
}

// clone copies s deeply enough that the fields of every node, volume and so on may be assigned. The
// slices and maps inside them stay shared, so a change must replace those and not modify them.
func (s *State) clone() *State {
	copied := *s
	copied.Nodes = slices.Clone(s.Nodes)
	copied.Tokens = slices.Clone(s.Tokens)
	copied.Revoked = slices.Clone(s.Revoked)
	copied.Certificates = slices.Clone(s.Certificates)
	copied.Users = slices.Clone(s.Users)
	copied.Volumes = slices.Clone(s.Volumes)
	copied.Channels = slices.Clone(s.Channels)
	copied.Secrets = slices.Clone(s.Secrets)
	copied.Failover = slices.Clone(s.Failover)
	copied.Reports = slices.Clone(s.Reports)

	// Events are only appended and trimmed, so the array can be shared as long as its capacity is
	// clipped.
	copied.Events = slices.Clip(s.Events)
	return &copied
}

// Node returns the node with the given number, or nil.
func (s *State) Node(number uint64) *Node {
	return lists.Find(s.Nodes, func(n *Node) bool { return n.Number == number })
}

// NodeNamed returns the node with the given name, or nil.
func (s *State) NodeNamed(name string) *Node {
	return lists.Find(s.Nodes, func(n *Node) bool { return n.Name == name })
}

// NodeName returns a node's name. A node that no longer exists is named by its number.
func (s *State) NodeName(number uint64) string {
	if n := s.Node(number); n != nil {
		return n.Name
	}
	if number == 0 {
		return ""
	}
	return "node " + formatNumber(number)
}

// HolderName returns the name by which commands refer to the node that holds a failover group. That
// is the node's number if `recover` has removed the node.
func (s *State) HolderName(group *FailoverGroup) string {
	if s.Node(group.Holder) == nil && group.IsAssigned() {
		return formatNumber(group.Holder)
	}
	return s.NodeName(group.Holder)
}

// DataNodeNames lists the names of the data nodes.
func (s *State) DataNodeNames() []string {
	var names []string
	for i := range s.Nodes {
		if s.Nodes[i].Role == RoleData {
			names = append(names, s.Nodes[i].Name)
		}
	}
	return names
}

// HasFloatingAddress reports whether ip is a volume address that moves with the volume's leader.
func (s *State) HasFloatingAddress(ip netip.Addr) bool {
	for i := range s.Volumes {
		for _, mount := range s.Volumes[i].Spec.FloatingMounts() {
			if mount.Prefix.Addr() == ip {
				return true
			}
		}
	}
	return false
}

// Volume returns the volume with the given name, or nil.
func (s *State) Volume(name string) *Volume {
	return lists.Find(s.Volumes, func(v *Volume) bool { return v.Spec.Name == name })
}

// VolumeByID returns the volume with the given ID, or nil.
func (s *State) VolumeByID(id uint32) *Volume {
	return lists.Find(s.Volumes, func(v *Volume) bool { return v.ID == id })
}

// RaftName returns a name for the volume's Raft group that is unique across clusters.
func (s *State) RaftName(v *Volume) string { return fmt.Sprintf("%s/%d", s.ID, v.ID) }

// Token returns the token with the given ID, or nil.
func (s *State) Token(id string) *Token {
	return lists.Find(s.Tokens, func(t *Token) bool { return t.ID == id })
}

// IsRevoked reports whether a node number or a certificate serial number is revoked. Pass 0 or ""
// to ask only about the other.
func (s *State) IsRevoked(node uint64, serial string) bool {
	return slices.ContainsFunc(s.Revoked, func(r Revocation) bool {
		byNode := r.Node != 0 && r.Node == node
		bySerial := r.Serial != "" && r.Serial == serial
		return byNode || bySerial
	})
}

// ReplicaNodes returns the nodes that take part in the group: its members, and the former members
// that have not been removed yet.
func (g *Group) ReplicaNodes() []uint64 {
	all := slices.Concat(g.Members, g.Former)
	slices.Sort(all)
	return slices.Compact(all)
}

// MemberID returns a node's member ID in the Raft group.
func (g *Group) MemberID(node uint64) transport.MemberID {
	return transport.MemberOf(node, g.Generations[node])
}

// MemberIDs returns the sorted Raft member IDs of Members.
func (g *Group) MemberIDs() []transport.MemberID {
	ids := make([]transport.MemberID, len(g.Members))
	for i, n := range g.Members {
		ids[i] = g.MemberID(n)
	}
	slices.Sort(ids)
	return ids
}

// setMembers sets the voting members. Each incoming node gets a new generation, even if it was a
// member before, because it has lost its earlier Raft state and messages in flight to or from its
// old generation must be ignored. A node that is still in Former has not been removed yet, so it
// keeps its generation.
func (g *Group) setMembers(members []uint64) {
	current := g.ReplicaNodes()
	generations := make(map[uint64]uint32)
	maps.Copy(generations, g.Generations)

	g.Changes++
	for _, node := range members {
		if !slices.Contains(current, node) {
			generations[node] = g.Changes
		}
	}

	g.Former = slices.DeleteFunc(current, func(node uint64) bool { return slices.Contains(members, node) })
	g.Generations = generations
	g.Members = slices.Clone(members)
}

// rebuildPause is the minimum time between two automatic rebuilds of a replica. A disk that keeps
// corrupting data needs an administrator.
const rebuildPause = 7 * 24 * time.Hour

// RecentRebuild returns when a node's replica was last rebuilt automatically, if that was less than
// rebuildPause ago and so rules out another automatic rebuild. Otherwise it returns the zero time.
func (g *Group) RecentRebuild(node uint64, now time.Time) time.Time {
	if at, ok := g.Rebuilt[node]; ok && now.Sub(at) < rebuildPause {
		return at
	}
	return time.Time{}
}

// DataMembers returns the members that store data.
func (g *Group) DataMembers() []uint64 {
	return slices.DeleteFunc(slices.Clone(g.Members), durable.IsWitness)
}

// Spec returns the part of the state that administrators declare.
func (s *State) Spec() *config.Spec {
	spec := &config.Spec{Cluster: s.Name, Tick: s.Tick, TimeZone: s.TimeZone}
	for i := range s.Nodes {
		if node := &s.Nodes[i]; node.Zone != "" || node.SecondPeer != "" || !node.Fence.IsZero() {
			spec.Nodes = append(spec.Nodes, config.NodeSpec{
				Name:       node.Name,
				Zone:       node.Zone,
				SecondPeer: node.SecondPeer,
				Fence:      node.Fence,
			})
		}
	}

	for i := range s.Volumes {
		spec.Volumes = append(spec.Volumes, s.Volumes[i].Spec)
	}

	for i := range s.Failover {
		if group := &s.Failover[i]; !group.Deleted {
			spec.Groups = append(spec.Groups, group.Spec)
		}
	}

	for i := range s.Channels {
		spec.Notify = append(spec.Notify, s.Channels[i].Spec)
	}
	return spec
}

// WithoutSecrets returns the state without its secrets: the sealed keys, and the hashes of tokens
// and passwords.
func (s *State) WithoutSecrets() *State {
	public := s.clone()
	public.SealedKey = nil
	if former := s.Rotation.Former; former != nil {
		public.Rotation.Former = &FormerKeys{Generation: former.Generation, CA: former.CA}
	}
	for i := range public.Volumes {
		keys := &public.Volumes[i].Keys
		keys.Keytab.Sealed = nil
		keys.Certificate.Sealed = nil
	}
	for i := range public.Secrets {
		public.Secrets[i].Sealed = nil
	}
	for i := range public.Tokens {
		public.Tokens[i].Hash = nil
	}
	for i := range public.Users {
		public.Users[i].Hash = ""
	}
	return public
}

// TimingInForce returns the floor of the timing of all Raft groups.
func (s *State) TimingInForce() config.Timing {
	if s.Tick == 0 || s.Tick == s.Timing.Tick {
		return s.Timing
	}

	timing := config.Timing{Tick: s.Tick}
	timing.Complete()
	return timing
}

// Confirmed is a State that a majority of the nodes has shown to be current, as of the moment when
// it was asked for. Any other State may be arbitrarily old. Whatever deletes data or acknowledges a
// request on the strength of the cluster state takes a Confirmed.
type Confirmed struct{ *State }
