package workflow

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/report"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/right"
	"holdfast/internal/network/identity"
)

// Rotator makes new keys and hands them to nodes. by names the caller in events.
type Rotator interface {
	// Rotate replaces the cluster's keys on all nodes except those in without.
	Rotate(ctx context.Context, by string, without map[uint64]bool) error
	// ConfirmKeys waits until a node accepts the same keys as this one.
	ConfirmKeys(ctx context.Context, node uint64) error
	ReadmissionToken(by string, node uint64, lifetime time.Duration) (api.TokenResult, error)
}

// Rotations implements the operations that replace the cluster's keys.
type Rotations struct {
	Env
	Rotator Rotator
}

// Routes returns the routes of the operations.
func (r Rotations) Routes() []apiserver.Route {
	return []apiserver.Route{
		apiserver.Handle(api.OpRotate, r.Rotate),
		apiserver.HandleNamed(api.OpReadmit, r.Readmit),
	}
}

// Rotate takes one step of a rotation, unless it has been taken.
func (r Rotations) Rotate(ctx context.Context, request api.RotateRequest) (api.Rotation, error) {
	if r.Cluster.Status(ctx, true /* local */).Role == api.RoleWitness {
		return api.Rotation{}, cluster.PartyWitness.CheckRight(right.Certify)
	}
	state, err := r.Cluster.State(ctx)
	if err != nil {
		return api.Rotation{}, err
	}
	if request.Finish && state.Rotation.Former == nil {
		if err := r.awaitUndecided(ctx); err != nil {
			return api.Rotation{}, err
		}
		if state, err = r.Cluster.State(ctx); err != nil {
			return api.Rotation{}, err
		}
	}

	switch {
	case request.Finish && len(request.Without) > 0:
		return api.Rotation{}, invalid("nodes can be left out only when the keys are replaced, not when finishing")
	case request.Finish:
		return r.finish(ctx, state, request.DryRun)
	case state.Rotation.Former != nil:
		return describeRotation(state), nil
	default:
		return r.begin(ctx, state, request)
	}
}

func (r Rotations) begin(ctx context.Context, state *cluster.State, request api.RotateRequest) (api.Rotation, error) {
	if err := state.DryRun(cluster.Command{BeginRotation: &cluster.BeginRotation{}}, time.Now()); err != nil {
		return api.Rotation{}, err
	}
	without, err := r.leftOut(ctx, state, request.Without)
	if err != nil {
		return api.Rotation{}, err
	}

	if request.DryRun {
		result := describeRotation(state)
		result.Bearers = bearersOf(state, state.Rotation.Generation)
		result.ShutOut = request.Without
		return result, nil
	}
	if err := r.Rotator.Rotate(ctx, callerName(ctx), without); err != nil {
		return api.Rotation{}, err
	}
	return r.confirm(ctx)
}

// leftOut returns the nodes that get no new keys, or an error if the others cannot all take part.
// named lists those that the administrator wants to leave out.
func (r Rotations) leftOut(ctx context.Context, state *cluster.State, named []string) (map[uint64]bool, error) {
	without := map[uint64]bool{}
	for _, name := range named {
		node, err := r.settledNode(ctx, name)
		if err != nil {
			return nil, err
		}
		// Volumes may depend on a node that is running, and would stop without it.
		if node.Responds() || node.Connected {
			return nil, conflict("node %s is running, so it cannot be left out: "+
				"stop it first or, if you do not trust it, remove it (`holdfast node remove %[1]s`)", name)
		}
		without[node.ID] = true
	}

	for _, node := range r.status(ctx).Nodes {
		member := state.Node(node.ID)
		running := node.Responds() || node.Connected
		switch {
		case member == nil || without[node.ID]:
			// There is nothing to decide.
		case node.Leaving && running:
			return nil, conflict("node %s is being removed, and would take the new keys with it: "+
				"wait until `holdfast node list` no longer shows it", node.Name)
		case member.Lost:
			without[node.ID] = true
		case !node.Responds():
			return nil, conflict("node %s is not responding, so it would be shut out until it is readmitted: "+
				"start it, or add `--without %[1]s`", node.Name)
		}
	}
	return without, nil
}

