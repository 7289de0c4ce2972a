package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"holdfast/test/bench/queue"
	"holdfast/test/lab"
)

// queueRow is a workload of Queue.
type queueRow struct {
	name, unit string
	load       queue.Load
	// volumes, if not 0, is the number of volumes to which small files have been written.
	volumes int
	// long gives Holdfast more time, to include background work and more samples of the stages.
	long bool
	// baseline names the row with which this one is compared.
	baseline string
}

func (r queueRow) String() string { return r.name }

const (
	queueRounds = 5
	// runsPerRound is the number of runs of a row that make up one round. They are spread over the
	// whole series, because the speed of a shared host drifts by a third within seconds.
	runsPerRound                = 5
	shortQueueRun, longQueueRun = 400 * time.Millisecond, time.Second
	// writtenVolumeFiles make a volume's memtables grow to their full size.
	writtenVolumeFiles = 4500
)

func smallReads(depth int) queue.Load {
	return queue.Load{Operation: queue.Read, Name: "read", Bytes: queue.SmallBytes, Depth: depth}
}

func smallWrites(depth int) queue.Load {
	return queue.Load{Operation: queue.Write, Name: "written", Bytes: queue.SmallBytes, Depth: depth}
}

func largeTransfers(operation queue.Operation, file string) queue.Load {
	return queue.Load{Operation: operation, Name: file, Bytes: queue.LargeBytes, Depth: 16}
}

// mediumWrites is a stream from a client with a small wsize.
var mediumWrites = queue.Load{Operation: queue.Write, Name: "written", Bytes: queue.MediumBytes, Depth: 64}

func creates(dir string) queue.Load {
	return queue.Load{Operation: queue.Create, Name: dir, Bytes: queue.SmallBytes, Depth: 64}
}

// queueSeries groups the rows that take turns. Each series has fresh servers, so that no row pays
// for the compactions and checkpoints of a different kind of work. The number in a name is the
// depth, which is otherwise 16.
var queueSeries = [][]queueRow{
	{
		{name: "read-1", unit: "reads", load: smallReads(1)},
		{name: "read-16", unit: "reads", load: smallReads(16), baseline: "read-1"},
		{name: "lookup", unit: "names", load: queue.Load{Operation: queue.Lookup, Name: "dir", Depth: 16, Files: 1e4}},
		{name: "large-read", unit: "MiB", load: largeTransfers(queue.Read, "read")},
	},
	{
		{name: "write-1", unit: "writes", load: smallWrites(1)},
		{name: "write-16", unit: "writes", load: smallWrites(16), long: true, baseline: "write-1"},
		{name: "write-64", unit: "writes", load: smallWrites(64), long: true, baseline: "write-1"},
	},
	{{name: "create-64", unit: "files", load: creates("created"), long: true}},
	{{name: "medium-write-64", unit: "writes", load: mediumWrites, long: true}},
	{{name: "large-write", unit: "MiB", load: largeTransfers(queue.Write, "written"), long: true}},
	{
		{name: "one-volume", unit: "reads", load: smallReads(16), volumes: 1},
		{name: "ten-volumes", unit: "reads", load: smallReads(16), volumes: 10, baseline: "one-volume"},
	},
}

const floorName = "floor"

var queueServers = []server{
	{name: "holdfast", machines: 3, binary: "holdfast", peers: []string{floorName, "ganesha"}},
	{name: "holdfast-5", machines: 5, binary: "holdfast", peers: []string{floorName, "ganesha"}},
	{name: floorName},
	{name: "ganesha", needs: []string{"ganesha.nfsd", "rpcbind"}},
}

var defaultQueueServers = []string{"holdfast", floorName, "ganesha"}

// suits reports whether a server can run the row.
func (r queueRow) suits(s server) bool {
	if r.volumes > 0 {
		return s.binary != ""
	}
	return s.name != floorName || r.load.Operation != queue.Create
}

// QueueNames returns the names of the servers and workloads of Queue.
func QueueNames() (serverNames, workloadNames []string) {
	return names(queueServers), names(slices.Concat(queueSeries...))
}

