package commands

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"

	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// CheckListeners checks the addresses that volumes would listen on for conflicts with the nodes and
// the other volumes.
func (s *Submitter) CheckListeners(cmd *cluster.Command) error {
	state := s.cfg.Cluster.State()
	switch {
	case cmd.AddVolume != nil:
		return errors.Join(state.CheckListeners(&cmd.AddVolume.Spec), s.checkHealthPort(&cmd.AddVolume.Spec))
	case cmd.SetVolume != nil:
		return errors.Join(state.CheckListeners(&cmd.SetVolume.Spec), s.checkHealthPort(&cmd.SetVolume.Spec))
	case cmd.ApplySpec != nil:
		err := cmd.ApplySpec.Spec.CheckPorts(state.Peers())
		for i := range cmd.ApplySpec.Spec.Volumes {
			err = errors.Join(err, s.checkHealthPort(&cmd.ApplySpec.Spec.Volumes[i]))
		}
		return err
	}
	return nil
}

// checkHealthPort rejects a node port on which this node serves health checks. It can check only
// the local configuration file, but the nodes of a cluster are usually configured alike.
func (s *Submitter) checkHealthPort(spec *config.VolumeSpec) error {
	host, port, err := net.SplitHostPort(s.cfg.Health)
	samePort := spec.NodePort != 0 && port == strconv.Itoa(int(spec.NodePort))
	if err != nil || !samePort {
		return nil
	}
	if addr, err := netip.ParseAddr(host); err == nil && addr.IsLoopback() {
		return nil // node ports are opened on the addresses that other machines connect to
	}
	return fmt.Errorf("volume %s: node_port: port %d is used for health checks on node %s (health in its "+
		"configuration file); use another port", spec.Name, spec.NodePort, s.cfg.Name)
}
