// Package recovery implements `holdfast recover`, which lets an administrator bring back volumes
// that have permanently lost their majority.
//
// A recovered volume gets a new Raft group that starts from the files of one replica
// (node/adopt.go), so that no member of the former group can join it. Clients find the volume at
// the same address and must reopen their files, unless the replica is known to be complete. If the
// cluster's Raft group has also lost its majority, the node first abandons all other nodes
// (clustergroup/alone.go).
package recovery

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/peers"
	"holdfast/internal/admin/report"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
)

const (
	// lostAfter is how long a Raft group must be leaderless before an administrator may declare its
	// majority lost.
	lostAfter = 3 * time.Second
	// copiesTimeout is how long other nodes may take to report their replicas.
	copiesTimeout = 800 * time.Millisecond
	// lostTimeout is how long a request waits until either a leader is elected or the majority
	// counts as lost.
	lostTimeout = 10 * time.Second
)

// Recoverer performs recovery on one node.
type Recoverer struct{ cfg Config }

// Config configures a Recoverer.
type Config struct {
	Self    uint64 // this node's number
	Name    string // this node's name
	Cluster Cluster
	Peers   Peers
	// Status returns the status of the whole cluster.
	Status func(ctx context.Context) api.Status
	// Copies returns this node's volume replicas.
	Copies func() []api.LastCopy
	// ContinueAlone makes this node continue without any other node, using its replicas of the
	// given volumes. whole lists the replicas that are complete. The node restarts when ctx, the
	// request's context, is done.
	ContinueAlone func(ctx context.Context, by string, volumes, whole []uint32) error
}

// Cluster is this node's member of the cluster's Raft group.
type Cluster interface {
	// State returns this node's view of the cluster state.
	State() *cluster.State
	// Volume finds a volume by name.
	Volume(name string) (*cluster.Volume, error)
	// Do executes a cluster command on behalf of a user, and returns when this node has applied it.
	Do(ctx context.Context, by string, cmd cluster.Command) (cluster.Result, error)
}

// Peers provides access to the other nodes.
type Peers interface {
	// Client returns a client for a node's API that acts on behalf of the user named in by.
	Client(node uint64, by string) (*peerapi.Client, error)
}

// New returns the recoverer of a node.
func New(c Config) *Recoverer { return &Recoverer{cfg: c} }

// Recover implements api.OpRecover.
func (r *Recoverer) Recover(ctx context.Context, by string, q api.RecoverRequest) (api.Recovery, error) {
	if durable.IsWitness(r.cfg.Self) {
		return api.Recovery{}, api.Errorf(http.StatusConflict, "node %s is a witness and holds no data: run this on a remaining data node", r.cfg.Name)
	}
	if q.Volume != "" {
		if _, err := r.cfg.Cluster.Volume(q.Volume); err != nil {
			return api.Recovery{}, err
		}
	}
	status, alone, err := r.lostMajority(ctx)
	if err != nil {
		return api.Recovery{}, err
	}
	state := r.cfg.Cluster.State()
	p := newPlan(state, &status, r.askCopies(ctx, state))
	switch {
	case q.RolledBack:
		if err := p.rolledBack(q.Volume, alone); err != nil {
			return api.Recovery{}, err
		}
	case alone:
		p.continueAlone()
		r.checkAddresses(ctx, state, p)
	default:
		p.continueVolumes(q.Volume)
		r.checkAddresses(ctx, state, p)
	}
	switch {
	case !q.Do || p.Empty():
		return p.Recovery, nil
	case len(p.Objections) > 0 && !q.Force:
		return p.Recovery, api.Errorf(http.StatusConflict, "nothing was changed: %s", p.Objections[0])
	case alone:
		volumes, whole := groupsOf(p.Volumes)
		return p.Recovery, r.cfg.ContinueAlone(ctx, by, volumes, whole)
	}
	return p.Recovery, r.proposeRecovery(ctx, by, p.Volumes)
}

