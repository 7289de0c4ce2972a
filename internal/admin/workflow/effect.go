package workflow

import (
	"context"
	"slices"
	"time"

	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
)

// A command is committed once a majority of the nodes has it, but the node that serves a volume, or
// that a revoked credential calls next, need not be among them. A request that returns without a
// warning has waited for those nodes too.

// confirmTimeout is how long a withdrawal waits for all nodes, one of which may be down.
const confirmTimeout = 2 * time.Second

// onOwnBehalf returns a context with a timeout whose requests do not carry the caller's credential,
// which the caller may just have withdrawn.
func onOwnBehalf(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	ctx = apiserver.WithCaller(ctx, apiserver.Caller{Name: callerName(ctx)})
	return context.WithTimeout(ctx, timeout+pace.From(ctx).Slack())
}

// notYetInEffect returns the warning about a change that a volume's clients may not see yet.
func notYetInEffect(volume string) string {
	return "volume " + volume + ": the change is accepted, but clients do not see it yet; see `holdfast status`"
}

// awaitSettings waits briefly until the volumes are served by the settings that they have in state,
// and warns about those that are not. From then on, no later leader goes back to older ones.
func (e Env) awaitSettings(ctx context.Context, state *cluster.State, volumes ...*cluster.Volume) {
	ctx, cancel := onOwnBehalf(ctx, effectTimeout)
	defer cancel()

	inEffect := wait.Each(volumes, func(volume *cluster.Volume) bool {
		want := peerapi.SettingsRevision{Revision: volume.Revision, Count: state.Count}
		_, err := onLeader(ctx, e, peerapi.OpAwaitSettings, volume.Spec.Name, want)

		// Until an upgrade is final, any node that lacks the change may be the next leader. The
		// present one may not even know the operation.
		if volume.Revision == 0 && ignoreNotFound(err) == nil {
			return !slices.ContainsFunc(e.Unconfirmed(ctx, state.Count), func(name string) bool {
				node := state.NodeNamed(name)
				return node != nil && slices.Contains(state.Servers(volume), node.Number)
			})
		}
		return err == nil
	})

	for i, volume := range volumes {
		switch {
		case inEffect[i]:
		case volume.Revision == 0:
			apiserver.Warn(ctx, "volume %s: the change is accepted, but not all of its nodes have it yet. "+
				"Until the upgrade is final, one of them could serve the volume without it; see `holdfast status`",
				volume.Spec.Name)
		default:
			apiserver.Warn(ctx, "%s", notYetInEffect(volume.Spec.Name))
		}
	}
}

// awaitWithdrawal waits briefly until all nodes have a command that takes a credential or a volume
// away, and warns about those that have not. before and after are the states around the command.
func (e Env) awaitWithdrawal(ctx context.Context, cmd *cluster.Command, before, after *cluster.State) {
	changesUser := cmd.SetUser != nil && !cmd.SetUser.New
	withdrawsCredential := cmd.Revoke != nil || cmd.RemoveUser != nil || cmd.EndSessions != nil || changesUser
	deletesVolume := slices.ContainsFunc(before.Volumes, func(volume cluster.Volume) bool {
		return after.Volume(volume.Spec.Name) == nil
	})

	var risk string
	switch {
	case withdrawsCredential && after.Version < clusterversion.CommandCredentials:
		risk = "accept the old credential, because the upgrade is not final"
	case withdrawsCredential:
		risk = "let the old credential read the status, the settings and the events, but refuses changes and files"
	case deletesVolume:
		risk = "serve a copy of the deleted volume"
	default:
		return
	}

	e.warnUnconfirmed(ctx, after, risk)
}

// warnOfAffectedClients names the NFS clients that rely on a credential or on access which a
// command has taken away, and says what they must do. state is the one after the command.
func (e Env) warnOfAffectedClients(ctx context.Context, cmd *cluster.Command, before, state *cluster.State) {
	changed := cluster.ChangedVolumes(before, state)

	var volumes []*cluster.Volume
	for i := range state.Volumes {
		volume := &state.Volumes[i]
		changesKeys := cmd.SetKeys != nil && cmd.SetKeys.Volume == volume.Spec.Name
		endsCertificates := cmd.Revoke != nil || cmd.RemoveUser != nil || cmd.FinishRotation != nil
		changesAccess := slices.Contains(changed, volume) &&
			before.VolumeByID(volume.ID).Spec.MayLoseClients(&volume.Spec)
		if changesKeys || changesAccess || (endsCertificates && volume.Spec.MentionsTLS()) {
			volumes = append(volumes, volume)
		}
	}

	ctx, cancel := onOwnBehalf(ctx, confirmTimeout)
	defer cancel()
	found := wait.Each(volumes, func(volume *cluster.Volume) []string {
		// awaitSettings has warned about a volume that does not respond.
		want := peerapi.SettingsRevision{Revision: volume.Revision, Count: state.Count}
		warnings, _ := onLeader(ctx, e, peerapi.OpWithdrawals, volume.Spec.Name, want)
		return warnings
	})
	for _, warning := range slices.Concat(found...) {
		apiserver.Warn(ctx, "%s", warning)
	}
}

// warnUnconfirmed waits briefly until all nodes have state, and warns about those that have not.
// risk says what such a node may still do.
func (e Env) warnUnconfirmed(ctx context.Context, state *cluster.State, risk string) {
	ctx, cancel := onOwnBehalf(ctx, confirmTimeout)
	defer cancel()
	for _, name := range e.Unconfirmed(ctx, state.Count) {
		apiserver.Warn(ctx, "node %s has not confirmed the change. Until it has caught up, it may still %s", name, risk)
	}
}
