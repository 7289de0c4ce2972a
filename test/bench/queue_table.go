package bench

import (
	"bufio"
	"fmt"
	"io"
	"slices"

	"holdfast/test/bench/queue"
)

// The indexes of Holdfast's nodes in a measurement of Queue.
const leaderNode, followerNode = 0, 1

// queueReport is the outcome of Queue.
type queueReport struct {
	Report
	rows []queueRow
}

// micros returns the quantity that is a node's CPU time for each operation, in microseconds.
func micros(node int) func(Measurement) float64 {
	return func(m Measurement) float64 { return m.cpu(node) * 1e6 }
}

// print writes the report as Markdown tables.
func (r *queueReport) print(out io.Writer) error {
	// Followers have no part in the rows that only read.
	var rows, replicated []workload
	for _, row := range r.rows {
		label := workload{name: row.name, unit: row.unit}
		rows = append(rows, label)
		if row.load.Operation == queue.Write || row.load.Operation == queue.Create {
			replicated = append(replicated, label)
		}
	}
	allocations := func(m Measurement) float64 { return m.queue.allocations / m.Ops }
	generator := func(m Measurement) float64 { return m.queue.generatorSeconds * 1e6 / m.Ops }
	kibibytesSent := func(m Measurement) float64 { return m.queue.bytesSent / 1024 / m.Ops }

	w := bufio.NewWriter(out)
	fmt.Fprintln(w, r.Limits+legend)
	r.figures(micros(leaderNode)).print(w, "CPU time of the server or leader for each, µs", rows)
	r.ratios(micros(leaderNode)).print(w, "ratio of that CPU time", rows)
	r.baselines().print(w, "ratio to another row's CPU time", rows)
	r.figures(micros(followerNode)).print(w, "CPU time of a follower for each, µs", replicated)
	r.figures(generator).print(w, "CPU time of the generator for each, µs", rows)
	r.figures(allocations).print(w, "allocations of the leader for each", rows)
	r.figures(kibibytesSent).print(w, "sent by the server or leader for each, KiB", replicated)
	r.figures(Measurement.rate).print(w, "per second", rows)
	r.ratios(Measurement.rate).print(w, "ratio of the rates", rows)

	for _, column := range r.Servers {
		r.stages(column, leaderNode).print(w, "stages of "+column.Name+"'s leader, µs", rows)
		r.stages(column, followerNode).print(w, "stages of "+column.Name+"'s follower, µs", replicated)
	}
	return w.Flush()
}

// baselines returns a table that compares the CPU time of rows with that of their baselines.
func (r *queueReport) baselines() *table {
	baselines := map[string]string{}
	for _, row := range r.rows {
		baselines[row.name] = row.baseline
	}

	t := new(table)
	for _, column := range r.Servers {
		t.add(column.Name, func(w workload) string {
			own := column.figure(w.name, micros(leaderNode)).median
			other := column.figure(baselines[w.name], micros(leaderNode)).median
			if own == 0 || other == 0 {
				return "-"
			}
			return ratio(own, other) + " of " + baselines[w.name]
		})
	}
	return t
}

// stages returns a table of the time that a node spends in each stage for an operation.
func (r *queueReport) stages(column *Column, node int) *table {
	t := new(table)
	for _, stage := range append(slices.Clone(serialStages), workerStage, backgroundStage) {
		t.add(stage.name, func(w workload) string {
			return summary{median: column.stageMicros(w.name, node, stage)}.String()
		})
	}
	t.add("samples", func(w workload) string {
		_, total := column.pooledSamples(w.name, node)
		return summary{median: total}.String()
	})

	if floor := r.find(floorName); floor != nil {
		t.add("slowest serial to the whole floor", func(w workload) string {
			return ratio(column.slowestStage(w.name, node), floor.figure(w.name, micros(leaderNode)).median)
		})
	}
	if before := r.find(column.Name + beforeSuffix); before != nil {
		t.add("slowest serial to that of "+before.Name, func(w workload) string {
			return ratio(column.slowestStage(w.name, node), before.slowestStage(w.name, node))
		})
	}
	return t
}

// minSamples is the least number of samples from which the shares of stages are derived.
const minSamples = 50

// pooledSamples adds up a node's samples of all rounds, because one round has too few. It returns
// none for a node that was nearly idle.
func (c *Column) pooledSamples(workload string, node int) (pooled stageSamples, total float64) {
	pooled = stageSamples{}
	for _, m := range c.Rounds[workload] {
		for name, count := range m.queue.samples[node] {
			pooled[name] += count
			total += count
		}
	}
	if total < minSamples {
		return nil, 0
	}
	return pooled, total
}

// stageMicros returns a stage's share of a node's median CPU time, or 0 if it is unknown.
func (c *Column) stageMicros(workload string, node int, stage stage) float64 {
	pooled, total := c.pooledSamples(workload, node)
	if total == 0 {
		return 0
	}

	share := pooled[stage.name] / total
	if stage.perPeer && node == leaderNode {
		share /= float64(c.machines - 1)
	}
	return share * c.figure(workload, micros(node)).median
}

// slowestStage returns the microseconds of a node's slowest serial stage.
func (c *Column) slowestStage(workload string, node int) (slowest float64) {
	for _, stage := range serialStages {
		slowest = max(slowest, c.stageMicros(workload, node, stage))
	}
	return slowest
}
