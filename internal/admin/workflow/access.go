package workflow

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/cluster"
)

// Issuer issues join tokens and certificates. by names the caller in events.
type Issuer interface {
	Token(ctx context.Context, by string, r api.TokenRequest) (api.TokenResult, error)
	AdminCertificate(ctx context.Context, by string, r api.CertificateRequest) (api.CertificateResult, error)
}

// Access implements the operations on join tokens and certificates.
type Access struct {
	Env
	Issuer Issuer
}

// Routes returns the routes of the operations.
func (a Access) Routes() []apiserver.Route {
	return []apiserver.Route{
		apiserver.Handle(api.OpTokens, a.Tokens),
		apiserver.Handle(api.OpCreateToken, a.CreateToken),
		apiserver.HandleNamed(api.OpDeleteToken, a.DeleteToken),
		apiserver.Handle(api.OpCertificates, a.Certificates),
		apiserver.Handle(api.OpCreateCertificate, a.CreateCertificate),
		apiserver.HandleNamed(api.OpRevoke, a.Revoke),
	}
}

// Tokens returns the unused tokens.
func (a Access) Tokens(ctx context.Context, _ api.None) ([]api.Token, error) {
	s, err := a.Cluster.State(ctx)
	if err != nil {
		return nil, err
	}
	all := []api.Token{}
	for _, t := range s.Tokens {
		if t.Expires.After(time.Now()) {
			all = append(all, api.Token{ID: t.ID, Role: string(t.Role), Expires: t.Expires, Replaces: t.Replaces, Issuer: t.Issuer})
		}
	}
	return all, nil
}

// leaderlessLong is how long the cluster must be without a leader to rule out a normal election.
const leaderlessLong = 3 * time.Second

// CreateToken creates a join token. It refuses to replace a node that responds or may have the only
// copy of recent data, unless the request is forced.
func (a Access) CreateToken(ctx context.Context, q api.TokenRequest) (res api.TokenResult, err error) {
	q.Issuer = apiserver.CallerOf(ctx).Serial
	if q.Replaces == "" {
		return a.Issuer.Token(ctx, by(ctx), q)
	}
	s := a.status(ctx)
	old, err := nodeOf(s, q.Replaces)
	if err != nil {
		return res, err
	}
	if s.Quorum.Leaderless > leaderlessLong+s.ElectionSlack {
		return res, errNoLeaderToReplace(s)
	}
	if !q.Force {
		if err := a.CheckLost(ctx, old.Name); err != nil {
			return res, err
		}
	}

	q.Role = old.Role
	res, err = a.Issuer.Token(ctx, by(ctx), q)
	res.Address = cmp.Or(joinAt(s, old.Name), res.Address)
	if q.Force && isRunning(old) {
		res.Warnings = []string{fmt.Sprintf("node %s is still responding: once a machine joins with this token, the node is removed from the cluster and its copies are rebuilt from the others; data that only it has is lost", old.Name)}
	}
	return res, err
}

func errNoLeaderToReplace(s *api.Status) error {
	const text = "the cluster has no leader, so no node can be replaced: start a majority of the nodes"
	if slices.ContainsFunc(s.Nodes, func(n api.NodeStatus) bool { return n.Gone() }) {
		return conflict("%s. If most nodes are permanently lost, run `holdfast recover` on a remaining data node", text)
	}
	return conflict(text)
}

// isRunning reports whether a node shows a sign of life. An expired certificate is none, because a
// witness that has one must be replaced.
func isRunning(n *api.NodeStatus) bool {
	return n.Connected || (n.State != api.NodeSilent && n.State != api.NodeExpired)
}

// CheckLost returns an error if a node is running, or may have the only copy of recent data. It is
// called when a token to replace the node is created, and again when the token is used.
func (a Access) CheckLost(ctx context.Context, name string) error {
	node, err := a.settledNode(ctx, name)
	switch {
	case err != nil:
		return err
	case isRunning(node):
		return conflict("node %s is still responding: to remove it, use `holdfast node remove %[1]s`, which moves its data first. To replace it anyway, stop it or add --force", name)
	case node.Role == string(cluster.RoleData):
		return a.mayReplace(ctx, name)
	}
	return nil
}

// joinAt returns another node's address for the replacement to join at, if the responding node is
// the node being replaced. Otherwise it returns "", which means the responding node.
func joinAt(s *api.Status, replaced string) string {
	if s.Node != replaced {
		return ""
	}
	for _, role := range []cluster.Role{cluster.RoleData, cluster.RoleWitness} {
		for _, n := range s.Nodes {
			if n.State == api.NodeAnswers && n.Role == string(role) && !n.Leaving {
				return n.Peer
			}
		}
	}
	return ""
}

// leaderPolls is how many consecutive polls mayReplace waits for a volume to get a leader. A
// takeover normally takes less than a second.
const leaderPolls = 25

