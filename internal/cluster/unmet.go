package cluster

import (
	"fmt"
	"slices"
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
}

// UnmetSetting lists the settings of a volume that are not in effect. It finds only the cases that
// can be derived from the cluster state.
func (s *State) UnmetSettings(v *Volume) []UnmetSetting {
	all := slices.Concat(s.unmetPlacement(v), s.unmetDisk(v), s.unmetEncryption(v))
	if path := v.Spec.KerberosExport(); path != "" && v.Keys.Keytab.Public == "" {
		all = append(all, UnmetSetting{"Kerberos for export " + path, "the volume has no keytab; give it one with `holdfast volume keys set " + v.Spec.Name + " --keytab FILE`"})
	}
	return all
}

// unmetPlacement lists the settings of a volume that could only be honored by moving replicas. Plan
// never moves a replica off a node where it is allowed, because a move can take days.
func (s *State) unmetPlacement(v *Volume) []UnmetSetting {
	r := v.Resource()
	if v.OnGroup() || len(v.Former) > 0 || len(v.Rebuild) > 0 || !slices.Equal(s.wantMembers(r), slices.Sorted(slices.Values(v.Members))) {
		return nil
	}
	var all []UnmetSetting
	members := v.DataMembers()
	remedy := fmt.Sprintf("use `holdfast volume set %s --nodes` to move the copies", v.Spec.Name)
	if len(r.Prefer) > 0 {
		if n := s.NodeNamed(r.Prefer[0]); n != nil && !slices.Contains(members, n.Number) {
			all = append(all, UnmetSetting{"the preference for node " + n.Name, "that node has no copy; " + remedy})
		}
	}
	if len(r.Nodes) > 0 {
		return all // the administrator has chosen the nodes
	}
	copies, crowded := make(map[string]int), ""
	for _, m := range members {
		if n := s.Node(m); n != nil && n.Zone != "" {
			copies[n.Zone]++
			if 2*copies[n.Zone] > len(members) && copies[n.Zone] > 1 {
				crowded = n.Zone
			}
		}
	}
	for i := range s.Nodes {
		if n := &s.Nodes[i]; crowded != "" && n.Zone != "" && copies[n.Zone] == 0 && s.mayReceiveReplica(r, n) {
			why := fmt.Sprintf("%d of its %d copies are in zone %s, and none is in zone %s; %s", copies[crowded], len(members), crowded, n.Zone, remedy)
			return append(all, UnmetSetting{"the distribution across zones", why})
		}
	}
	return all
}
