// Package recovery has volumes continue whose majority is lost for good, if a person decides so:
// `holdfast recover`.
//
// A volume gets a raft group of its own then, which begins with the files of one copy
// (node/adopt.go), so that nobody of the former group can come into the new one. Its clients find
// it where it was, and have to open their files again, unless the copy is known to have everything.
// If the cluster's own group has lost its majority, too, the node first continues without all
// others (clustergroup/alone.go).
package recovery

import (
	"context"
	"errors"
	"net"
	"net/http"
	"sync"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/peers"
	"holdfast/internal/admin/report"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/raft/replica"
)

const (
	// lostAfter is for how long there must have been no leader before a person may call a majority
	// lost.
	lostAfter = 3 * time.Second
	// copiesTimeout is how long other nodes may take to tell of their copies.
	copiesTimeout = 800 * time.Millisecond
	// lostTimeout is how long a request waits for that, or for a leader.
	lostTimeout = 10 * time.Second
)

// Recoverer does that at one node.
type Recoverer struct{ cfg Config }

// Config is what a recoverer works with.
type Config struct {
	Self    uint64 // this node's number
	Name    string // and name
	Cluster Cluster
	Peers   Peers
	// Status tells of the whole cluster.
	Status func(ctx context.Context) api.Status
	// Copies are this node's copies of volumes.
	Copies func() []api.LastCopy
	// GoAlone has this node continue without all others, with its copies of these groups, of which
	// some are whole. It starts again for that when ctx ends, which is the request's.
	GoAlone func(ctx context.Context, by string, volumes, whole []uint32) error
}

// Cluster is the cluster's own group at this node.
type Cluster interface {
	// State returns the cluster's state as far as this node knows it.
	State() *cluster.State
	// Volume finds a volume by name.
	Volume(name string) (*cluster.Volume, error)
	// Do has the cluster execute a command for somebody, and returns when this node has applied it.
	Do(ctx context.Context, by string, cmd cluster.Command) (cluster.Result, error)
}

// Peers are the other nodes.
type Peers interface {
	// Client returns a client of a node's API that speaks for somebody.
	Client(node uint64, by string) (*api.Client, error)
}

// New returns the recoverer of a node.
func New(c Config) *Recoverer { return &Recoverer{cfg: c} }

// Recover implements api.Backend.
func (r *Recoverer) Recover(ctx context.Context, by string, q api.RecoverRequest) (api.Recovery, error) {
	if replica.IsWitness(r.cfg.Self) {
		return api.Recovery{}, api.Errorf(http.StatusConflict, "node %s is a witness and keeps no data: run this on a data node that is left", r.cfg.Name)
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
	if alone {
		p.goAlone()
	} else {
		p.goOn(q.Volume)
	}
	r.doubtAddresses(ctx, state, p)
	switch {
	case !q.Do || p.Nothing():
		return p.Recovery, nil
	case len(p.Doubts) > 0 && !q.Force:
		return p.Recovery, api.Errorf(http.StatusConflict, "nothing was changed: %s", p.Doubts[0])
	case alone:
		volumes, whole := groupsOf(p.Volumes)
		return p.Recovery, r.cfg.GoAlone(ctx, by, volumes, whole)
	}
	return p.Recovery, r.proposeRecovery(ctx, by, p.Volumes)
}

// lostMajority returns the status when it is certain of each volume, and of the cluster's own
// group, whether there is a leader. alone: the cluster's group has none.
func (r *Recoverer) lostMajority(ctx context.Context) (s api.Status, alone bool, err error) {
	limited, cancel := context.WithTimeout(ctx, lostTimeout)
	defer cancel()
	for began := time.Now(); limited.Err() == nil; {
		s = r.cfg.Status(limited)
		between := s.Group.Leaderless > 0 && s.Group.Leaderless < lostAfter
		for i := range s.Volumes {
			v := &s.Volumes[i]
			between = between || !report.IsServed(v) && v.Unserved > 0 && v.Unserved < lostAfter
			// Others remember for a moment a leader that is gone.
			hearsay := v.Leader != "" && v.Role != replica.RoleLeader.String()
			between = between || hearsay && time.Since(began) < lostAfter
		}
		if !between {
			return s, s.Group.Leaderless > 0, nil
		}
		wait.Pause(limited, 10*clustergroup.LeaderPoll)
	}
	return s, false, api.Errorf(http.StatusServiceUnavailable, "leaders come and go, so that nothing can be said to be lost: look at `holdfast status`, and try again")
}

// askCopies asks all data nodes that answer for their copies.
func (r *Recoverer) askCopies(ctx context.Context, state *cluster.State) []api.LastCopy {
	limited, cancel := context.WithTimeout(ctx, copiesTimeout)
	defer cancel()
	all := r.cfg.Copies()
	var mu sync.Mutex
	var wg sync.WaitGroup
	for i := range state.Nodes {
		number := state.Nodes[i].Number
		if number == r.cfg.Self || replica.IsWitness(number) {
			continue
		}
		c, err := r.cfg.Peers.Client(number, "")
		if err != nil {
			continue
		}
		wg.Go(func() {
			copies, err := c.Copies(limited)
			if err != nil {
				return // silent, or of an earlier release
			}
			mu.Lock()
			defer mu.Unlock()
			all = append(all, copies...)
		})
	}
	wg.Wait()
	return all
}

// doubtAddresses looks whether somebody serves clients whom this node does not see.
func (r *Recoverer) doubtAddresses(ctx context.Context, state *cluster.State, p *plan) {
	limited, cancel := context.WithTimeout(ctx, peers.AnswerTimeout)
	defer cancel()
	for i := range p.Volumes {
		v := state.Volume(p.Volumes[i].Volume)
		if v == nil {
			continue
		}
		for _, m := range v.Spec.Moving() {
			var d net.Dialer
			conn, err := d.DialContext(limited, "tcp", m.Addr.String())
			if err != nil {
				continue
			}
			conn.Close()
			p.doubt("somebody answers at %s, the address of volume %s: it is likely that the others are up and serve it, and that only this node is cut off", m.Addr, v.Spec.Name)
			break
		}
	}
}

// proposeRecovery has the cluster decide with which copies volumes continue, with one command for
// each node that has some.
func (r *Recoverer) proposeRecovery(ctx context.Context, by string, volumes []api.LastCopy) error {
	copies := map[uint64][]api.LastCopy{}
	for _, c := range volumes {
		copies[c.ID] = append(copies[c.ID], c)
	}
	for on, copies := range copies {
		c := cluster.Recover{On: on}
		c.Volumes, c.Whole = groupsOf(copies)
		res, err := r.cfg.Cluster.Do(ctx, by, cluster.Command{Recover: &c})
		if err = errors.Join(err, res.Err()); err != nil {
			return err
		}
	}
	return nil
}

// groupsOf returns the groups that copies are of, and those of the copies that are whole.
func groupsOf(copies []api.LastCopy) (all, whole []uint32) {
	for _, c := range copies {
		all = append(all, c.Group)
		if c.Whole {
			whole = append(whole, c.Group)
		}
	}
	return all, whole
}
