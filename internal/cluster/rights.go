package cluster

import (
	"cmp"
	"slices"

	"holdfast/internal/cluster/right"
	"holdfast/internal/network/identity"
	"holdfast/internal/raft/durable"
)

// Party is the kind of caller that makes a request to a node. It determines the caller's rights.
type Party string

// The parties. The zero value is an unknown caller, which has no rights.
const (
	PartyLocal    Party = "a local user of the node's socket"
	PartyAdmin    Party = "an administrator"
	PartyReader   Party = "a reader"
	PartyWebAdmin Party = "a user with the role administrator"
	PartyViewer   Party = "a viewer"
	// A PartyProvisioner has no rights. It may use the routes marked for it, on one volume.
	PartyProvisioner Party = "a provisioner"
	PartyMirror      Party = "another cluster's mirror"
	PartyData        Party = "a data node"
	PartyWitness     Party = "a witness"
)

// Remote reports whether the party calls from outside the nodes. The zero Party is a node itself.
func (p Party) Remote() bool {
	return p != "" && p != PartyLocal && p != PartyData && p != PartyWitness
}

// PartyOf returns the party of a certificate's bearer. A witness is identified by its node number,
// so its certificate is never mistaken for a data node's, even if this node's cluster state is out
// of date. StandingOf decides whether the certificate is accepted at all.
func (s *State) PartyOf(p identity.Peer) Party {
	switch n := s.Node(p.Node); {
	case p.Kind == identity.KindAdmin:
		return PartyAdmin
	case p.Kind == identity.KindReader:
		return PartyReader
	case p.Kind == identity.KindMirror:
		return PartyMirror
	case p.Kind != identity.KindNode:
		return ""
	case durable.IsWitness(p.Node), n != nil && n.Role == RoleWitness:
		return PartyWitness
	}
	return PartyData
}

// rights lists the rights of each party. A witness has only the rights that it needs to vote,
// because access to its disk gives access to its key. Data nodes admit machines that present a
// token (right.Vouch), but only administrators decide on trust. Commands of the cluster's log
// bypass the public API's safety checks, so only data nodes and programs on their machines may send
// them (right.Command).
var rights = map[Party][]right.Right{
	PartyLocal:    {right.Local, right.Status, right.Run, right.Command, right.Read, right.Change, right.Data, right.Certify},
	PartyAdmin:    {right.Status, right.Read, right.Change, right.Data, right.Certify},
	PartyReader:   {right.Status, right.Read},
	PartyWebAdmin: {right.Status, right.Read, right.Change},
	PartyViewer:   {right.Status, right.Read},
	PartyMirror:   {right.Mirror},
	PartyData:     {right.Vote, right.Forward, right.Status, right.Report, right.Run, right.Renew, right.Vouch, right.Command, right.Read, right.Change, right.Data},
	PartyWitness:  {right.Vote, right.Status, right.Report, right.Renew},
}

// May returns nil if the party has the right, and otherwise an error with code CodeDenied.
func (p Party) May(r right.Right) error {
	switch {
	case slices.Contains(rights[p], r):
		return nil
	case r == right.Mirror && p != PartyWitness:
		return refuse(CodeDenied, "only a certificate from `holdfast cert create --mirror` may %s", r)
	case p == PartyWitness:
		return refuse(CodeDenied, "a witness only votes and may not %s. Run this command on a data node, or from another machine with --node DATA-NODE and an administrator's certificate", r)
	case p == PartyReader && (r == right.Change || r == right.Data || r == right.Certify):
		return refuse(CodeDenied, "your certificate is read-only and does not allow you to %s; you need an administrator's certificate (`holdfast cert create`)", r)
	case (p == PartyViewer || p == PartyWebAdmin) && (r == right.Data || r == right.Certify):
		return refuse(CodeDenied, "users may not %s; run the command on a node, or use a certificate (`holdfast cert create`)", r)
	case r == right.Report, r == right.Run, r == right.Renew, r == right.Vouch, r == right.Vote, r == right.Forward:
		return refuse(CodeDenied, "only nodes may %s; create a cluster with `holdfast init`, or join one with `holdfast join`", r)
	}
	return refuse(CodeDenied, "%s may not %s", cmp.Or(string(p), "an unknown caller"), r)
}

// RequiredRight returns the right that the command requires when the given node sends it. Node 0
// stands for an administrator.
func (c *Command) RequiredRight(node uint64) right.Right {
	alone := Command{Time: c.Time, By: c.By, ID: c.ID, Count: c.Count, Description: c.Description, ReportNode: c.ReportNode}
	switch {
	case c.ReportNode != nil && c.ReportNode.Number == node && node != 0 && *c == alone:
		return right.Report
	case c.Init != nil, c.AddNode != nil, c.ReportNode != nil, c.AddCertificate != nil, c.SetUser != nil, c.SetKeys != nil, c.SetLock != nil, c.Recover != nil, c.AssignGroup != nil, c.ManageGroup != nil,
		c.VolumeBegun != nil, c.VolumeLeft != nil, c.Takeovers != nil, c.GroupStarted != nil, c.GroupEnded != nil && c.GroupEnded.How != EndingConfirmed:
		return right.Vouch
	}
	return right.Command
}
