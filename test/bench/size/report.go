package size

import (
	"fmt"
	"io"
	"math"
	"slices"
	"strings"

	"holdfast/test/lab/slow"
)

// cost is what one node has spent on one round of a step, which had Count operations.
type cost struct {
	Count      int     `json:"count"`
	Seconds    float64 `json:"seconds"`
	CPUSeconds float64 `json:"cpu_seconds"`
	// MemoryBytes is the peak, without the page cache.
	MemoryBytes int64       `json:"memory_bytes"`
	Disk        slow.Counts `json:"disk"`
}

// The quantities of a cost. All but the memory are for one operation.

func (c cost) each(total int64) float64 { return float64(total) / float64(c.Count) }
func (c cost) time() float64            { return c.Seconds / float64(c.Count) }
func (c cost) cpu() float64             { return c.CPUSeconds / float64(c.Count) }
func (c cost) memory() float64          { return float64(c.MemoryBytes) }
func (c cost) reads() float64           { return c.each(c.Disk.Reads) }
func (c cost) seeks() float64           { return c.each(c.Disk.Seeks) }
func (c cost) flushes() float64         { return c.each(c.Disk.Flushes) }
func (c cost) bytesRead() float64       { return c.each(c.Disk.BytesRead) }
func (c cost) bytesWritten() float64    { return c.each(c.Disk.BytesWritten) }

// result holds the measurements of one volume.
type result struct {
	Shape shape `json:"shape"`
	// These describe the store after the fill. Tables are Pebble's files.
	MetadataBytes int64 `json:"metadata_bytes"`
	HostInodes    int64 `json:"host_inodes"`
	Tables        int64 `json:"tables"`
	// Costs has the rounds of each step.
	Costs map[step][]cost `json:"costs"`
}

// figure extracts a number from a result. It returns NaN for one that was not measured.
type figure func(*result) float64

// median returns the figure that is the median of a quantity over the rounds of a step.
func median(step step, quantity func(cost) float64) figure {
	return func(r *result) float64 {
		var values []float64
		for _, round := range r.Costs[step] {
			values = append(values, quantity(round))
		}
		if len(values) == 0 {
			return math.NaN()
		}
		slices.Sort(values)
		return values[len(values)/2]
	}
}

// mean is like median, for a step whose expensive rounds are no accidents. For example, only some
// backups make an older one expire.
func mean(step step, quantity func(cost) float64) figure {
	return func(r *result) float64 {
		sum := 0.0
		for _, round := range r.Costs[step] {
			sum += quantity(round)
		}
		return sum / float64(len(r.Costs[step]))
	}
}

func (r *result) peakMemory() (peak float64) {
	for _, rounds := range r.Costs {
		for _, round := range rounds {
			peak = max(peak, round.memory())
		}
	}
	return peak
}

func (r *result) metadataBytes() float64 { return float64(r.MetadataBytes) }
func (r *result) hostInodes() float64    { return float64(r.HostInodes) }

func perFile(total figure) figure {
	return func(r *result) float64 { return total(r) / float64(r.Shape.Files) }
}

// headline is a figure that should not grow with the volume.
type headline struct {
	name   string
	figure figure
	format func(float64) string
	aim    float64 // the highest ratio of the largest volume to the smallest; 0 if there is none
}

var headlines = []headline{
	{"memory while serving", median(stepRandomRead, cost.memory), formatBytes, 1.5},
	{"memory at its peak", (*result).peakMemory, formatBytes, 1.5},
	{string(stepStart), median(stepStart, cost.time), formatSeconds, 1.5},
	{string(stepKilledStart), median(stepKilledStart, cost.time), formatSeconds, 1.5},
	{string(stepFailover), median(stepFailover, cost.time), formatSeconds, 1.5},
	{string(stepIncremental) + ", mean", mean(stepIncremental, cost.time), formatSeconds, 1.5},
	{"CPU for a create", median(stepCreate, cost.cpu), formatSeconds, 2},
	{"CPU for a cached lookup", median(stepCachedLookup, cost.cpu), formatSeconds, 2},
	{"reads for a cold lookup", median(stepColdLookup, cost.reads), formatNumber, 0},
	{"reads for a cold listing", median(stepColdListing, cost.reads), formatNumber, 0},
	{"metadata per file", perFile((*result).metadataBytes), formatBytes, 0},
	{"host inodes per file", perFile((*result).hostInodes), formatNumber, 0},
	{"rebuild per file", perFile(median(stepReceive, cost.time)), formatSeconds, 0},
	{"check per file", perFile(median(stepCheck, cost.time)), formatSeconds, 0},
	{"full backup per file", perFile(median(stepBackup, cost.time)), formatSeconds, 0},
	{"catch-up per file", perFile(median(stepCatchUp, cost.time)), formatSeconds, 0},
}

