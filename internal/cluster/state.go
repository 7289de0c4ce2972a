package cluster

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
)

// OwnGroup is the number of the raft group that replicates the State; volumes have groups of their
// own, by their numbers, from 1.
const OwnGroup = 0

// MaxNodes bounds a cluster: every node votes in the cluster's own group.
const MaxNodes = 9

// State is all that a cluster agrees on. It must not be changed: Apply makes a new one.
type State struct {
	ID      string    `json:"id"` // empty before the first command
	Name    string    `json:"name"`
	Created time.Time `json:"created"`
	// Version gates what commands mean; see clusterversion.Newest.
	Version uint32 `json:"version"`
	// CA is the certificates (PEM) that the nodes trust, and SealedKey the authority's key, which
	// only data nodes can open.
	CA        string        `json:"ca"`
	SealedKey []byte        `json:"sealed_key,omitempty"`
	Timing    config.Timing `json:"timing"`

	Nodes   []Node   `json:"nodes"`
	Tokens  []Token  `json:"tokens,omitempty"`
	Volumes []Volume `json:"volumes,omitempty"`
	// Failover are the failover groups. Epochs is the last epoch or mark of any of them, so that
	// none ever comes again, also where a group is deleted and created again.
	Failover []FailoverGroup `json:"failover,omitempty"`
	Epochs   uint64          `json:"epochs,omitempty"`
	// Revoked are the node numbers and certificates that are not let in any more.
	Revoked []Revocation `json:"revoked,omitempty"`
	// Certificates are the certificates issued to administrators.
	Certificates []Certificate `json:"certificates,omitempty"`
	// Maintenance stops everything that moves volumes by itself.
	Maintenance *Maintenance `json:"maintenance,omitempty"`
	Events      []Event      `json:"events,omitempty"` // the newest maxEvents
	// Alerts are those that have begun and are not over.
	Alerts []OpenAlert `json:"alerts,omitempty"`

	// SealedBy is what the seal of commands is verified with, and Count that of the last one that
	// was sealed; see seal.go.
	SealedBy []byte `json:"sealed_by,omitempty"`
	Count    uint64 `json:"count,omitempty"`

	// GivenUp are the groups of volumes that were given up with the nodes that had them (Recover).
	GivenUp []uint32 `json:"given_up,omitempty"`

	// Revision counts changes of what people configure; it is how ApplySpec notices that somebody
	// else was quicker.
	Revision   uint64 `json:"revision"`
	NextNode   uint64 `json:"next_node"`
	NextVolume uint32 `json:"next_volume"`
	NextEvent  uint64 `json:"next_event"`
	// Deleted are the stamps of the last volumes that were deleted from the storage of groups.
	Deleted []string `json:"deleted_volumes,omitempty"`
}

// Role is what a node keeps.
type Role string

// The roles.
const (
	RoleData    Role = "data"
	RoleWitness Role = "witness" // votes, and keeps terms and indexes of the volumes' logs, but no data
)

// Node is a member of the cluster. Its number is never used again.
type Node struct {
	Number uint64 `json:"number"`
	Name   string `json:"name"`
	Role   Role   `json:"role"`
	// Peer is the host and port that the other nodes reach it at.
	Peer   string    `json:"peer"`
	Zone   string    `json:"zone,omitempty"`
	Joined time.Time `json:"joined"`
	// Release and MaxVersion are what it runs, as it said when it started last.
	Release    string `json:"release,omitempty"`
	MaxVersion uint32 `json:"max_version"`
	// Serial is its newest certificate's serial number, in hex, and Expires when that ends.
	Serial  string    `json:"serial,omitempty"`
	Expires time.Time `json:"expires,omitzero"`
	// Standby: it keeps its copies, but leads nothing while another can.
	Standby bool `json:"standby,omitempty"`
	// Leaving: it is being removed; its copies move to ReplacedBy, if that is set, or to whom there
	// is.
	Leaving    bool   `json:"leaving,omitempty"`
	ReplacedBy uint64 `json:"replaced_by,omitempty"`
	// Fence turns its machine off, where there is such a device.
	Fence config.Fence `json:"fence,omitzero"`
}

