package api

import (
	"slices"
	"time"

	"holdfast/internal/admin/doctor"
)

// linkTimeout is how long a node may receive nothing from another node before the link between them
// is blamed.
const linkTimeout = 3 * time.Second

// Links returns the faults between pairs of nodes that are both up.
func (s *Status) Links() []doctor.Link {
	var all []doctor.Link
	for i := range s.Nodes {
		for _, f := range s.Nodes[i].Faults {
			l := doctor.Link{Kind: doctor.LinkKind(f.Kind), From: f.Node, To: f.Peer, Percent: f.Percent}
			switch f.Kind {
			case FaultNoLink:
				if f.For < linkTimeout || !s.seenByOthers(f.Node, f.Peer) || !s.seenByOthers(f.Peer, f.Node) {
					continue
				}
			case FaultLargeLost, FaultLossy, FaultOneWay:
			default:
				continue
			}
			all = append(all, l)
		}
	}
	return doctor.Links(all)
}

// seenByOthers reports whether a node other than except is in contact with the named node.
func (s *Status) seenByOthers(name, except string) bool {
	for i := range s.Nodes {
		if n := &s.Nodes[i]; n.Name == name && (n.State == NodeSelf || n.State == NodeAnswers && s.Node != except) {
			return true
		}
	}
	heard := func(v VoterStatus) bool { return v.Node == name && v.State == NodeAnswers }
	if s.ClusterLeader != except && slices.ContainsFunc(s.Group.Voters, heard) {
		return true
	}
	return slices.ContainsFunc(s.Volumes, func(v VolumeStatus) bool {
		return v.Leader != except && slices.ContainsFunc(v.Replicas, func(r ReplicaStatus) bool { return r.Node == name && r.Active })
	})
}
