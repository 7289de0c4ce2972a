// Package bench measures NFS servers side by side on one machine: Holdfast as one node, Holdfast as
// three nodes on one disk, and, where it is installed and we are root, NFS-Ganesha on one node
// without replication as the yardstick. All servers are up during the whole run and take turns case
// by case, so that what else happens on the machine hits them alike and the ratios mean something.
//
// Two clients drive them: the load generator of package loadgen, in a process of its own, and the
// Linux kernel's client in user-mode Linux (package lab).
package bench

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"holdfast/internal/cli/loadgen"
)

// The clients that can drive the servers.
const (
	ClientLoadgen = "loadgen"
	ClientLinux   = "linux"
)

// The servers that can be measured. Yardstick is left out where it cannot run.
const (
	ServerOne       = "holdfast-1"
	ServerThree     = "holdfast-3"
	ServerYardstick = "ganesha"
	// The same of another build, Options.Against.
	ServerOneBefore   = "before-1"
	ServerThreeBefore = "before-3"
)

// Options say what to measure. Defaults and Quick return usable ones.
type Options struct {
	// Holdfast is the binary to measure, Against another build to compare it with; "": none.
	Holdfast, Against string
	// Clients, Servers and Versions are what to combine. LinuxVersions are those that the Linux
	// client mounts with.
	Clients, Servers, Versions, LinuxVersions []string
	// Cases are names out of loadgen.Cases, Phases out of work.BenchPhases; nil: all.
	Cases, Phases []string
	Size          Size
	// Rounds is how often all is done but the load generator's large directory; figures are the
	// medians. 0: once.
	Rounds int
	// Log receives what is going on, for people. nil: nothing.
	Log io.Writer
}

// Size says how much work the cases are.
type Size struct {
	Bytes    int64         // of the file that is written and read in sequence
	Warm     int64         // bytes written and removed before anything is measured, as servers are not new most of the time
	Duration time.Duration // of the cases without a natural end
	Files    int           // small ones
	Entries  int           // of the large directory
	InFlight int           // requests at once, where a case has several; 0: 16
	// What the Linux client does instead of Duration, Files and Entries: its file system calls are
	// slower.
	LinuxSyncWrites, LinuxFiles, LinuxEntries int
}

// Defaults are the options of a full run, which takes some five minutes.
func Defaults() Options {
	return Options{
		Clients: []string{ClientLoadgen, ClientLinux}, Servers: []string{ServerYardstick, ServerOne, ServerThree},
		Versions: []string{"4.1", "3"}, LinuxVersions: []string{"4.2"},
		Size: Size{Bytes: 256 << 20, Warm: 384 << 20, Duration: 1500 * time.Millisecond, Files: 1500, Entries: 100_000, LinuxSyncWrites: 500, LinuxFiles: 750, LinuxEntries: 5000},
	}
}

// Quick are the options of a run of less than a minute: version 4.1, no Linux client.
func Quick() Options {
	o := Defaults()
	o.Clients, o.Versions = []string{ClientLoadgen}, []string{"4.1"}
	o.Size = Size{Bytes: 64 << 20, Warm: 64 << 20, Duration: time.Second, Files: 600, Entries: 3000, LinuxFiles: 300}
	return o
}

// Report is the outcome of a run.
type Report struct {
	// Disk is what the disk itself takes for a write of 4 KiB and an fdatasync, into an allocated
	// file, one at a time.
	DiskSyncP50MS float64 `json:"disk_sync_p50_ms"`
	DiskSyncP99MS float64 `json:"disk_sync_p99_ms"`
	CPUs          int     `json:"cpus"`
	// IdleRSS is the memory in bytes of the largest process of each server before any load.
	IdleRSS map[string]int64 `json:"idle_rss_bytes"`
	// PeakRSS is the most that one of them held under the load generator.
	PeakRSS map[string]int64 `json:"peak_rss_bytes"`
	// Idle is what each server's processes use without any load; an operation is a second there.
	Idle map[string]Figure `json:"idle"`
	Rows []Row             `json:"rows"`
}

// Row is one case under one client and version, for all servers that ran.
type Row struct {
	Client  string            `json:"client"`
	Version string            `json:"version"` // of NFS
	Case    string            `json:"case"`
	Servers map[string]Figure `json:"servers"`
	// Ratio is the rate of holdfast-3 divided by that of the yardstick; more is better. 0: one of
	// them did not run.
	Ratio float64 `json:"holdfast_3_to_ganesha,omitempty"`
	// Change is the same for this build and the one before, three nodes if they were measured.
	Change float64 `json:"holdfast_to_before,omitempty"`

	rounds map[string][]Figure
}

