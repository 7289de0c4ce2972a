package workflow

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/core"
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

// issuer returns the caller's credentials. A new token, certificate or user records them, so that
// it is revoked together with the certificates among them.
func (e Env) issuer(ctx context.Context) (string, error) {
	caller := apiserver.CallerOf(ctx)
	switch {
	case caller.Party != cluster.PartyOwner:
		return caller.Serial, nil
	case caller.Login.User == "":
		return cmp.Or(caller.Serial, cluster.LinkIssuer), nil
	}

	state, err := e.Cluster.State(ctx)
	if err != nil {
		return "", err
	}
	owner := state.User(caller.Login.User)
	if owner == nil {
		return "", api.Errorf(http.StatusForbidden, "user %s was removed", caller.Login.User)
	}

	// The thief of a disk can guess passwords, and what an owner issues would outlast the rotation.
	if !owner.Token && state.Rotation.IsOld(owner.Generation) {
		return "", api.Errorf(http.StatusForbidden, "your password is older than the cluster's keys, so it cannot "+
			"grant access: log in with `holdfast web` on a node, and set a new one")
	}
	return owner.Issuer(), nil
}

// Tokens returns the unused tokens.
func (a Access) Tokens(ctx context.Context, _ api.None) ([]api.Token, error) {
	state, err := a.Cluster.State(ctx)
	if err != nil {
		return nil, err
	}

	all := []api.Token{} // not nil, so that its JSON is always a list
	for _, token := range state.Tokens {
		if token.Expires.After(time.Now()) {
			all = append(all, api.Token{
				ID:       token.ID,
				Role:     string(token.Role),
				Expires:  token.Expires,
				Replaces: token.Replaces,
				Issuer:   token.Issuer,
			})
		}
	}
	return all, nil
}

// electionGrace is how long the cluster must be without a leader to rule out a normal election.
const electionGrace = 3 * time.Second

// CreateToken creates a join token. It refuses to replace a node that responds or may have the only
// copy of recent data, unless the request is forced.
func (a Access) CreateToken(ctx context.Context, request api.TokenRequest) (result api.TokenResult, err error) {
	request.Issuer, err = a.issuer(ctx)
	if err != nil {
		return result, err
	}
	if request.Replaces == "" {
		return a.Issuer.Token(ctx, callerName(ctx), request)
	}

	status := a.status(ctx)
	old, err := nodeOf(status, request.Replaces)
	if err != nil {
		return result, err
	}
	if status.Quorum.Leaderless > electionGrace+status.ElectionSlack {
		return result, errNoLeaderToReplace(status)
	}
	if !request.Force {
		if err := a.checkUnforced(ctx, old); err != nil {
			return result, err
		}
	}

	request.Role = old.Role
	result, err = a.Issuer.Token(ctx, callerName(ctx), request)
	result.HasKeys = old.Role != api.RoleWitness
	result.Address = cmp.Or(joinAddress(status, old.Name), result.Address)
	if request.Force && isRunning(old) {
		result.Warnings = []string{
			fmt.Sprintf("node %s is still responding: once a machine joins with this token, "+
				"the node is removed from the cluster and its copies are rebuilt from the others; "+
				"data that only it has is lost", old.Name),
		}
	} else if !request.Force && mayBeRestarting(old) {
		result.Warnings = []string{
			fmt.Sprintf("node %s is not known to have been away for a minute, so it may only be restarting: "+
				"until it has, only a machine at its own address can use this token", old.Name),
		}
	}
	return result, err
}

// checkUnforced returns an error if only a forced request may get a token to replace a node. The
// token itself does no harm, so a node that may be restarting is left to CheckReplacement. That
// knows the new machine, and does not drive anyone to a forced token, which skips all checks.
func (a Access) checkUnforced(ctx context.Context, old *api.NodeStatus) error {
	state, err := a.Cluster.State(ctx)
	if err != nil {
		return err
	}
	if isCheckedAtJoin := state.Version >= clusterversion.ReplaceIfLost; !isCheckedAtJoin {
		return a.CheckReplacement(ctx, old.Name, "" /* peer */)
	}
	return a.CheckLost(ctx, old.Name)
}

// mayBeRestarting reports whether a node has been silent too briefly to count as lost.
func mayBeRestarting(node *api.NodeStatus) bool { return node.State == api.NodeSilent && !node.Gone() }