// mayReplace returns an error if the given node may hold the only copy of a volume's latest data.
func (a Access) mayReplace(ctx context.Context, node string) error {
	polls, began := 0, time.Now()
	return a.await(ctx, func(s *api.Status) (string, error) {
		var need []string
		for _, v := range s.Volumes {
			if v.Group == "" && slices.Contains(v.Members, node) && (v.Leader == "" || (v.OneCopy && v.Leader == node)) {
				need = append(need, v.Name)
			}
		}
		if len(need) == 0 {
			return "", nil
		}
		if time.Since(began) >= s.ElectionSlack {
			polls++
		}
		if polls > leaderPolls {
			return "", replaceRefusal(s, node, need)
		}
		return "waiting for " + api.List(need) + " to be served without node " + node, nil
	})
}

// replaceRefusal explains how to proceed when the given volumes depend on the node to be replaced.
func replaceRefusal(s *api.Status, node string, need []string) error {
	var remedies, onlyCopies []string
	for _, name := range need {
		v := s.Volume(name)
		if len(v.Members) == 1 {
			onlyCopies = append(onlyCopies, name)
		}

		for i := range s.Nodes {
			other := &s.Nodes[i]
			remedy := other.DiskRemedy(name, v.Disk)
			if remedy != "" && other.Name != node && slices.Contains(v.Members, other.Name) {
				remedies = append(remedies, remedy)
			}
		}
	}

	switch {
	case len(remedies) > 0:
		return conflict("node %s cannot be replaced yet; %s. `holdfast status` lists other remedies",
			node, strings.Join(remedies, "; "))
	case len(onlyCopies) > 0:
		return conflict("node %s has the only copy of %s: start it. If its disk is permanently lost, "+
			"delete each such volume, replace the node, and restore from a backup",
			node, api.List(onlyCopies))
	}
	return conflict("node %s may be the only node with the newest data of %s, which would be lost: start it, or wait until another copy is in sync. If its disk is permanently lost, run `holdfast recover` to continue with the remaining copies, then replace the node", node, api.List(need))
}

// DeleteToken withdraws an unused token.
func (a Access) DeleteToken(ctx context.Context, id string, _ api.None) (api.Change, error) {
	return a.do(ctx, cluster.Command{RemoveToken: &cluster.RemoveToken{ID: id}})
}

// Certificates returns the administrators' certificates.
func (a Access) Certificates(ctx context.Context, _ api.None) ([]api.Certificate, error) {
	s, err := a.Cluster.State(ctx)
	if err != nil {
		return nil, err
	}
	all := []api.Certificate{}
	for _, c := range s.Certificates {
		state := "valid"
		switch {
		case s.IsRevoked(0, c.Serial):
			state = "revoked"
		case !c.Expires.After(time.Now()):
			state = "expired"
		}
		all = append(all, api.Certificate{
			Serial: c.Serial, Name: c.Name, ReadOnly: c.ReadOnly, Mirror: c.Mirror, NFS: c.NFS, By: c.By, Issuer: c.Issuer, SignedBy: c.SignedBy, Issued: c.Issued, Expires: c.Expires, State: state,
		})
	}
	return all, nil
}

// CreateCertificate signs a certificate for an administrator.
func (a Access) CreateCertificate(ctx context.Context, q api.CertificateRequest) (api.CertificateResult, error) {
	q.Issuer = apiserver.CallerOf(ctx).Serial
	return a.Issuer.AdminCertificate(ctx, by(ctx), q)
}

// Revoke revokes a certificate and everything that was issued with it.
func (a Access) Revoke(ctx context.Context, serial string, o api.RevokeOptions) (api.Revocation, error) {
	res := api.Revocation{Serial: strings.ToLower(strings.ReplaceAll(serial, ":", ""))}
	if res.Serial == "" || strings.Trim(res.Serial, "0123456789abcdef") != "" {
		return res, invalid("%q is not a serial number, which consists of hexadecimal digits: see `holdfast cert list`", serial)
	}
	s, err := a.Cluster.State(ctx)
	if err != nil {
		return res, err
	}
	res.Known = s.Certificate(res.Serial) != nil
	if o.DryRun {
		serials := []string{res.Serial}
		for _, c := range s.Descendants(res.Serial) {
			serials = append(serials, c.Serial)
			res.Also = append(res.Also, c.Serial+" ("+c.Name+")")
		}
		res.Also = append(res.Also, namesOf(s.UsersOf(serials), func(name string) string { return "user " + name })...)
		return res, nil
	}
	r, err := a.Cluster.Do(ctx, by(ctx), cluster.Command{Revoke: &cluster.Revocation{Serial: res.Serial, Why: cmp.Or(o.Why, "serial number "+res.Serial)}})
	res.Also = r.AlsoRevoked
	return res, cmp.Or(err, r.Err())
}
