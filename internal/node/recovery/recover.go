// Package recovery implements `holdfast recover`, which lets an administrator bring back volumes
// that have permanently lost their majority.
//
// A recovered volume gets a new Raft group that starts from the files of one replica
// (package replicas), so that no member of the former group can join it. Clients find the volume at
// the same address and must reopen their files, unless the replica is known to be complete. If the
// cluster's Raft group has also lost its majority, the node first abandons all other nodes
// (clustergroup/alone.go).
package recovery

import (
	"context"
	"errors"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/peers"
	"holdfast/internal/admin/report"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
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

// Recover implements api.OpRecover. It plans a recovery and returns the plan. It carries the plan
// out only if request.Do is set, and if there are no objections or request.Force overrides them.
func (r *Recoverer) Recover(ctx context.Context, requester string, request api.RecoverRequest) (api.Recovery, error) {
	if durable.IsWitness(r.cfg.Self) {
		return api.Recovery{}, api.Errorf(http.StatusConflict,
			"node %s is a witness and holds no data: run this on a remaining data node", r.cfg.Name)
	}
	if request.Volume != "" {
		if _, err := r.cfg.Cluster.Volume(request.Volume); err != nil {
			return api.Recovery{}, err
		}
	}

	status, alone, err := r.awaitSettledStatus(ctx)
	if err != nil {
		return api.Recovery{}, err
	}

	state := r.cfg.Cluster.State()
	planned := newPlan(state, &status, r.askCopies(ctx, state))
	switch {
	case request.RolledBack:
		if err := planned.continueAfterRollback(request.Volume, alone); err != nil {
			return api.Recovery{}, err
		}
	case alone:
		planned.continueAlone()
		r.checkAddresses(ctx, state, planned)
	default:
		planned.continueVolumes(request.Volume)
		r.checkAddresses(ctx, state, planned)
	}

	if !request.Do || planned.Empty() {
		return planned.Recovery, nil
	}
	if len(planned.Objections) > 0 && !request.Force {
		return planned.Recovery, api.Errorf(http.StatusConflict, "nothing was changed: %s", planned.Objections[0])
	}

	if alone {
		volumes, whole := groupsOf(planned.Volumes)
		err = r.cfg.ContinueAlone(ctx, requester, volumes, whole)
	} else {
		err = r.proposeRecovery(ctx, requester, planned.Volumes)
	}
	return planned.Recovery, err
}

// awaitSettledStatus waits until the cluster and every volume either has a leader or has clearly
// lost its majority, and returns the status. alone is true if the cluster has no leader.
func (r *Recoverer) awaitSettledStatus(ctx context.Context) (status api.Status, alone bool, err error) {
	// A node that has just started may not have applied the cluster's tick yet. Taking an election
	// for a lost majority would discard copies, so the configured timing counts too.
	floor := r.cfg.Cluster.State().TimingInForce()
	configured := pace.SlackFor(floor.ElectionTimeout())
	slack := max(pace.From(ctx).Slack(), configured)
	longestElection := lostAfter + slack

	limited, cancel := context.WithTimeout(ctx, lostTimeout+2*slack)
	defer cancel()

	began := time.Now()
	for limited.Err() == nil {
		status = r.cfg.Status(limited)
		if !unsettled(&status, began, longestElection) {
			return status, status.Quorum.Leaderless > 0, nil
		}
		wait.Pause(limited, 10*clustergroup.LeaderPoll)
	}
	return status, false, api.Errorf(http.StatusServiceUnavailable,
		"leadership keeps changing, so nothing can be declared lost: check `holdfast status` and try again")
}

// unsettled reports whether it is too early to tell from a status which majorities are lost. began
// is when the caller started to watch. longestElection is how long a Raft group that has a majority
// may take to elect a leader.
func unsettled(status *api.Status, began time.Time, longestElection time.Duration) bool {
	mayBeElecting := func(leaderless time.Duration) bool { return leaderless > 0 && leaderless < longestElection }
	if mayBeElecting(status.Quorum.Leaderless) {
		return true
	}

	for i := range status.Volumes {
		volume := &status.Volumes[i]
		if !report.IsServed(volume) && mayBeElecting(volume.UnservedFor) {
			return true
		}
		// Followers briefly remember a leader that is gone.
		secondhand := volume.Leader != "" && volume.Role != core.RoleLeader.String()
		if secondhand && time.Since(began) < longestElection {
			return true
		}
	}

	for i := range status.Nodes {
		// A node that has just failed looks merely slow until the connections to it time out.
		if status.Nodes[i].Slow() && time.Since(began) < api.ConnectionLinger {
			return true
		}
	}
	return false
}

// askCopies collects the replicas of all data nodes that respond.
func (r *Recoverer) askCopies(ctx context.Context, state *cluster.State) inventory {
	// A slow disk here must not use up the time of the other nodes.
	all := inventory{copies: r.cfg.Copies()}
	limited, cancel := pace.WithTimeout(ctx, copiesTimeout)
	defer cancel()

	var mu sync.Mutex
	var asking sync.WaitGroup
	for i := range state.Nodes {
		number := state.Nodes[i].Number
		if number == r.cfg.Self || durable.IsWitness(number) {
			continue
		}

		asking.Go(func() {
			copies, err := r.copiesOf(limited, number)

			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				all.unlisted = append(all.unlisted, number)
				return
			}
			all.copies = append(all.copies, copies...)
		})
	}

	asking.Wait()
	return all
}

