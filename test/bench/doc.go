// Package bench benchmarks NFS servers side by side on one machine: single-node Holdfast,
// three-node Holdfast on one disk and, as the baseline, unreplicated single-node NFS-Ganesha (if it
// is installed and the benchmark runs as root). All servers stay up for the whole run and alternate
// case by case, so that other activity on the machine affects them equally and the ratios are
// meaningful.
//
// Two clients drive the servers: the load generator from package loadgen, in its own process, and
// the Linux kernel client under user-mode Linux (package lab).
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

// The servers that can be measured. The baseline server is skipped if it cannot run.
const (
	ServerOne      = "holdfast-1"
	ServerThree    = "holdfast-3"
	ServerBaseline = "ganesha"
	// The same servers, running the build in Options.Against.
	ServerOneBefore   = "before-1"
	ServerThreeBefore = "before-3"
)

// Options specifies what to measure. Defaults and Quick return usable values.
type Options struct {
	// Holdfast is the binary to measure. Against is an optional second build to compare it with.
	Holdfast, Against string
	// Every combination of Clients, Servers and Versions is measured. LinuxVersions are the NFS
	// versions that the Linux client mounts.
	Clients, Servers, Versions, LinuxVersions []string
	// Cases selects from loadgen.Cases, and Phases from work.BenchPhases. Nil selects all.
	Cases, Phases []string
	Size          Size
	// Rounds is how many times each case runs, except the load generator's large directory. The
	// medians are reported. Zero means once.
	Rounds int
	// Log receives progress messages. It may be nil.
	Log io.Writer
}

// Size specifies the amount of work in each case.
type Size struct {
	Bytes    int64         // size of the file that is written and read sequentially
	Warm     int64         // bytes written and removed before measuring, since real servers are rarely fresh
	Duration time.Duration // duration of the open-ended cases
	Files    int           // number of small files
	Entries  int           // number of entries in the large directory
	InFlight int           // concurrent requests in concurrent cases; 0 means 16
	// These replace Duration, Files and Entries for the Linux client, whose file system calls are
	// slower.
	LinuxSyncWrites, LinuxFiles, LinuxEntries int
}

// Defaults returns the options for a full run, which takes about five minutes.
func Defaults() Options {
	return Options{
		Clients: []string{ClientLoadgen, ClientLinux}, Servers: []string{ServerBaseline, ServerOne, ServerThree},
		Versions: []string{"4.1", "3"}, LinuxVersions: []string{"4.2"},
		Size: Size{Bytes: 256 << 20, Warm: 384 << 20, Duration: 1500 * time.Millisecond, Files: 1500, Entries: 100_000, LinuxSyncWrites: 500, LinuxFiles: 750, LinuxEntries: 5000},
	}
}

// Quick returns the options for a run of under a minute, with NFSv4.1 only and no Linux client.
func Quick() Options {
	o := Defaults()
	o.Clients, o.Versions = []string{ClientLoadgen}, []string{"4.1"}
	o.Size = Size{Bytes: 64 << 20, Warm: 64 << 20, Duration: time.Second, Files: 600, Entries: 3000, LinuxFiles: 300}
	return o
}

// Report is the outcome of a run.
type Report struct {
	// The DiskSync fields give the raw disk latency of a 4 KiB write plus fdatasync to a
	// preallocated file, one write at a time.
	DiskSyncP50MS float64 `json:"disk_sync_p50_ms"`
	DiskSyncP99MS float64 `json:"disk_sync_p99_ms"`
	CPUs          int     `json:"cpus"`
	// IdleRSS is the memory in bytes of the largest process of each server before any load.
	IdleRSS map[string]int64 `json:"idle_rss_bytes"`
	// PeakRSS is the peak memory of any one of those processes under the load generator.
	PeakRSS map[string]int64 `json:"peak_rss_bytes"`
	// Idle is the resource usage of each server's processes without load. One second counts as one
	// operation.
	Idle map[string]Measurement `json:"idle"`
	Rows []Row                  `json:"rows"`
}

