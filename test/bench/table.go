package bench

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"strings"

	"holdfast/test/lab/slow"
)

// Report is the outcome of one profile.
type Report struct {
	Profile   string    `json:"profile"`
	Limits    string    `json:"limits,omitempty"` // of the links and the CPUs, in words
	Kernel    string    `json:"guest_kernel"`
	Workloads []string  `json:"workloads"`
	Servers   []*Column `json:"servers"`
}

// Column is the outcome of one server.
type Column struct {
	Name string `json:"name"`
	// Delays are those of the latest round.
	Delays Delays `json:"delays"`
	// Rounds has the measurements of each workload, in order.
	Rounds map[string][]Measurement `json:"rounds"`
	// Failovers distort the rates, and the counts of the machine that served at first.
	Failovers int `json:"failovers,omitempty"`

	peers    []string
	machines int
}

// Delays are measured on a server's first machine. The disk figures are those of its file system,
// and so include DRBD.
type Delays struct {
	FlushMS         float64 `json:"flush_ms"` // overwriting 4 KiB with O_DSYNC
	DiskMBPerSecond float64 `json:"disk_mb_per_second"`
	BetweenMS       float64 `json:"round_trip_between_nodes_ms,omitempty"`
	ClientMS        float64 `json:"round_trip_to_client_ms"`
}

// Measurement is one run of a workload.
type Measurement struct {
	Ops     float64 `json:"ops"`
	Seconds float64 `json:"seconds"`
	// Disks has the counts of each machine's disk, starting with the one that serves.
	Disks []slow.Counts `json:"disks"`
	// FastDisks has those of their fast parts, if any.
	FastDisks []slow.Counts `json:"fast_disks,omitempty"`
	// Requests counts the client's requests by name.
	Requests map[string]int `json:"requests"`
	// CPUBusy is the fraction of all the host's CPU time that was used, by any program.
	CPUBusy float64 `json:"cpu_busy"`
	// CPUForeign is the part of CPUBusy that was not the benchmark's.
	CPUForeign float64 `json:"cpu_foreign"`
	// PauseMS is the longest time for which the benchmark itself did not run.
	PauseMS float64 `json:"pause_ms"`
	// CPUSeconds has the time of each machine's programs, in the order of Disks. Guests have none.
	CPUSeconds []float64 `json:"cpu_seconds,omitempty"`
	// LongestMS is the time of the slowest operation, if the workload knows it.
	LongestMS float64 `json:"longest_ms,omitempty"`

	queue queueCounts
}

// A round is disturbed if other programs take more of the CPUs, or if the machine pauses longer.
const maxForeign, maxPauseMS = 0.05, 200

// A figure does not repeat if half the range of its rounds exceeds this fraction of their median.
const maxSpread = 0.15

// legend explains summary.String.
var legend = fmt.Sprintf("Medians ± half the range of the rounds, with ! if that is over %.0f%%; "+
	"one † for each round in which other programs took over %.0f%% of the CPUs, or the machine paused for %d ms.",
	maxSpread*100, maxForeign*100, maxPauseMS)

func (m Measurement) disturbed() bool  { return m.CPUForeign > maxForeign || m.PauseMS > maxPauseMS }
func (m Measurement) rate() float64    { return m.Ops / m.Seconds }
func (m Measurement) flushes() float64 { return float64(m.Disks[0].Flushes) / m.Ops }
func (m Measurement) seeks() float64   { return float64(m.Disks[0].Seeks) / m.Ops }

func (m Measurement) fastFlushes() float64 {
	if len(m.FastDisks) == 0 {
		return 0
	}
	return float64(m.FastDisks[0].Flushes) / m.Ops
}

// requests returns the number of requests for each operation.
func (m Measurement) requests() (each float64) {
	for _, count := range m.Requests {
		each += float64(count) / m.Ops
	}
	return each
}

// cpu returns a machine's seconds for each operation, or 0 if they are unknown.
func (m Measurement) cpu(machine int) float64 {
	if machine >= len(m.CPUSeconds) {
		return 0
	}
	return m.CPUSeconds[machine] / m.Ops
}

