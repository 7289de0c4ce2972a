package bench

import (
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
	{"the leader is killed", lab.LossKill, false},
	{"the leader is cut off", lab.LossLink, false},
	{"the leader freezes", lab.LossStop, false},
	{"a planned move", lab.LossTransfer, false},
	{"a follower is killed", lab.LossKill, true},
	{"a follower is cut off", lab.LossLink, true},
}

// Failover prints how long a Linux client that writes every 10 ms waits when a cluster with the
// default timing loses a node. Each round has five losses of each kind.
func Failover(ctx context.Context, o Options, out io.Writer) error {
	if reason := lab.Missing(); reason != "" {
		return errors.New(reason)
	}
	three, err := failoverColumn(ctx, o, lab.DataNodes(3))
	if err != nil {
		return err
	}
	two, err := failoverColumn(ctx, o, lab.TwoPlusWitness())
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

func failoverColumn(ctx context.Context, o Options, roles []cluster.Role) (cells []string, err error) {
	l, err := lab.New()
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, l.Close()) }()
	guests, err := l.Boot(ctx, 1)
	if err != nil {
		return nil, err
	}
	c, err := l.FormCluster(ctx, lab.ClusterOptions{Binary: o.Holdfast, Roles: roles, Tick: lab.DefaultTick})
	if err != nil {
		return nil, err
	}
	if err := guests[0].Mount(ctx, c.Export(), o.Version, "/mnt"); err != nil {
		return nil, err
	}
	load, err := guests[0].StartLoad(ctx, work.LoadArgs{Dir: "/mnt", ProbeOnly: true})
	if err != nil {
		return nil, err
	}
	for _, loss := range losses {
		waits := make([]time.Duration, 5*max(o.Rounds, 1))
		for i := range waits {
			if waits[i], err = loss.measure(ctx, c, load); err != nil {
				return nil, fmt.Errorf("%s: %w", loss.name, err)
			}
		}
		fmt.Fprintf(o.Log, "bench: %v: %s: %v\n", roles, loss.name, waits)
		slices.Sort(waits)
		cells = append(cells, fmt.Sprintf("%d (%d)", waits[len(waits)/2].Milliseconds(), slices.Max(waits).Milliseconds()))
	}
	if errs := load.Errors(); len(errs) > 0 {
		return nil, fmt.Errorf("the client saw errors: %q", errs)
	}
	return cells, nil
}

// measure loses a node of a healthy cluster, brings it back, and returns the client's longest wait.
func (s loss) measure(ctx context.Context, c *lab.Cluster, load *lab.Load) (time.Duration, error) {
	const beats = 5 // enough to keep the waits of two losses apart
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	n, err := c.AwaitHealthy(ctx)
	if err := errors.Join(err, load.AwaitBeats(ctx, time.Now(), beats)); err != nil {
		return 0, err
	}
	if s.follower { // a witness comes last
		n = c.Nodes[slices.IndexFunc(c.Nodes, func(other *lab.Node) bool { return other != n })]
	}
	began := time.Now()
	heal, err := c.Lose(ctx, n, s.how)
	if err != nil {
		return 0, err
	}
	err = load.AwaitBeats(ctx, time.Now(), beats)
	return load.LongestGap(began).Round(time.Millisecond), errors.Join(err, heal())
}