// Row is one case under one client and version, for all servers that ran.
type Row struct {
	Client  string                 `json:"client"`
	Version string                 `json:"version"` // NFS version
	Case    string                 `json:"case"`
	Servers map[string]Measurement `json:"servers"`
	// Ratio is the rate of holdfast-3 divided by that of the baseline; higher is better. It is 0 if
	// either did not run.
	Ratio float64 `json:"holdfast_3_to_ganesha,omitempty"`
	// Change is the corresponding ratio of this build to the previous build, using three nodes if
	// they were measured.
	Change float64 `json:"holdfast_to_before,omitempty"`

	rounds map[string][]Measurement
}

// Measurement is one server's result.
type Measurement struct {
	Ops           int     `json:"ops"`
	Bytes         int64   `json:"bytes,omitempty"`
	Seconds       float64 `json:"seconds"`
	PerSec        float64 `json:"ops_per_second"`
	MBPerSec      float64 `json:"mb_per_second,omitempty"` // 10^6 bytes
	P50           float64 `json:"p50_ms,omitempty"`
	P99           float64 `json:"p99_ms,omitempty"`
	loadgen.Usage         // summed over the server's processes
	CPUPerOp      float64 `json:"cpu_us_per_op"`
	CPUPerGB      float64 `json:"cpu_seconds_per_gb,omitempty"`
}

func (f *Measurement) finish() {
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

// Run runs the benchmark. On error, the report contains the measurements taken so far.
func Run(ctx context.Context, o Options) (*Report, error) {
	if o.Log == nil {
		o.Log = io.Discard
	}
	r := &Report{IdleRSS: make(map[string]int64), PeakRSS: make(map[string]int64), Idle: make(map[string]Measurement)}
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

// add stores a measurement in its row. If the row has earlier rounds, it stores the median.
func (r *Report) add(client, version, name, server string, f Measurement) {
	f.finish()
	row := r.row(client, version, name)
	row.rounds[server] = append(row.rounds[server], f)
	row.Servers[server] = median(row.rounds[server])
	row.Ratio = row.compare(ServerThree, ServerBaseline)
	if row.Change = row.compare(ServerThree, ServerThreeBefore); row.Change == 0 {
		row.Change = row.compare(ServerOne, ServerOneBefore)
	}
}

// compare returns the rate of a divided by the rate of b, or 0 if either did not run.
func (r *Row) compare(a, b string) float64 {
	if other := r.Servers[b].PerSec; other > 0 {
		return r.Servers[a].PerSec / other
	}
	return 0
}

// median returns the round with the median rate, with the medians of latencies and CPU time.
func median(rounds []Measurement) Measurement {
	by := func(value func(f *Measurement) float64) *Measurement {
		sorted := slices.SortedFunc(slices.Values(rounds), func(a, b Measurement) int { return cmp.Compare(value(&a), value(&b)) })
		return &sorted[len(sorted)/2]
	}
	f := *by(func(f *Measurement) float64 { return f.PerSec })
	f.P50 = by(func(f *Measurement) float64 { return f.P50 }).P50
	f.P99 = by(func(f *Measurement) float64 { return f.P99 }).P99
	f.CPUPerOp = by(func(f *Measurement) float64 { return f.CPUPerOp }).CPUPerOp
	f.CPUPerGB = by(func(f *Measurement) float64 { return f.CPUPerGB }).CPUPerGB
	return f
}

func (r *Report) row(client, version, name string) *Row {
	for i := range r.Rows {
		if row := &r.Rows[i]; row.Client == client && row.Version == version && row.Case == name {
			return row
		}
	}
	r.Rows = append(r.Rows, Row{Client: client, Version: version, Case: name, Servers: make(map[string]Measurement), rounds: make(map[string][]Measurement)})
	return &r.Rows[len(r.Rows)-1]
}
