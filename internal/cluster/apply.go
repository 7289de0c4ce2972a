package cluster

import (
	"cmp"
	"crypto/ed25519"
	"errors"
	"fmt"
	"slices"
	"time"

	"holdfast/internal/base/cause"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster/event"
)

// maxRevoked and maxTokens limit lists that administrators could otherwise grow without bound.
const (
	maxRevoked = 4096
	maxTokens  = 256
)

// change is one command being applied to a copy of the state.
type change struct {
	state  *State
	cmd    *Command
	result Result
}

// apply executes a command on a copy of s and returns the copy and the command's result. A rejected
// command is reported in the Result. An error is fatal and means that this release cannot execute
// the command.
func (s *State) apply(cmd *Command) (*State, Result, error) {
	pending := &change{state: s.clone(), cmd: cmd}
	err := pending.runAndCheck(s)

	var refused *cause.Error
	switch {
	case errors.As(err, &refused):
		return s, Result{
			Error:    refused.Message,
			Code:     Code(refused.Code),
			Fields:   refused.Fields,
			Revision: s.Revision,
		}, nil
	case err != nil:
		return s, Result{}, err
	}

	pending.recordDeleted(s)
	pending.recordExposure(s)
	pending.recordKeyLocks(s)
	pending.reviseSettings(s)
	pending.result.Revision = pending.state.Revision
	return pending.state, pending.result, nil
}

// DryRun returns the error with which the cluster would refuse a command at the given time, or nil.
// It is a dry run, and changes nothing. It assumes that the nodes' clocks agree on that time.
func (s *State) DryRun(cmd Command, now time.Time) error {
	if err := s.CheckSettings(&cmd); err != nil {
		return err
	}

	cmd.Time = now
	cmd.Agreed = now
	_, result, err := s.apply(&cmd)
	if err != nil {
		return err
	}
	return result.Err()
}

// runAndCheck executes the command, and then checks the rules that no kind of command may break.
// before is the state without the command.
func (c *change) runAndCheck(before *State) error {
	if err := c.cmd.Credential.Check(before); err != nil {
		return err
	}
	if err := c.run(); err != nil {
		return err
	}

	// Returned settings have passed these checks before, in a state that is lost.
	if c.cmd.ReturnSettings != nil {
		return nil
	}

	if err := c.checkNotOlder(before); err != nil {
		return err
	}
	if err := c.checkGroupVolumes(before); err != nil {
		return err
	}
	if err := c.checkDisks(before); err != nil {
		return err
	}
	// Only a change of the configuration can break a referral.
	if c.state.Revision != before.Revision {
		if err := c.checkReferrals(); err != nil {
			return err
		}
	}
	if c.state.Revision != before.Revision && before.Version >= clusterversion.StoredSecrets {
		if err := CheckSecretUses(before, c.state.Spec()); err != nil {
			return err
		}
	}
	return c.checkLocks(before)
}

