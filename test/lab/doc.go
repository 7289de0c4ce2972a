// Package lab tests an NFS server against real Linux kernels on one machine. User-mode Linux guests
// mount its exports over a network of namespaces, while cluster nodes are killed, paused and
// partitioned under load. The lab requires Linux and root; Missing reports any other missing
// prerequisites.
//
// A Lab is a bridge in its own network namespace (the hub). Guests attach to it through a tap
// device, and each server through a veth pair into its own namespace. All addresses are in
// 10.94.0.0/24 and fd94::/64 and exist only inside these namespaces. The harness reaches guests and
// servers by opening its sockets in the hub. Nodes may have a second, private network in
// 10.95.0.0/24 (ClusterOptions.TwoNetworks) and a disk each (DiskBytes). Network.LinkDown, Cut and
// Lose inject faults into either network. Disk.Freeze, Crawl and Fill inject disk faults.
// A Cgroup limits a node's CPU time and memory.
//
//	Lab ── Network (namespaces, links, partitions)
//	├─ Guest (a kernel; runs test/lab/work, driven by test/lab/control)
//	├─ Machine (a guest or namespaces, with a disk and links from test/lab/slow; for benchmarks)
//	└─ Server: Ganesha (the baseline) or Cluster (Holdfast nodes)
//
// Each file of tests has the build tag "integration", or that of a part of `./dev test-long`. A
// test that fails or hangs leaves its state in /var/tmp/holdfast-failures; see ForTest.
package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"

	"holdfast/test/uml"
)

// A lab's directory is labsDir/labPrefix, followed by the harness's PID and a random suffix.
const (
	labsDir   = "/var/tmp"
	labPrefix = "holdfast-lab-"
)

// Missing returns the reason why the lab cannot run here and how to fix it, or "" if the lab can
// run.
func Missing() string {
	if os.Geteuid() != 0 {
		return "the lab needs root for network namespaces; run the tests as root"
	}

	programs := []struct{ program, pkg string }{
		{program: uml.Program, pkg: "user-mode-linux"},
		{program: "gcc", pkg: "gcc"},
		{program: "ip", pkg: "iproute2"},
		{program: "nft", pkg: "nftables"},
	}
	for _, need := range programs {
		if _, err := exec.LookPath(need.program); err != nil {
			return fmt.Sprintf("the lab needs %s; apt-get install %s", need.program, need.pkg)
		}
	}

	if _, err := moduleDir(); err != nil {
		return fmt.Sprintf("the lab needs the modules of user-mode Linux (%v); apt-get install user-mode-linux", err)
	}
	if _, err := os.Stat("/dev/net/tun"); err != nil {
		return "the lab needs /dev/net/tun; load the tun module"
	}
	if _, err := exec.LookPath("go"); err != nil {
		return "the lab builds the programs it runs and needs go in PATH"
	}
	return ""
}

// Lab is one test environment: a network with guests and servers.
type Lab struct {
	// Dir holds logs, consoles and images. It is on a real disk, so that the servers' I/O has a
	// realistic cost.
	Dir string
	// Net is the network of the lab.
	Net *Network

	spawn *spawner
	// kernelPrefix returns the words that precede the command of a user-mode kernel.
	kernelPrefix func() ([]string, error)

	mu      sync.Mutex
	closers []func() error
	guests  int
	started []*Guest
	disks   []*Disk

	cpuShares map[string]*Cgroup // by node; see ShareCPU
}

// New removes the leftovers of crashed runs and creates an empty lab.
func New() (*Lab, error) {
	removeStale()

	dir, err := os.MkdirTemp(labsDir, fmt.Sprintf("%s%d-", labPrefix, os.Getpid()))
	if err != nil {
		return nil, fmt.Errorf("make the lab's directory: %w", err)
	}

	l := &Lab{Dir: dir, spawn: newSpawner()}
	l.kernelPrefix = sync.OnceValues(func() ([]string, error) { return uml.Prepare(dir) })
	if l.Net, err = newNetwork(l.spawn); err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}

// onClose registers a function for Close to run. The functions run in reverse order.
func (l *Lab) onClose(f func() error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closers = append(l.closers, f)
}

// Close stops all guests and servers and removes the network and the lab's directory. Read any logs
// that are needed before calling it.
func (l *Lab) Close() error {
	l.mu.Lock()
	closers := l.closers
	disks := l.disks
	l.closers = nil
	l.disks = nil
	l.mu.Unlock()

	// The disks are thawed first, because a process that is blocked on its disk cannot be killed.
	var errs []error
	for _, disk := range disks {
		errs = append(errs, disk.Thaw())
	}

	for i := len(closers) - 1; i >= 0; i-- {
		errs = append(errs, closers[i]())
	}
	// These groups are younger than their processes, but can only be removed after them.
	for _, group := range l.cpuShares {
		errs = append(errs, group.remove())
	}
	if l.Net != nil {
		errs = append(errs, l.Net.close())
	}
	l.spawn.close()
	errs = append(errs, os.RemoveAll(l.Dir))
	return errors.Join(errs...)
}

// build compiles a command of this module into dir and returns the path of the binary. Symbols are
// kept for setProcessClock.
func build(ctx context.Context, dir, pkg, name string) (string, error) {
	return buildWithTags(ctx, dir, pkg, name, buildTags())
}

// buildWithTags is like build, but takes the build tags.
func buildWithTags(ctx context.Context, dir, pkg, name, tags string) (string, error) {
	out := filepath.Join(dir, name)
	cmd := exec.CommandContext(ctx, "go", "build", "-tags", tags, "-ldflags", "-w", "-o", out, pkg)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if text, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build %s: %w\n%s", pkg, err, text)
	}
	return out, nil
}