// details describes the measurement for the progress log.
func (m Measurement) details() string {
	var flushes []string
	for _, d := range m.Disks {
		flushes = append(flushes, fmt.Sprintf("%.2f", float64(d.Flushes)/m.Ops))
	}

	kilobytes := float64(m.Disks[0].BytesWritten) / 1e3 / m.Ops
	text := fmt.Sprintf("CPUs %.0f%% busy, %.0f%% for others, paused %.0f ms; longest %.0f ms; "+
		"each %.0f+%.0f µs of CPU, %s flushes, %.2f seeks, %s KB",
		m.CPUBusy*100, m.CPUForeign*100, m.PauseMS, m.LongestMS,
		m.cpu(0)*1e6, m.cpu(1)*1e6, strings.Join(flushes, "+"), m.seeks(), number(kilobytes))

	for _, name := range slices.Sorted(maps.Keys(m.Requests)) {
		if each := float64(m.Requests[name]) / m.Ops; each >= 0.05 {
			text += fmt.Sprintf(", %.1f %s", each, name)
		}
	}
	return text
}

func newColumn(s server) *Column {
	return &Column{Name: s.name, Rounds: map[string][]Measurement{}, peers: s.peers, machines: s.machines}
}

func (r *Report) find(name string) *Column {
	if i := slices.IndexFunc(r.Servers, func(c *Column) bool { return c.Name == name }); i >= 0 {
		return r.Servers[i]
	}
	return nil
}

func (c *Column) add(workload string, m Measurement) {
	c.Rounds[workload] = append(c.Rounds[workload], m)
}

// summary is a quantity over all rounds of a workload. It is zero if there were none.
type summary struct {
	median, least, most float64
	disturbed           int // rounds
}

// figure summarizes the rounds in which a quantity is known, which means not zero.
func (c *Column) figure(workload string, quantity func(Measurement) float64) (result summary) {
	if c == nil {
		return result
	}

	var values []float64
	for _, m := range c.Rounds[workload] {
		if value := quantity(m); value > 0 {
			values = append(values, value)
			if m.disturbed() {
				result.disturbed++
			}
		}
	}

	if n := len(values); n > 0 {
		slices.Sort(values)
		result.median = (values[(n-1)/2] + values[n/2]) / 2
		result.least = values[0]
		result.most = values[n-1]
	}
	return result
}

func (f summary) String() string {
	if f.median == 0 {
		return "-"
	}

	text := number(f.median)
	spread := (f.most - f.least) / 2 / f.median
	if spread > 0 {
		text += fmt.Sprintf(" ±%.0f%%", spread*100)
	}
	if spread > maxSpread {
		text += "!"
	}
	return text + strings.Repeat("†", f.disturbed)
}

// table is a Markdown table that omits the rows without any figure, and its head if none is left.
type table struct {
	heads []string
	cells []func(workload) string
}

func (t *table) add(head string, cell func(workload) string) {
	t.heads = append(t.heads, head)
	t.cells = append(t.cells, cell)
}

func (t *table) print(w io.Writer, title string, rows []workload) {
	var body strings.Builder
	for _, row := range rows {
		var cells []string
		for _, cell := range t.cells {
			cells = append(cells, cell(row))
		}
		if slices.ContainsFunc(cells, func(cell string) bool { return cell != "-" }) {
			fmt.Fprintf(&body, "| %s, %s | %s |\n", row.name, row.unit, strings.Join(cells, " | "))
		}
	}
	if body.Len() == 0 {
		return
	}

	rule := strings.Repeat("| --- ", len(t.heads)+1)
	fmt.Fprintf(w, "\n| %s | %s |\n%s|\n%s", title, strings.Join(t.heads, " | "), rule, &body)
}

// ratio formats the ratio of two figures, of which 0 means unknown.
func ratio(ours, theirs float64) string {
	if ours > 0 && theirs > 0 {
		return fmt.Sprintf("%.2f", ours/theirs)
	}
	return "-"
}

// figures returns a table of a quantity, with a column for each server.
func (r *Report) figures(quantity func(Measurement) float64) *table {
	t := new(table)
	for _, c := range r.Servers {
		t.add(c.Name, func(w workload) string { return c.figure(w.name, quantity).String() })
	}
	return t
}

// ratios returns a table of a quantity, with a column for each server and each of its peers.
func (r *Report) ratios(quantity func(Measurement) float64) *table {
	ratios := new(table)
	for _, column := range r.Servers {
		for _, name := range column.peers {
			peer := r.find(name)
			if peer == nil {
				continue
			}

			ratios.add(column.Name+" to "+name, func(w workload) string {
				return ratio(column.figure(w.name, quantity).median, peer.figure(w.name, quantity).median)
			})
		}
	}
	return ratios
}

