package cluster

import "holdfast/internal/cluster/config"

// Peers returns the host and port of each data node, keyed by node name.
func (s *State) Peers() map[string]string {
	peers := make(map[string]string)
	for i := range s.Nodes {
		if n := &s.Nodes[i]; n.Role == RoleData {
			peers[n.Name] = n.Peer
		}
	}
	return peers
}

// CheckListeners returns config.Errors if volume v would listen on a port that a node or another
// volume already uses. The volume must be valid in all other respects. The check runs before a
// command is proposed rather than when it is applied, because different releases may detect
// different conflicts.
func (s *State) CheckListeners(v *config.VolumeSpec) error {
	alone := config.Spec{Volumes: []config.VolumeSpec{*v}}
	if err := alone.CheckPorts(s.Peers()); err != nil {
		return err
	}
	return s.Spec().CheckListeners(v)
}
