package lab

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const (
	cgroupRoot = "/sys/fs/cgroup"
	// cgroupWeight is the CPU weight of the lab's cgroups as a multiple of the default, so that
	// other programs on the machine distort a measurement less.
	cgroupWeight = 4
	// cpuPeriod is the kernel's default period of a CPU limit, in microseconds.
	cpuPeriod = 100_000
)

// Cgroup is a control group, of version 1 or 2, that limits the CPU time and memory of processes.
type Cgroup struct {
	// cpu and memory are the directories of the controllers. Version 2 has one for both.
	cpu, memory string
}

func (g *Cgroup) isVersion2() bool { return g.cpu == g.memory }

func (g *Cgroup) dirs() []string {
	if g.isVersion2() {
		return []string{g.cpu}
	}
	return []string{g.cpu, g.memory}
}

// parentCgroup returns the group in which the lab creates its own. In version 1 that is this
// process's group, whose limits thus still hold. In version 2 it is the root, because no other
// group can have both processes and children with limits.
func parentCgroup() *Cgroup {
	if _, err := os.Stat(filepath.Join(cgroupRoot, "cgroup.controllers")); err == nil {
		return &Cgroup{cpu: cgroupRoot, memory: cgroupRoot}
	}
	return &Cgroup{cpu: ownCgroup("cpu"), memory: ownCgroup("memory")}
}

// ownCgroup returns the directory of this process's group for a controller of version 1.
func ownCgroup(controller string) string {
	root := filepath.Join(cgroupRoot, controller)
	groups, _ := os.ReadFile("/proc/self/cgroup") // without it, the root will do
	for line := range strings.Lines(string(groups)) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(fields) < 3 || !strings.Contains(","+fields[1]+",", ","+controller+",") {
			continue
		}

		// In a container, the path may be the host's, and the group is mounted as the root.
		dir := filepath.Join(root, fields[2])
		if _, err := os.Stat(dir); err == nil {
			return dir
		}
	}
	return root
}

// AddCgroup creates a group without limits, which exists until the lab is closed.
func (l *Lab) AddCgroup(name string) (*Cgroup, error) {
	group, err := newCgroup(l.Net.prefix + name)
	if err != nil {
		return nil, fmt.Errorf("create a cgroup with the controllers cpu and memory: %w", err)
	}
	l.onClose(group.remove)
	return group, nil
}

func newCgroup(name string) (*Cgroup, error) {
	parent := parentCgroup()
	weightFile, defaultWeight := "cpu.shares", 1024
	if parent.isVersion2() {
		weightFile, defaultWeight = "cpu.weight", 100
		if err := setControl(parent.cpu, "cgroup.subtree_control", "+cpu +memory"); err != nil {
			return nil, err
		}
	}

	group := &Cgroup{cpu: filepath.Join(parent.cpu, name), memory: filepath.Join(parent.memory, name)}
	for _, dir := range group.dirs() {
		if err := os.Mkdir(dir, 0o755); err != nil {
			return nil, errors.Join(err, group.remove())
		}
	}
	if err := setControl(group.cpu, weightFile, cgroupWeight*defaultWeight); err != nil {
		return nil, errors.Join(err, group.remove())
	}
	return group, nil
}

// remove removes the group, and waits for killed processes to leave it.
func (g *Cgroup) remove() error {
	deadline := time.Now().Add(time.Minute)
	for _, dir := range g.dirs() {
		err := os.Remove(dir)
		for errors.Is(err, syscall.EBUSY) && time.Now().Before(deadline) {
			time.Sleep(pollEvery)
			err = os.Remove(dir)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// removeStaleCgroups removes the groups of dead harnesses.
func removeStaleCgroups() {
	for _, dir := range parentCgroup().dirs() {
		for _, name := range staleNames(dir, netnsPrefix) {
			_ = os.Remove(filepath.Join(dir, name)) // the next lab tries again
		}
	}
}

// Wrap returns a command line that runs argv in the group from its first instruction, with this
// process's mounts and in the root directory.
func (g *Cgroup) Wrap(argv ...string) []string {
	const enter = `echo $$ >"$1/cgroup.procs"; echo $$ >"$2/cgroup.procs"; shift 2; exec "$@"`

	// "ip netns exec" mounts a new /sys without the cgroups, where a node could not see its limits.
	mounts := fmt.Sprintf("--mount=/proc/%d/ns/mnt", os.Getpid())
	return append([]string{"nsenter", mounts, "sh", "-ec", enter, "sh", g.cpu, g.memory}, argv...)
}

// LimitCPU limits the group to a percentage of one CPU. Zero lifts the limit.
func (g *Cgroup) LimitCPU(percent int) error { return g.limitCPU(percent, cpuPeriod) }

// limitCPU is like LimitCPU, with a period in microseconds.
func (g *Cgroup) limitCPU(percent, period int) error {
	quota := strconv.Itoa(period * percent / 100)
	if g.isVersion2() {
		if percent == 0 {
			quota = "max"
		}
		return setControl(g.cpu, "cpu.max", fmt.Sprint(quota, " ", period))
	}

	if percent == 0 {
		quota = "-1"
	}
	if err := setControl(g.cpu, "cpu.cfs_period_us", period); err != nil {
		return err
	}
	return setControl(g.cpu, "cpu.cfs_quota_us", quota)
}

// LimitMemory limits the group's memory, including its page cache, and keeps it from swapping.
func (g *Cgroup) LimitMemory(bytes int64) error {
	limitFile, swapFile := "memory.limit_in_bytes", "memory.swappiness"
	if g.isVersion2() {
		limitFile, swapFile = "memory.max", "memory.swap.max"
	}

	// A kernel without swap lacks the file.
	if err := setControl(g.memory, swapFile, 0); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return setControl(g.memory, limitFile, bytes)
}

// AnonymousBytes returns the memory of the group's processes, without the page cache. The kernel's
// own figure for the peak is of no use, because the page cache grows up to any limit.
func (g *Cgroup) AnonymousBytes() (int64, error) {
	if g.isVersion2() {
		return readCounter(g.memory, "memory.stat", "anon")
	}
	return readCounter(g.memory, "memory.stat", "rss")
}

// Kills returns how many of the group's processes the kernel has killed for lack of memory.
func (g *Cgroup) Kills() (int64, error) {
	if g.isVersion2() {
		return readCounter(g.memory, "memory.events", "oom_kill")
	}
	return readCounter(g.memory, "memory.oom_control", "oom_kill")
}

// setControl writes a value to a control file, which must exist.
func setControl(dir, name string, value any) error {
	file, err := os.OpenFile(filepath.Join(dir, name), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer file.Close()

	_, err = fmt.Fprint(file, value)
	return err
}

// readCounter reads a number from a control file with lines of the form "KEY NUMBER".
func readCounter(dir, name, key string) (int64, error) {
	path := filepath.Join(dir, name)
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}

	for line := range strings.Lines(string(text)) {
		if value, ok := strings.CutPrefix(line, key+" "); ok {
			return strconv.ParseInt(strings.TrimSpace(value), 10, 64)
		}
	}
	return 0, fmt.Errorf("%s has no %s", path, key)
}
