package demo

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/cli/loadgen"
	"holdfast/internal/wire/nfsclient"
)

// Timing of a run.
const (
	// The timeouts only catch hangs. They leave room for a busy or an emulated machine.
	startTimeout  = 2 * time.Minute
	eventTimeout  = 2 * time.Minute
	verifyTimeout = 2 * time.Minute
	closeTimeout  = 5 * time.Second
	// lookBack is how long before a failover the outage measurement starts, because the outage is
	// counted from the last write before the failover.
	lookBack = 100 * time.Millisecond
)

// Options configures a run.
type Options struct {
	// SteadyTime is how long the workload runs before, between and after the failovers.
	SteadyTime time.Duration
	// Kills and Transfers are the numbers of leader kills and planned transfers.
	Kills, Transfers int
	// Writers is the number of appending writers in the workload.
	Writers int
}

// Failover describes one change of leader.
type Failover struct {
	Kind     string  `json:"kind"` // kill or transfer
	From     string  `json:"from"`
	To       string  `json:"to"`
	OutageMS float64 `json:"outage_ms"` // the longest time between two acknowledged writes of a client that writes every 10 ms
}

// Result is the outcome of a run.
type Result struct {
	Failovers  []Failover `json:"failovers"`
	Ops        uint64     `json:"ops"`
	AckedBytes uint64     `json:"acked_bytes"`
	Lost       uint64     `json:"lost"`    // acknowledged bytes, increments and names that are missing
	Doubled    uint64     `json:"doubled"` // requests executed more than once
	LocksLost  int        `json:"locks_lost"`
	Errors     int        `json:"errors"`
	// Equal reports whether all replicas were equal at the end.
	Equal bool `json:"replicas_equal"`
	// Details describes the first few problems in readable form.
	Details []string `json:"details,omitempty"`
}

// OK reports whether nothing was lost, nothing failed, and the replicas are equal.
func (r *Result) OK() bool {
	return r.Lost == 0 && r.Doubled == 0 && r.LocksLost == 0 && r.Errors == 0 && r.Equal
}

// Observer receives progress reports during a run.
type Observer interface {
	// Note reports an event.
	Note(format string, args ...any)
	// Live is called several times a second with the counters and the leader's name (empty while
	// there is none).
	Live(leader string, l loadgen.Live)
}

// Run forms the cluster, starts the workload, performs the failovers, and verifies the data. It
// leaves the cluster running. Any error that Run returns is also counted in the Result, so that an
// incomplete run cannot be mistaken for a success.
func Run(ctx context.Context, c *Cluster, o Options, obs Observer) (Result, error) {
	var res Result
	err := run(ctx, c, o, obs, &res)
	if err != nil {
		res.Errors++
		res.Details = append(res.Details, err.Error())
	}
	return res, err
}

func run(ctx context.Context, c *Cluster, o Options, obs Observer, res *Result) error {
	leader, err := c.Form(ctx, obs.Note)
	if err != nil {
		return err
	}
	obs.Note("all copies are in sync; node %s is the leader and serves NFS on %s", leader.Name, c.Addr)
	w, err := loadgen.StartWorkload(ctx, loadgen.WorkloadConfig{
		Mount:   loadgen.MountWith(nfsclient.Config{Address: c.Addr, Export: Export}),
		Writers: o.Writers,
	})
	if err != nil {
		return err
	}
	defer func() {
		closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
		defer cancel()
		w.Close(closing)
	}()
	if err := failovers(ctx, c, o, w, obs, res); err != nil {
		return err
	}
	w.Stop()
	obs.Note("the workload has stopped; reading back every acknowledged byte")
	return verify(ctx, c, w, obs, res)
}

// failovers performs the configured kills and transfers.
func failovers(ctx context.Context, c *Cluster, o Options, w *loadgen.Workload, obs Observer, res *Result) error {
	began := time.Now()
	if err := watch(ctx, c, w, obs, o.SteadyTime); err != nil {
		return err
	}
	obs.Note("without a failover, the longest wait between two writes was %.0f ms", milliseconds(w.Gap(began, time.Now())))
	for i := range o.Kills + o.Transfers {
		failOver := kill
		if i >= o.Kills {
			failOver = transfer
		}
		old, err := c.awaitLeader(ctx, eventTimeout)
		if err != nil {
			return err
		}
		f, err := failOver(ctx, c, old, o, w, obs)
		if err != nil {
			return err
		}
		res.Failovers = append(res.Failovers, f)
	}
	return nil
}

// watch reports the workload's counters to obs for the duration d.
func watch(ctx context.Context, c *Cluster, w *loadgen.Workload, obs Observer, d time.Duration) error {
	const frame = 100 * time.Millisecond
	for end := time.Now().Add(d); time.Now().Before(end); {
		name := ""
		look, cancel := context.WithTimeout(ctx, frame)
		if n, _, err := c.Leader(look); err == nil {
			name = n.Name
		}
		cancel()
		obs.Live(name, w.Live())
		if !wait.Pause(ctx, frame) {
			return context.Cause(ctx)
		}
	}
	return nil
}

