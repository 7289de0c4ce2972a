package cluster

import (
	"cmp"
	"slices"
	"strings"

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
	PartyOwner    Party = "an owner"
	PartyRestorer Party = "a restorer"
	PartyViewer   Party = "a viewer"
	// Unlike a viewer's session, a PartyViewerToken sees the names of files, as programs have been
	// promised since release 1.0.
	PartyViewerToken Party = "a viewer's token"
	// A PartyProvisioner has no rights. It may use the routes marked for it, on one volume.
	PartyProvisioner Party = "a provisioner"
	PartyMirror      Party = "another cluster's mirror"
	PartyData        Party = "a data node"
	PartyWitness     Party = "a witness"
)

// Remote reports whether the party calls from outside the nodes. The zero Party is a node itself.
func (p Party) Remote() bool {
	switch p {
	case "", PartyLocal, PartyData, PartyWitness:
		return false
	}
	return true
}

// PartyOf returns the party of a certificate's bearer. A witness is identified by its node number,
// so its certificate is never mistaken for a data node's, even if this node's cluster state is out
// of date. StandingOf decides whether the certificate is accepted at all.
func (s *State) PartyOf(peer identity.Peer) Party {
	switch {
	case peer.Kind == identity.KindAdmin:
		return PartyAdmin
	case peer.Kind == identity.KindReader:
		return PartyReader
	case peer.Kind == identity.KindMirror:
		return PartyMirror
	case peer.Kind != identity.KindNode:
		return ""
	}

	node := s.Node(peer.Node)
	recordedAsWitness := node != nil && node.Role == RoleWitness
	if durable.IsWitness(peer.Node) || recordedAsWitness {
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
	PartyLocal: {
		right.Local, right.Status, right.Run, right.Command, right.Read, right.Names, right.Change, right.Data,
		right.Files, right.Certify,
	},
	PartyAdmin:       {right.Status, right.Read, right.Names, right.Change, right.Data, right.Files, right.Certify},
	PartyOwner:       {right.Status, right.Read, right.Names, right.Change, right.Data, right.Files, right.Certify},
	PartyWebAdmin:    {right.Status, right.Read, right.Names, right.Change},
	PartyRestorer:    {right.Status, right.Read, right.Names, right.Files},
	PartyReader:      {right.Status, right.Read, right.Names},
	PartyViewerToken: {right.Status, right.Read, right.Names},
	PartyViewer:      {right.Status, right.Read},
	PartyMirror:      {right.Mirror},
	PartyData: {
		right.Vote, right.Forward, right.Status, right.Report, right.Run, right.Renew, right.Vouch, right.Command,
		right.Read, right.Names, right.Change, right.Data, right.Files,
	},
	PartyWitness: {right.Vote, right.Status, right.Report, right.Renew},
}

// Rights lists the party's rights.
func (p Party) Rights() []right.Right { return slices.Clone(rights[p]) }

// Has reports whether the party has a right.
func (p Party) Has(needed right.Right) bool { return slices.Contains(rights[p], needed) }

// SeesNoSecrets reports whether the party reads the configuration without its secrets. The password
// of a fencing device, for example, would let it turn nodes off.
func (p Party) SeesNoSecrets() bool { return p.Has(right.Read) && !p.Has(right.Change) }

// SeesNoFiles reports whether the party reads about client activity without the names of files.
func (p Party) SeesNoFiles() bool { return p.Has(right.Read) && !p.Has(right.Names) }

// rolesWith lists the roles that have a right.
func rolesWith(needed right.Right) (roles []string) {
	for _, role := range []UserRole{UserRestorer, UserAdministrator, UserOwner} {
		if role.Party().Has(needed) {
			roles = append(roles, string(role))
		}
	}
	return roles
}

// CheckRight returns nil if the party has the right, and otherwise an error with code CodeDenied.
func (p Party) CheckRight(needed right.Right) error {
	if p.Has(needed) {
		return nil
	}

	// The request is denied. The rest only chooses the advice.
	isUser := slices.Contains([]Party{PartyViewer, PartyViewerToken, PartyRestorer, PartyWebAdmin}, p)
	nodeRights := []right.Right{right.Report, right.Run, right.Renew, right.Vouch, right.Vote, right.Forward}

	switch {
	case p == PartyWitness:
		return refuse(CodeDenied, "a witness only votes and may not %s. Run this command on a data node, "+
			"or from another machine with --node DATA-NODE and an administrator's certificate", needed)
	case needed == right.Mirror:
		return refuse(CodeDenied, "only a certificate from `holdfast cert add --mirror` may %s", needed)
	case p == PartyReader && PartyAdmin.Has(needed):
		return refuse(CodeDenied, "your certificate is read-only and does not allow you to %s; "+
			"you need an administrator's certificate (`holdfast cert add`)", needed)
	case isUser && PartyOwner.Has(needed):
		return refuse(CodeDenied, "%s may not %s; you need the role %s",
			p, needed, strings.Join(rolesWith(needed), " or "))
	case slices.Contains(nodeRights, needed):
		return refuse(CodeDenied,
			"only nodes may %s; create a cluster with `holdfast init`, or join one with `holdfast join`", needed)
	}
	return refuse(CodeDenied, "%s may not %s", cmp.Or(string(p), "an unknown caller"), needed)
}

// RequiredRight returns the right that the command requires when the given node sends it. Node 0
// stands for an administrator.
func (c *Command) RequiredRight(node uint64) right.Right {
	switch {
	case c.onlyReportsOn(node):
		return right.Report
	case c.needsVouching():
		return right.Vouch
	}
	return right.Command
}

// onlyReportsOn reports whether the command is a ReportNode about the given node and nothing else.
// A witness may send such a report, and must not be able to attach another command to it.
func (c *Command) onlyReportsOn(node uint64) bool {
	if node == 0 || c.ReportNode == nil || c.ReportNode.Number != node {
		return false
	}

	reportOnly := Command{
		Time:        c.Time,
		By:          c.By,
		ID:          c.ID,
		Count:       c.Count,
		Description: c.Description,
		ReportNode:  c.ReportNode,
	}
	return *c == reportOnly
}

// needsVouching reports whether only a data node may send the command.
func (c *Command) needsVouching() bool {
	// An administrator may confirm that a group has ended, but only the cluster can observe the
	// other endings.
	if c.GroupEnded != nil && c.GroupEnded.How != EndingConfirmed {
		return true
	}
	return c.Init != nil ||
		c.isRotation() ||
		c.AddNode != nil ||
		c.ReportNode != nil ||
		c.AddCertificate != nil ||
		c.SetUser != nil ||
		c.SetKeys != nil ||
		c.SetSecret != nil ||
		c.SetLock != nil ||
		c.Recover != nil ||
		c.ReturnSettings != nil ||
		c.AssignGroup != nil ||
		c.ManageGroup != nil ||
		c.VolumeBegun != nil ||
		c.VolumeLeft != nil ||
		c.Takeovers != nil ||
		c.GroupStarted != nil
}