// run executes the command. It may leave c.state half changed when it fails, because apply then
// discards that copy.
func (c *change) run() error {
	cmd := c.cmd
	isFirst := c.state.ID == ""
	initializes := cmd.Init != nil
	if isFirst != initializes {
		return refuse(CodeConflict, "the first command, and no other, must initialize the cluster")
	}

	switch {
	case cmd.Init != nil:
		return c.init(cmd.Init)
	case cmd.AddToken != nil:
		return c.addToken(cmd.AddToken)
	case cmd.RemoveToken != nil:
		return c.removeToken(cmd.RemoveToken)
	case cmd.AddNode != nil:
		return c.addNode(cmd.AddNode)
	case cmd.ReportNode != nil:
		return c.reportNode(cmd.ReportNode)
	case cmd.SetNode != nil:
		return c.setNode(cmd.SetNode)
	case cmd.RemoveNode != nil:
		return c.removeNode(cmd.RemoveNode)
	case cmd.ForgetNode != nil:
		return c.forgetNode(cmd.ForgetNode)
	case cmd.Revoke != nil:
		return c.revoke(*cmd.Revoke)
	case cmd.AddCertificate != nil:
		return c.addCertificate(*cmd.AddCertificate)
	case cmd.BeginRotation != nil:
		return c.beginRotation()
	case cmd.Rotate != nil:
		return c.rotate(cmd.Rotate)
	case cmd.FinishRotation != nil:
		return c.finishRotation()
	case cmd.SetUser != nil:
		return c.setUser(cmd.SetUser)
	case cmd.RemoveUser != nil:
		return c.removeUser(cmd.RemoveUser)
	case cmd.EndSessions != nil:
		return c.endSessions(cmd.EndSessions)
	case cmd.SetMaintenance != nil:
		return c.setMaintenance(cmd.SetMaintenance)
	case cmd.AddVolume != nil:
		return c.addVolume(cmd.AddVolume)
	case cmd.SetVolume != nil:
		return c.setVolume(cmd.SetVolume)
	case cmd.ReturnSettings != nil:
		return c.returnSettings(cmd.ReturnSettings)
	case cmd.SetLock != nil:
		return c.setLock(cmd.SetLock)
	case cmd.SetKeys != nil:
		return c.setKeys(cmd.SetKeys)
	case cmd.SetSecret != nil:
		return setSecret(c, cmd.SetSecret)
	case cmd.RemoveSecret != nil:
		return removeSecret(c, cmd.RemoveSecret.Name)
	case cmd.SetExport != nil:
		return c.setExport(cmd.SetExport)
	case cmd.RemoveVolume != nil:
		return c.removeVolume(cmd.RemoveVolume.Name)
	case cmd.ApplySpec != nil:
		return c.applySpec(cmd.ApplySpec)
	case cmd.SetMembers != nil:
		return c.setMembers(cmd.SetMembers)
	case cmd.MembersDone != nil:
		return c.membersDone(cmd.MembersDone)
	case cmd.VolumeLeft != nil:
		return c.volumeLeft(cmd.VolumeLeft)
	case cmd.VolumeBegun != nil:
		return c.volumeBegun(cmd.VolumeBegun)
	case cmd.RebuildCopy != nil:
		return c.rebuildCopy(cmd.RebuildCopy)
	case cmd.CopyDropped != nil:
		return c.copyDropped(cmd.CopyDropped)
	case cmd.CopyMoved != nil:
		return c.copyMoved(cmd.CopyMoved)
	case cmd.Recover != nil:
		return c.recover(cmd.Recover)
	case cmd.RaiseVersion != nil:
		return c.raiseVersion(cmd.RaiseVersion)
	case cmd.Notified != nil:
		c.notified(cmd.Notified)
		return nil
	case cmd.SetGroup != nil:
		return c.setGroup(cmd.SetGroup)
	case cmd.RemoveGroup != nil:
		return c.removeGroup(cmd.RemoveGroup.Name)
	case cmd.AssignGroup != nil:
		return c.assignGroup(cmd.AssignGroup)
	case cmd.ManageGroup != nil:
		return c.manageGroup(cmd.ManageGroup)
	case cmd.EndGroup != nil:
		return c.endGroup(cmd.EndGroup)
	case cmd.GroupEnded != nil:
		return c.groupEnded(cmd.GroupEnded)
	case cmd.SetGroupLease != nil:
		return c.setGroupLease(cmd.SetGroupLease)
	case cmd.SetCopies != nil:
		return c.setCopies(cmd.SetCopies)
	case cmd.ClearGroupFailures != nil:
		return c.clearGroupFailures(cmd.ClearGroupFailures.Name)
	case cmd.GroupStarted != nil:
		return c.groupStarted(cmd.GroupStarted)
	case cmd.Takeovers != nil:
		c.recordTakeovers(cmd.Takeovers)
		return nil
	case cmd.SetChecklist != nil:
		setChecklist(c, cmd.SetChecklist)
		return nil
	case cmd.DrillPassed != nil:
		return drillPassed(c, cmd.DrillPassed)
	case cmd.Note != nil:
		c.note(cmd.Note)
		return nil
	}
	return errUnknownCommand
}