// CheckReplacement returns an error unless a machine at the address peer may take a node's place
// now. That cannot be undone: the node's copies are given up before the new ones exist. A machine
// that joins at the node's own address need not wait, because the node cannot come back there.
func (a Access) CheckReplacement(ctx context.Context, name, peer string) error {
	if err := a.CheckLost(ctx, name); err != nil {
		return err
	}

	node, err := nodeOf(a.status(ctx), name)
	if err != nil {
		return err
	}
	if hasOwnAddress := peer != "" && peer == node.Peer; mayBeRestarting(node) && !hasOwnAddress {
		return conflict("node %s is not known to have been away for a minute, so it may only be restarting: "+
			"repeat this command in a minute. `holdfast node replace %[1]s --force` does not wait, "+
			"but may lose data that only that node has", name)
	}
	return nil
}

func errNoLeaderToReplace(status *api.Status) error {
	const text = "the cluster has no leader, so no node can be replaced: start a majority of the nodes"
	if slices.ContainsFunc(status.Nodes, func(node api.NodeStatus) bool { return node.Gone() }) {
		return conflict("%s. If most nodes are permanently lost, run `holdfast recover` on a remaining data node", text)
	}
	return conflict(text)
}

// isRunning reports whether a node shows a sign of life. Presenting an expired or replaced
// certificate does not count as one, because such a node takes no part in the cluster.
func isRunning(node *api.NodeStatus) bool {
	unreachable := node.State == api.NodeSilent || node.State == api.NodeExpired || node.State == api.NodeOldKeys
	return node.Connected || !unreachable
}

// CheckLost returns an error if a node is running, or may have the only copy of recent data. It is
// called when a token to replace the node is created, and again when the token is used. It returns
// nil if the node is lost and can safely be replaced.
func (a Access) CheckLost(ctx context.Context, name string) error {
	node, err := a.settledNode(ctx, name)
	switch {
	case err != nil:
		return err
	case isRunning(node):
		return conflict("node %s is still responding: to remove it, use `holdfast node remove %[1]s`, "+
			"which moves its data first. To replace it anyway, stop it or add --force", name)
	case node.Role == string(cluster.RoleData):
		return a.checkReplaceable(ctx, name)
	}
	return nil
}

// joinAddress returns another node's address for the replacement to join at, if the responding node
// is the node being replaced. Otherwise it returns "", which means the responding node.
func joinAddress(status *api.Status, replaced string) string {
	if status.Node != replaced {
		return ""
	}

	// A data node is preferred to a witness.
	for _, role := range []cluster.Role{cluster.RoleData, cluster.RoleWitness} {
		for _, node := range status.Nodes {
			if node.State == api.NodeAnswers && node.Role == string(role) && !node.Leaving {
				return node.Peer
			}
		}
	}
	return ""
}

// leaderPolls is how many consecutive polls checkReplaceable waits for a volume to get a leader. A
// takeover normally takes less than a second.
const leaderPolls = 25

// checkReplaceable returns an error if the given node may hold the only copy of a volume's latest
// data. Such a volume may only be electing a leader, so it first waits in two stages: for the
// ElectionSlack, which is the extra time that elections take in a cluster with slower timing than
// the default, and then for leaderPolls polls.
func (a Access) checkReplaceable(ctx context.Context, node string) error {
	began := time.Now()
	pollsAfterSlack := 0

	return a.await(ctx, func(status *api.Status) (string, error) {
		dependents := dependentVolumes(status, node)
		if len(dependents) == 0 {
			return "", nil
		}

		if time.Since(began) >= status.ElectionSlack {
			pollsAfterSlack++
		}
		if pollsAfterSlack > leaderPolls {
			return "", replaceRefusal(status, node, dependents)
		}
		return "waiting for " + api.List(dependents) + " to be served without node " + node, nil
	})
}

// dependentVolumes returns the names of the volumes whose latest data may be only on node.
func dependentVolumes(status *api.Status, node string) []string {
	var names []string
	for _, volume := range status.Volumes {
		// The members of a volume on a failover group's storage have no replicas of their own.
		onGroupStorage := volume.Group != ""
		if onGroupStorage || !slices.Contains(volume.ReplicaNodes(), node) {
			continue
		}

		// A volume without a leader may be waiting for this node's data. A leader that others
		// only name may be gone, and has not said which copies it has.
		leaderResponded := volume.Leader != "" && volume.Role == core.RoleLeader.String()
		hasOnlyCopy := volume.OneCopy && volume.Leader == node
		if !leaderResponded || hasOnlyCopy || leaderIsFetching(&volume) {
			names = append(names, volume.Name)
		}
	}
	return names
}

// leaderIsFetching reports whether a volume is led by a new copy that still lacks file data, which
// any other node may be the last to have.
func leaderIsFetching(volume *api.VolumeStatus) bool {
	return slices.ContainsFunc(volume.Replicas, func(replica api.ReplicaStatus) bool {
		return replica.Node == volume.Leader && replica.MissingBytes > 0
	})
}

