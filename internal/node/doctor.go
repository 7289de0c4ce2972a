package node

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/doctor"
	"holdfast/internal/cluster"
)

// doctor implements api.OpDoctor.
func (n *Node) doctor(ctx context.Context, _ api.None) ([]doctor.Result, error) {
	limited, cancel := context.WithTimeout(ctx, 2*doctor.Limit+time.Second)
	defer cancel()
	s := n.state()
	cfg := doctor.Config{Data: n.local.Data, Listen: n.local.Listen, Self: n.id.PeerAddress, Prober: prober{n}, Volumes: n.volumesHere(s)}
	cfg.Cache, cfg.Disks = uint64(n.local.Cache), make(map[string]string)
	for _, d := range n.disks.working()[1:] {
		cfg.Disks[d.name] = d.dir.Path
	}
	cfg.MetricsProblem = n.metricsPort.problem()
	others := n.asker.Ask(limited, s)
	status := n.localStatus(limited, s)
	others.Merge(&status)
	cfg.Links, cfg.LinksKnown = doctor.LinksOf(&status), true
	for i := range s.Nodes {
		if m := &s.Nodes[i]; m.Number != n.id.Node {
			r, known := others.Clocks[m.Number]
			cfg.Peers = append(cfg.Peers, doctor.Peer{Name: m.Name, Address: m.Peer, ClockOffset: r.Offset, ClockUncertainty: r.Uncertainty, ClockKnown: known})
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
			cfg.Addresses = append(cfg.Addresses, doctor.Address{Prefix: m.Prefix, Device: m.Device, Held: true, Rival: rivalOf(&status, m.Addr)})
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

// rivalOf returns the hardware address of a machine that is using a volume's address at the same
// time as the node that holds it, or "" if that node reports no conflict.
func rivalOf(s *api.Status, at netip.AddrPort) string {
	for i := range s.Volumes {
		for _, a := range s.Volumes[i].Addresses {
			if a.Address == at.String() && a.Rival != "" {
				return a.Rival
			}
		}
	}
	return ""
}

// prober detects machines outside the cluster that use a volume's address.
type prober struct{ n *Node }

// Probe implements doctor.Prober. The cluster's own nodes do not count.
func (p prober) Probe(ctx context.Context, addr netip.Addr, device string) (hardware string, err error) {
	s := p.n.state()
	for i := range s.Volumes {
		for _, m := range s.Volumes[i].Spec.FloatingMounts() {
			if m.Prefix.Addr() == addr {
				return p.n.checker.FindConflict(ctx, m.Prefix, device)
			}
		}
	}
	return "", fmt.Errorf("no volume has the address %s", addr)
}
