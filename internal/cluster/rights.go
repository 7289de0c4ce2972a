package cluster

import (
	"cmp"
	"slices"

	"holdfast/internal/network/identity"
	"holdfast/internal/raft/replica"
)

// Party is who asks a node for something, as far as that decides what is done for him.
type Party string

// The parties. The zero value is nobody, who may do nothing.
const (
	PartyLocal   Party = "whoever may open the node's socket"
	PartyAdmin   Party = "an administrator"
	PartyReader  Party = "a reader"
	PartyData    Party = "a data node"
	PartyWitness Party = "a witness"
)

// PartyOf says what the bearer of a certificate is. A witness's number says that it is one, so that
// its certificate is never taken for a data node's, whatever this node knows of the cluster yet.
func (s *State) PartyOf(p identity.Peer) Party {
	switch n := s.Node(p.Node); {
	case p.Kind == identity.KindAdmin:
		return PartyAdmin
	case p.Kind == identity.KindReader:
		return PartyReader
	case p.Kind != identity.KindNode:
		return ""
	case replica.IsWitness(p.Node), n != nil && n.Role == RoleWitness:
		return PartyWitness
	}
	return PartyData
}

// Right is something that a node does for some parties only.
type Right string

// The rights.
const (
	RightVote    Right = "take part in raft groups"
	RightForward Right = "forward clients"
	RightStatus  Right = "ask how a node is"
	RightReport  Right = "say what it runs itself"
	RightRun     Right = "say what it runs of failover groups"
	RightRenew   Right = "renew its own certificate"
	RightVouch   Right = "speak for other nodes"
	RightRead    Right = "read what is configured and who uses what"
	RightChange  Right = "change anything"
	RightData    Right = "read and write volumes as a whole"
	RightCertify Right = "let others in"
)

// rights is all that each party may do. What a witness may is what it needs to vote: whoever has
// its disk has its key. Data nodes let machines in that show a token (RightVouch); whom people
// trust, people say.
var rights = map[Party][]Right{
	PartyLocal:   {RightStatus, RightRun, RightRead, RightChange, RightData, RightCertify},
	PartyAdmin:   {RightStatus, RightRead, RightChange, RightData, RightCertify},
	PartyReader:  {RightStatus, RightRead},
	PartyData:    {RightVote, RightForward, RightStatus, RightReport, RightRun, RightRenew, RightVouch, RightRead, RightChange, RightData},
	PartyWitness: {RightVote, RightStatus, RightReport, RightRenew},
}

// May returns nil if a party has a right, and otherwise why it does not, with the code CodeDenied.
func (p Party) May(r Right) error {
	switch {
	case slices.Contains(rights[p], r):
		return nil
	case p == PartyWitness:
		return refuse(CodeDenied, "a witness has a vote and nothing else: it may not %s. Do this on a data node, or from elsewhere with --node DATA-NODE and an administrator's certificate", r)
	case p == PartyReader && (r == RightChange || r == RightData || r == RightCertify):
		return refuse(CodeDenied, "your certificate lets you look, but not %s: an administrator's is needed (`holdfast cert create`)", r)
	case r == RightReport, r == RightRun, r == RightRenew, r == RightVouch, r == RightVote, r == RightForward:
		return refuse(CodeDenied, "only nodes may %s: a cluster is made with `holdfast init` and joined with `holdfast join`", r)
	}
	return refuse(CodeDenied, "%s may not %s", cmp.Or(string(p), "who is not known"), r)
}

// Needs is the right that a command takes, if a node with that number asks for it; 0 stands for
// people.
func (c *Command) Needs(node uint64) Right {
	alone := Command{Time: c.Time, By: c.By, ID: c.ID, Count: c.Count, What: c.What, ReportNode: c.ReportNode}
	switch {
	case c.ReportNode != nil && c.ReportNode.Number == node && node != 0 && *c == alone:
		return RightReport
	case c.Init != nil, c.AddNode != nil, c.ReportNode != nil, c.AddCertificate != nil, c.Recover != nil, c.SetSeal != nil, c.AssignGroup != nil,
		c.VolumeBegun != nil, c.VolumeLeft != nil, c.GroupEnded != nil && c.GroupEnded.How != EndingConfirmed:
		return RightVouch
	}
	return RightChange
}
