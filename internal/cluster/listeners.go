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

// CheckListeners returns config.Errors if an otherwise valid volume would listen on a port that a
// node or another volume uses, and nil otherwise. It is called before a command is proposed rather
// than when it is applied, because releases may differ in the conflicts that they detect.
func (s *State) CheckListeners(v *config.VolumeSpec) error {
	alone := config.Spec{Volumes: []config.VolumeSpec{*v}}
	if err := alone.CheckPorts(s.Peers()); err != nil {
		return err
	}
	return s.Spec().CheckListeners(v)
}