func (r Rotations) finish(ctx context.Context, state *cluster.State, dryRun bool) (api.Rotation, error) {
	if state.Rotation.Generation == 0 {
		return api.Rotation{}, conflict("the keys have not been replaced: run `holdfast cert rotate` first")
	}
	if own := state.Certificate(apiserver.CallerOf(ctx).Serial); own != nil && state.Rotation.IsOld(own.Generation) {
		return api.Rotation{}, conflict(
			"your own certificate would end: get a new one with `holdfast cert add`, and use that")
	}
	if own := state.User(apiserver.CallerOf(ctx).Login.User); own != nil && state.Rotation.IsOld(own.Generation) {
		return api.Rotation{}, conflict("your own password or token would end: set a new one, and use that")
	}

	before := describeRotation(state)
	if dryRun || state.Rotation.Former == nil {
		return before, nil
	}
	if _, err := r.do(ctx, cluster.Command{FinishRotation: &cluster.FinishRotation{}}); err != nil {
		return api.Rotation{}, err
	}

	result, err := r.confirm(ctx)
	result.Bearers = before.Bearers
	return result, err
}

// confirm waits until the nodes have taken a step too, and describes the outcome.
func (r Rotations) confirm(ctx context.Context) (api.Rotation, error) {
	state, err := r.Cluster.State(ctx)
	if err != nil {
		return api.Rotation{}, err
	}

	result := describeRotation(state)
	result.Changed = true
	for i := range state.Nodes {
		node := &state.Nodes[i]
		if state.Rotation.IsOld(node.Generation) || node.Lost {
			continue
		}

		apiserver.Progress(ctx, "waiting for node "+node.Name+" to confirm the change")
		if err := r.Rotator.ConfirmKeys(ctx, node.Number); err != nil {
			result.Unconfirmed = append(result.Unconfirmed, fmt.Sprintf("node %s: %v", node.Name, err))
		}
	}
	return result, nil
}

func describeRotation(state *cluster.State) api.Rotation {
	result := api.Rotation{Authority: report.Authority(state), Bearers: []api.Bearer{}, Secrets: foreignSecrets(state)}
	if former := state.Rotation.Former; former != nil {
		result.Bearers = bearersOf(state, former.Generation)
	}
	for i := range state.Nodes {
		if node := &state.Nodes[i]; state.Rotation.IsOld(node.Generation) && !node.Lost {
			result.ShutOut = append(result.ShutOut, node.Name)
		}
	}
	return result
}

// bearersOf lists who relies on a generation of keys.
func bearersOf(state *cluster.State, generation uint64) []api.Bearer {
	now := time.Now()
	bearers := []api.Bearer{} // not nil, so that its JSON is always a list
	for i := range state.Certificates {
		cert := &state.Certificates[i]
		valid := cert.Expires.After(now) && !state.IsRevoked(0 /* node */, cert.Serial)
		if valid && cert.Generation == generation {
			bearers = append(bearers, certificateBearer(state, cert))
		}
	}

	for i := range state.Users {
		user := &state.Users[i]
		valid := user.Expires.IsZero() || user.Expires.After(now)
		if valid && user.Generation == generation {
			bearers = append(bearers, userBearer(user))
		}
	}

	// The cluster has no record of the clients that only verify a volume's certificate.
	for i := range state.Volumes {
		volume := &state.Volumes[i]
		if volume.Spec.MentionsTLS() && volume.Keys.Certificate.Public == "" {
			bearers = append(bearers, api.Bearer{
				Kind:   "TLS clients",
				Name:   "of volume " + volume.Spec.Name,
				Remedy: "holdfast volume keys show " + volume.Spec.Name + " --authority",
			})
		}
	}
	return bearers
}

func certificateBearer(state *cluster.State, cert *cluster.Certificate) api.Bearer {
	bearer := api.Bearer{
		Kind:      "administrator",
		Name:      cert.Name,
		Serial:    cert.Serial,
		Remedy:    "holdfast cert add " + cert.Name,
		Forgeable: !identity.BindsKey(cert.Serial),
	}
	switch {
	case cert.ReadOnly:
		bearer.Kind = "reader"
		bearer.Remedy += " --read-only"
	case cert.Mirror:
		bearer.Kind = "mirror"
		bearer.Remedy += " --mirror"
	case cert.NFS:
		bearer.Kind = "NFS client"
		bearer.Remedy += " --nfs"
	}

	succeeds := func(other cluster.Certificate) bool {
		sameOwner := other.Name == cert.Name && other.Kind() == cert.Kind()
		return sameOwner && other.Generation > cert.Generation && !state.IsRevoked(0 /* node */, other.Serial)
	}
	if slices.ContainsFunc(state.Certificates, succeeds) {
		bearer.Remedy = "a new certificate was issued; make sure that it is in use"
	}
	return bearer
}