// Report holds the results of a run.
type Report struct {
	sizes    []*result // the volumes of tiny files, the smallest first
	withData *result   // nil if it was not measured
}

func (r *Report) add(measured *result) {
	switch {
	case measured.MetadataBytes == 0:
		// The volume was never filled.
	case measured.Shape.Ordinary > 0:
		r.withData = measured
	default:
		r.sizes = append(r.sizes, measured)
	}
}

func (r *Report) largest() *result { return r.sizes[len(r.sizes)-1] }

// Print writes the report as Markdown.
func (r *Report) Print(out io.Writer) {
	if len(r.sizes) == 0 {
		return
	}
	fmt.Fprintf(out, "%s\nEach node has %d MiB of memory, including its page cache.\n", mixText, memoryBytes>>20)

	r.printHeadlines(out)
	for _, volume := range r.sizes {
		volume.print(out)
	}
	if r.withData != nil {
		r.withData.print(out)
	}
	if r.withData != nil && len(r.sizes) > 1 {
		r.printEstimate(out)
	}
}

func (r *Report) printHeadlines(out io.Writer) {
	heads := []string{"cost"}
	for _, volume := range r.sizes {
		heads = append(heads, volume.Shape.String())
	}
	printHead(out, append(heads, "largest to smallest", "aim")...)

	for _, line := range headlines {
		cells := []string{line.name}
		for _, volume := range r.sizes {
			cells = append(cells, line.format(line.figure(volume)))
		}

		ratio := line.figure(r.largest()) / line.figure(r.sizes[0])
		aim := ""
		if line.aim > 0 {
			aim = fmt.Sprint(line.aim)
			if ratio > line.aim {
				aim += ", missed"
			}
		}
		printRow(out, append(cells, formatNumber(ratio), aim)...)
	}
}

// print writes all costs of a volume.
func (r *result) print(out io.Writer) {
	fmt.Fprintf(out, "\n%s: %s of metadata in %d tables, which is %.1f times the memory, and %d host inodes.\n",
		r.Shape, formatBytes(r.metadataBytes()), r.Tables, r.metadataBytes()/memoryBytes, r.HostInodes)

	printHead(out, "step, median", "time", "CPU", "reads", "seeks", "flushes", "read", "written", "memory")
	for _, step := range steps {
		if len(r.Costs[step]) == 0 {
			continue
		}
		of := func(quantity func(cost) float64) float64 { return median(step, quantity)(r) }
		printRow(out, string(step), formatSeconds(of(cost.time)), formatSeconds(of(cost.cpu)),
			formatNumber(of(cost.reads)), formatNumber(of(cost.seeks)), formatNumber(of(cost.flushes)),
			formatBytes(of(cost.bytesRead)), formatBytes(of(cost.bytesWritten)), formatBytes(of(cost.memory)))
	}
}

func printHead(out io.Writer, cells ...string) {
	fmt.Fprintln(out)
	printRow(out, cells...)
	printRow(out, slices.Repeat([]string{"---"}, len(cells))...)
}

func printRow(out io.Writer, cells ...string) {
	fmt.Fprintf(out, "| %s |\n", strings.Join(cells, " | "))
}

// formatNumber returns a number with at least three significant digits, or a dash for NaN.
func formatNumber(value float64) string {
	switch {
	case math.IsNaN(value):
		return "-"
	case value >= 100:
		return fmt.Sprintf("%.0f", value)
	default:
		return fmt.Sprintf("%.3g", value)
	}
}

type unit struct {
	name string
	size float64
}

// formatIn returns a value in the first of the units that it reaches, or a dash if it is not
// positive.
func formatIn(value float64, units []unit) string {
	if math.IsNaN(value) || value <= 0 {
		return "-"
	}
	for len(units) > 1 && value < units[0].size {
		units = units[1:]
	}
	return formatNumber(value/units[0].size) + " " + units[0].name
}

func formatSeconds(seconds float64) string {
	return formatIn(seconds, []unit{{"h", 3600}, {"min", 60}, {"s", 1}, {"ms", 1e-3}, {"µs", 1e-6}})
}

func formatBytes(bytes float64) string {
	return formatIn(bytes, []unit{{"TB", 1e12}, {"GB", 1e9}, {"MB", 1e6}, {"kB", 1e3}, {"B", 1}})
}