// copiesOf asks another node for its replicas.
func (r *Recoverer) copiesOf(ctx context.Context, node uint64) ([]api.LastCopy, error) {
	client, err := r.cfg.Peers.Client(node, "" /* by */)
	if err != nil {
		return nil, err
	}
	return peerapi.OpCopies.Call(ctx, client.Conn, api.None{})
}

// checkAddresses adds an objection for each volume whose address still responds, which suggests
// that a node that is unreachable from here is serving it.
func (r *Recoverer) checkAddresses(ctx context.Context, state *cluster.State, planned *plan) {
	limited, cancel := pace.WithTimeout(ctx, peers.AnswerTimeout)
	defer cancel()

	// All addresses are tried at once, because a silent one uses up the whole timeout.
	responding := wait.Each(planned.Volumes, func(last api.LastCopy) netip.AddrPort {
		volume := state.Volume(last.Volume)
		if volume == nil {
			return netip.AddrPort{}
		}
		return firstResponding(limited, volume.Spec.FloatingMounts())
	})

	for i, addr := range responding {
		if addr.IsValid() {
			planned.addObjection("a server is responding at %s, the address of volume %s: "+
				"the other nodes are probably up and serving it, and only this node is cut off",
				addr, planned.Volumes[i].Volume)
		}
	}
}

// firstResponding returns the address of the first mount that accepts a connection, or the zero
// value if none does.
func firstResponding(ctx context.Context, mounts []config.Mount) netip.AddrPort {
	responds := wait.Each(mounts, func(mount config.Mount) bool {
		conn, err := platform.Dial(ctx, "tcp", mount.Addr.String())
		if err != nil {
			return false
		}
		conn.Close()
		return true
	})

	first := slices.Index(responds, true)
	if first < 0 {
		return netip.AddrPort{}
	}
	return mounts[first].Addr
}

// proposeRecovery asks the cluster to recover the volumes from the given replicas. It sends one
// command for each node that holds any of them.
func (r *Recoverer) proposeRecovery(ctx context.Context, by string, volumes []api.LastCopy) error {
	byNode := map[uint64][]api.LastCopy{}
	for _, replica := range volumes {
		byNode[replica.ID] = append(byNode[replica.ID], replica)
	}

	for node, copies := range byNode {
		request := cluster.Recover{On: node}
		request.Volumes, request.Whole = groupsOf(copies)
		result, err := r.cfg.Cluster.Do(ctx, by, cluster.Command{Recover: &request})
		err = errors.Join(err, result.Err())
		if err != nil {
			return err
		}
	}
	return nil
}

// groupsOf returns the Raft group IDs of the replicas: first of all of them, then of only those
// that are complete.
func groupsOf(copies []api.LastCopy) (all, whole []uint32) {
	for _, replica := range copies {
		all = append(all, replica.Group)
		if replica.Complete {
			whole = append(whole, replica.Group)
		}
	}
	return all, whole
}
