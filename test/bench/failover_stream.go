package bench

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"holdfast/client/api"
	"holdfast/test/bench/queue"
	"holdfast/test/lab"
	"holdfast/test/lab/work"
)

// streamLoss is a row of StreamLosses. It strikes the follower that passes the stream on.
type streamLoss struct {
	name string
	how  lab.Loss // or "" for none
}

var streamLosses = []streamLoss{
	{name: "it does not fail"},
	{name: "it is killed", how: lab.LossKill},
	{name: "it freezes", how: lab.LossStop},
	{name: "it is cut off", how: lab.LossLink},
	{name: "it can receive, but not send", how: lab.LossMute},
}

// StreamLosses prints how long a Linux client that writes every 10 ms waits when the head of a
// cascade is lost, while another client fills the leader's link with large writes. Each round has
// one loss of each kind. It fails unless all copies are equal in the end.
func StreamLosses(ctx context.Context, options Options, out io.Writer) error {
	if options.Servers == nil {
		options.Servers = []string{"holdfast"}
	}
	options.LinkMegabits = cmp.Or(options.LinkMegabits, gigabit.linkMegabits)

	clusters := slices.DeleteFunc(slices.Clone(queueServers), func(s server) bool { return s.binary == "" })
	chosen, err := choose("server", clusters, options.Servers)
	if err := errors.Join(err, options.check()); err != nil {
		return err
	}
	if reason := lab.Missing(); reason != "" {
		return errors.New(reason)
	}

	waits := new(table)
	for _, server := range withBuilds(chosen, options) {
		cells, err := streamLossColumn(ctx, options, server)
		if err != nil {
			return fmt.Errorf("%s: %w", server, err)
		}
		waits.add(server.name, func(row workload) string { return cells[row.name] })
	}

	var rows []workload
	for _, loss := range streamLosses {
		rows = append(rows, workload{name: loss.name, unit: "ms"})
	}
	w := bufio.NewWriter(out)
	fmt.Fprintln(w, options.limits())
	waits.print(w, "wait: median (longest)", rows)
	return w.Flush()
}

// streamLossColumn measures each kind of loss on one cluster, and returns the cells by its name.
func streamLossColumn(ctx context.Context, options Options, server server) (cells map[string]string, err error) {
	t, err := startTarget(ctx, server)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, t.lab.Close()) }()

	probe, err := startProbe(ctx, t.lab, t.cluster, options.Version)
	if err != nil {
		return nil, err
	}
	if err := t.limit(options); err != nil {
		return nil, err
	}

	cells = map[string]string{}
	for _, loss := range streamLosses {
		waits := make([]time.Duration, cmp.Or(options.Rounds, queueRounds))
		for i := range waits {
			if waits[i], err = loss.measure(ctx, t, probe); err != nil {
				return nil, fmt.Errorf("%s: %w", loss.name, err)
			}
		}
		fmt.Fprintf(options.Log, "bench: %s: %s: %v\n", server, loss.name, waits)
		cells[loss.name] = describeWaits(waits)
	}

	if errs := probe.Errors(); len(errs) > 0 {
		return nil, fmt.Errorf("the client saw errors: %q", errs)
	}
	leader, err := t.cluster.AwaitHealthy(ctx)
	if err != nil {
		return nil, err
	}
	return cells, t.cluster.Check(ctx, leader)
}

// measure starts a stream on a healthy cluster, loses a follower, and returns the probe's longest
// wait. The follower returns after the stream.
func (s streamLoss) measure(ctx context.Context, t *target, probe *lab.Load) (time.Duration, error) {
	// By the time of the loss, a cascade has formed and the queues have their usual length.
	const beforeLoss, afterLoss = 1500 * time.Millisecond, 1500 * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()

	leader, err := t.cluster.AwaitHealthy(ctx)
	if err != nil {
		return 0, err
	}
	generator, err := t.connect(ctx, t.address, largeTransfers(queue.Write, "written"))
	if err != nil {
		return 0, err
	}

	var stream errgroup.Group
	stream.Go(func() error {
		_, err := generator.RunFor(beforeLoss + afterLoss)
		return err
	})
	time.Sleep(beforeLoss)

	victim, err := headOfCascade(ctx, t.cluster, leader)
	began := time.Now()
	heal := func() error { return nil }
	if err == nil && s.how != "" {
		heal, err = t.cluster.Lose(ctx, victim, s.how)
	}
	if err := errors.Join(err, stream.Wait()); err != nil {
		return 0, err
	}

	// A beat reports the wait that has ended with it.
	beatErr := probe.AwaitBeats(ctx, time.Now(), 1)
	wait := probe.LongestGap(began).Round(time.Millisecond)
	return wait, errors.Join(beatErr, generator.Close(), heal())
}

// headOfCascade returns the follower that passes a stream on, and gets it from the leader. Without
// a cascade, as in an earlier release, it returns any follower.
func headOfCascade(ctx context.Context, servers *lab.Cluster, leader *lab.Node) (*lab.Node, error) {
	upstreams := map[string]string{}
	_, err := servers.AwaitStatus(ctx, "the leader's status", func(status *api.VolumeStatus) bool {
		for _, replica := range status.Replicas {
			upstreams[replica.Node] = replica.Upstream
		}
		return true
	})

	for _, upstream := range upstreams {
		if upstream != "" && upstreams[upstream] == "" {
			return servers.Node(upstream), err
		}
	}
	return firstFollower(servers, leader), err
}

// startProbe boots a Linux client that writes to the cluster every 10 ms.
func startProbe(ctx context.Context, l *lab.Lab, servers *lab.Cluster, version string) (*lab.Load, error) {
	guests, err := l.Boot(ctx, 1)
	if err != nil {
		return nil, err
	}
	if err := guests[0].Mount(ctx, servers.Export(), version, "/mnt"); err != nil {
		return nil, err
	}
	return guests[0].StartLoad(ctx, work.LoadArgs{Dir: "/mnt", ProbeOnly: true})
}