// kill stops the leader with SIGKILL, lets the workload continue, and restarts the node.
func kill(ctx context.Context, c *Cluster, old *Node, o Options, w *loadgen.Workload, obs Observer) (Failover, error) {
	obs.Note("sending SIGKILL to node %s, the leader", old.Name)
	from := time.Now()
	if err := c.Kill(old); err != nil {
		return Failover{}, err
	}
	now, err := c.awaitLeader(ctx, eventTimeout)
	if err != nil {
		return Failover{}, err
	}
	if err := watch(ctx, c, w, obs, o.SteadyTime); err != nil {
		return Failover{}, err
	}
	f := Failover{Kind: "kill", From: old.Name, To: now.Name, OutageMS: milliseconds(w.Gap(from.Add(-lookBack), time.Now()))}
	obs.Note("node %s took over; the client's longest wait between two writes was %.0f ms", now.Name, f.OutageMS)
	if err := c.Start(old); err != nil {
		return f, err
	}
	obs.Note("node %s was restarted and is catching up", old.Name)
	_, err = c.AwaitInSync(ctx, eventTimeout)
	return f, err
}

// transfer performs a planned leadership transfer.
func transfer(ctx context.Context, c *Cluster, old *Node, o Options, w *loadgen.Workload, obs Observer) (Failover, error) {
	from := time.Now()
	r, err := old.api.MoveVolume(ctx, Volume, "")
	if err != nil {
		return Failover{}, fmt.Errorf("transfer: %w", err)
	}
	if err := watch(ctx, c, w, obs, o.SteadyTime); err != nil {
		return Failover{}, err
	}
	f := Failover{Kind: "transfer", From: r.From, To: r.To, OutageMS: milliseconds(w.Gap(from.Add(-lookBack), time.Now()))}
	obs.Note("node %s handed over to node %s; the longest wait was %.0f ms", f.From, f.To, f.OutageMS)
	return f, nil
}

// verify compares all acknowledged data with the stored data, and the replicas with each other.
func verify(ctx context.Context, c *Cluster, w *loadgen.Workload, obs Observer, res *Result) error {
	ctx, cancel := context.WithTimeout(ctx, verifyTimeout)
	defer cancel()
	rep, err := w.Verify(ctx)
	res.Ops = rep.Ops
	res.AckedBytes = rep.AckedBytes
	res.Lost = rep.Lost
	res.Doubled = rep.Doubled
	res.LocksLost = rep.LocksLost
	res.Errors = rep.Errors
	res.Details = rep.Problems
	if err != nil {
		return fmt.Errorf("verify: %w", err)
	}
	leader, err := c.awaitLeader(ctx, eventTimeout)
	if err != nil {
		return err
	}
	check, err := leader.api.Check(ctx, Volume)
	if err != nil {
		return fmt.Errorf("compare the replicas: %w", err)
	}
	res.Equal = check.Equal
	obs.Note("verified")
	return nil
}

// awaitLeader is Leader with a time limit.
func (c *Cluster) awaitLeader(ctx context.Context, limit time.Duration) (*Node, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, errors.New("no node became the leader within "+limit.String()))
	defer cancel()
	n, _, err := c.Leader(ctx)
	return n, err
}

// AwaitInSync waits until all replicas and the witness are in sync and have applied the entries
// that the leader has committed, and then returns the leader. A replica cannot take over any
// earlier.
func (c *Cluster) AwaitInSync(ctx context.Context, limit time.Duration) (*Node, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, errors.New("the nodes were not in sync within "+limit.String()))
	defer cancel()
	var applied uint64 // the index that all nodes must reach
	for {
		n, v, err := c.Leader(ctx)
		if err != nil {
			return nil, err
		}
		synced := 0
		for _, r := range v.Replicas {
			if r.InSync {
				synced++
			}
		}
		if synced < len(c.Nodes) {
			applied = 0
		} else {
			if applied == 0 {
				applied = v.Raft.Commit
			}
			if c.minApplied(ctx) >= applied {
				return n, nil
			}
		}
		if !wait.Pause(ctx, 20*time.Millisecond) {
			return nil, context.Cause(ctx)
		}
	}
}

// minApplied returns the highest index that all nodes have applied, or 0 if a node does not report
// its index.
func (c *Cluster) minApplied(ctx context.Context) uint64 {
	least := uint64(math.MaxUint64)
	for _, n := range c.Nodes {
		s, err := n.api.Status(ctx, true)
		v := demoVolume(&s)
		if err != nil || v == nil {
			return 0
		}
		least = min(least, v.Raft.Applied)
	}
	return least
}

func milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
