package evidence

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"runtime"
	"slices"
	"time"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/admin/drill"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/cli/loadgen"
	"holdfast/internal/cluster/config"
	"holdfast/internal/wire/nfsstatus"
)

// answerTimeout limits the wait for a node's answer.
const answerTimeout = 20 * time.Second

// Config describes what Collect examines.
type Config struct {
	Client *client.Client
	// Local means that Client calls the node on this machine.
	Local bool
	// Status is the present status of the whole cluster.
	Status *api.Status
	Volume string
	// Drill also names the export to measure. Its Note must be set, and is called for all steps.
	Drill drill.Config
	// Release is this program's release.
	Release string
}

// Result is the outcome of Collect. Only its Report is anonymous.
type Result struct {
	Report Report
	Drill  api.DrillResult
	// Problems has the details of each failure that the report mentions.
	Problems []error
}

// Collect examines the nodes, measures the volume and runs the drill. It continues after a failed
// part, since a failure is evidence too. It returns an error only if it cannot write to the export
// at all, or if ctx ends.
func Collect(ctx context.Context, cfg Config) (*Result, error) {
	volume := cfg.Status.Volume(cfg.Volume)
	if volume == nil {
		return nil, fmt.Errorf("volume %s has no status yet: see `holdfast status`", cfg.Volume)
	}
	c := &collector{cfg: cfg, describe: describer{status: cfg.Status, volume: volume}}

	// The nodes come first, because the load would distort the times of their disks and links.
	c.examineClient(ctx)
	c.examineCluster(ctx)
	if err := c.measure(ctx); err != nil {
		return nil, err
	}
	c.rehearse(ctx)

	// The failovers come last, to include any that the load has caused.
	c.listFailovers(ctx)
	if err := ctx.Err(); err != nil {
		// The problems may name files that remain in the export.
		err = fmt.Errorf("the drill was interrupted, and the volume may have moved: %w", err)
		return nil, errors.Join(append(c.Problems, err)...)
	}
	return &c.Result, nil
}

// collector fills in a Result.
type collector struct {
	Result
	cfg      Config
	describe describer
}

func (c *collector) problemf(format string, args ...any) {
	c.Problems = append(c.Problems, fmt.Errorf(format, args...))
}

func (c *collector) examineClient(ctx context.Context) {
	c.Report.Client = Machine{
		Node:         c.describe.number(c.localNode(ctx)),
		Release:      releaseOf(c.cfg.Release),
		System:       oneOf(runtime.GOOS, "linux", "darwin"),
		Architecture: oneOf(runtime.GOARCH, architectures...),
		Cores:        runtime.NumCPU(),
	}
}

// localNode returns the name of the node on this machine, or "".
func (c *collector) localNode(ctx context.Context) string {
	if c.cfg.Local {
		return c.cfg.Status.Node
	}

	// A certificate also works on a node.
	own, _ := platform.Addrs(ctx) // without addresses, the machine counts as a client
	for _, node := range c.cfg.Status.Nodes {
		peer, err := netip.ParseAddrPort(node.Peer)
		isPeer := func(prefix netip.Prefix) bool { return prefix.Addr() == peer.Addr() }
		if err == nil && slices.ContainsFunc(own, isPeer) {
			return node.Name
		}
	}
	return ""
}

func (c *collector) examineCluster(ctx context.Context) {
	c.cfg.Drill.Note("checking the nodes")
	c.Report.Cluster = c.describe.cluster()

	// The configuration has the tick only if it was changed after the cluster was created.
	var state struct {
		Timing config.Timing   `json:"timing"`
		Tick   config.Duration `json:"tick"`
	}
	if err := c.fetch(ctx, "" /* node */, "state.json", &state); err != nil {
		c.problemf("the cluster's tick is unknown: %w", err)
	} else {
		state.Timing.Complete()
		c.Report.Cluster.Tick = time.Duration(cmp.Or(state.Tick, state.Timing.Tick))
	}

	type answer struct {
		findings []api.Finding
		err      error
	}
	answers := wait.Each(c.cfg.Status.Nodes, func(node api.NodeStatus) answer {
		if !node.Responds() && !node.Slow() {
			return answer{err: errors.New("see `holdfast status`")}
		}

		var findings []api.Finding
		err := c.fetch(ctx, node.Name, "doctor.json", &findings)
		return answer{findings: findings, err: err}
	})

	for i, got := range answers {
		node := &c.cfg.Status.Nodes[i]
		c.Report.Nodes = append(c.Report.Nodes, c.describe.node(node, got.findings))
		if got.err != nil {
			c.problemf("node %s did not answer: %w", node.Name, got.err)
		}
	}
}

// fetch decodes one file of a node's bug report. Unlike api.OpDoctor, that operation is forwarded
// to any node. An empty name stands for the node that the client calls.
func (c *collector) fetch(ctx context.Context, node, file string, value any) error {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout+c.cfg.Drill.Slack)
	defer cancel()

	answer, err := c.cfg.Client.Diagnostic(ctx, api.DiagnosticRequest{Node: node, File: file})
	if err != nil {
		return err
	}
	return json.Unmarshal(answer.Content, value)
}

// measure returns an error only if there is no point in going on.
func (c *collector) measure(ctx context.Context) error {
	c.cfg.Drill.Note("connecting to the export")
	mounted, err := drill.Connect(ctx, c.cfg.Drill)
	if err != nil {
		return err
	}
	defer func() {
		closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), answerTimeout)
		defer cancel()
		_ = mounted.Close(closing) // otherwise the session expires
	}()

	c.Report.Speed, err = loadgen.Measure(ctx, mounted, drill.FilePrefix+rand.Text(), c.cfg.Drill.Note)
	switch {
	case err == nil:
		c.Report.SpeedOutcome = Passed
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("the measurement was interrupted: %w", err)
	case errors.Is(err, loadgen.ErrWrongData):
		c.Report.SpeedOutcome = WrongData
	case errors.Is(err, nfsstatus.ErrNoSpace), errors.Is(err, nfsstatus.ErrDQuot):
		c.Report.SpeedOutcome = NoSpace
	default:
		c.Report.SpeedOutcome = Failed
	}
	c.problemf("the measurement failed: %w", err)
	return nil
}

func (c *collector) rehearse(ctx context.Context) {
	if c.Report.Cluster.Servers == 1 {
		c.Drill = api.DrillResult{Address: c.cfg.Drill.Address, Export: c.cfg.Drill.Export}
		c.Drill.Outages = []api.DrillOutage{} // not nil, so that its JSON is a list
		c.Report.DrillOutcome = SingleCopy
		return
	}

	result, err := drill.Run(ctx, c.cfg.Drill)
	c.Drill = result
	c.Report.DrillWrites = result.Writes
	c.Report.Moves = c.describe.moves(result.Outages)

	switch {
	case err != nil:
		c.Report.DrillOutcome = NotStarted
		c.problemf("the drill could not be completed: %w", err)
	case !result.OK():
		c.Report.DrillOutcome = Failed
		c.problemf("the drill of volume %s failed: a client must never notice more than a pause", c.cfg.Volume)
	default:
		c.Report.DrillOutcome = Passed
	}
}

func (c *collector) listFailovers(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()

	records, err := c.cfg.Client.Failovers(ctx, api.FailoverOptions{Name: c.cfg.Volume})
	if err != nil {
		c.problemf("the failover reports could not be read: %w", err)
		return
	}
	c.Report.Failovers = c.describe.failovers(records)
	c.Report.FailoversKnown = true
}