// Token lets one machine join; only a hash of its secret is kept.
type Token struct {
	ID      string    `json:"id"`
	Hash    []byte    `json:"hash,omitempty"` // SHA-256 of the secret; Public leaves it out
	Role    Role      `json:"role"`
	Expires time.Time `json:"expires"`
	// Replaces is the name of the node whose place the new one takes.
	Replaces string `json:"replaces,omitempty"`
	// Issuer is the serial number of the certificate that whoever made it showed.
	Issuer string `json:"issuer,omitempty"`
}

// Revocation keeps a removed node, or a certificate, out.
type Revocation struct {
	Node   uint64 `json:"node,omitempty"`
	Serial string `json:"serial,omitempty"` // of a certificate, in hex
	Why    string `json:"why"`
	// Name and Peer are those of a node that was given up without being asked (Recover).
	Name string    `json:"name,omitempty"`
	Peer string    `json:"peer,omitempty"`
	Time time.Time `json:"time"`
}

// Maintenance is a time in which a person works on the cluster.
type Maintenance struct {
	Since time.Time `json:"since"`
	Until time.Time `json:"until,omitzero"` // zero: until told otherwise
	Why   string    `json:"why,omitempty"`
}

// Group is what the cluster has decided of the nodes that keep something together, and of which one
// leads. Resource has what people want of it, too.
//
// Its fields are stored among those of what embeds it, in this order.
type Group struct {
	// First is the raft group's first configuration, which never changes.
	First []replica.MemberID `json:"first"`
	// Members are the nodes that shall vote in its group: data nodes, and the witness where there
	// are two of them.
	Members []uint64 `json:"members"`
	// Former are those that had it before Members changed, until the group has let them go.
	Former []uint64 `json:"former,omitempty"`
	// Parts are the numbers of the keepers' parts in the group (transport.MemberID): 0 for those of
	// First, and for others the number of the change with which they came to keep it.
	// Changes counts those of Members.
	Parts   map[uint64]uint32 `json:"parts,omitempty"`
	Changes uint32            `json:"changes,omitempty"`
	// Rebuild are nodes whose copy is to be thrown away, and rebuilt when they have.
	Rebuild []uint64 `json:"rebuild,omitempty"`
	// Discard: its files are deleted then, while usually the node keeps them aside.
	Discard bool `json:"discard,omitempty"`
	// Led is the node that led when a move was written down last.
	Led uint64 `json:"led,omitempty"`
}

// Volume is a replicated volume.
type Volume struct {
	// ID is the number of the volume's raft group, which is never used again.
	ID uint32 `json:"id"`
	// Handle is the number in the volume's file handles: its own, or that of the volume whose
	// backup it was made of, so that clients of that one go on.
	Handle uint32            `json:"handle"`
	Spec   config.VolumeSpec `json:"spec"`
	Group
	Created time.Time `json:"created"`
	// Restored is the backup that the volume begins with, empty for one that begins empty.
	Restored string `json:"restored,omitempty"`
	// Begun: it has files on the storage of its failover group (VolumeBegun).
	Begun bool `json:"begun,omitempty"`
	// Beginnings counts how often that was said.
	Beginnings uint64 `json:"beginnings,omitempty"`
	// SetBack changes whenever that storage may have lost what was acknowledged. The volume begins
	// a new life when it is opened next.
	SetBack uint64 `json:"set_back,omitempty"`
	// Left is the stamp that it had on the storage of a failover group (VolumeLeft).
	Left string `json:"left,omitempty"`
	// Continues are the groups that the volume had before it was recovered, oldest first (Recover).
	// It begins with what its first member has of the last one.
	Continues []uint32 `json:"continues,omitempty"`
	// Whole: that is known to be all that was ever acknowledged. Otherwise the volume begins a new
	// life.
	Whole bool `json:"whole,omitempty"`
	// Without are the nodes that had a copy when it was recovered, and did not continue with it.
	// They may get another one when they have come back and put that aside.
	Without []uint64 `json:"without,omitempty"`
}

