package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"holdfast/internal/cluster"
	"holdfast/test/lab"
	"holdfast/test/lab/work"
)

// loss is a row of the failover table.
type loss struct {
	name     string
	how      lab.Loss
	follower bool
}

var losses = []loss{
	{name: "the leader is killed", how: lab.LossKill},
	{name: "the leader is cut off", how: lab.LossLink},
	{name: "the leader freezes", how: lab.LossStop},
	{name: "a planned move", how: lab.LossTransfer},
	{name: "a follower is killed", how: lab.LossKill, follower: true},
	{name: "a follower is cut off", how: lab.LossLink, follower: true},
}

// Failover prints how long a Linux client that writes every 10 ms waits when a cluster with the
// default timing loses a node. Each round has five losses of each kind.
func Failover(ctx context.Context, options Options, out io.Writer) error {
	if reason := lab.Missing(); reason != "" {
		return errors.New(reason)
	}

	three, err := failoverColumn(ctx, options, lab.DataNodes(3))
	if err != nil {
		return err
	}
	two, err := failoverColumn(ctx, options, lab.TwoPlusWitness())
	if err != nil {
		return err
	}

	table := "| wait in ms: median (longest) | three nodes | two nodes and a witness |\n| --- | --- | --- |\n"
	for i, loss := range losses {
		table += fmt.Sprintf("| %s | %s | %s |\n", loss.name, three[i], two[i])
	}
	_, err = io.WriteString(out, table)
	return err
}

// failoverColumn measures each kind of loss on a cluster whose nodes have the given roles.
func failoverColumn(ctx context.Context, options Options, roles []cluster.Role) (cells []string, err error) {
	l, err := lab.New()
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, l.Close()) }()

	guests, err := l.Boot(ctx, 1)
	if err != nil {
		return nil, err
	}
	servers, err := l.FormCluster(ctx, lab.ClusterOptions{
		Binary: options.Holdfast,
		Roles:  roles,
		Tick:   lab.DefaultTick,
	})
	if err != nil {
		return nil, err
	}

	if err := guests[0].Mount(ctx, servers.Export(), options.Version, "/mnt"); err != nil {
		return nil, err
	}
	load, err := guests[0].StartLoad(ctx, work.LoadArgs{Dir: "/mnt", ProbeOnly: true})
	if err != nil {
		return nil, err
	}

	for _, loss := range losses {
		waits := make([]time.Duration, 5*max(cmp.Or(options.Rounds, defaultRounds), 1))
		for i := range waits {
			if waits[i], err = loss.measure(ctx, servers, load); err != nil {
				return nil, fmt.Errorf("%s: %w", loss.name, err)
			}
		}
		fmt.Fprintf(options.Log, "bench: %v: %s: %v\n", roles, loss.name, waits)

		slices.Sort(waits)
		median := waits[len(waits)/2]
		cells = append(cells, fmt.Sprintf("%d (%d)", median.Milliseconds(), slices.Max(waits).Milliseconds()))
	}

	if errs := load.Errors(); len(errs) > 0 {
		return nil, fmt.Errorf("the client saw errors: %q", errs)
	}
	return cells, nil
}

// measure loses a node of a healthy cluster, brings it back, and returns the client's longest wait.
func (s loss) measure(ctx context.Context, servers *lab.Cluster, load *lab.Load) (time.Duration, error) {
	const beats = 5 // enough to keep the waits of two losses apart
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()

	leader, healthErr := servers.AwaitHealthy(ctx)
	beatsErr := load.AwaitBeats(ctx, time.Now(), beats)
	if err := errors.Join(healthErr, beatsErr); err != nil {
		return 0, err
	}

	victim := leader
	if s.follower {
		// The first other node has data, because a witness comes last.
		i := slices.IndexFunc(servers.Nodes, func(node *lab.Node) bool { return node != leader })
		victim = servers.Nodes[i]
	}

	began := time.Now()
	heal, err := servers.Lose(ctx, victim, s.how)
	if err != nil {
		return 0, err
	}
	beatsErr = load.AwaitBeats(ctx, time.Now(), beats)
	wait := load.LongestGap(began).Round(time.Millisecond)
	healErr := heal()
	return wait, errors.Join(beatsErr, healErr)
}
