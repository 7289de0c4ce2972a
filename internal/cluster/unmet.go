package cluster

import (
	"fmt"
	"slices"
	"strings"
)

// These settings are unmet if nodes cannot hold the copies that a volume lacks.
const (
	SettingCopies          = "the number of copies"
	SettingEncryptedCopies = "the number of encrypted copies"
)

// UnmetSetting is a setting that the cluster cannot currently honor.
type UnmetSetting struct {
	Setting string // the setting, described as a noun phrase
	Why     string // the cause and the remedy
	// Command has the words of the command that Why suggests, if it is complete.
	Command []string
}

// UnmetText says that a setting is not in effect.
func UnmetText(setting string) string {
	switch setting {
	case SettingCopies:
		return "it has fewer copies than configured"
	case SettingEncryptedCopies:
		return "it has fewer encrypted copies than configured"
	}
	return setting + " is not in effect"
}

// UnmetSettings lists the settings of a volume that are not in effect. It finds only the cases that
// can be derived from the cluster state.
func (s *State) UnmetSettings(volume *Volume) []UnmetSetting {
	unmet := slices.Concat(s.unmetPlacement(volume), s.unmetDisk(volume), s.unmetEncryption(volume))
	if path := volume.Spec.KerberosExport(); path != "" && volume.Keys.Keytab.Public == "" {
		why := "the volume has no keytab; give it one with `holdfast volume keys set " + volume.Spec.Name +
			" --keytab FILE`"
		unmet = append(unmet, UnmetSetting{Setting: "Kerberos for export " + path, Why: why})
	}
	return unmet
}

// unmetPlacement lists the settings of a volume that could only be honored by moving replicas. Plan
// never moves a replica off a node where it is allowed, because a move can take days.
func (s *State) unmetPlacement(volume *Volume) []UnmetSetting {
	moving := len(volume.Former) > 0 || len(volume.Rebuild) > 0
	if volume.OnGroup() || moving {
		return nil
	}
	resource := volume.Resource()
	current := slices.Sorted(slices.Values(volume.Members))
	if !slices.Equal(s.wantMembers(resource), current) {
		return nil // Plan is about to change the members
	}

	var unmet []UnmetSetting
	members := volume.DataMembers()

	if len(resource.Prefer) > 0 {
		if node := s.NodeNamed(resource.Prefer[0]); node != nil && !slices.Contains(members, node.Number) {
			preference := UnmetSetting{Setting: "the preference for node " + node.Name, Why: "that node has no copy"}
			unmet = append(unmet, s.withMove(preference, volume, members[len(members)-1], node))
		}
	}
	if len(resource.Nodes) > 0 {
		return unmet // the administrator has chosen the nodes
	}

	// A zone is crowded if it holds several copies that are a majority of all copies.
	copies := make(map[string]int)
	crowded := ""
	var inCrowded uint64 // a member in that zone
	for _, member := range members {
		if node := s.Node(member); node != nil && node.Zone != "" {
			copies[node.Zone]++
			hasSeveral := copies[node.Zone] > 1
			hasMajority := 2*copies[node.Zone] > len(members)
			if hasSeveral && hasMajority {
				crowded = node.Zone
				inCrowded = member
			}
		}
	}
	if crowded == "" {
		return unmet
	}

	// A crowded zone is worth reporting only if a node in an unused zone could take a copy.
	for i := range s.Nodes {
		node := &s.Nodes[i]
		inUnusedZone := node.Zone != "" && copies[node.Zone] == 0
		if inUnusedZone && s.mayReceiveReplica(resource, node) {
			why := fmt.Sprintf("%d of its %d copies are in zone %s, and none is in zone %s",
				copies[crowded], len(members), crowded, node.Zone)
			distribution := UnmetSetting{Setting: "the distribution across zones", Why: why}
			return append(unmet, s.withMove(distribution, volume, inCrowded, node))
		}
	}
	return unmet
}

// withMove adds the remedy of moving a volume's copy from one node to another.
func (s *State) withMove(unmet UnmetSetting, volume *Volume, from uint64, to *Node) UnmetSetting {
	names := []string{to.Name}
	for _, member := range volume.DataMembers() {
		if member != from {
			names = append(names, s.NodeName(member))
		}
	}

	unmet.Command = []string{"holdfast", "volume", "set", volume.Spec.Name, "--nodes", strings.Join(names, ",")}
	unmet.Why += "; to move a copy there, run `" + strings.Join(unmet.Command, " ") + "`"
	return unmet
}
