// Package doctor checks a node's machine for problems, both before and after the node joins a
// cluster.
//
// Each check gathers facts and passes them to a pure function that judges them. The checks change
// nothing, except that they create and remove two files in the data directory to measure its disk.
// They run concurrently and take less than Limit.
package doctor

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
)

// Limit is the time limit for a check. A check that takes longer, for example on a hung file
// system, is reported as a problem.
const Limit = 2 * time.Second

// Peer is another node.
type Peer struct {
	Name string
	// Address is the host (a name or an IP address) and the node port.
	Address string
}

// Resolver resolves names. *net.Resolver implements it.
type Resolver interface {
	// LookupNetIP returns the addresses of a host; network is ip, ip4 or ip6.
	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
}

// Config describes an existing or planned node. Leaving a field zero skips the checks that need it.
type Config struct {
	// Data is the node's data directory. If it does not exist yet, its nearest existing ancestor is
	// checked.
	Data string
	// Disks maps the names of the node's other disks to their directories.
	Disks map[string]string
	// Fast maps Data and the directories in Disks to the directories of their fast parts.
	Fast map[string]string
	// Witness is set for a node that stores no files, and so cannot have a fast part.
	Witness bool
	// isDisk means that Data is the directory of a named disk.
	isDisk bool
	// Reserve is the number of bytes that the node keeps free on the data directory's file system.
	Reserve uint64
	// Listen is the address of the node port, as host:port. The host is optional.
	Listen string
	// Cache is the maximum size of the node's cache in bytes.
	Cache uint64
	// MemoryLimit is the number of bytes that the running node may use, or 0 if none is running.
	// MemoryProblem is set if that is too little.
	MemoryLimit   uint64
	MemoryProblem error
	// MetricsProblem explains why the running node serves no metrics. It is empty if metrics are
	// being served or are disabled.
	MetricsProblem string
	// Self is the host:port that other nodes use to reach this node. It is empty if the machine is
	// not a node yet.
	Self string
	// NFS lists the host:port addresses at which NFS clients are served. The host is optional.
	NFS []string
	// Portmap is set if the node also listens on port 111.
	Portmap bool
	// Peers are the other known nodes.
	Peers []Peer
	// Alerts are those of the running node's status.
	Alerts []api.Alert
	// Resources is from the running node's status, or nil if no node is running.
	Resources *api.ResourceStatus
	// User is the user that the node will run as. It is set only if no node is running yet and the
	// checks are run by a different user. Nil means the current user.
	User *user.User
	// Addresses are the addresses that move with a leader.
	Addresses []netip.Addr
	// Stranding are the Addresses that this machine's own connections would have as their source.
	Stranding []netip.Addr
	// GuestProblem is why the running node cannot keep the machine's NAT in effect for its guests.
	GuestProblem error
	// Kerberos lists the volumes that use Kerberos.
	Kerberos []KerberosVolume
	// Resolver is the context's platform if nil.
	Resolver Resolver
}

// host provides access to the machine, so that tests can substitute a fake.
type host struct {
	root         string        // the directory that contains /proc and /sys
	checkTimeout time.Duration // time limit for each check
	// command runs a command and returns its output, or exec.ErrNotFound if the command does not
	// exist.
	command func(ctx context.Context, name string, arg ...string) (string, error)
}

func realHost() *host {
	return &host{root: "/", checkTimeout: Limit, command: commandOutput}
}

// commandOutput is the real implementation of host.command.
func commandOutput(ctx context.Context, name string, arg ...string) (string, error) {
	path, err := lookPath(name)
	if err != nil {
		return "", err
	}

	out, err := platform.Command(ctx, path, arg...).Output()
	return string(out), err
}

// lookPath is like exec.LookPath but also searches the sbin directories, which ordinary users may
// not have in their PATH.
func lookPath(name string) (string, error) {
	for _, candidate := range []string{name, filepath.Join("/usr/sbin", name), filepath.Join("/sbin", name)} {
		if path, err := exec.LookPath(candidate); err == nil {
			return path, nil
		}
	}
	return "", exec.ErrNotFound
}

