package cluster

import (
	"fmt"
	"slices"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
)

// RaiseVersion finalizes an upgrade. It raises the cluster version by one or more steps.
type RaiseVersion struct {
	To uint32 `json:"to"`
}

// PendingUpgrade describes an upgrade that is not final. target is the newest cluster version that
// all upgraded nodes support, or 0 if no node is upgraded. A node is upgraded if it supports a
// version above the current one. behind names the nodes that do not.
func (s *State) PendingUpgrade() (target uint32, behind []string) {
	for i := range s.Nodes {
		node := &s.Nodes[i]
		switch {
		case node.MaxVersion <= s.Version:
			behind = append(behind, node.Name)
		case target == 0 || node.MaxVersion < target:
			target = node.MaxVersion
		}
	}
	return target, behind
}

func (c *change) raiseVersion(request *RaiseVersion) error {
	if request.To <= c.state.Version {
		return refuse(CodeConflict, "the cluster version is already %d", c.state.Version)
	}
	for i := range c.state.Nodes {
		if node := &c.state.Nodes[i]; node.MaxVersion < request.To {
			return refuse(CodeConflict, "node %s still runs release %s: upgrade all nodes first",
				node.Name, node.Release)
		}
	}
	if request.To > clusterversion.Newest {
		// This node was downgraded after its last report.
		return errTooNew(request.To)
	}

	if c.state.Version < clusterversion.RedactedMessages {
		// The events so far may quote secrets; see MayQuoteSecrets.
		c.state.LastUnredacted = c.state.NextEvent
	}
	c.state.Version = request.To
	c.event(event.Cluster, noNode, noVolume,
		"the upgrade was finalized at cluster version %d: older releases can no longer run",
		request.To)
	return nil
}

func errTooNew(version uint32) error {
	return fmt.Errorf("the upgrade to cluster version %d was finalized, but this release only supports versions up "+
		"to %d; install the release that the other nodes run", version, clusterversion.Newest)
}

// MayQuoteSecrets reports whether an event may have been written by release 1.0, which quoted
// commands and parameters in full.
func (s *State) MayQuoteSecrets(e *event.Event) bool {
	return s.Version < clusterversion.RedactedMessages || e.Seq <= s.LastUnredacted
}

// CheckSettings refuses a command that has a setting which the cluster version does not allow yet.
// Such a command must not be proposed, because it would stop the nodes of the previous release.
// It also refuses what the state machine must accept only because that release did.
func (s *State) CheckSettings(cmd *Command) error {
	var volumes []config.VolumeSpec
	var groups []config.GroupSpec
	var channels []config.Channel
	changesSecret := cmd.SetSecret != nil || cmd.RemoveSecret != nil
	switch {
	case cmd.isRotation() && s.Version < clusterversion.Rotation:
		return refuse(CodeConflict, "the keys can be replaced once the upgrade is final: "+
			"upgrade all nodes, and run `holdfast node finalize-upgrade`")
	case (cmd.SetChecklist != nil || cmd.DrillPassed != nil) && s.Version < clusterversion.Checklist:
		return refuse(CodeConflict, "the checklist can be changed once the upgrade is final: "+
			"upgrade all nodes, and run `holdfast node finalize-upgrade`")
	case cmd.ReturnSettings != nil && s.Version < clusterversion.CarriedSettings:
		return refuse(CodeConflict, "a volume's settings can be returned once the upgrade is final: "+
			"upgrade all nodes, and run `holdfast node finalize-upgrade`")
	case changesSecret && s.Version < clusterversion.StoredSecrets:
		return errSecretsTooEarly
	case cmd.SetUser != nil:
		return checkRoleKnown(s, cmd.SetUser.User.Role)
	case cmd.AddVolume != nil:
		volumes = append(volumes, cmd.AddVolume.Spec)
	case cmd.SetVolume != nil:
		volumes = append(volumes, cmd.SetVolume.Spec)
	case cmd.SetExport != nil && cmd.SetExport.Export != nil:
		volumes = append(volumes, config.VolumeSpec{Name: cmd.SetExport.Volume, Exports: cmd.exports()})
	case cmd.SetGroup != nil:
		groups = append(groups, cmd.SetGroup.Spec)
	case cmd.ApplySpec != nil:
		if err := cmd.ApplySpec.Spec.CheckVersion(s.Version); err != nil {
			return refuse(CodeConflict, "%v", err)
		}
		volumes = cmd.ApplySpec.Spec.Volumes
		groups = cmd.ApplySpec.Spec.Groups
		channels = cmd.ApplySpec.Spec.Notify
	}

	// From that version on, the state machine checks the references.
	if s.Version < clusterversion.StoredSecrets {
		if err := CheckSecretUses(s, &config.Spec{Volumes: volumes, Notify: channels}); err != nil {
			return err
		}
	}

	for i := range volumes {
		if err := volumes[i].CheckVersion(s.Version); err != nil {
			return refuse(CodeConflict, "volume %s: %v", volumes[i].Name, err)
		}
		if err := checkNamesNoLeaver(s, "volume "+volumes[i].Name, volumes[i].Nodes, volumes[i].Prefer); err != nil {
			return err
		}
	}

	for i := range groups {
		if err := checkNamesNoLeaver(s, "group "+groups[i].Name, groups[i].Nodes, groups[i].Prefer); err != nil {
			return err
		}
	}
	return nil
}

// checkNamesNoLeaver refuses lists that name a node which is being removed. The name would
// outlive the node, and make the configuration invalid.
func checkNamesNoLeaver(s *State, owner string, nodes, prefer []string) error {
	for _, name := range slices.Concat(nodes, prefer) {
		if node := s.NodeNamed(name); node != nil && node.Leaving {
			return refuse(CodeConflict, "%s: node %s is being removed, which cannot be called off; "+
				"name other nodes with --nodes and --prefer", owner, name)
		}
	}
	return nil
}
