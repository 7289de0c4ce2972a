package cluster

import (
	"holdfast/internal/network/identity"
	"holdfast/internal/raft/durable"
)

// Standing is what the cluster's records say about a certificate that its authority has signed. The
// signature alone proves little, because the authority's key can be recovered from the disk of any
// former data node.
type Standing int

const (
	// StandingRefused means that the certificate is revoked, or contradicts its record.
	StandingRefused Standing = iota
	// StandingUnknown means that there is no record. A later state may have one.
	StandingUnknown
	// StandingRecorded means that the cluster has issued the certificate, and still accepts it.
	StandingRecorded
)

// StandingOf compares a certificate with the cluster's records. It does not look at the time.
func (s *State) StandingOf(peer identity.Peer) Standing {
	if s.IsRevoked(peer.Node, peer.Serial) {
		return StandingRefused
	}
	if peer.Kind == identity.KindNode {
		return s.standingOfNode(peer)
	}

	record := s.Certificate(peer.Serial)
	if record == nil {
		return StandingUnknown
	}

	sameOwner := peer.Kind == record.Kind() && peer.Name == record.Name
	extended := peer.Expires.After(record.Expires)
	if !sameOwner || extended || !peer.Key.FitsSerial(record.Serial) {
		return StandingRefused
	}
	return StandingRecorded
}

// standingOfNode recognizes a node by its key, which lasts for a generation. Its certificate may be
// newer than the recorded one, because a node renews it without a majority, or older after a
// rollback.
func (s *State) standingOfNode(peer identity.Peer) Standing {
	node := s.Node(peer.Node)
	// A number that this state has not assigned yet may belong to a node that has just joined.
	notYetAssigned := peer.Node&^durable.WitnessBit >= s.NextNode
	switch {
	case s.Rotation.IsOld(peer.Generation):
		return StandingRefused
	case node != nil && peer.Generation > s.Rotation.Generation:
		// This state is from before a rotation, and only the other nodes can bring it up to date.
		return StandingRecorded
	case node != nil && s.Rotation.AcceptsAnyKeyOf(node):
		return StandingRecorded
	case node != nil && peer.Key.FitsSerial(node.Serial):
		return StandingRecorded
	case node == nil && notYetAssigned:
		return StandingUnknown
	default:
		return StandingRefused
	}
}

// AcceptsAnyKeyOf reports whether the authority's signature is enough for a node. That is so for
// one that has missed a rotation, and thus has no key on record, as long as no data node has left
// with the current authority's key.
func (r *Rotation) AcceptsAnyKeyOf(node *Node) bool {
	return r.IsOld(node.Generation) && !r.Exposed
}

// Kind returns the kind of the certificate's bearer.
func (c *Certificate) Kind() identity.Kind {
	switch {
	case c.NFS:
		return identity.KindNFSClient
	case c.Mirror:
		return identity.KindMirror
	case c.ReadOnly:
		return identity.KindReader
	default:
		return identity.KindAdmin
	}
}
