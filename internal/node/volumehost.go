package node

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"time"

	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/network/forward"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/node/confirm"
	"holdfast/internal/node/disk"
	"holdfast/internal/node/limits"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/ledger"
	"holdfast/internal/storage/store"
)

// volumeHost is the view of the node that its volume servers use.
type volumeHost struct{ node *Node }

// State implements volumeserver.Host.
func (h volumeHost) State() *cluster.State { return h.node.state() }

// Confirm implements volumeserver.Host.
func (h volumeHost) Confirm(ctx context.Context) (cluster.Confirmed, error) {
	return h.node.cluster.Confirm(ctx, confirm.ReadTimeout)
}

// Note implements volumeserver.Host.
func (h volumeHost) Note(e event.Event) { h.node.recordEvent(e) }

// Report implements volumeserver.Host.
func (h volumeHost) Report(r cluster.Report) { h.node.outages.Record(r) }

// Changed implements volumeserver.Host.
func (h volumeHost) Changed() { h.node.cluster.Changes.Signal() }

// PeerAddresses implements volumeserver.Host.
func (h volumeHost) PeerAddresses() []netip.Addr { return h.node.peers.Addresses() }

// Do implements volumeserver.Host.
func (h volumeHost) Do(ctx context.Context, by string, cmd cluster.Command) (cluster.Result, error) {
	return h.node.cluster.Do(ctx, by, cmd)
}

// AgreedTime implements volumeserver.Host.
func (h volumeHost) AgreedTime(ctx context.Context) (time.Time, error) {
	return h.node.commands.AgreedTime(ctx)
}

// MajorityTime implements volumeserver.Host.
func (h volumeHost) MajorityTime(ctx context.Context) (_ time.Time, outvoted bool) {
	return h.node.peers.MajorityTime(ctx, h.node.state().Nodes, h.node.platform.Now)
}

// Run implements volumeserver.Host.
func (h volumeHost) Run(f func(ctx context.Context)) {
	h.node.work.Go(func() { f(h.node.ctx) })
}

// Peer implements volumeserver.Host.
func (h volumeHost) Peer(node uint64) (*peerapi.Client, error) {
	return h.node.peers.BulkClient(node, "" /* by */)
}

// ServeNodePort implements volumeserver.Host.
func (h volumeHost) ServeNodePort(ctx context.Context, port uint16, p forward.ProxyConfig) {
	h.node.nodePorts.Serve(ctx, port, p)
}

// diskHost is the volumeHost of the volumes on one disk.
type diskHost struct {
	volumeHost
	disk *disk.Disk
}

// Trash implements volumeserver.Host.
func (h diskHost) Trash(dir, name string) error { return h.disk.Dir.ToTrash(dir, name) }

// NewReplica creates this node's member of a volume's Raft group, and records it in the ledger.
func (h diskHost) NewReplica(vol *cluster.Volume, cfg replica.Config) (*replica.Replica, error) {
	node := h.node
	_, known := node.ledger.Get(uint64(vol.ID))
	cfg.ID = vol.MemberID(node.id.Node)
	cfg.Peers = vol.First
	cfg.Fresh = !known
	cfg.Timing = clustergroup.Timing(node.state().Timing)
	cfg.Group = node.state().RaftName(vol)
	cfg.Incarnations = node.ledger.Incarnations(uint64(vol.ID))
	cfg.Ticks = &node.ticks
	cfg.Name = func(member transport.MemberID) string { return node.nodeName(member.Node()) }
	cfg.Zone = node.cascadeZone
	if wrap := node.tuning.Log; wrap != nil {
		cfg.Log = wrap(h.disk.Dir.Volume(vol.Spec.Name, vol.ID), cfg.Log)
	}
	cfg.Log = node.usage.TimeLog(cfg.Log)

	created, err := replica.New(cfg)
	if err != nil {
		return nil, err
	}

	// Add the ledger entry between creating the member and starting it. It must not be added
	// earlier, because a new member must first have durable state, or later, because a running
	// member has state that it could lose.
	entry := ledger.Entry{
		Since:      node.cluster.Applied(),
		Generation: vol.Generations[node.id.Node],
		Disk:       h.disk.Name,
	}
	if err := node.ledger.Add(uint64(vol.ID), entry); err != nil {
		return nil, fmt.Errorf("record the new replica: %w", err)
	}
	return created, nil
}

// cascadeZone returns the zone of a member's node, and whether the member may be part of a cascade.
func (n *Node) cascadeZone(member uint64) (zone string, ok bool) {
	state := n.state()
	node := state.Node(transport.MemberID(member).Node())
	if node == nil || state.Version < clusterversion.Cascade {
		return "", false
	}
	return node.Zone, true
}

// volumeConfig returns the configuration for this node's member of a volume.
func (n *Node) volumeConfig(vol *cluster.Volume, home *disk.Disk) *volumeserver.Config {
	cfg := &volumeserver.Config{
		Host:            diskHost{volumeHost: volumeHost{node: n}, disk: home},
		Node:            volumeserver.Node{Number: n.id.Node, Name: n.id.Name},
		Dir:             home.Dir.Volume(vol.Spec.Name, vol.ID),
		Log:             n.log,
		Disk:            &home.Space,
		OnFailure:       func(err error) { n.announceFailedCopy(vol.ID, err) },
		Notices:         &n.notices,
		Transport:       n.transport,
		Network:         n.network,
		Neighbors:       n.neighbors,
		Features:        n.features,
		MaxConns:        n.maxConns(),
		InflightBytes:   int(n.local.Limits.InflightBytes),
		Volumes:         limits.CountVolumes(n.state(), n.id.Node),
		Caches:          n.caches,
		Keyring:         n.keyring,
		Platform:        n.platform,
		SegmentBytes:    cmp.Or(n.tuning.SegmentBytes, int64(n.local.LogSegment)),
		CheckpointBytes: n.tuning.CheckpointBytes,
		RetainBytes:     n.tuning.RetainBytes,
		RetainMaxBytes:  n.tuning.RetainMaxBytes,
		ScrubInterval:   n.tuning.ScrubInterval,
		Metrics:         n.clientMetrics,
		Meters:          n.meters,
		CPUShare:        n.usage.CPUShare,
	}

	if wrap := n.tuning.Store; wrap != nil {
		cfg.Wrap = func(st store.Store) store.Store { return wrap(home.Dir.Path, vol.Spec.Name, st) }
	}
	return cfg
}
