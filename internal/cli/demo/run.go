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

// bestNode, as the target of a move, leaves the choice of the node to the cluster.
const bestNode = ""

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
	Kind string `json:"kind"` // kill or transfer
	From string `json:"from"`
	To   string `json:"to"`
	// the longest time between two acknowledged writes of a client that writes every 10 ms
	OutageMS float64 `json:"outage_ms"`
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
func Run(ctx context.Context, cluster *Cluster, options Options, observer Observer) (Result, error) {
	var result Result
	err := run(ctx, cluster, options, observer, &result)
	if err != nil {
		result.Errors++
		result.Details = append(result.Details, err.Error())
	}
	return result, err
}

// run does the work of Run, and fills in result as far as it gets.
func run(ctx context.Context, cluster *Cluster, options Options, observer Observer, result *Result) error {
	leader, err := cluster.Form(ctx, observer.Note)
	if err != nil {
		return err
	}
	observer.Note("all copies are in sync; node %s is the leader and serves NFS on %s", leader.Name, cluster.Addr)

	workload, err := loadgen.StartWorkload(ctx, loadgen.WorkloadConfig{
		Mount:   loadgen.MountWith(nfsclient.Config{Address: cluster.Addr, Export: Export}),
		Writers: options.Writers,
	})
	if err != nil {
		return err
	}
	defer func() {
		closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
		defer cancel()
		workload.Close(closing)
	}()

	if err := failovers(ctx, cluster, options, workload, observer, result); err != nil {
		return err
	}

	workload.Stop()
	observer.Note("the workload has stopped; reading back every acknowledged byte")
	return verify(ctx, cluster, workload, observer, result)
}

// failovers performs the configured kills and transfers.
func failovers(
	ctx context.Context,
	cluster *Cluster,
	options Options,
	workload *loadgen.Workload,
	observer Observer,
	result *Result,
) error {
	began := time.Now()
	if err := watch(ctx, cluster, workload, observer, options.SteadyTime); err != nil {
		return err
	}
	baseline := workload.Gap(began, time.Now())
	observer.Note("without a failover, the longest wait between two writes was %.0f ms", milliseconds(baseline))

	for i := range options.Kills + options.Transfers {
		perform := kill
		if i >= options.Kills {
			perform = transfer
		}

		old, err := cluster.awaitLeader(ctx, eventTimeout)
		if err != nil {
			return err
		}
		failover, err := perform(ctx, cluster, old, options, workload, observer)
		if err != nil {
			return err
		}
		result.Failovers = append(result.Failovers, failover)
	}
	return nil
}

// watch reports the workload's counters to the observer for the given duration.
func watch(
	ctx context.Context, cluster *Cluster, workload *loadgen.Workload, observer Observer, duration time.Duration,
) error {
	const frame = 100 * time.Millisecond
	for end := time.Now().Add(duration); time.Now().Before(end); {
		leaderName := ""
		frameCtx, cancel := context.WithTimeout(ctx, frame)
		if node, _, err := cluster.Leader(frameCtx); err == nil {
			leaderName = node.Name
		}
		cancel()

		observer.Live(leaderName, workload.Live())
		if !wait.Pause(ctx, frame) {
			return context.Cause(ctx)
		}
	}
	return nil
}

// kill stops the leader with SIGKILL, lets the workload continue, and restarts the node.
func kill(
	ctx context.Context, cluster *Cluster, old *Node, options Options, workload *loadgen.Workload, observer Observer,
) (Failover, error) {
	observer.Note("sending SIGKILL to node %s, the leader", old.Name)
	began := time.Now()
	if err := cluster.Kill(old); err != nil {
		return Failover{}, err
	}

	leader, err := cluster.awaitLeader(ctx, eventTimeout)
	if err != nil {
		return Failover{}, err
	}
	if err := watch(ctx, cluster, workload, observer, options.SteadyTime); err != nil {
		return Failover{}, err
	}
	outage := workload.Gap(began.Add(-lookBack), time.Now())
	failover := Failover{Kind: "kill", From: old.Name, To: leader.Name, OutageMS: milliseconds(outage)}
	observer.Note("node %s took over; the client's longest wait between two writes was %.0f ms",
		leader.Name, failover.OutageMS)

	if err := cluster.Start(old); err != nil {
		return failover, err
	}
	observer.Note("node %s was restarted and is catching up", old.Name)
	_, err = cluster.AwaitInSync(ctx, eventTimeout)
	return failover, err
}