// checkAgainst returns an error for each workload in which a server's median rate is below the
// given fraction of that of its other build.
func (r *Report) checkAgainst(least float64) error {
	var errs []error
	for _, column := range r.Servers {
		before := r.find(column.Name + beforeSuffix)
		for _, workload := range slices.Sorted(maps.Keys(column.Rounds)) {
			ours := column.figure(workload, Measurement.rate).median
			theirs := before.figure(workload, Measurement.rate).median
			if ours < least*theirs {
				errs = append(errs, fmt.Errorf("%s of %s has %s of the other build's rate, and needs %.2f",
					workload, column.Name, ratio(ours, theirs), least))
			}
		}
	}
	return errors.Join(errs...)
}

// toRepeat returns the workloads up to the last one that is too close to call. The earlier ones run
// again too, because a slowdown may need the files or the backlog that they leave behind.
func (r *Report) toRepeat(chosen []workload, least float64) []workload {
	for i, w := range slices.Backward(chosen) {
		if r.tooCloseToCall(w.name, least) {
			return chosen[:i+1]
		}
	}
	return nil
}

// tooCloseToCall reports whether a workload's ratio to the other build is within two standard
// errors of the given fraction, so that the verdict of checkAgainst may be chance.
func (r *Report) tooCloseToCall(workload string, least float64) bool {
	for _, column := range r.Servers {
		before := r.find(column.Name + beforeSuffix)
		ours := column.figure(workload, Measurement.rate).median
		theirs := before.figure(workload, Measurement.rate).median
		if least == 0 || ours == 0 || theirs == 0 {
			continue
		}

		distance := math.Abs(math.Log(ours / theirs / least))
		if distance < 2*math.Hypot(column.rateError(workload), before.rateError(workload)) {
			return true
		}
	}
	return false
}

// rateError returns the standard error of the logarithm of a workload's median rate, or 0 if it has
// fewer than two rounds.
func (c *Column) rateError(workload string) float64 {
	rounds := c.Rounds[workload]
	if len(rounds) < 2 {
		return 0
	}
	n := float64(len(rounds))

	var mean, variance float64
	for _, m := range rounds {
		mean += math.Log(m.rate()) / n
	}
	for _, m := range rounds {
		deviation := math.Log(m.rate()) - mean
		variance += deviation * deviation / (n - 1)
	}

	// The median of normal samples has π/2 times the variance of their mean.
	return math.Sqrt(math.Pi / 2 * variance / n)
}

func (r *Report) rows() []workload {
	omitted := func(w workload) bool { return !slices.Contains(r.Workloads, w.name) }
	return slices.DeleteFunc(slices.Clone(workloads), omitted)
}

// Print writes the report as Markdown tables.
func (r *Report) Print(out io.Writer) error {
	w := bufio.NewWriter(out)
	rows := r.rows()
	fmt.Fprintf(w, "Profile %s, guests with Linux %s. %s%s\n", r.Profile, r.Kernel, r.Limits, legend)

	r.figures(Measurement.rate).print(w, "per second", rows)
	r.ratios(Measurement.rate).print(w, "ratio of the rates", rows)
	r.figures(func(m Measurement) float64 { return m.LongestMS }).print(w, "longest wait, ms", rows)
	r.figures(Measurement.flushes).print(w, "flushes for each", rows)
	r.figures(Measurement.fastFlushes).print(w, "flushes of the fast part for each", rows)
	r.figures(Measurement.seeks).print(w, "seeks for each", rows)
	r.figures(Measurement.requests).print(w, "requests for each", rows)
	r.figures(func(m Measurement) float64 { return m.CPUBusy * 100 }).print(w, "CPUs busy, %", rows)

	fmt.Fprint(w, "\n| measured | flushed write, ms | disk, MB/s | round trip to the client, ms | between nodes, "+
		"ms |\n| --- | --- | --- | --- | --- |\n")
	for _, c := range r.Servers {
		d := c.Delays
		fmt.Fprintf(w, "| %s | %s | %s | %s | %s |\n",
			c.Name, number(d.FlushMS), number(d.DiskMBPerSecond), number(d.ClientMS), summary{median: d.BetweenMS})
	}

	fmt.Fprintln(w)
	for _, c := range r.Servers {
		if c.Failovers > 0 {
			fmt.Fprintf(w, "%s had %d failovers, which distort its figures. The CPUs may be overloaded.\n\n",
				c.Name, c.Failovers)
		}
	}
	return w.Flush()
}
