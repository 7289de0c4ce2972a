package bench

import (
	"bufio"
	"fmt"
	"io"
	"text/tabwriter"
)

// bulkBytes is the payload per operation at or above which a case is reported as byte throughput.
const bulkBytes = 256 << 10

// Print writes a human-readable report with one table per client and version and one line per case.
func (r *Report) Print(out io.Writer) error {
	fmt.Fprintf(out, "%d CPUs. The disk itself: 4 KiB write and fdatasync, one at a time: p50 %.2f ms, p99 %.2f ms.\n", r.CPUs, r.DiskSyncP50MS, r.DiskSyncP99MS)
	for _, s := range columns {
		if rss, ok := r.IdleRSS[s]; ok {
			fmt.Fprintf(out, "%s, idle: %.0f MiB resident in its largest process.\n", s, float64(rss)/(1<<20))
		}
	}
	for i := 0; i < len(r.Rows); {
		first := &r.Rows[i]
		n := i
		for n < len(r.Rows) && r.Rows[n].Client == first.Client && r.Rows[n].Version == first.Version {
			n++
		}
		fmt.Fprintf(out, "\nclient %s, NFS %s\n\n", first.Client, first.Version)
		if err := printRows(out, r.Rows[i:n]); err != nil {
			return err
		}
		i = n
	}
	_, err := fmt.Fprint(out, "\nLatency is p50/p99 of one operation. CPU is that of all the server's processes: an operation, or a GB where the case is about bytes.\n"+
		"The ratio is the rate of holdfast-3 to that of ganesha, which keeps one copy; more is better.\n")
	return err
}

// columns are the servers in the order of the table.
var columns = []string{ServerBaseline, ServerOneBefore, ServerOne, ServerThreeBefore, ServerThree}

// WithBefore inserts, before each Holdfast server, its counterpart from the other build.
func WithBefore(servers []string) []string {
	var all []string
	for _, s := range servers {
		switch s {
		case ServerOne:
			all = append(all, ServerOneBefore)
		case ServerThree:
			all = append(all, ServerThreeBefore)
		}
		all = append(all, s)
	}
	return all
}

func printRows(out io.Writer, rows []Row) error {
	var servers []string
	for _, s := range columns {
		if _, ok := rows[0].Servers[s]; ok {
			servers = append(servers, s)
		}
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprint(w, "case")
	for _, s := range servers {
		fmt.Fprintf(w, "\t%s\tlatency ms\tCPU", s)
	}
	if rows[0].Change > 0 {
		fmt.Fprint(w, "\tto before")
	}
	fmt.Fprintln(w, "\tratio")
	for i := range rows {
		fmt.Fprint(w, rows[i].Case)
		for _, s := range servers {
			f := rows[i].Servers[s]
			fmt.Fprintf(w, "\t%s\t%s\t%s", f.rate(), f.latency(), f.cpu())
		}
		if rows[i].Change > 0 {
			fmt.Fprintf(w, "\t%.2f", rows[i].Change)
		}
		if rows[i].Ratio > 0 {
			fmt.Fprintf(w, "\t%.2f", rows[i].Ratio)
		}
		fmt.Fprintln(w)
	}
	return w.Flush()
}

func (f *Measurement) bulk() bool { return f.Ops > 0 && f.Bytes/int64(f.Ops) >= bulkBytes }

func (f *Measurement) rate() string {
	if f.bulk() {
		return fmt.Sprintf("%.0f MB/s", f.MBPerSec)
	}
	return fmt.Sprintf("%.0f/s", f.PerSec)
}

func (f *Measurement) latency() string {
	if f.P50 == 0 {
		return "-"
	}
	return fmt.Sprintf("%.2f/%.2f", f.P50, f.P99)
}

func (f *Measurement) cpu() string {
	if f.bulk() {
		return fmt.Sprintf("%.2f s/GB", f.CPUPerGB)
	}
	return fmt.Sprintf("%.0f us", f.CPUPerOp)
}

// PrintSummary writes the tables for docs/explanation/performance.md, which compare this build with
// the other build and with the baseline.
func (r *Report) PrintSummary(out io.Writer) error {
	w := bufio.NewWriter(out)
	times := func(a, b float64) string {
		if a == 0 || b == 0 {
			return "-"
		}
		return fmt.Sprintf("%.2f", a/b)
	}
	fmt.Fprintln(w, "| case (NFS version) | three nodes | rate to before | CPU to before | rate to Ganesha | one node to Ganesha |")
	fmt.Fprintln(w, "| --- | --- | --- | --- | --- | --- |")
	for _, row := range r.Rows {
		now, before, yardstick := row.Servers[ServerThree], row.Servers[ServerThreeBefore], row.Servers[ServerBaseline]
		fmt.Fprintf(w, "| %s (%s) | %s | %s | %s | %s | %s |\n", row.Case, row.Version, now.rate(),
			times(now.PerSec, before.PerSec), times(now.CPUPerOp, before.CPUPerOp),
			times(now.PerSec, yardstick.PerSec), times(row.Servers[ServerOne].PerSec, yardstick.PerSec))
	}
	fmt.Fprintln(w, "\n| server | idle, all processes: CPU | largest process: idle | at most |")
	fmt.Fprintln(w, "| --- | --- | --- | --- |")
	for _, s := range columns {
		if peak, ok := r.PeakRSS[s]; ok {
			idle := r.Idle[s]
			fmt.Fprintf(w, "| %s | %.1f %% | %d MiB | %d MiB |\n", s, idle.CPUPerOp/1e4, r.IdleRSS[s]>>20, peak>>20)
		}
	}
	return w.Flush()
}

// PrintCounts writes the cost per operation across a server's processes, using metrics that are
// less sensitive to other load on the machine.
func (r *Report) PrintCounts(out io.Writer) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "client\tNFS\tcase\tserver\trate\tCPU us\tswitches\tI/O calls\tKB out\tpage faults")
	line := func(client, version, name, server string, f *Measurement) {
		each := func(n int64) float64 { return float64(n) / float64(max(f.Ops, 1)) }
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%.0f\t%.1f\t%.1f\t%.1f\t%.1f\n", client, version, name, server, f.rate(),
			f.CPUPerOp, each(f.Switches), each(f.Calls), each(f.Written)/1e3, each(f.Faults))
	}
	for _, s := range columns {
		if f, ok := r.Idle[s]; ok {
			line("-", "-", "a second without load", s, &f)
		}
	}
	for i := range r.Rows {
		row := &r.Rows[i]
		for _, s := range columns {
			if f, ok := row.Servers[s]; ok {
				line(row.Client, row.Version, row.Case, s, &f)
			}
		}
	}
	fmt.Fprint(w, `
holdfast-1 is one node and holdfast-3 three; before is the other build.
Counts are for one operation (readdir: one entry), of all processes of a server together.
Switches are context switches. I/O calls read or write files and sockets, and "KB out" is what they
write, replies too. Linux leaves recv and send out of these two, so they say nothing of Ganesha.
`)
	return w.Flush()
}