// path returns the location of a file such as /proc/stat.
func (h *host) path(name string) string { return filepath.Join(h.root, name) }

// read returns the trimmed content of a file such as /proc/stat, or "" if it cannot be read.
func (h *host) read(name string) string {
	b, err := os.ReadFile(h.path(name))
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(b))
}

// finding is one observation of a check.
type finding struct {
	status        api.FindingStatus
	found, advice string
	// late marks a complaint about a delay, which the node's own stalls can cause too.
	late bool
	// facts is set in at most one finding of a check.
	facts *api.MachineFacts
}

// withFacts attaches facts to a check's findings, of which there must be at least one.
func withFacts(findings []finding, facts api.MachineFacts) []finding {
	findings[0].facts = &facts
	return findings
}

func fine(format string, arg ...any) finding {
	return finding{status: api.FindingOK, found: fmt.Sprintf(format, arg...)}
}

func skip(format string, arg ...any) finding {
	return finding{status: api.FindingSkipped, found: fmt.Sprintf(format, arg...)}
}

// check is a single check. Its run function returns at least one finding, and returns promptly once
// ctx is done.
type check struct {
	id, name string
	run      func(ctx context.Context, machine *host, cfg *Config) []finding
}

// checks lists all checks in the order of their results.
var checks = []check{
	{id: "filesystem", name: "File system of the data directory", run: checkFilesystem},
	{id: "space", name: "Free space", run: checkSpace},
	{id: "inodes", name: "Free inodes", run: checkInodes},
	{id: "fsync", name: "Disk durability", run: checkSync},
	{id: "clock", name: "Clock", run: checkClock},
	{id: "cpu", name: "CPU", run: checkCPU},
	{id: "memory", name: "Memory", run: checkMemory},
	{id: "kernel", name: "Kernel", run: checkKernel},
	{id: "files", name: "Open files", run: checkFiles},
	{id: "capabilities", name: "Capabilities", run: checkCapabilities},
	{id: "ports", name: "Ports are free", run: checkPorts},
	{id: "servers", name: "Other NFS servers", run: checkServers},
	{id: "firewall", name: "Firewall", run: checkFirewall},
	{id: "self", name: "This node's address", run: checkSelf},
	{id: "peers", name: "Other nodes respond", run: checkPeers},
	{id: "alerts", name: "Alerts of the cluster", run: checkAlerts},
	{id: "kerberos", name: "Kerberos", run: checkKerberos},
	{id: "mounts", name: "Mounts of volumes on this machine", run: checkMounts},
}

// Run runs all checks and returns their results, always in the same order. It returns when every
// check has finished or timed out.
func Run(ctx context.Context, cfg Config) []api.Finding {
	if cfg.Resolver == nil {
		cfg.Resolver = platform.From(ctx)
	}
	return run(ctx, realHost(), &cfg, slices.Concat(checks, diskChecks(cfg.Disks), fastChecks(&cfg)))
}

// RunPorts runs only the checks of the ports and the firewall, which change nothing.
func RunPorts(ctx context.Context, cfg Config) []api.Finding {
	// The limit is generous, because another server keeps the machine busy and a timeout stops
	// `holdfast switch`.
	machine := realHost()
	machine.checkTimeout = 20 * time.Second

	var portChecks []check
	for _, c := range checks {
		if c.id == "ports" || c.id == "firewall" {
			portChecks = append(portChecks, c)
		}
	}
	return run(ctx, machine, &cfg, portChecks)
}

// directoryLabel returns the words by which findings refer to cfg.Data.
func (cfg *Config) directoryLabel() string {
	if cfg.isDisk {
		return "disk's directory"
	}
	return "data directory"
}

