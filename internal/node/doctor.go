package node

import (
	"context"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/doctor"
	"holdfast/internal/cluster"
)

// doctor implements api.OpDoctor.
func (n *Node) doctor(ctx context.Context, _ api.None) ([]api.Finding, error) {
	limited, cancel := context.WithTimeout(ctx, 2*doctor.Limit+time.Second)
	defer cancel()
	s := n.state()
	cfg := doctor.Config{Data: n.local.Data, Listen: n.local.Listen, Self: n.id.PeerAddress}
	cfg.Cache = uint64(n.local.Cache)
	cfg.Disks = make(map[string]string)
	for _, d := range n.disks.working()[1:] {
		cfg.Disks[d.name] = d.dir.Path
	}
	cfg.MetricsProblem = n.metricsPort.problem()
	cfg.Alerts = n.Status(limited, false).Alerts
	for i := range s.Nodes {
		if m := &s.Nodes[i]; m.Number != n.id.Node {
			cfg.Peers = append(cfg.Peers, doctor.Peer{Name: m.Name, Address: m.Peer})
		}
	}
	for i := range s.Volumes {
		spec := &s.Volumes[i].Spec
		for _, at := range spec.MountAddrs() {
			cfg.NFS = append(cfg.NFS, at.String())
		}
		if v := &s.Volumes[i]; n.id.ClusterKey != nil && (v.Keys.Keytab.Public != "" || spec.KerberosExport() != "") {
			cfg.Kerberos = append(cfg.Kerberos, n.kerberosFacts(v))
		}
		cfg.Reserve = max(cfg.Reserve, uint64(spec.Reserve))
		for _, m := range spec.FloatingMounts() {
			cfg.Addresses = append(cfg.Addresses, m.Prefix.Addr())
		}
	}
	return doctor.Run(limited, cfg), nil
}

func (n *Node) kerberosFacts(v *cluster.Volume) doctor.KerberosVolume {
	keytab, err := n.keyring.Keytab(v)
	facts := doctor.KerberosVolume{Name: v.Spec.Name, Err: err}
	if keytab != nil {
		facts.Keys = keytab.Keys()
	}
	if v.Spec.NodePort == 0 { // otherwise the name may be that of a node or a balancer
		for _, m := range v.Spec.FloatingMounts() {
			facts.Addresses = append(facts.Addresses, m.Addr.Addr())
		}
	}
	if s := n.server(v.ID); s != nil {
		facts.ClientAhead = s.KerberosClockAhead()
	}
	return facts
}
