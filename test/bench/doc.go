// Package bench compares NFS servers on disks and networks with realistic delays, using the Linux
// client and real programs.
//
// It separates waiting from computing. The profile "stretched" has five times the delays of a
// cloud, so that the CPUs are mostly idle and the rates depend on flushes and round trips. That
// also makes the kernel's server, which has to run in guests, comparable with servers on the host.
// Queue measures computing: a generator keeps the servers' queues full, which the Linux client in a
// guest is too slow to do. The profile "nvme" has hardly any delays. It shows what features such as
// Kerberos cost that client. The profile "hard-disk" has seeks, and shows what a fast part gains.
// The profile "gigabit" is three small machines with SSDs on one switch, whose links are the limit.
//
// On real machines, each server has its own link and its own CPUs. Options.LinkMegabits and
// Options.CPUPercent give it a share of the test machine's, so that three nodes do not merely
// compete with each other.
//
// The servers take turns. Each turn has a fresh lab, with a client in a user-mode Linux guest and
// one to three server machines. Package test/lab/slow applies the delays and counts the flushes,
// without the servers' knowledge.
//
// There are six more benchmarks: Storage of Holdfast's large files, scrubs and rebuilds,
// Failover of how long a client waits when a node is lost, Aging of workloads that never rest,
// Scaling of more volumes and nodes, Neighbor of rate limits, and Overload of nodes that are short
// of CPU time, memory or disk speed. Package size measures volumes of many files.
//
// Scans measures the jobs that read a whole volume of small files, on hard disks, and AgedImage
// the fragmentation of a large one. StreamLosses is like Failover for the followers during a stream
// of large writes.
package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"holdfast/test/lab"
	"holdfast/test/lab/slow"
)

// profile is a kind of hardware. The delays are added to the test machine's own.
type profile struct {
	name               string
	disk               slow.Speed
	between, toClient  time.Duration // round-trip times
	linkMegabits       int           // in each direction; 0 means no limit
	servers, workloads []string      // the defaults
}

var (
	stretched = profile{
		name:     "stretched",
		disk:     slow.Speed{Flush: 10 * time.Millisecond, BytesPerSecond: 25e6},
		between:  5 * time.Millisecond,
		toClient: time.Millisecond,
		servers:  []string{"holdfast", "holdfast-delegations", "knfsd", "drbd", "drbd-fua"},
		workloads: []string{
			"untar", "git-clone", "maildir", "pgbench", "vm-image", "create-16", "sync-16", "large-write",
			"beside-large", "read-tree", "web-root",
		},
	}
	nvme = profile{
		name:      "nvme",
		disk:      slow.Speed{Flush: 100 * time.Microsecond},
		servers:   []string{"ganesha", "holdfast"},
		workloads: []string{"image-read", "vm-image", "create-16"},
	}
	hardDisk = profile{
		name:      "hard-disk",
		disk:      slow.HardDisk,
		servers:   []string{"holdfast", "holdfast-fast", "holdfast-ssd", "knfsd"},
		workloads: []string{"untar", "maildir", "pgbench", "vm-image", "checkpoint", "list-cold"},
	}
	gigabit = profile{
		name:         "gigabit",
		disk:         slow.Speed{Flush: 500 * time.Microsecond, BytesPerSecond: 500e6}, // on SATA
		linkMegabits: 1000,
		servers:      []string{"holdfast", "knfsd", "ganesha"},
		workloads:    []string{"untar", "maildir", "sync-16", "large-write"},
	}
	profiles = []profile{stretched, nvme, hardDisk, gigabit}
)

func (p profile) String() string  { return p.name }
func (s server) String() string   { return s.name }
func (w workload) String() string { return w.name }

// Names returns the names of all profiles, servers and workloads.
func Names() (profileNames, serverNames, workloadNames []string) {
	return names(profiles), names(servers), names(workloads)
}

func names[T fmt.Stringer](all []T) (list []string) {
	for _, item := range all {
		list = append(list, item.String())
	}
	return list
}