// Queue prints what each request costs the servers while a fixed number of requests is in flight:
// CPU time, and for Holdfast also allocations and the time of each stage. The rates mean most with
// Options.LinkMegabits or Options.CPUPercent. After an error, it goes on with the next series of
// workloads, and prints what it has measured.
func Queue(ctx context.Context, options Options, out io.Writer) error {
	_, allWorkloads := QueueNames()
	if options.Servers == nil {
		options.Servers = defaultQueueServers
	}
	if options.Workloads == nil {
		options.Workloads = allWorkloads
	}
	options.Rounds = cmp.Or(options.Rounds, queueRounds)

	chosen, serverErr := choose("server", queueServers, options.Servers)
	rows, workloadErr := choose("workload", slices.Concat(queueSeries...), options.Workloads)
	if err := errors.Join(serverErr, workloadErr, options.check()); err != nil {
		return err
	}

	chosen = withBuilds(chosen, options)
	report := &queueReport{Report: Report{Limits: options.limits()}, rows: rows}
	for _, server := range chosen {
		if reason := cmp.Or(lab.Missing(), missing(server.needs...)); reason != "" {
			return errors.New(reason)
		}
		if server.binary != "" && server.peers == nil {
			server.peers = queueServers[0].peers // the other build gets its ratios too
		}
		report.Servers = append(report.Servers, newColumn(server))
	}

	var errs []error
	unwanted := func(row queueRow) bool { return !slices.Contains(options.Workloads, row.name) }
	for _, series := range queueSeries {
		series = slices.DeleteFunc(slices.Clone(series), unwanted)
		errs = append(errs, runSeries(ctx, options, series, chosen, report))
		if ctx.Err() != nil {
			break
		}
	}
	return errors.Join(append(errs, report.print(out), report.checkAgainst(options.AtLeast))...)
}

// queueTurn is a row on a server that is ready for it.
type queueTurn struct {
	row    queueRow
	target *target
	rounds []Measurement
}

// runSeries adds all rounds of the rows to the report. The servers run side by side, and all but
// one are idle. The two figures of a ratio are thus taken within seconds of each other.
func runSeries(
	ctx context.Context, options Options, rows []queueRow, chosen []server, report *queueReport,
) (err error) {
	type key struct {
		server  string
		volumes int
	}
	targets := map[key]*target{}
	defer func() {
		for _, target := range targets {
			err = errors.Join(err, target.lab.Close())
		}
	}()

	var turns []queueTurn
	for _, row := range rows {
		for _, server := range chosen {
			if !row.suits(server) {
				continue
			}
			fmt.Fprintf(options.Log, "bench: preparing %s on %s\n", row, server)

			id := key{server.name, row.volumes}
			if targets[id] == nil {
				started, err := startTarget(ctx, server)
				if err != nil {
					return fmt.Errorf("start %s: %w", server, err)
				}
				targets[id] = started
			}
			if err := targets[id].prepare(ctx, row); err != nil {
				return fmt.Errorf("prepare %s on %s: %w", row, server, err)
			}
			turns = append(turns, queueTurn{row: row, target: targets[id]})
		}
	}

	// The limits come last, so that they do not prolong the preparations.
	for _, target := range targets {
		if err := target.limit(options); err != nil {
			return err
		}
	}
	return takeTurns(ctx, options, turns, report)
}

// takeTurns runs the turns in alternating order, and adds their rounds to the report.
func takeTurns(ctx context.Context, options Options, turns []queueTurn, report *queueReport) error {
	for i := range turns {
		turns[i].rounds = make([]Measurement, options.Rounds)
	}

	// Pass 0 warms the caches, and does not count.
	passes := options.Rounds * runsPerRound
	for pass := range passes + 1 {
		for _, turn := range turns {
			row, server := turn.row, turn.target.server
			duration := shortQueueRun
			if row.long && server.binary != "" {
				duration = longQueueRun
			}

			m, err := turn.target.measure(ctx, row, cmp.Or(options.Duration, duration))
			if err != nil {
				return fmt.Errorf("%s on %s: %w", row, server, err)
			}
			fmt.Fprintf(options.Log, "bench: pass %d of %d: %s on %s: %s %s/s, each %.1f+%.1f µs of CPU\n",
				pass, passes, row, server, number(m.rate()), row.unit, m.cpu(0)*1e6, m.cpu(1)*1e6)
			if pass > 0 {
				turn.rounds[pass%options.Rounds].addRun(m)
			}
		}
		slices.Reverse(turns)
	}

	for _, turn := range turns {
		for _, round := range turn.rounds {
			report.find(turn.target.server.name).add(turn.row.name, round)
		}
	}
	return nil
}