// replaceRefusal explains how to proceed when the given volumes depend on the node to be replaced.
func replaceRefusal(status *api.Status, node string, dependents []string) error {
	var remedies, onlyCopies, fetching []string
	for _, name := range dependents {
		volume := status.Volume(name)
		if len(volume.ReplicaNodes()) == 1 {
			onlyCopies = append(onlyCopies, name)
		}
		if leaderIsFetching(volume) {
			fetching = append(fetching, name)
		}

		for i := range status.Nodes {
			other := &status.Nodes[i]
			remedy := other.DiskRemedy(name, volume.DiskOn(other.Name))
			if remedy != "" && other.Name != node && slices.Contains(volume.ReplicaNodes(), other.Name) {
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
	case len(fetching) == len(dependents):
		return conflict("node %s may be the only node with some files of %s, whose leader has not received them "+
			"yet: start it, or wait until the leader has all data. If its disk is permanently lost, add --force",
			node, api.List(fetching))
	}
	return conflict("node %s may be the only node with the newest data of %s, which would be lost: "+
		"start it, or wait until another copy is in sync. If its disk is permanently lost, run `holdfast recover` to "+
		"continue with the remaining copies, then replace the node", node, api.List(dependents))
}

// DeleteToken withdraws an unused token.
func (a Access) DeleteToken(ctx context.Context, id string, _ api.None) (api.Change, error) {
	return a.do(ctx, cluster.Command{RemoveToken: &cluster.RemoveToken{ID: id}})
}

// Certificates returns the administrators' certificates.
func (a Access) Certificates(ctx context.Context, _ api.None) ([]api.Certificate, error) {
	state, err := a.Cluster.State(ctx)
	if err != nil {
		return nil, err
	}

	all := []api.Certificate{} // not nil, so that its JSON is always a list
	for _, cert := range state.Certificates {
		validity := "valid"
		switch {
		case state.IsRevoked(0 /* no node */, cert.Serial):
			validity = "revoked"
		case !cert.Expires.After(time.Now()):
			validity = "expired"
		}

		all = append(all, api.Certificate{
			Serial:   cert.Serial,
			Name:     cert.Name,
			ReadOnly: cert.ReadOnly,
			Mirror:   cert.Mirror,
			NFS:      cert.NFS,
			By:       cert.By,
			Issuer:   cert.Issuer,
			SignedBy: cert.SignedBy,
			Issued:   cert.Issued,
			Expires:  cert.Expires,
			State:    validity,
		})
	}
	return all, nil
}

// CreateCertificate signs a certificate for an administrator.
func (a Access) CreateCertificate(ctx context.Context, request api.CertificateRequest) (api.CertificateResult, error) {
	issuer, err := a.issuer(ctx)
	if err != nil {
		return api.CertificateResult{}, err
	}

	request.Issuer = issuer
	return a.Issuer.AdminCertificate(ctx, callerName(ctx), request)
}

// Revoke revokes a certificate and everything that was issued with it.
func (a Access) Revoke(ctx context.Context, serial string, options api.RevokeOptions) (api.Revocation, error) {
	// Tools such as openssl print serial numbers in upper case or with colons.
	result := api.Revocation{Serial: strings.ToLower(strings.ReplaceAll(serial, ":", ""))}
	isHex := result.Serial != "" && strings.Trim(result.Serial, "0123456789abcdef") == ""
	if !isHex {
		return result, invalid(
			"%q is not a serial number, which consists of hexadecimal digits: see `holdfast cert list`", serial)
	}

	state, err := a.Cluster.State(ctx)
	if err != nil {
		return result, err
	}
	result.Known = state.Certificate(result.Serial) != nil

	if options.DryRun {
		serials := []string{result.Serial}
		for _, cert := range state.Descendants(result.Serial) {
			serials = append(serials, cert.Serial)
			result.Also = append(result.Also, cert.Serial+" ("+cert.Name+")")
		}
		for _, name := range state.UsersOf(serials) {
			result.Also = append(result.Also, "user "+name)
		}
		return result, nil
	}

	why := cmp.Or(options.Why, "serial number "+result.Serial)
	if cert := state.Certificate(result.Serial); cert != nil {
		why += " (" + cert.Name + ")"
	}
	revoke := &cluster.Revocation{Serial: result.Serial, Why: why}
	applied, err := a.execute(ctx, cluster.Command{Revoke: revoke})
	result.Also = applied.AlsoRevoked
	return result, err
}