func userBearer(user *cluster.User) api.Bearer {
	if !user.Token {
		return api.Bearer{Kind: "user", Name: user.Name, Remedy: "holdfast user set " + user.Name + " --password"}
	}

	bearer := api.Bearer{
		Kind:   "API token",
		Name:   user.Name,
		Remedy: "holdfast user set " + user.Name + " --token, and the new identity/ca.crt",
	}
	if user.Role == cluster.UserProvisioner {
		// With a second user, both tokens work while the kubelets update the Secret.
		bearer.Kind = "CSI driver"
		bearer.Remedy = "unless the chart runs the servers: holdfast user add NEW-NAME --token --role provisioner " +
			"--volume " + user.Volume + ", and the new identity/ca.crt"
	}
	return bearer
}

// foreignSecrets lists the secrets on a data node that the cluster has not made, and so cannot
// replace.
func foreignSecrets(state *cluster.State) []string {
	secrets := []string{} // not nil, so that its JSON is always a list
	for i := range state.Volumes {
		volume := &state.Volumes[i]
		of := " of volume " + volume.Spec.Name
		if volume.Keys.Keytab.Public != "" {
			secrets = append(secrets, "the keytab"+of+" (add `--remove keytab`, or its old keys stay valid; "+
				"each client must then restart rpc-gssd, and each user run kinit)")
		}
		if volume.Keys.Certificate.Public != "" {
			secrets = append(secrets, "the TLS key"+of)
		}
		if len(volume.Spec.Backups) > 0 {
			secrets = append(secrets, "the keys and credentials for the backups"+of)
		}
		if len(volume.Spec.Mirrors) > 0 {
			secrets = append(secrets, "other clusters' certificates for the mirrors"+of)
		}
	}

	for i := range state.Nodes {
		if node := &state.Nodes[i]; node.Fence.PowersOff() {
			secrets = append(secrets, "the password of the fencing device of node "+node.Name)
		}
	}
	if len(state.Failover) > 0 {
		secrets = append(secrets, "any passwords in the definitions of failover groups")
	}
	if len(state.Channels) > 0 {
		secrets = append(secrets, "the passwords and URLs for notifications")
	}
	// The chart's pods set that token again after a rotation, so it outlasts the old keys.
	if slices.ContainsFunc(state.Users, func(u cluster.User) bool { return u.Role == cluster.UserProvisioner }) {
		secrets = append(secrets, "if the Helm chart runs the servers, the token in its Secret, "+
			"which stays valid even after --finish")
	}
	for _, stored := range state.Secrets {
		secrets = append(secrets, fmt.Sprintf("the stored secret %s (%s)", stored.Name, stored.Kind))
	}
	return secrets
}

// Readmit creates the token with which a node that is shut out gets new keys.
func (r Rotations) Readmit(ctx context.Context, name string, request api.ReadmitRequest) (api.TokenResult, error) {
	// The token yields the cluster key. It is not in the cluster state, so neither a locked
	// snapshot nor the revocation of its creator's certificate could suspend it.
	if apiserver.CallerOf(ctx).Party.Remote() {
		return api.TokenResult{}, api.Errorf(http.StatusForbidden, "run this command on a data node itself")
	}
	if request.Lifetime < 0 {
		return api.TokenResult{}, invalid("a token's lifetime must be positive")
	}
	if r.Cluster.Status(ctx, true /* local */).Role == api.RoleWitness {
		return api.TokenResult{}, cluster.PartyWitness.CheckRight(right.Certify)
	}

	node, err := r.settledNode(ctx, name)
	switch {
	case err != nil:
		return api.TokenResult{}, err
	case node.State == api.NodeSelf:
		return api.TokenResult{}, conflict("a node cannot readmit itself: run this command on another data node")
	case node.State == api.NodeNewKeys:
		return api.TokenResult{}, conflict("node %s has newer keys than this node: readmit this node there", name)
	case node.Expires.IsZero():
		return api.TokenResult{}, conflict(
			"node %s has never run, so it has no data: use `holdfast node replace %[1]s`", name)
	case node.Responds():
		return api.TokenResult{}, conflict("node %s is responding, so it needs no new keys", name)
	}
	return r.Rotator.ReadmissionToken(callerName(ctx), node.ID, request.Lifetime)
}