// Figure is what one server gave.
type Figure struct {
	Ops           int     `json:"ops"`
	Bytes         int64   `json:"bytes,omitempty"`
	Seconds       float64 `json:"seconds"`
	PerSec        float64 `json:"ops_per_second"`
	MBPerSec      float64 `json:"mb_per_second,omitempty"` // 10^6 bytes
	P50           float64 `json:"p50_ms,omitempty"`
	P99           float64 `json:"p99_ms,omitempty"`
	loadgen.Usage         // of all the server's processes
	CPUPerOp      float64 `json:"cpu_us_per_op"`
	CPUPerGB      float64 `json:"cpu_seconds_per_gb,omitempty"`
}

func (f *Figure) finish() {
	if f.Seconds > 0 {
		f.PerSec, f.MBPerSec = float64(f.Ops)/f.Seconds, float64(f.Bytes)/1e6/f.Seconds
	}
	if f.Ops > 0 {
		f.CPUPerOp = f.CPUSeconds * 1e6 / float64(f.Ops)
	}
	if f.Bytes > 0 {
		f.CPUPerGB = f.CPUSeconds / (float64(f.Bytes) / 1e9)
	}
}

// Run measures. What was measured before an error is in the report.
func Run(ctx context.Context, o Options) (*Report, error) {
	if o.Log == nil {
		o.Log = io.Discard
	}
	r := &Report{IdleRSS: make(map[string]int64), PeakRSS: make(map[string]int64), Idle: make(map[string]Figure)}
	if err := r.machine(); err != nil {
		return r, err
	}
	for _, client := range o.Clients {
		var err error
		switch client {
		case ClientLoadgen:
			err = runLoadgen(ctx, o, r)
		case ClientLinux:
			err = runLinux(ctx, o, r)
		default:
			err = fmt.Errorf("there is no client %q: there are %s and %s", client, ClientLoadgen, ClientLinux)
		}
		if err != nil {
			return r, fmt.Errorf("bench: %s: %w", client, err)
		}
	}
	return r, nil
}

// add puts a figure into its row: the median, if there are some already.
func (r *Report) add(client, version, name, server string, f Figure) {
	f.finish()
	row := r.row(client, version, name)
	row.rounds[server] = append(row.rounds[server], f)
	row.Servers[server] = median(row.rounds[server])
	row.Ratio = row.compare(ServerThree, ServerYardstick)
	if row.Change = row.compare(ServerThree, ServerThreeBefore); row.Change == 0 {
		row.Change = row.compare(ServerOne, ServerOneBefore)
	}
}

// compare returns how many times the rate of b a has; 0: one of them did not run.
func (r *Row) compare(a, b string) float64 {
	if other := r.Servers[b].PerSec; other > 0 {
		return r.Servers[a].PerSec / other
	}
	return 0
}

// median returns the round with the median rate, with the medians of latencies and CPU time.
func median(rounds []Figure) Figure {
	by := func(value func(f *Figure) float64) *Figure {
		sorted := slices.SortedFunc(slices.Values(rounds), func(a, b Figure) int { return cmp.Compare(value(&a), value(&b)) })
		return &sorted[len(sorted)/2]
	}
	f := *by(func(f *Figure) float64 { return f.PerSec })
	f.P50 = by(func(f *Figure) float64 { return f.P50 }).P50
	f.P99 = by(func(f *Figure) float64 { return f.P99 }).P99
	f.CPUPerOp = by(func(f *Figure) float64 { return f.CPUPerOp }).CPUPerOp
	f.CPUPerGB = by(func(f *Figure) float64 { return f.CPUPerGB }).CPUPerGB
	return f
}

func (r *Report) row(client, version, name string) *Row {
	for i := range r.Rows {
		if row := &r.Rows[i]; row.Client == client && row.Version == version && row.Case == name {
			return row
		}
	}
	r.Rows = append(r.Rows, Row{Client: client, Version: version, Case: name, Servers: make(map[string]Figure), rounds: make(map[string][]Figure)})
	return &r.Rows[len(r.Rows)-1]
}