// EventKind groups events.
type EventKind string

// The kinds of event.
const (
	EventConfig  EventKind = "config"  // somebody changed what is configured
	EventNode    EventKind = "node"    // a node came, went, or changed its part
	EventMove    EventKind = "move"    // a volume has another leader
	EventMember  EventKind = "member"  // a volume's copies moved
	EventCluster EventKind = "cluster" // the cluster as a whole
	EventClient  EventKind = "client"  // something about a volume's clients
	EventAlert   EventKind = "alert"   // an alert begins, or is over
)

// Event is something that happened, with the reason, for people.
type Event struct {
	Seq    uint64    `json:"seq"`
	Time   time.Time `json:"time"`
	Kind   EventKind `json:"kind"`
	Node   string    `json:"node,omitempty"`
	Volume string    `json:"volume,omitempty"`
	// Group is the failover group that it is about.
	Group string `json:"group,omitempty"`
	By    string `json:"by,omitempty"`
	Text  string `json:"text"`
	// Alert is the code of the alert that begins or, if Over is set, is over; see package alert.
	Alert string `json:"alert,omitempty"`
	Over  bool   `json:"over,omitempty"`
}

// OpenAlert is an alert that has begun, as the events say, and is not over.
type OpenAlert struct {
	Code   string    `json:"code"`
	Node   string    `json:"node,omitempty"`
	Volume string    `json:"volume,omitempty"`
	Group  string    `json:"group,omitempty"`
	Since  time.Time `json:"since"`
}

// Same reports whether two are about the same.
func (a OpenAlert) Same(b OpenAlert) bool {
	return a.Code == b.Code && a.Node == b.Node && a.Volume == b.Volume && a.Group == b.Group
}

// maxEvents is how many events are kept.
const maxEvents = 1000

// clone copies s so deep that every element may be changed.
func (s *State) clone() *State {
	c := *s
	c.Nodes = slices.Clone(s.Nodes)
	c.Tokens = slices.Clone(s.Tokens)
	c.Revoked = slices.Clone(s.Revoked)
	c.Certificates = slices.Clone(s.Certificates)
	c.Volumes = slices.Clone(s.Volumes)
	c.Failover = slices.Clone(s.Failover)
	// Events are only ever appended to and cut, so that sharing the array needs a bound on its
	// capacity only.
	c.Events = slices.Clip(s.Events)
	return &c
}

// Node returns the node with a number, or nil.
func (s *State) Node(number uint64) *Node {
	for i := range s.Nodes {
		if s.Nodes[i].Number == number {
			return &s.Nodes[i]
		}
	}
	return nil
}

// NodeNamed returns the node of that name, or nil.
func (s *State) NodeNamed(name string) *Node {
	for i := range s.Nodes {
		if s.Nodes[i].Name == name {
			return &s.Nodes[i]
		}
	}
	return nil
}

// NodeName returns a node's name; a node that is gone has its number.
func (s *State) NodeName(number uint64) string {
	if n := s.Node(number); n != nil {
		return n.Name
	}
	if number == 0 {
		return ""
	}
	return "node " + formatNumber(number)
}

// NodeNames lists the names of the data nodes.
func (s *State) NodeNames() []string {
	var names []string
	for i := range s.Nodes {
		if s.Nodes[i].Role == RoleData {
			names = append(names, s.Nodes[i].Name)
		}
	}
	return names
}

// HasMoving reports whether a volume has an address, which moves with its leader.
func (s *State) HasMoving(ip netip.Addr) bool {
	for i := range s.Volumes {
		for _, m := range s.Volumes[i].Spec.Moving() {
			if m.Prefix.Addr() == ip {
				return true
			}
		}
	}
	return false
}