// choose returns the named items in their usual order.
func choose[T fmt.Stringer](kind string, all []T, wanted []string) ([]T, error) {
	for _, name := range wanted {
		if !slices.Contains(names(all), name) {
			return nil, fmt.Errorf("there is no %s %q; choose from %s", kind, name, strings.Join(names(all), ", "))
		}
	}

	unwanted := func(item T) bool { return !slices.Contains(wanted, item.String()) }
	return slices.DeleteFunc(slices.Clone(all), unwanted), nil
}

// Options specifies what to measure.
type Options struct {
	// Holdfast is the binary to measure. Against is an optional second build, which gets a turn
	// after each turn of the first.
	Holdfast, Against string
	// Every combination of these is measured; see Names. Each profile has default servers and
	// workloads.
	Profiles, Servers, Workloads []string
	// Version is the NFS version to mount.
	Version string
	// Duration is the length of the workloads that have no natural end. Zero means long enough to
	// include a checkpoint of the server.
	Duration time.Duration
	// Rounds is the number of turns of each server. Every other round has the opposite order.
	// Zero means 3, or 5 for Queue.
	Rounds int
	// LinkMegabits is the rate of each machine's link in Mbit/s, in place of the profile's.
	LinkMegabits int
	// CPUPercent, if not 0, limits each server and each node to that percentage of one CPU.
	CPUPercent int
	// AtLeast, if not 0, makes it an error if a rate of Holdfast is below that fraction of the rate
	// of Against. A profile then adds rounds for the workloads that are too close to call.
	AtLeast float64
	// Log receives progress messages.
	Log io.Writer
}

const defaultRounds = 3

// maxRoundsFactor limits the rounds of a workload that is too close to call, as a multiple of the
// planned rounds. Four times as many halve the error.
const maxRoundsFactor = 4

// check rejects figures that make no sense.
func (o Options) check() error {
	const leastCPUPercent = 10 // the kernel's smallest quota is 1 ms
	switch {
	case o.Rounds < 0 || o.Duration < 0:
		return errors.New("the number of rounds and the duration must be positive")
	case o.LinkMegabits < 0:
		return errors.New("the rate of the links must be positive")
	case o.CPUPercent != 0 && o.CPUPercent < leastCPUPercent:
		return fmt.Errorf("the share of a CPU must be at least %d percent", leastCPUPercent)
	case o.AtLeast != 0 && o.Against == "":
		return errors.New("-at-least needs another build to compare with; add -against")
	}
	return nil
}

// limits describes the limits of the links and the CPUs as a sentence, or returns "" without any.
func (o Options) limits() string {
	var sentence string
	if o.LinkMegabits > 0 {
		sentence += fmt.Sprintf("Each link carries %d Mbit/s in each direction. ", o.LinkMegabits)
	}
	if o.CPUPercent > 0 {
		sentence += fmt.Sprintf("Each server or node has %d%% of a CPU. ", o.CPUPercent)
	}
	return sentence
}

// Run runs the benchmark. On error, the reports contain the measurements taken so far.
func Run(ctx context.Context, options Options) (reports []*Report, err error) {
	chosenProfiles, profileErr := choose("profile", profiles, options.Profiles)
	_, serverErr := choose("server", servers, options.Servers)
	_, workloadErr := choose("workload", workloads, options.Workloads)
	if err := errors.Join(profileErr, serverErr, workloadErr, options.check()); err != nil {
		return nil, err
	}
	if reason := lab.Missing() + missing("ping", "mount.nfs", "mkfs.ext4"); reason != "" {
		return nil, errors.New(reason)
	}

	// While this file is open, idle CPUs poll. A virtual CPU that has halted may take milliseconds
	// to wake up, which would be added to every message.
	if latency, err := os.OpenFile("/dev/cpu_dma_latency", os.O_WRONLY, 0); err == nil {
		defer latency.Close()
		_, _ = latency.Write(make([]byte, 4)) // the measured delays show whether it has helped
	}

	// Unlike /tmp, all machines can read this directory.
	inputs, err := os.MkdirTemp("/var/tmp", "holdfast-bench-")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(inputs)) }()

	var regressions []error
	for _, profile := range chosenProfiles {
		report, err := profile.run(ctx, options, inputs)
		if report != nil {
			reports = append(reports, report)
		}
		if err != nil {
			return reports, err
		}
		regressions = append(regressions, report.checkAgainst(options.AtLeast))
	}
	return reports, errors.Join(regressions...)
}