// transfer performs a planned leadership transfer.
func transfer(
	ctx context.Context, cluster *Cluster, old *Node, options Options, workload *loadgen.Workload, observer Observer,
) (Failover, error) {
	began := time.Now()
	moved, err := old.api.MoveVolume(ctx, Volume, bestNode)
	if err != nil {
		return Failover{}, fmt.Errorf("transfer: %w", err)
	}

	if err := watch(ctx, cluster, workload, observer, options.SteadyTime); err != nil {
		return Failover{}, err
	}
	outage := workload.Gap(began.Add(-lookBack), time.Now())
	failover := Failover{Kind: "transfer", From: moved.From, To: moved.To, OutageMS: milliseconds(outage)}
	observer.Note("node %s handed over to node %s; the longest wait was %.0f ms",
		failover.From, failover.To, failover.OutageMS)
	return failover, nil
}

// verify compares all acknowledged data with the stored data, and the replicas with each other.
func verify(
	ctx context.Context, cluster *Cluster, workload *loadgen.Workload, observer Observer, result *Result,
) error {
	ctx, cancel := context.WithTimeout(ctx, verifyTimeout)
	defer cancel()

	report, err := workload.Verify(ctx)
	result.Ops = report.Ops
	result.AckedBytes = report.AckedBytes
	result.Lost = report.Lost
	result.Doubled = report.Doubled
	result.LocksLost = report.LocksLost
	result.Errors = report.Errors
	result.Details = report.Problems
	if err != nil {
		return fmt.Errorf("verify: %w", err)
	}

	leader, err := cluster.awaitLeader(ctx, eventTimeout)
	if err != nil {
		return err
	}
	check, err := leader.api.Check(ctx, Volume)
	if err != nil {
		return fmt.Errorf("compare the replicas: %w", err)
	}
	result.Equal = check.Equal
	observer.Note("verified")
	return nil
}

// awaitLeader is Leader with a time limit.
func (c *Cluster) awaitLeader(ctx context.Context, limit time.Duration) (*Node, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, errors.New("no node became the leader within "+limit.String()))
	defer cancel()
	node, _, err := c.Leader(ctx)
	return node, err
}

// AwaitInSync waits until all replicas and the witness are in sync and have applied the entries
// that the leader has committed, and then returns the leader. A replica cannot take over any
// earlier.
func (c *Cluster) AwaitInSync(ctx context.Context, limit time.Duration) (*Node, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, errors.New("the nodes were not in sync within "+limit.String()))
	defer cancel()

	// The index that all nodes must reach is fixed when they get in sync, because the leader's
	// commit index keeps growing under load.
	const notFixed = 0
	var targetIndex uint64 = notFixed
	for {
		node, volume, err := c.Leader(ctx)
		if err != nil {
			return nil, err
		}

		synced := 0
		for _, replica := range volume.Replicas {
			if replica.InSync {
				synced++
			}
		}
		if synced < len(c.Nodes) {
			targetIndex = notFixed
		} else {
			if targetIndex == notFixed {
				targetIndex = volume.Raft.Commit
			}
			if c.minApplied(ctx) >= targetIndex {
				return node, nil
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
	for _, node := range c.Nodes {
		status, err := node.api.Status(ctx, true /* local */)
		volume := demoVolume(&status)
		if err != nil || volume == nil {
			return 0
		}
		least = min(least, volume.Raft.Applied)
	}
	return least
}

func milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
