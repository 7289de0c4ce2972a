package node

import (
	"context"

	"holdfast/client/api"
	"holdfast/internal/admin/doctor"
	"holdfast/internal/base/memory"
	"holdfast/internal/base/pace"
	"holdfast/internal/cluster"
	"holdfast/internal/network/identity"
	"holdfast/internal/node/limits"
	"holdfast/internal/raft/durable"
)

// doctor implements api.OpDoctor.
func (n *Node) doctor(ctx context.Context, _ api.None) ([]api.Finding, error) {
	state := n.state()
	cfg := doctor.Config{Data: n.local.Data, Listen: n.local.Listen, Self: n.id.PeerAddress}
	cfg.Cache = uint64(limits.CacheBytes(n.local, n.memory))
	cfg.MemoryLimit = uint64(n.memory.Limit())
	cfg.Witness = durable.IsWitness(n.id.Node)
	cfg.MemoryProblem = memory.Check(cfg.MemoryLimit, cfg.Witness, limits.CountVolumes(state, n.id.Node))

	// The checks would wait for a disk that hangs. The alerts report those that are left out.
	cfg.Disks = make(map[string]string)
	cfg.Fast = make(map[string]string)
	for _, one := range n.disks.ForVolumes() {
		if one.Err() != nil {
			continue
		}
		if one != n.disks.Data() {
			cfg.Disks[one.Name] = one.Dir.Path
		}
		if fast := one.Fast(); fast != nil && fast.Err() == nil {
			cfg.Fast[one.Dir.Path] = fast.Dir.Path
		}
	}
	cfg.MetricsProblem = n.metricsPort.Problem()
	cfg.GuestProblem = n.network.GuestProblem()

	status := n.Status(ctx, false /* local */)
	cfg.Alerts = status.Alerts
	if self := status.NodeNamed(status.Node); self != nil {
		cfg.Resources = self.Resources
	}

	for i := range state.Nodes {
		if node := &state.Nodes[i]; node.Number != n.id.Node {
			cfg.Peers = append(cfg.Peers, doctor.Peer{Name: node.Name, Address: n.peers.Address(node.Number)})
		}
	}

	for i := range state.Volumes {
		vol := &state.Volumes[i]
		cfg.Reserve = max(cfg.Reserve, uint64(vol.Spec.Reserve))
		for _, addr := range vol.Spec.MountAddrs() {
			cfg.NFS = append(cfg.NFS, addr.String())
		}
		for _, mount := range vol.Spec.FloatingMounts() {
			cfg.Addresses = append(cfg.Addresses, mount.Prefix.Addr())
			if n.network.MayStrand(mount.Prefix, mount.Device, !vol.Spec.Address.OnLink()) {
				cfg.Stranding = append(cfg.Stranding, mount.Prefix.Addr())
			}
		}

		// A witness has no cluster key, so it cannot read the keytab.
		usesKerberos := vol.Keys.Keytab.Public != "" || vol.Spec.KerberosExport() != ""
		if usesKerberos && n.id.Role == identity.RoleData {
			cfg.Kerberos = append(cfg.Kerberos, n.kerberosFacts(vol))
		}
	}

	// The status and each check limit their own time. With a common deadline, a silent peer could
	// leave no time for the checks.
	return doctor.Run(pace.With(ctx, n.pace), cfg), nil
}

// kerberosFacts collects what the doctor needs to check a volume's Kerberos setup.
func (n *Node) kerberosFacts(vol *cluster.Volume) doctor.KerberosVolume {
	keytab, err := n.keyring.Keytab(vol)
	facts := doctor.KerberosVolume{Name: vol.Spec.Name, Err: err}
	if keytab != nil {
		facts.Keys = keytab.Keys()
	}

	// With a node port, the name that clients mount may be that of a node or a balancer.
	if vol.Spec.NodePort == 0 {
		for _, mount := range vol.Spec.FloatingMounts() {
			facts.Addresses = append(facts.Addresses, mount.Addr.Addr())
		}
	}

	if server := n.server(vol.ID); server != nil {
		facts.ClientAhead = server.KerberosClockAhead()
	}
	return facts
}
