package node

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"

	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// checkListeners checks the addresses that volumes would listen on for conflicts with the nodes and
// the other volumes.
func (n *Node) checkListeners(cmd *cluster.Command) error {
	state := n.state()
	switch {
	case cmd.AddVolume != nil:
		return errors.Join(state.CheckListeners(&cmd.AddVolume.Spec), n.checkHealthPort(&cmd.AddVolume.Spec))
	case cmd.SetVolume != nil:
		return errors.Join(state.CheckListeners(&cmd.SetVolume.Spec), n.checkHealthPort(&cmd.SetVolume.Spec))
	case cmd.ApplySpec != nil:
		err := cmd.ApplySpec.Spec.CheckPorts(state.Peers())
		for i := range cmd.ApplySpec.Spec.Volumes {
			err = errors.Join(err, n.checkHealthPort(&cmd.ApplySpec.Spec.Volumes[i]))
		}
		return err
	}
	return nil
}

// checkHealthPort rejects a node port on which this node serves health checks. It can check only
// the local configuration file, but the nodes of a cluster are usually configured alike.
func (n *Node) checkHealthPort(spec *config.VolumeSpec) error {
	host, port, err := net.SplitHostPort(n.local.Health)
	samePort := spec.NodePort != 0 && port == strconv.Itoa(int(spec.NodePort))
	if err != nil || !samePort {
		return nil
	}
	if addr, err := netip.ParseAddr(host); err == nil && addr.IsLoopback() {
		return nil // node ports are opened on the addresses that other machines connect to
	}
	return fmt.Errorf("volume %s: node_port: port %d is used for health checks on node %s (health in its "+
		"configuration file); use another port", spec.Name, spec.NodePort, n.id.Name)
}
