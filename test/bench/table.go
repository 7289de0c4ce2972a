package bench

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"holdfast/test/lab/slow"
)

// Report is the outcome of one profile.
type Report struct {
	Profile   string    `json:"profile"`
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

	peers []string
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
	// Requests counts the client's requests by name.
	Requests map[string]int `json:"requests"`
	// CPUBusy is the fraction of all the host's CPU time that was used, by any program.
	CPUBusy float64 `json:"cpu_busy"`
}

func (m Measurement) rate() float64 { return m.Ops / m.Seconds }

// costs returns the serving machine's flushes and the requests for each operation.
func (m Measurement) costs() string {
	requests := 0
	for _, count := range m.Requests {
		requests += count
	}
	return fmt.Sprintf("%.2f / %.1f", float64(m.Disks[0].Flushes)/m.Ops, float64(requests)/m.Ops)
}

func (m Measurement) details() string {
	var flushes []string
	for _, d := range m.Disks {
		flushes = append(flushes, fmt.Sprintf("%.2f", float64(d.Flushes)/m.Ops))
	}
	text := fmt.Sprintf("CPUs %.0f%% busy; each %s flushes, %s KB", m.CPUBusy*100, strings.Join(flushes, "+"), number(float64(m.Disks[0].BytesWritten)/1e3/m.Ops))
	for _, name := range slices.Sorted(maps.Keys(m.Requests)) {
		if each := float64(m.Requests[name]) / m.Ops; each >= 0.05 {
			text += fmt.Sprintf(", %.1f %s", each, name)
		}
	}
	return text
}

// column returns the server's column, which it adds if necessary.
func (r *Report) column(s server, d Delays) *Column {
	c := r.find(s.name)
	if c == nil {
		c = &Column{Name: s.name, Rounds: map[string][]Measurement{}, peers: s.peers}
		r.Servers = append(r.Servers, c)
	}
	c.Delays = d
	return c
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

// median returns the round with the median rate, if there is any.
func (c *Column) median(workload string) (Measurement, bool) {
	if c == nil || len(c.Rounds[workload]) == 0 {
		return Measurement{}, false
	}
	sorted := slices.SortedFunc(slices.Values(c.Rounds[workload]), func(a, b Measurement) int { return cmp.Compare(a.rate(), b.rate()) })
	return sorted[len(sorted)/2], true
}

// Print writes the report as Markdown tables.
func (r *Report) Print(out io.Writer) error {
	w := bufio.NewWriter(out)
	row := func(label string, cell func(*Column) string) {
		fmt.Fprintf(w, "| %s |", label)
		for _, c := range r.Servers {
			fmt.Fprintf(w, " %s |", cell(c))
		}
		fmt.Fprintln(w)
	}
	table := func(title string) {
		fmt.Fprintln(w)
		row(title, func(c *Column) string { return c.Name })
		row("---", func(*Column) string { return "---" })
	}
	rows := func(label func(workload) string, cell func(c *Column, workload string, m Measurement) string) {
		for _, load := range workloads {
			if slices.Contains(r.Workloads, load.name) {
				row(label(load), func(c *Column) string {
					if m, ok := c.median(load.name); ok {
						return cell(c, load.name, m)
					}
					return "-"
				})
			}
		}
	}
	fmt.Fprintf(w, "Profile %s, guests with Linux %s. In parentheses: Holdfast's ratio to -against, if any, and to ganesha or, in guests, to drbd.\n", r.Profile, r.Kernel)
	table("per second")
	rows(func(w workload) string { return w.name + ", " + w.unit }, func(c *Column, workload string, m Measurement) string {
		var ratios []string
		for _, name := range c.peers {
			if peer, ok := r.find(name).median(workload); ok {
				ratios = append(ratios, fmt.Sprintf("%.2f", m.rate()/peer.rate()))
			}
		}
		if ratios == nil {
			return number(m.rate())
		}
		return fmt.Sprintf("%s (%s)", number(m.rate()), strings.Join(ratios, ", "))
	})
	table("flushes / requests for each")
	rows(workload.String, func(_ *Column, _ string, m Measurement) string { return m.costs() })
	table("CPUs busy")
	rows(workload.String, func(_ *Column, _ string, m Measurement) string { return fmt.Sprintf("%.0f%%", m.CPUBusy*100) })
	table("measured delays")
	row("flushed write, ms", func(c *Column) string { return number(c.Delays.FlushMS) })
	row("disk, MB/s", func(c *Column) string { return number(c.Delays.DiskMBPerSecond) })
	row("round trip to the client, ms", func(c *Column) string { return number(c.Delays.ClientMS) })
	row("round trip between nodes, ms", func(c *Column) string {
		if c.Delays.BetweenMS == 0 {
			return "-"
		}
		return number(c.Delays.BetweenMS)
	})
	fmt.Fprintln(w)
	for _, c := range r.Servers {
		if c.Failovers > 0 {
			fmt.Fprintf(w, "%s had %d failovers, which distort its figures. The CPUs may be overloaded.\n\n", c.Name, c.Failovers)
		}
	}
	return w.Flush()
}
