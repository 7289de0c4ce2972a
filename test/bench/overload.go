package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/test/lab"
)

// OverloadOptions specifies a run of Overload. Of Options, it uses Holdfast, Version and Log.
type OverloadOptions struct {
	Options
	// Situations selects from SituationNames.
	Situations []string
	// Rest is the time from the end of a trouble until the leader is killed. Zero omits that.
	Rest time.Duration
	// Keep, if set, is a directory for the nodes' logs, each status, and the rates of each second.
	Keep string
}

const (
	// situationTimeout bounds a situation, without its rest.
	situationTimeout = 4 * time.Minute
	// settleTime is how long status gets to become OK in a run without rests.
	settleTime = 10 * time.Second
	// killTimeout bounds the failover after a rest, so that the next one is not late.
	killTimeout = 30 * time.Second
	// bootTime is enough to start a guest and to mount.
	bootTime = 8 * time.Second
)

// SituationNames returns the names of the situations of Overload.
func SituationNames() []string { return names(situations) }

// Overload puts a cluster with three copies and one with a single copy into the same trouble at the
// same time, and prints a Markdown table for each situation. A situation that fails does not stop
// the others. It needs root, and a program that calls clients.Serve when given clients.Argument.
func Overload(ctx context.Context, options OverloadOptions, out io.Writer) error {
	chosen, err := choose("situation", situations, options.Situations)
	if err != nil {
		return err
	}
	if reason := lab.Missing() + missing("mkfs.ext4"); reason != "" {
		return errors.New(reason)
	}
	if options.Holdfast, err = filepath.Abs(options.Holdfast); err != nil {
		return err
	}

	var errs []error
	for len(chosen) > 0 && ctx.Err() == nil {
		// A rest has room for one other situation, which must not be a new trouble for the resting
		// cluster. No leader is killed while a situation runs.
		batch := chosen[:1]
		if options.Rest >= 2*time.Minute && len(chosen) > 1 && chosen[1].light {
			batch = chosen[:2]
		}
		chosen = chosen[len(batch):]

		var trials []*trial
		for _, situation := range batch {
			fmt.Fprintf(options.Log, "bench: %s: %s\n", situation.name, situation.title)
			t := &trial{situation: situation, options: options}
			t.err = t.run(ctx)
			trials = append(trials, t)
		}
		for _, t := range trials {
			errs = append(errs, t.finish(ctx, out))
		}
	}
	return errors.Join(append(errs, ctx.Err())...)
}

// trial is one run of a situation.
type trial struct {
	situation
	options OverloadOptions

	// sides has the cluster with three copies first.
	sides []*side
	// began and ended delimit the trouble.
	began, ended time.Time
	rows         []string
	notes        []string
	err          error
}

// each calls f for all sides at the same time.
func (t *trial) each(f func(*side) error) error {
	return errors.Join(wait.Each(t.sides, func(s *side) error {
		if err := f(s); err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
		return nil
	})...)
}

// run forms the clusters and measures the situation. The clusters keep running without load.
func (t *trial) run(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, situationTimeout)
	defer cancel()

	t.sides = []*side{{name: "three copies", copies: 3}}
	if !t.untroubled {
		t.sides = append(t.sides, &side{name: "one copy", copies: 1})
	}
	if err := t.each(func(s *side) error { return s.form(ctx, t.situation, t.options.Holdfast) }); err != nil {
		return err
	}

	err := t.measure(ctx, t)
	return errors.Join(err, t.each((*side).dismissClients))
}

// trouble runs cause for all sides with the nodes' CPUs limited as the situation says, and watches
// their status from now on. It then stops the clients' tasks, and collects their traces.
func (t *trial) trouble(ctx context.Context, cause func(*side) error) error {
	before, err := readCPU(nil)
	if err != nil {
		return err
	}
	if err := t.each(func(s *side) error { return s.limitCPU(t.cpuPercent) }); err != nil {
		return err
	}

	t.began = time.Now()
	causeErr := t.each(func(s *side) error {
		s.status = watchStatus(slices.Clone(s.cluster.Nodes))
		return cause(s)
	})
	t.ended = time.Now()

	after, cpuErr := readCPU(nil)
	percent := 100 / (after.all - before.all)
	t.note("The trouble lasted %.0f s. The machine's CPUs were %.0f %% busy, and other programs took %.0f %%.",
		t.ended.Sub(t.began).Seconds(), (after.busy-before.busy)*percent, max(0, after.foreign-before.foreign)*percent)

	endErr := t.each(func(s *side) error {
		liftErr := s.limitCPU(0)
		s.stopTasks()
		return errors.Join(liftErr, s.readTakeovers())
	})
	return errors.Join(causeErr, cpuErr, endErr, ctx.Err())
}

