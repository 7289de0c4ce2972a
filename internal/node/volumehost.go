package node

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"time"

	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/network/forward"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/ledger"
	"holdfast/internal/storage/store"
)

// volumeHost is the view of the node that its volume servers use.
type volumeHost struct{ n *Node }

func (h volumeHost) State() *cluster.State { return h.n.state() }

func (h volumeHost) Note(e event.Event) { h.n.recordEvent(e) }

func (h volumeHost) Report(r cluster.Report) { h.n.outages.Record(r) }

func (h volumeHost) Changed() { h.n.cluster.Changes.Signal() }

func (h volumeHost) PeerAddresses() []netip.Addr { return h.n.peers.Addresses() }

func (h volumeHost) Do(ctx context.Context, by string, cmd cluster.Command) (cluster.Result, error) {
	return h.n.cluster.Do(ctx, by, cmd)
}

func (h volumeHost) AgreedTime(ctx context.Context) (time.Time, error) { return h.n.agreedTime(ctx) }

func (h volumeHost) Run(f func(ctx context.Context)) {
	h.n.work.Go(func() { f(h.n.ctx) })
}

func (h volumeHost) Peer(node uint64) (*peerapi.Client, error) { return h.n.peers.BulkClient(node, "") }

func (h volumeHost) ServeNodePort(ctx context.Context, port uint16, p forward.ProxyConfig) {
	h.n.nodePorts.Serve(ctx, port, p)
}

// diskHost is the volumeHost of the volumes on one disk.
type diskHost struct {
	volumeHost
	disk *dataDisk
}

func (h diskHost) Trash(dir, name string) error { return h.disk.dir.ToTrash(dir, name) }

func (h volumeHost) NewReplica(v *cluster.Volume, cfg replica.Config) (*replica.Replica, error) {
	n := h.n
	_, known := n.ledger.Get(uint64(v.ID))
	cfg.ID = v.MemberID(n.id.Node)
	cfg.Peers = v.First
	cfg.Fresh = !known
	cfg.Timing = clustergroup.Timing(n.state().Timing)
	cfg.Group, cfg.Incarnations = n.state().RaftName(v), n.ledger.Incarnations(uint64(v.ID))
	cfg.Ticks = &n.ticks
	cfg.Name = func(member transport.MemberID) string { return n.nodeName(member.Node()) }
	r, err := replica.New(cfg)
	if err != nil {
		return nil, err
	}
	// Add the ledger entry between creating the member and starting it. It must not be added
	// earlier, because a new member must first have durable state, or later, because a running
	// member has state that it could lose.
	if err := n.ledger.Add(uint64(v.ID), ledger.Entry{Since: n.cluster.Applied(), Generation: v.Generations[n.id.Node], Disk: n.disks.nameFor(v)}); err != nil {
		return nil, fmt.Errorf("record the new replica: %w", err)
	}
	return r, nil
}

// volumeConfig returns the configuration for this node's member of a volume.
func (n *Node) volumeConfig(v *cluster.Volume, d *dataDisk) *volumeserver.Config {
	c := &volumeserver.Config{
		Host: diskHost{volumeHost{n}, d}, Node: volumeserver.Node{Number: n.id.Node, Name: n.id.Name}, Dir: d.dir.Volume(v.Spec.Name, v.ID), Log: n.log,
		Disk: &d.space, Transport: n.transport, Fail: func(err error) { n.replicas.failed(d, err) }, Network: n.network, Neighbors: n.neighbors, Features: n.features,
		MaxConns: n.maxConns(), InflightBytes: int(n.local.Limits.InflightBytes),
		Caches: n.caches, Keyring: n.keyring, Platform: n.platform,
		SegmentBytes:    cmp.Or(n.tuning.SegmentBytes, int64(n.local.LogSegment)),
		CheckpointBytes: n.tuning.CheckpointBytes, RetainBytes: n.tuning.RetainBytes, RetainMaxBytes: n.tuning.RetainMaxBytes,
		Metrics: n.clients, Meters: n.meters,
	}
	if wrap := n.tuning.Store; wrap != nil {
		c.Wrap = func(st store.Store) store.Store { return wrap(d.dir.Path, st) }
	}
	return c
}
