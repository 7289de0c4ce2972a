package workflow

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// A lock keeps remote callers from gaining control of the nodes, but cannot undo what they have set
// up before. Stopping a group or a fence device would cause an outage, and a program that has run
// as root may have left anything behind. The administrator is therefore asked to review them.
//
// This happens with every lock, because an intruder could set the first one.

// maxLeftoversOfKind keeps a flood of one kind from hiding the others.
const maxLeftoversOfKind = 20

// leftoverWarning lists what a remote caller may have set up before a snapshot was locked, or
// returns "".
func leftoverWarning(state *cluster.State, now time.Time) string {
	var kinds []string
	add := func(kind string, names []string) {
		if more := len(names) - maxLeftoversOfKind; more > 0 {
			names = append(names[:maxLeftoversOfKind], fmt.Sprintf("and %d more", more))
		}
		if len(names) > 0 {
			kinds = append(kinds, kind+": "+strings.Join(names, ", "))
		}
	}

	// Each of these makes the nodes run a program.
	add("failover groups", namesWhere(state.Failover, func(g *cluster.FailoverGroup) (string, bool) {
		return g.Spec.Name, !g.Deleted
	}))
	add("nodes with fence devices", namesWhere(state.Nodes, func(n *cluster.Node) (string, bool) {
		return n.Name, !n.Fence.IsZero()
	}))
	add("volumes with agents", namesWhere(state.Volumes, func(v *cluster.Volume) (string, bool) {
		return v.Spec.Name, v.Spec.Address.Agent != ""
	}))
	add("command channels", namesWhere(state.Channels, func(c *cluster.Channel) (string, bool) {
		return c.Spec.Name, c.Spec.Command != ""
	}))

	// A credential has an issuer if it was created remotely.
	add("suspended join tokens", namesWhere(state.Tokens, func(t *cluster.Token) (string, bool) {
		return t.ID, t.Issuer != "" && t.Expires.After(now)
	}))
	add("certificates", namesWhere(state.Certificates, func(c *cluster.Certificate) (string, bool) {
		valid := c.Expires.After(now) && !state.IsRevoked(0 /* no node */, c.Serial)
		return c.Serial + " (" + c.Name + ")", valid && c.Issuer != ""
	}))
	add("users", namesWhere(state.Users, func(u *cluster.User) (string, bool) {
		return u.Name, len(u.Issuers) > 0
	}))

	// The state does not say whose token has admitted a node, so all nodes are listed if any
	// remote caller could have created a token.
	mayAdmit := func(c cluster.Certificate) bool { return !c.ReadOnly && !c.Mirror && !c.NFS }
	suspect := state.AdmittedRemotely || slices.ContainsFunc(state.Certificates, mayAdmit)
	if len(state.Nodes) > 1 && suspect {
		add("nodes", namesOf(state.Nodes, func(n cluster.Node) string {
			return n.Name + " at " + n.Peer
		}))
	}

	if len(kinds) == 0 {
		return ""
	}
	return "a lock does not undo what was set up before it, locally or remotely. " +
		"Check that you recognize these " + strings.Join(kinds, "; ")
}

// namesWhere returns the names of the items that pick selects.
func namesWhere[T any](items []T, pick func(*T) (name string, selected bool)) []string {
	var names []string
	for i := range items {
		if name, selected := pick(&items[i]); selected {
			names = append(names, name)
		}
	}
	return names
}

// lockWarnings returns the result of leftoverWarning, if any, for a caller that has just locked a
// snapshot or a snapshot schedule.
func (e Env) lockWarnings(ctx context.Context) []string {
	state, err := e.Cluster.State(ctx)
	if err != nil {
		return []string{"what remote callers have left behind could not be listed: " + err.Error()}
	}

	warning := leftoverWarning(state, time.Now())
	if warning == "" {
		return nil
	}
	return []string{warning}
}

// warnOfLeftovers attaches lockWarnings to the first of the snapshots that were just locked.
func (e Env) warnOfLeftovers(ctx context.Context, locked []api.Snapshot) {
	if len(locked) > 0 {
		locked[0].Warning = strings.Join(e.lockWarnings(ctx), "; ")
	}
}

// extendsLock reports whether any of the exports has its snapshot schedule locked until a later
// date than in before, the volume's previous configuration. A new lock counts too.
func extendsLock(before *config.VolumeSpec, exports ...config.Export) bool {
	for i := range exports {
		until := exports[i].Snapshots.LockedUntil
		if until == "" {
			continue
		}

		// Dates have the form 2027-06-30, so they can be compared as strings.
		old := before.Export(exports[i].Path)
		if old == nil || until > old.Snapshots.LockedUntil {
			return true
		}
	}
	return false
}

// commandExtendsLock is like extendsLock for a command that replaces whole volumes.
func commandExtendsLock(before *cluster.State, cmd *cluster.Command) bool {
	var volumes []config.VolumeSpec
	switch {
	case cmd.SetVolume != nil:
		volumes = append(volumes, cmd.SetVolume.Spec)
	case cmd.ApplySpec != nil:
		volumes = cmd.ApplySpec.Spec.Volumes
	}

	for i := range volumes {
		old := new(config.VolumeSpec)
		if v := before.Volume(volumes[i].Name); v != nil {
			old = &v.Spec
		}
		if extendsLock(old, volumes[i].Exports...) {
			return true
		}
	}
	return false
}