// run gives the servers their turns on this profile. If a turn fails, the report has the
// measurements taken so far. If the preparation fails, it is nil.
func (p profile) run(ctx context.Context, options Options, inputs string) (*Report, error) {
	if options.Servers != nil {
		p.servers = options.Servers
	}
	if options.Workloads != nil {
		p.workloads = options.Workloads
	}
	chosenServers, serverErr := choose("server", servers, p.servers)
	chosenWorkloads, workloadErr := choose("workload", workloads, p.workloads)
	if err := errors.Join(serverErr, workloadErr); err != nil {
		return nil, err
	}

	options.LinkMegabits = cmp.Or(options.LinkMegabits, p.linkMegabits)
	if options.LinkMegabits > 0 && (p.between > 0 || p.toClient > 0) {
		return nil, fmt.Errorf("the profile %s has delays, which cannot be combined with a rate of the links; "+
			"add -profiles %s", p, gigabit)
	}
	for _, server := range chosenServers {
		if server.inGuests && options.CPUPercent > 0 {
			return nil, fmt.Errorf("%s runs in guests, which waste CPU time, so an equal share would be unfair; "+
				"choose other servers", server)
		}
	}

	skip := func(name string, programs []string) bool {
		reason := missing(programs...)
		if reason != "" {
			fmt.Fprintf(options.Log, "bench: skipping %s: %s\n", name, reason)
		}
		return reason != ""
	}
	chosenWorkloads = slices.DeleteFunc(chosenWorkloads, func(w workload) bool { return skip(w.name, w.needs) })
	if err := writeInputs(ctx, filepath.Join(inputs, p.name), chosenWorkloads); err != nil {
		return nil, fmt.Errorf("prepare the workloads: %w", err)
	}
	chosenServers = withBuilds(chosenServers, options)
	chosenServers = slices.DeleteFunc(chosenServers, func(s server) bool { return skip(s.name, s.needs) })

	report := &Report{Profile: p.name, Limits: options.limits(), Workloads: names(chosenWorkloads)}
	for _, server := range chosenServers {
		report.Servers = append(report.Servers, newColumn(server))
	}

	planned := cmp.Or(options.Rounds, defaultRounds)
	for round := range maxRoundsFactor * planned {
		due := chosenWorkloads
		if round >= planned {
			// No round is discarded, and a narrow pass is doubted as much as a narrow failure.
			due = report.toRepeat(chosenWorkloads, options.AtLeast)
			if len(due) == 0 {
				return report, nil
			}
			fmt.Fprintf(options.Log, "bench: adding round %d, because %s is too close to call\n",
				round+1, due[len(due)-1].name)
		}

		for _, server := range chosenServers {
			t := &turn{Options: options, profile: p, server: server, inputs: inputs}
			if err := t.run(ctx, due, report); err != nil {
				return report, fmt.Errorf("profile %s, server %s: %w", p.name, server.name, err)
			}
		}
		slices.Reverse(chosenServers)
	}

	for _, w := range chosenWorkloads {
		if report.tooCloseToCall(w.name, options.AtLeast) {
			fmt.Fprintf(options.Log, "bench: %s is still too close to call, so its median decides\n", w.name)
		}
	}
	return report, nil
}

// missing says which of the programs is not installed, if any.
func missing(programs ...string) string {
	for _, program := range programs {
		if _, err := exec.LookPath(program); err != nil {
			return program + " is not installed; `./dev bench` installs it when it runs as root on Debian"
		}
	}
	return ""
}
