// Package bench compares NFS servers on disks and networks with realistic delays, using the Linux
// client and real programs.
//
// The servers take turns. Each turn has a fresh lab, with a client in a user-mode Linux guest and
// one to three server machines. The kernel's server has to run in guests, and Ganesha runs on the
// host; Holdfast runs in both places, so that each comparison is between equals. Package
// test/lab/slow applies the delays and counts the flushes, without the servers' knowledge.
//
// Storage is a separate benchmark of Holdfast's large files, scrubs and rebuilds, and Failover of
// how long a client waits when a node is lost.
package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"holdfast/test/lab"
	"holdfast/test/lab/slow"
)

// profile is a kind of hardware. The delays are added to the test machine's own.
type profile struct {
	name              string
	disk              slow.Speed
	between, toClient time.Duration // round-trip times
	files, tree       int           // how many files to extract and clone, and how many to read
	servers           []string      // the default
}

var profiles = []profile{
	{
		name: "cloud", disk: slow.Speed{Flush: 2 * time.Millisecond, BytesPerSecond: 125e6}, between: time.Millisecond, toClient: 200 * time.Microsecond,
		files: 100, tree: 480, servers: append([]string{"holdfast-memory", "knfsd", "knfsd-async", "guest-memory"}, mainServers...),
	},
	{name: "nvme", disk: slow.Speed{Flush: 100 * time.Microsecond}, files: 100, tree: 480, servers: mainServers},
	{name: "hdd", disk: slow.Speed{Flush: 8 * time.Millisecond}, files: 30, tree: 160, servers: mainServers},
}

var mainServers = []string{"ganesha", "holdfast", "drbd", "guest"}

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
	return slices.DeleteFunc(slices.Clone(all), func(item T) bool { return !slices.Contains(wanted, item.String()) }), nil
}

// Options specifies what to measure.
type Options struct {
	// Holdfast is the binary to measure. Against is an optional second build, which gets a turn
	// after each turn of the first.
	Holdfast, Against string
	// Every combination of these is measured; see Names. Each profile has default servers.
	Profiles, Servers, Workloads []string
	// Version is the NFS version to mount.
	Version string
	// Delegations is the setting of Holdfast's volume.
	Delegations string
	// Duration is the length of the workloads that have no natural end.
	Duration time.Duration
	// Rounds is the number of turns of each server. The round with the median rate is reported.
	Rounds int
	// Log receives progress messages.
	Log io.Writer
}

// Run runs the benchmark. On error, the reports contain the measurements taken so far.
func Run(ctx context.Context, o Options) (reports []*Report, err error) {
	ps, profileErr := choose("profile", profiles, o.Profiles)
	_, serverErr := choose("server", servers, o.Servers)
	ws, workloadErr := choose("workload", workloads, o.Workloads)
	if err := errors.Join(profileErr, serverErr, workloadErr); err != nil {
		return nil, err
	}
	if o.Rounds < 1 || o.Duration <= 0 {
		return nil, errors.New("the number of rounds and the duration must be positive")
	}
	if reason := lab.Missing() + missing("ping", "mount.nfs", "mkfs.ext4"); reason != "" {
		return nil, errors.New(reason)
	}
	skip := func(name string, programs []string) bool {
		reason := missing(programs...)
		if reason != "" {
			fmt.Fprintf(o.Log, "bench: skipping %s: %s\n", name, reason)
		}
		return reason != ""
	}
	ws = slices.DeleteFunc(ws, func(w workload) bool { return skip(w.name, w.needs) })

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
	for _, p := range ps {
		if err := writeInputs(ctx, inputs, p, ws); err != nil {
			return reports, fmt.Errorf("prepare the workloads: %w", err)
		}
		if o.Servers != nil {
			p.servers = o.Servers
		}
		ss, err := choose("server", servers, p.servers)
		if err != nil {
			return reports, err
		}
		ss = slices.DeleteFunc(withBuilds(ss, o), func(s server) bool { return skip(s.name, s.needs) })
		r := &Report{Profile: p.name, Workloads: names(ws)}
		reports = append(reports, r)
		for range o.Rounds {
			for _, s := range ss {
				t := &turn{Options: o, profile: p, server: s, inputs: inputs}
				if err := t.run(ctx, ws, r); err != nil {
					return reports, fmt.Errorf("profile %s, server %s: %w", p.name, s.name, err)
				}
			}
		}
	}
	return reports, nil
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