// diskChecks repeats the checks of the data directory for each named disk.
func diskChecks(disks map[string]string) []check {
	templates := []check{
		{id: "filesystem", name: "File system", run: checkFilesystem},
		{id: "space", name: "Free space", run: checkSpace},
		{id: "inodes", name: "Free inodes", run: checkInodes},
		{id: "fsync", name: "Durability", run: checkSync},
	}

	var all []check
	for _, name := range slices.Sorted(maps.Keys(disks)) {
		for _, template := range templates {
			runOnDisk := func(ctx context.Context, machine *host, cfg *Config) []finding {
				diskConfig := *cfg
				diskConfig.Data = disks[name]
				diskConfig.isDisk = true
				return template.run(ctx, machine, &diskConfig)
			}
			all = append(all, check{
				id:   template.id + ":" + name,
				name: template.name + " of disk " + name,
				run:  runOnDisk,
			})
		}
	}
	return all
}

// run runs the checks concurrently and returns their results in the same order.
func run(ctx context.Context, machine *host, cfg *Config, checks []check) []api.Finding {
	return wait.Each(checks, func(c check) api.Finding { return c.result(ctx, machine, cfg) })
}

// grace is how long a check may take to return after its deadline.
const grace = 200 * time.Millisecond

// result runs a check and returns the summary of its findings. If the check does not return in
// time, result reports a problem and leaves its goroutine behind, because a hung system call cannot
// be interrupted.
func (c check) result(ctx context.Context, machine *host, cfg *Config) api.Finding {
	start := time.Now()
	span := pace.From(ctx).Begin()

	// The check's deadline comes before the limit, so that it can still report what it has found.
	timeToReturn := min(grace, machine.checkTimeout/2)
	limited, cancel := context.WithTimeout(ctx, machine.checkTimeout-timeToReturn)
	defer cancel()

	done := make(chan []finding, 1)
	go func() { done <- c.run(limited, machine, cfg) }()

	var findings []finding
	select {
	case findings = <-done:
	case <-time.After(machine.checkTimeout):
		findings = []finding{{
			status: api.FindingProblem,
			found:  fmt.Sprintf("The check took more than %v.", machine.checkTimeout),
			advice: "Check whether the disk or a network file system is hanging.",
			late:   true,
		}}
	}

	result := api.Finding{ID: c.id, Name: c.name, Took: time.Since(start)}
	evidence := stallEvidence(cfg.Resources, span.Stalled(), result.Took)
	summarize(&result, discountDelays(findings, cfg.Resources, evidence))
	return result
}

// severity orders the statuses. Skipped ranks lowest so that it does not hide an OK finding.
var severity = []api.FindingStatus{api.FindingSkipped, api.FindingOK, api.FindingWarning, api.FindingProblem}

// summarize sets result's Status to the worst status in all, which must not be empty, and joins the
// findings' texts, worst first. If there is a warning or a problem, it omits OK and skipped
// findings that have no advice.
func summarize(result *api.Finding, all []finding) {
	rank := func(f finding) int { return slices.Index(severity, f.status) }
	all = slices.Clone(all)
	slices.SortStableFunc(all, func(a, b finding) int { return rank(b) - rank(a) })
	result.Status = all[0].status

	troubled := result.Status != api.FindingOK && result.Status != api.FindingSkipped
	var found, advice []string
	for _, f := range all {
		if f.facts != nil {
			result.Facts = f.facts
		}

		harmless := rank(f) <= slices.Index(severity, api.FindingOK)
		if troubled && harmless && f.advice == "" {
			continue
		}
		found = appendNew(found, f.found)
		advice = appendNew(advice, f.advice)
	}

	result.Found = strings.Join(found, " ")
	result.Advice = strings.Join(advice, " ")
}

// appendNew appends s unless it is empty or already present.
func appendNew(list []string, s string) []string {
	if s == "" || slices.Contains(list, s) {
		return list
	}
	return append(list, s)
}
