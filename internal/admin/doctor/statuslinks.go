package doctor

import (
	"slices"
	"time"

	"holdfast/client/api"
)

// linkTimeout is how long a node must have received nothing from a peer before the link between
// them is reported as faulty.
const linkTimeout = 3 * time.Second

// LinksOf returns the faults between pairs of nodes that are both up.
func LinksOf(s *api.Status) []Link {
	var all []Link
	for i := range s.Nodes {
		for _, f := range s.Nodes[i].Faults {
			l := Link{Kind: LinkKind(f.Kind), From: f.Node, To: f.Peer, Percent: f.Percent}
			switch f.Kind {
			case api.FaultNoLink:
				if f.For < linkTimeout || !seenByOthers(s, f.Node, f.Peer) || !seenByOthers(s, f.Peer, f.Node) {
					continue
				}
			case api.FaultLargeLost, api.FaultLossy, api.FaultOneWay:
			default:
				continue
			}
			all = append(all, l)
		}
	}
	return Links(all)
}

// seenByOthers reports whether a node other than except is in contact with the named node.
func seenByOthers(s *api.Status, name, except string) bool {
	for i := range s.Nodes {
		if n := &s.Nodes[i]; n.Name == name && (n.State == api.NodeSelf || n.State == api.NodeAnswers && s.Node != except) {
			return true
		}
	}
	heard := func(v api.VoterStatus) bool { return v.Node == name && v.State == api.NodeAnswers }
	if s.ClusterLeader != except && slices.ContainsFunc(s.Quorum.Voters, heard) {
		return true
	}
	return slices.ContainsFunc(s.Volumes, func(v api.VolumeStatus) bool {
		return v.Leader != except && slices.ContainsFunc(v.Replicas, func(r api.ReplicaStatus) bool { return r.Node == name && r.Active })
	})
}
