package nodeport

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/peers"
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
func (p *Ports) remoteVolumes(s *cluster.State) map[uint32]*cluster.Volume {
	all := make(map[uint32]*cluster.Volume)
	self := s.Node(p.cfg.Self)
	for i := range s.Volumes {
		v := &s.Volumes[i]
		if v.Spec.NodePort != 0 && self != nil && self.Role == cluster.RoleData && !slices.Contains(v.ReplicaNodes(), self.Number) && !slices.Contains(s.Servers(v), self.Number) {
			all[v.ID] = v
		}
	}
	return all
}

// CloseStale closes the node ports of volumes that were deleted or changed. It also closes the
// ports of volumes now assigned to this node, because their servers open them.
func (p *Ports) CloseStale(s *cluster.State) {
	wanted := p.remoteVolumes(s)
	for id, r := range p.remote {
		if v := wanted[id]; v == nil || v.Spec.NodePort != r.port || !slices.Equal(s.Servers(v), r.members) {
			r.stop()
			r.work.Wait()
			delete(p.remote, id)
		}
	}
}

// OpenMissing opens the missing node ports and serves them until ctx is done. Call it after
// stopping the servers of volumes that have left this node.
func (p *Ports) OpenMissing(ctx context.Context, s *cluster.State) {
	for id, v := range p.remoteVolumes(s) {
		if p.remote[id] == nil {
			p.remote[id] = p.open(ctx, v, s.Servers(v))
		}
	}
}

// open opens the node port of a volume that other nodes hold.
func (p *Ports) open(ctx context.Context, v *cluster.Volume, members []uint64) *remoteVolume {
	ctx, stop := context.WithCancel(ctx)
	r := &remoteVolume{port: v.Spec.NodePort, members: members, stop: stop}
	leader := new(reportedLeader)
	name, id := v.Spec.Name, v.ID
	for _, m := range r.members {
		r.work.Go(func() { p.watchLeader(ctx, m, name, id, leader) })
	}
	target := func() forward.Target {
		node, changed := leader.Get()
		return forward.Target{Node: node, Changed: changed}
	}
	proxy := forward.ProxyConfig{Volume: uint64(id), Target: target, Log: p.cfg.Log.With("volume", name)} // the target is never this node
	r.work.Go(func() { p.Serve(ctx, r.port, proxy) })
	return r
}

// Wait waits until all ports are closed. Call it after the context passed to OpenMissing is done.
func (p *Ports) Wait() {
	for _, r := range p.remote {
		r.work.Wait()
	}
}

const (
	// LeaderHold is how long a node waits for a leader change before it responds that the leader is
	// unchanged.
	LeaderHold = 5 * time.Second
	// leaderRetry is the delay before an unresponsive node is asked for a volume's leader again.
	leaderRetry = 250 * time.Millisecond
)

// reportedLeader is a volume's leader as reported by its replica nodes.
type reportedLeader struct {
	forward.Leader
	mu   sync.Mutex
	term uint64 // term of the newest report
}

// record records a node's report. A node that was cut off or paused may still report an earlier
// leader.
func (r *reportedLeader) record(l peerapi.LeaderResult) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if l.Term >= r.term {
		r.term = l.Term
		r.Set(l.Node)
	}
}

// watchLeader updates leader from the reports of one replica node. Several nodes are watched
// concurrently, so the first node to learn of a new leader reports it.
func (p *Ports) watchLeader(ctx context.Context, member uint64, volume string, id uint32, leader *reportedLeader) {
	known := uint64(0)
	for ctx.Err() == nil {
		now, err := p.askLeader(ctx, member, volume, id, known)
		if err != nil {
			known = 0 // treat its next report as new
			wait.Pause(ctx, leaderRetry)
			continue
		}
		if now.Node != known && now.Node != 0 {
			leader.record(now)
		}
		known = now.Node
	}
}

func (p *Ports) askLeader(ctx context.Context, member uint64, volume string, id uint32, known uint64) (peerapi.LeaderResult, error) {
	limited, cancel := context.WithTimeout(ctx, LeaderHold+peers.AnswerTimeout)
	defer cancel()
	c, err := p.cfg.Peers.Client(member, "")
	if err != nil {
		return peerapi.LeaderResult{}, err
	}
	r, err := peerapi.OpLeader.CallNamed(limited, c.Conn, volume, peerapi.LeaderOptions{Wait: true, Known: known})
	if err == nil && r.ID != id {
		err = fmt.Errorf("volume %s is a different volume on that node", volume)
	}
	return r, err
}