// note records an event that a node reported. An alert also updates the list of active alerts.
func (c *change) note(reported *event.Event) {
	c.event(reported.Kind, reported.Node, reported.Volume, "%s", reported.Text)
	setSeverity(c, cmp.Or(reported.Severity, reported.DefaultSeverity()))
	if reported.Kind != event.Alert {
		return
	}

	last := &c.state.Events[len(c.state.Events)-1]
	last.Alert = reported.Alert
	last.Over = reported.Over
	last.Group = reported.Group

	key := AlertKey{Code: reported.Alert, Node: reported.Node, Volume: reported.Volume, Group: reported.Group}
	open := slices.DeleteFunc(slices.Clone(c.state.Alerts), func(a AlertKey) bool { return a == key })
	if !reported.Over {
		open = append(open, key)
	}
	c.state.Alerts = open
}

// isStale reports whether the configuration has changed since the revision on which a command is
// based. A base of 0 accepts any revision.
func (c *change) isStale(base uint64) bool {
	return base != 0 && base != c.state.Revision
}

// noNode and noVolume are the arguments for an event that concerns no particular node or volume.
const (
	noNode   = ""
	noVolume = ""
)

// event records an event for administrators. Its text may leave out the subject, because
// event.Event.Sentence puts the node and the volume in front. node and volume name what the event
// concerns, or are noNode and noVolume.
func (c *change) event(kind event.Kind, node, volume, format string, args ...any) {
	text := fmt.Sprintf(format, args...)

	c.state.NextEvent++
	c.state.Events = append(c.state.Events, event.Event{
		Seq:    c.state.NextEvent,
		Time:   c.cmd.Time,
		Kind:   kind,
		Node:   node,
		Volume: volume,
		By:     c.cmd.By,
		Text:   text,
	})
	setSeverity(c, event.Info)
	trimEvents(c)
}

// init creates the cluster, at the newest version that its first node supports.
func (c *change) init(request *Init) error {
	if request.ID == "" || request.Node.Number != 1 {
		return refuse(CodeInvalid, "a new cluster requires an ID, and its first node must have number 1")
	}
	// These two errors are not refusals: they stop the node, which cannot run a cluster of that
	// version.
	if request.Node.MaxVersion < clusterversion.Oldest {
		return errTooOld(request.Node.MaxVersion)
	}
	if request.Node.MaxVersion > clusterversion.Newest {
		return errTooNew(request.Node.MaxVersion)
	}
	if n := len(request.SealedBy); n != 0 && n != ed25519.PublicKeySize {
		return refuse(CodeInvalid, "the seal's public key must have %d bytes, not %d", ed25519.PublicKeySize, n)
	}

	c.state.SealedBy = request.SealedBy
	c.state.Count = c.cmd.Count
	c.state.ID = request.ID
	c.state.Name = request.Name
	c.state.CA = request.CA
	c.state.SealedKey = request.SealedKey
	c.state.Timing = request.Timing
	c.state.TimeZone = request.TimeZone
	c.state.Version = request.Node.MaxVersion
	c.state.Created = c.cmd.Time

	first := request.Node
	first.Role = RoleData
	first.Joined = c.cmd.Time
	c.state.Nodes = []Node{first}

	c.state.NextNode = 2
	c.state.NextVolume = 1
	c.state.Revision = 1

	c.event(event.Cluster, first.Name, noVolume, "cluster %s was created", request.Name)
	return nil
}

// addToken records a join token. It first drops the expired tokens, so that they do not count
// toward maxTokens.
func (c *change) addToken(token *Token) error {
	c.dropExpiredTokens()

	switch {
	case token.ID == "" || len(token.Hash) == 0:
		return refuse(CodeInvalid, "a token requires an ID and a hash")
	case token.Role != RoleData && token.Role != RoleWitness:
		return refuse(CodeInvalid, "unknown role %q: the role must be %s or %s", token.Role, RoleData, RoleWitness)
	case !token.Expires.After(c.cmd.Time):
		return refuse(CodeInvalid, "the token would expire at %s, but the clock of the node that manages the "+
			"cluster already says %s; give it a longer lifetime, or correct the clock that is wrong",
			token.Expires.UTC().Format(time.RFC3339), c.cmd.Time.UTC().Format(time.RFC3339))
	case c.issuerRevoked(token.Issuer):
		return errIssuerRevoked(token.Issuer)
	case c.state.Token(token.ID) != nil:
		return refuse(CodeConflict, "token %s already exists", token.ID)
	case len(c.state.Tokens) >= maxTokens:
		return refuse(CodeConflict,
			"there are already %d unexpired tokens; remove some with `holdfast node token remove`", len(c.state.Tokens))
	}

	if token.Replaces != "" {
		replaced := c.state.NodeNamed(token.Replaces)
		if replaced == nil {
			return cause.Missing("node", token.Replaces,
				"cannot replace node %q: not found; the nodes are %s", token.Replaces, c.state.nodeList())
		}
		if replaced.Role != token.Role {
			return refuse(CodeInvalid, "node %s has the role %s; its replacement must have the same role",
				replaced.Name, replaced.Role)
		}
	}

	c.state.Tokens = append(c.state.Tokens, *token)
	c.event(event.Config, noNode, noVolume, "token %s allows one %s node to join until %s",
		token.ID, token.Role, token.Expires.UTC().Format(time.RFC3339))
	return nil
}