// lostMajority waits until the cluster and every volume either has a leader or has clearly lost its
// majority, and returns the status. alone is true if the cluster has no leader.
func (r *Recoverer) lostMajority(ctx context.Context) (s api.Status, alone bool, err error) {
	slack := r.cfg.Cluster.State().Timing.Slack()
	longestElection := lostAfter + slack

	limited, cancel := context.WithTimeout(ctx, lostTimeout+2*slack)
	defer cancel()
	for began := time.Now(); limited.Err() == nil; {
		s = r.cfg.Status(limited)
		between := s.Quorum.Leaderless > 0 && s.Quorum.Leaderless < longestElection
		for i := range s.Volumes {
			v := &s.Volumes[i]
			between = between || (!report.IsServed(v) && v.UnservedFor > 0 && v.UnservedFor < longestElection)
			// Followers briefly remember a leader that is gone.
			secondhand := v.Leader != "" && v.Role != core.RoleLeader.String()
			between = between || (secondhand && time.Since(began) < longestElection)
		}
		for i := range s.Nodes {
			// Its connections show in a moment whether the node is slow or has just failed.
			between = between || (s.Nodes[i].Slow() && time.Since(began) < api.ConnectionLinger)
		}
		if !between {
			return s, s.Quorum.Leaderless > 0, nil
		}
		wait.Pause(limited, 10*clustergroup.LeaderPoll)
	}
	return s, false, api.Errorf(http.StatusServiceUnavailable, "leadership keeps changing, so nothing can be declared lost: check `holdfast status` and try again")
}

// askCopies collects the replicas of all data nodes that respond.
func (r *Recoverer) askCopies(ctx context.Context, state *cluster.State) []api.LastCopy {
	limited, cancel := context.WithTimeout(ctx, copiesTimeout)
	defer cancel()
	all := r.cfg.Copies()
	var mu sync.Mutex
	var wg sync.WaitGroup
	for i := range state.Nodes {
		number := state.Nodes[i].Number
		if number == r.cfg.Self || durable.IsWitness(number) {
			continue
		}
		c, err := r.cfg.Peers.Client(number, "")
		if err != nil {
			continue
		}
		wg.Go(func() {
			copies, err := peerapi.OpCopies.Call(limited, c.Conn, api.None{})
			if err != nil {
				return // not responding
			}
			mu.Lock()
			defer mu.Unlock()
			all = append(all, copies...)
		})
	}
	wg.Wait()
	return all
}

// checkAddresses adds an objection for each volume whose address still responds, which suggests
// that a node that is unreachable from here is serving it.
func (r *Recoverer) checkAddresses(ctx context.Context, state *cluster.State, p *plan) {
	limited, cancel := context.WithTimeout(ctx, peers.AnswerTimeout)
	defer cancel()
	for i := range p.Volumes {
		v := state.Volume(p.Volumes[i].Volume)
		if v == nil {
			continue
		}
		for _, m := range v.Spec.FloatingMounts() {
			conn, err := platform.Dial(limited, "tcp", m.Addr.String())
			if err != nil {
				continue
			}
			conn.Close()
			p.addObjection("a server is responding at %s, the address of volume %s: the other nodes are probably up and serving it, and only this node is cut off", m.Addr, v.Spec.Name)
			break
		}
	}
}

// proposeRecovery asks the cluster to recover the volumes from the given replicas. It sends one
// command for each node that holds any of them.
func (r *Recoverer) proposeRecovery(ctx context.Context, by string, volumes []api.LastCopy) error {
	copies := map[uint64][]api.LastCopy{}
	for _, c := range volumes {
		copies[c.ID] = append(copies[c.ID], c)
	}
	for on, copies := range copies {
		c := cluster.Recover{On: on}
		c.Volumes, c.Whole = groupsOf(copies)
		res, err := r.cfg.Cluster.Do(ctx, by, cluster.Command{Recover: &c})
		err = errors.Join(err, res.Err())
		if err != nil {
			return err
		}
	}
	return nil
}

// groupsOf returns the Raft group IDs of the replicas: first of all of them, then of only those
// that are complete.
func groupsOf(copies []api.LastCopy) (all, whole []uint32) {
	for _, c := range copies {
		all = append(all, c.Group)
		if c.Complete {
			whole = append(whole, c.Group)
		}
	}
	return all, whole
}
