package nodeport

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/peers"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/network/forward"
)

// remoteVolume is the node port of a volume that this data node keeps no part of: it forwards the
// volume's clients all the same, so that every data node's own address serves.
type remoteVolume struct {
	port    uint16
	members []uint64 // that keep the volume
	stop    context.CancelFunc
	work    sync.WaitGroup
}

// wanted returns the volumes whose node ports are to be served here, although other nodes
// keep them. A witness serves none: it is small, and may be far away.
func (p *Ports) wanted(s *cluster.State) map[uint32]*cluster.Volume {
	all := make(map[uint32]*cluster.Volume)
	self := s.Node(p.cfg.Self)
	for i := range s.Volumes {
		v := &s.Volumes[i]
		if v.Spec.NodePort != 0 && self != nil && self.Role == cluster.RoleData && !slices.Contains(v.Keepers(), self.Number) && !slices.Contains(s.Servers(v), self.Number) {
			all[v.ID] = v
		}
	}
	return all
}

// End closes the node ports of volumes that are gone or have changed, and of those that this node
// is to keep: their servers open them.
func (p *Ports) End(s *cluster.State) {
	wanted := p.wanted(s)
	for id, r := range p.remote {
		if v := wanted[id]; v == nil || v.Spec.NodePort != r.port || !slices.Equal(s.Servers(v), r.members) {
			r.stop()
			r.work.Wait()
			delete(p.remote, id)
		}
	}
}

// Begin opens those that are to be open, until ctx ends. It follows the end of the servers that
// this node gives up.
func (p *Ports) Begin(ctx context.Context, s *cluster.State) {
	for id, v := range p.wanted(s) {
		if p.remote[id] == nil {
			p.remote[id] = p.open(ctx, v, s.Servers(v))
		}
	}
}

// open opens the node port of a volume that other nodes keep.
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
	proxy := forward.ProxyConfig{Volume: uint64(id), Target: target, Log: p.cfg.Log.With("volume", name)} // target is never here
	r.work.Go(func() { p.Serve(ctx, r.port, proxy) })
	return r
}

// Wait waits until all are closed, after the end of what Begin was given.
func (p *Ports) Wait() {
	for _, r := range p.remote {
		r.work.Wait()
	}
}

const (
	// LeaderHold is how long a node waits for a change before it says that the leader is who it
	// was.
	LeaderHold = 5 * time.Second
	// leaderRetry is how soon a node that has not answered is asked again who leads a volume.
	leaderRetry = 250 * time.Millisecond
)

// reportedLeader is who leads a volume by what nodes that keep it have said.
type reportedLeader struct {
	forward.Leader
	mu   sync.Mutex
	term uint64 // of the newest that was heard
}

// note takes what a node has said. One that was cut off, or stood still, may still know of an
// earlier leader only.
func (r *reportedLeader) note(l api.LeaderResult) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if l.Term >= r.term {
		r.term = l.Term
		r.Set(l.Node)
	}
}

// watchLeader keeps leader as a node says that keeps the volume. Several are asked at the same
// time: whoever hears of a new leader first tells it first.
func (p *Ports) watchLeader(ctx context.Context, member uint64, volume string, id uint32, leader *reportedLeader) {
	known := uint64(0)
	for ctx.Err() == nil {
		now, err := p.askLeader(ctx, member, volume, id, known)
		if err != nil {
			known = 0 // what it says next is news
			wait.Pause(ctx, leaderRetry)
			continue
		}
		if now.Node != known && now.Node != 0 {
			leader.note(now)
		}
		known = now.Node
	}
}

func (p *Ports) askLeader(ctx context.Context, member uint64, volume string, id uint32, known uint64) (api.LeaderResult, error) {
	limited, cancel := context.WithTimeout(ctx, LeaderHold+peers.AnswerTimeout)
	defer cancel()
	c, err := p.cfg.Peers.Client(member, "")
	if err != nil {
		return api.LeaderResult{}, err
	}
	r, err := c.Leader(limited, volume, known)
	if err == nil && r.ID != id {
		err = fmt.Errorf("volume %s is another one there", volume)
	}
	return r, err
}