// finish measures what remains of the trouble, removes the clusters, and prints the results.
func (t *trial) finish(ctx context.Context, out io.Writer) error {
	if t.err == nil && !t.untroubled {
		t.err = t.rest(ctx)
	}

	for _, s := range t.sides {
		if s.status != nil {
			t.note("Status with %s:\n\n%s", s.name, s.status.stop().describe(t.ended))
		}
	}
	err := errors.Join(t.err, t.each(t.closeSide))
	if err != nil {
		t.note("**Failed:** %v", err)
		err = fmt.Errorf("situation %s failed", t.name)
	}

	const head = "| | three copies | one copy | ratio | aim |\n| --- | --- | --- | --- | --- |\n"
	_, printErr := fmt.Fprintf(out, "### %s: %s\n\n%s%s\n%s",
		t.name, t.title, head, strings.Join(t.rows, ""), strings.Join(t.notes, ""))
	return errors.Join(err, printErr)
}

// closeSide removes a cluster. It also returns the errors that the clients have seen.
func (t *trial) closeSide(s *side) error {
	if s.lab == nil {
		return nil
	}

	var keepErr error
	if t.options.Keep != "" {
		keepErr = s.keep(filepath.Join(t.options.Keep, t.name, fmt.Sprint(s.copies)), t.began, t.ended)
	}
	return errors.Join(s.clientErr, keepErr, s.lab.Close())
}

// rest leaves the clusters alone, and then kills the leader of the three copies.
func (t *trial) rest(ctx context.Context) error {
	if t.options.Rest == 0 {
		return t.each(func(s *side) error {
			s.status.awaitOK(ctx, t.ended, settleTime)
			return ctx.Err()
		})
	}

	due := t.ended.Add(t.options.Rest)
	ctx, cancel := context.WithDeadline(ctx, due.Add(killTimeout))
	defer cancel()
	if err := sleepUntil(ctx, due.Add(-bootTime)); err != nil {
		return err
	}
	three := t.sides[0]
	probe, err := three.startProbe(ctx, t.options.Version)
	if err != nil {
		return err
	}
	if err := sleepUntil(ctx, due); err != nil {
		return err
	}

	for _, s := range t.sides {
		s.status.stop()
	}
	if _, err := three.cluster.AwaitHealthy(ctx); err != nil {
		return err
	}

	// It is killed only once, because a node that restarts forgets the trouble.
	name := fmt.Sprintf("wait when the leader is killed %.0f s later, s", time.Since(t.ended).Seconds())
	waited, err := three.killLeader(ctx, probe)
	if err != nil {
		return err
	}
	t.row(name, "as on a fresh cluster", fmt.Sprintf("%.3f", waited.Seconds()))
	return nil
}

// row adds a row to the table. Its cells are for three copies, one copy and their ratio.
func (t *trial) row(name, aim string, cells ...string) {
	cells = append(cells, make([]string, 3-len(cells))...)
	all := slices.Concat([]string{name}, cells, []string{aim})
	t.rows = append(t.rows, "| "+strings.Join(all, " | ")+" |\n")
}

// list adds a row with a text for each side.
func (t *trial) list(name, aim string, cell func(*side) string) {
	t.row(name, aim, wait.Each(t.sides, cell)...)
}

// compare adds a row with a figure for each side, and their ratio.
func (t *trial) compare(name, aim string, value func(*side) float64) {
	three, one := value(t.sides[0]), value(t.sides[1])
	ratio := ""
	if one > 0 {
		ratio = number(three / one)
	}
	t.row(name, aim, number(three), number(one), ratio)
}

// compareRates adds a row with the rate of a task in an interval.
func (t *trial) compareRates(name, aim, task string, from, to time.Time) {
	t.compare(name, aim, func(s *side) float64 { return s.traces[task].Rate(from, to) })
}

// compareWaits adds a row with the longest wait of some tasks during the trouble.
func (t *trial) compareWaits(name, aim string, tasks ...string) {
	t.compare(name, aim, func(s *side) (seconds float64) {
		for _, task := range tasks {
			seconds = max(seconds, s.traces[task].LongestWait(t.began, t.ended).Seconds())
		}
		return seconds
	})
}

// listTakeovers adds a row with the changes of leader during the trouble. A node that is elected
// again counts too.
func (t *trial) listTakeovers(aim string) {
	t.list("changes of leader", aim, func(s *side) string { return fmt.Sprint(s.countTakeovers(t.began, t.ended)) })
}

// note adds a paragraph below the table.
func (t *trial) note(format string, args ...any) {
	t.notes = append(t.notes, fmt.Sprintf(format, args...)+"\n\n")
}

// sleepUntil returns at the given time, or with the error of ctx.
func sleepUntil(ctx context.Context, at time.Time) error {
	wait.Pause(ctx, time.Until(at))
	return ctx.Err()
}
