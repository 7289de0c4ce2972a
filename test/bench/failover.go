package bench

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"holdfast/internal/cluster"
	"holdfast/test/lab"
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

	clusters := []struct {
		name  string
		roles []cluster.Role
	}{{"three nodes", lab.DataNodes(3)}, {"two nodes and a witness", lab.TwoPlusWitness()}}
	builds := withBuilds([]server{{binary: "holdfast"}}, options)

	waits := new(table)
	for _, kind := range clusters {
		for _, build := range builds {
			cells, err := failoverColumn(ctx, options, build.binary, kind.roles)
			if err != nil {
				return err
			}
			waits.add(kind.name+strings.Replace(build.name, "-", ", ", 1), func(row workload) string {
				return cells[row.name]
			})
		}
	}

	var rows []workload
	for _, loss := range losses {
		rows = append(rows, workload{name: loss.name, unit: "ms"})
	}
	w := bufio.NewWriter(out)
	waits.print(w, "wait: median (longest)", rows)
	return w.Flush()
}

// failoverColumn measures each kind of loss on a cluster whose nodes have the given roles. It
// returns the cells by the name of the loss.
func failoverColumn(
	ctx context.Context, options Options, binary string, roles []cluster.Role,
) (cells map[string]string, err error) {
	l, err := lab.New()
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, l.Close()) }()

	servers, err := l.FormCluster(ctx, lab.ClusterOptions{
		Binary: binary,
		Roles:  roles,
		Tick:   lab.DefaultTick,
	})
	if err != nil {
		return nil, err
	}

	load, err := startProbe(ctx, l, servers, options.Version)
	if err != nil {
		return nil, err
	}

	cells = map[string]string{}
	for _, loss := range losses {
		waits := make([]time.Duration, 5*max(cmp.Or(options.Rounds, defaultRounds), 1))
		for i := range waits {
			if waits[i], err = loss.measure(ctx, servers, load); err != nil {
				return nil, fmt.Errorf("%s: %w", loss.name, err)
			}
		}
		fmt.Fprintf(options.Log, "bench: %v: %s: %v\n", roles, loss.name, waits)
		cells[loss.name] = describeWaits(waits)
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
		victim = firstFollower(servers, leader)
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

// firstFollower returns the first node that is not the leader. It has data, because a witness comes
// last.
func firstFollower(servers *lab.Cluster, leader *lab.Node) *lab.Node {
	i := slices.IndexFunc(servers.Nodes, func(node *lab.Node) bool { return node != leader })
	return servers.Nodes[i]
}

// describeWaits returns the median and the longest of the waits, in milliseconds.
func describeWaits(waits []time.Duration) string {
	median := slices.Sorted(slices.Values(waits))[len(waits)/2]
	return fmt.Sprintf("%d (%d)", median.Milliseconds(), slices.Max(waits).Milliseconds())
}
