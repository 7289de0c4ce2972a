package api

import (
	"slices"
	"time"

	"holdfast/internal/admin/doctor"
)

// linkPatience is for how long a node may hear nothing of another until that is said to be due to
// what is between them.
const linkPatience = 3 * time.Second

// Links are the faults between two nodes that are both there.
func (s *Status) Links() []doctor.Link {
	var all []doctor.Link
	for i := range s.Nodes {
		for _, f := range s.Nodes[i].Faults {
			l := doctor.Link{Kind: doctor.LinkKind(f.Kind), From: f.Node, To: f.Peer, Percent: f.Percent}
			switch f.Kind {
			case FaultNoLink:
				if f.For < linkPatience || !s.there(f.Node, f.Peer) || !s.there(f.Peer, f.Node) {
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

// there reports whether somebody other than one node hears of another.
func (s *Status) there(name, but string) bool {
	for i := range s.Nodes {
		if n := &s.Nodes[i]; n.Name == name && (n.State == NodeSelf || n.State == NodeAnswers && s.Node != but) {
			return true
		}
	}
	heard := func(v VoterStatus) bool { return v.Node == name && v.State == NodeAnswers }
	if s.ClusterLeader != but && slices.ContainsFunc(s.Group.Voters, heard) {
		return true
	}
	return slices.ContainsFunc(s.Volumes, func(v VolumeStatus) bool {
		return v.Leader != but && slices.ContainsFunc(v.Replicas, func(r ReplicaStatus) bool { return r.Node == name && r.Active })
	})
}