// dropExpiredTokens removes the expired tokens.
func (c *change) dropExpiredTokens() {
	c.state.Tokens = slices.DeleteFunc(c.state.Tokens, func(t Token) bool { return !t.Expires.After(c.cmd.Time) })
}

func (c *change) removeToken(r *RemoveToken) error {
	if c.state.Token(r.ID) == nil {
		return refuse(CodeNotFound, "token %s not found: it was used, has expired, or never existed", r.ID)
	}
	c.state.Tokens = slices.DeleteFunc(c.state.Tokens, func(t Token) bool { return t.ID == r.ID })
	c.event(event.Config, noNode, noVolume, "token %s was removed", r.ID)
	return nil
}

func (c *change) setMaintenance(request *SetMaintenance) error {
	if !request.On {
		if c.state.Maintenance == nil {
			return nil
		}
		c.state.Maintenance = nil
		c.event(event.Config, noNode, noVolume, "maintenance mode ended: volumes move automatically again")
		return nil
	}

	if !request.Until.IsZero() && !request.Until.After(c.cmd.Time) {
		return refuse(CodeInvalid, "the end time of the maintenance is in the past")
	}

	c.state.Maintenance = &Maintenance{Since: c.cmd.Time, Until: request.Until, Why: request.Why}
	c.event(event.Config, noNode, noVolume,
		"maintenance mode started: volumes move only on request or when their leader fails")
	return nil
}

// revoke denies access to a former node or to a certificate. Revoking a certificate also revokes
// the certificates, tokens and users that were created with it. A node that is still in the cluster
// cannot be revoked; it must be removed.
func (c *change) revoke(revocation Revocation) error {
	if revocation.Node == 0 && revocation.Serial == "" {
		return refuse(CodeInvalid, "specify a node or a certificate serial number")
	}
	if revocation.Node != 0 && c.state.Node(revocation.Node) != nil {
		return refuse(CodeConflict, "node %s is a cluster member; remove it with `holdfast node remove`",
			c.state.NodeName(revocation.Node))
	}
	for i := range c.state.Nodes {
		node := &c.state.Nodes[i]
		// A witness could report the serial number of a stolen certificate as its own. That must
		// not prevent the revocation.
		if node.Role == RoleWitness {
			continue
		}
		if revocation.Serial != "" && node.Serial == revocation.Serial {
			return refuse(CodeConflict,
				"that certificate belongs to node %s; remove the node with `holdfast node remove`", node.Name)
		}
	}

	revocation.Time = c.cmd.Time
	c.addRevoked(revocation)
	alsoRevoked := c.revokeIssued(revocation)
	c.event(event.Config, noNode, noVolume, "a certificate was revoked: %s%s", revocation.Why, alsoRevoked)
	return nil
}

// addRevoked records a revocation, and forgets an old one if the list is full.
func (c *change) addRevoked(revocation Revocation) {
	c.state.Revoked = append(c.state.Revoked, revocation)
	if len(c.state.Revoked) <= maxRevoked {
		return
	}

	// Older cluster versions forget the oldest revocation. Newer ones keep it if its certificate is
	// still in State.Certificates, because the certificate would become valid again.
	victim := 0
	if c.state.Version >= clusterversion.DurableRecords {
		victim = c.state.dispensableRevocation()
	}
	c.state.Revoked = slices.Delete(c.state.Revoked, victim, victim+1)
}