// Volume returns the volume of that name, or nil.
func (s *State) Volume(name string) *Volume {
	for i := range s.Volumes {
		if s.Volumes[i].Spec.Name == name {
			return &s.Volumes[i]
		}
	}
	return nil
}

// VolumeByID returns the volume with a number, or nil.
func (s *State) VolumeByID(id uint32) *Volume {
	for i := range s.Volumes {
		if s.Volumes[i].ID == id {
			return &s.Volumes[i]
		}
	}
	return nil
}

// RaftName is the name of a volume's raft group among those of all clusters.
func (s *State) RaftName(v *Volume) string { return fmt.Sprintf("%s/%d", s.ID, v.ID) }

// Token returns the token with an id, or nil.
func (s *State) Token(id string) *Token {
	for i := range s.Tokens {
		if s.Tokens[i].ID == id {
			return &s.Tokens[i]
		}
	}
	return nil
}

// IsRevoked reports whether a node's number or a certificate's serial number is not let in any
// more.
func (s *State) IsRevoked(node uint64, serial string) bool {
	return slices.ContainsFunc(s.Revoked, func(r Revocation) bool {
		return (r.Node != 0 && r.Node == node) || (r.Serial != "" && r.Serial == serial)
	})
}

// Keepers are the nodes that keep a part of the group: its members, and those that it has
// not let go yet.
func (g *Group) Keepers() []uint64 {
	all := slices.Concat(g.Members, g.Former)
	slices.Sort(all)
	return slices.Compact(all)
}

// MemberID is a keeper's number in the raft group.
func (g *Group) MemberID(node uint64) replica.MemberID {
	return transport.MemberOf(node, g.Parts[node])
}

// MemberIDs are the numbers of Members in the raft group, sorted.
func (g *Group) MemberIDs() []replica.MemberID {
	ids := make([]replica.MemberID, len(g.Members))
	for i, n := range g.Members {
		ids[i] = g.MemberID(n)
	}
	slices.Sort(ids)
	return ids
}

// setMembers makes members those that shall vote. Each that comes, also if it was there before, has
// another part from then on: what it promised in an earlier one it has forgotten, and what is still
// under way to or from that must not count. Only one that has not been let go yet comes back as
// what it is.
func (g *Group) setMembers(members []uint64) {
	keepers, parts := g.Keepers(), make(map[uint64]uint32)
	maps.Copy(parts, g.Parts)
	g.Changes++
	for _, n := range members {
		if !slices.Contains(keepers, n) {
			parts[n] = g.Changes
		}
	}
	g.Former = slices.DeleteFunc(keepers, func(n uint64) bool { return slices.Contains(members, n) })
	g.Parts, g.Members = parts, slices.Clone(members)
}

// DataMembers are the members that keep the data.
func (g *Group) DataMembers() []uint64 {
	return slices.DeleteFunc(slices.Clone(g.Members), replica.IsWitness)
}

// Spec is the part of the state that people declare.
func (s *State) Spec() *config.Spec {
	spec := &config.Spec{Cluster: s.Name}
	for i := range s.Nodes {
		if n := &s.Nodes[i]; n.Zone != "" || !n.Fence.IsZero() {
			spec.Nodes = append(spec.Nodes, config.NodeSpec{Name: n.Name, Zone: n.Zone, Fence: n.Fence})
		}
	}
	for i := range s.Volumes {
		spec.Volumes = append(spec.Volumes, s.Volumes[i].Spec)
	}
	for i := range s.Failover {
		if g := &s.Failover[i]; !g.Deleted {
			spec.Groups = append(spec.Groups, g.Spec)
		}
	}
	return spec
}

// Public returns the state without what a person who looks at it must not see: the sealed key and
// the tokens' hashes.
func (s *State) Public() *State {
	c := s.clone()
	c.SealedKey = nil
	for i := range c.Tokens {
		c.Tokens[i].Hash = nil
	}
	return c
}
