package nodeport

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/peers"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/network/forward"
)

// remoteVolume is the node port of a volume that has no replica on this data node. The node still
// forwards the volume's clients, so that they can use any data node's address.
type remoteVolume struct {
	port    uint16
	members []uint64 // the nodes that hold the volume
	stop    context.CancelFunc
	work    sync.WaitGroup
}

// remoteVolumes returns the volumes that have no replica here but whose node ports this node must
// serve. A witness serves none, because it is small and may be far away.
func (p *Ports) remoteVolumes(state *cluster.State) map[uint32]*cluster.Volume {
	volumes := make(map[uint32]*cluster.Volume)
	self := state.Node(p.cfg.Self)
	if self == nil || self.Role != cluster.RoleData {
		return volumes
	}

	for i := range state.Volumes {
		volume := &state.Volumes[i]
		if volume.Spec.NodePort == 0 {
			continue
		}
		hasReplica := slices.Contains(volume.ReplicaNodes(), self.Number)
		if !hasReplica && !slices.Contains(state.Servers(volume), self.Number) {
			volumes[volume.ID] = volume
		}
	}
	return volumes
}

// CloseStale closes the node ports of volumes that were deleted or changed. It also closes the
// ports of volumes now assigned to this node, because their servers open them.
func (p *Ports) CloseStale(state *cluster.State) {
	wanted := p.remoteVolumes(state)
	for id, remote := range p.remote {
		volume := wanted[id]
		stale := volume == nil || volume.Spec.NodePort != remote.port ||
			!slices.Equal(state.Servers(volume), remote.members)
		if stale {
			remote.stop()
			remote.work.Wait()
			delete(p.remote, id)
		}
	}
}

// OpenMissing opens the missing node ports and serves them until ctx is done. Call it after
// stopping the servers of volumes that have left this node.
func (p *Ports) OpenMissing(ctx context.Context, state *cluster.State) {
	for id, volume := range p.remoteVolumes(state) {
		if p.remote[id] == nil {
			p.remote[id] = p.open(ctx, volume, state.Servers(volume))
		}
	}
}

// open opens the node port of a volume that other nodes hold. members are those nodes, which it
// watches to learn the leader. The port stays open until ctx is done or the result's stop function
// is called.
func (p *Ports) open(ctx context.Context, volume *cluster.Volume, members []uint64) *remoteVolume {
	ctx, stop := context.WithCancel(ctx)
	remote := &remoteVolume{port: volume.Spec.NodePort, members: members, stop: stop}

	leader := new(reportedLeader)
	name, id := volume.Spec.Name, volume.ID
	for _, member := range remote.members {
		remote.work.Go(func() { p.watchLeader(ctx, member, name, id, leader) })
	}

	// The target is never this node.
	target := func() forward.Target {
		node, changed := leader.Get()
		return forward.Target{Node: node, Changed: changed}
	}
	proxy := forward.ProxyConfig{Volume: uint64(id), Target: target, Log: p.cfg.Log.With("volume", name)}
	remote.work.Go(func() { p.Serve(ctx, remote.port, proxy) })
	return remote
}

// Wait waits until all ports are closed. Call it after the context passed to OpenMissing is done.
func (p *Ports) Wait() {
	for _, remote := range p.remote {
		remote.work.Wait()
	}
}

const (
	// LeaderHold is how long a node waits for a leader change before it responds that the leader is
	// unchanged.
	LeaderHold = 5 * time.Second
	// leaderRetryDelay is the delay before an unresponsive node is asked for a volume's leader
	// again.
	leaderRetryDelay = 250 * time.Millisecond
)

// reportedLeader is a volume's leader as reported by its replica nodes.
type reportedLeader struct {
	forward.Leader
	mu   sync.Mutex
	term uint64 // term of the newest report
}

// record stores the leader that a node has reported, unless a report of a later term has arrived. A
// node that was cut off or paused may still report an earlier leader.
func (r *reportedLeader) record(reported peerapi.LeaderResult) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if reported.Term >= r.term {
		r.term = reported.Term
		r.Set(reported.Node)
	}
}

// watchLeader updates leader from the reports of one replica node. Several nodes are watched
// concurrently, so the first node to learn of a new leader reports it.
func (p *Ports) watchLeader(ctx context.Context, member uint64, volume string, id uint32, leader *reportedLeader) {
	known := uint64(0) // the leader that this member last reported
	for ctx.Err() == nil {
		reported, err := p.askLeader(ctx, member, volume, id, known)
		if err != nil {
			known = 0 // treat its next report as new
			wait.Pause(ctx, leaderRetryDelay)
			continue
		}

		if reported.Node != known && reported.Node != 0 {
			leader.record(reported)
		}
		known = reported.Node
	}
}

// askLeader asks a member for a volume's leader. The member answers when the leader differs from
// known, or after LeaderHold. volume is the volume's name. The call fails if that name has an ID
// other than id on the member.
func (p *Ports) askLeader(
	ctx context.Context, member uint64, volume string, id uint32, known uint64,
) (peerapi.LeaderResult, error) {
	limited, cancel := pace.WithTimeout(ctx, LeaderHold+peers.AnswerTimeout)
	defer cancel()

	client, err := p.cfg.Peers.Client(member, "" /* by */)
	if err != nil {
		return peerapi.LeaderResult{}, err
	}

	result, err := peerapi.OpLeader.CallNamed(limited, client.Conn, volume,
		peerapi.LeaderOptions{Wait: true, Known: known})
	if err == nil && result.ID != id {
		err = fmt.Errorf("volume %s is a different volume on that node", volume)
	}
	return result, err
}
