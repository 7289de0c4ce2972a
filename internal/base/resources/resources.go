// Package resources reads how much memory and CPU the process may use, and how long it has waited
// for them and for disks. It knows cgroups of versions 1 and 2, also mixed and in a namespace.
//
// Kernels and containers hide different files, so nothing here fails: what is unknown is zero.
package resources

import (
	"cmp"
	"io/fs"
	"os"
	"runtime/metrics"
	"strconv"
	"strings"
	"time"
)

// Sample describes the resources of the process at one moment. Counters have an arbitrary origin,
// and can fall if the process moves to another cgroup or its limits change.
type Sample struct {
	Memory   Memory
	CPU      CPU
	Pressure Pressure
	Heap     Heap
	Network  Network
}

// Network counts the bytes that have entered and left the machine or the container.
type Network struct {
	Received, Sent uint64
}

// Heap describes the work of the garbage collector.
type Heap struct {
	// Live is the bytes that the last collection kept, and Goal the size at which the next is due.
	Live, Goal uint64
	// Collections counts the completed collections.
	Collections uint64
}

// Memory describes the memory of the process, in bytes.
type Memory struct {
	// Machine is the memory of the whole machine.
	Machine uint64
	// Max and High are the lowest limits of the process's cgroup and its ancestors, or 0 if there
	// is none below Machine. The kernel kills a process at Max, and slows it down above High.
	Max, High uint64
	// Used is how much of Limit is taken, by all processes that share it. It excludes the page
	// cache and the caches of inodes and names, which the kernel reclaims.
	Used uint64
	// OOMKills counts the processes that the kernel has killed for lack of memory since it booted.
	// It includes kills at the limit of any cgroup, whose own counter does not outlive a service.
	OOMKills uint64
}

// Limit returns the lowest of Machine, Max and High, or 0 if none is known.
func (m Memory) Limit() uint64 { return lower(m.Machine, lower(m.Max, m.High)) }

// CPU describes the processors of the process.
type CPU struct {
	// Quota is the lowest quota of the process's cgroup and its ancestors, in CPUs, or 0.
	Quota float64
	// Periods counts the periods of that quota in which the cgroup ran, and ThrottledPeriods those
	// in which it used up the quota.
	Periods, ThrottledPeriods uint64
	// Throttled is how long any of the quotas has stopped its cgroup, summed over the CPUs.
	Throttled time.Duration
	// Total is the time of all CPUs of the machine. Idle is the part in which they had no work, and
	// Steal the part that the hypervisor withheld.
	Total, Idle, Steal time.Duration
	// Process is the CPU time of this process.
	Process time.Duration
}

// CPUShare says how much CPU a process has lately had and could have, in CPUs. The zero value means
// that this is unknown.
type CPUShare struct {
	// Used is what the process has used.
	Used float64
	// Limit is its quota, or the number of processors. Available is the part of that which other
	// processes have left to it.
	Limit, Available float64
	// Throttled means that the quota has stopped the process.
	Throttled bool
}

// ShareBetween returns the share of a process between two samples that are elapsed apart.
func ShareBetween(before, after *CPU, elapsed time.Duration, processors int) CPUShare {
	share := CPUShare{
		Used:      max(after.Process-before.Process, 0).Seconds() / elapsed.Seconds(),
		Limit:     float64(processors),
		Throttled: after.ThrottledPeriods > before.ThrottledPeriods,
	}
	if after.Quota > 0 {
		share.Limit = min(share.Limit, after.Quota)
	}

	share.Available = share.Limit
	if measured := after.Total > before.Total; measured {
		idle := max(after.Idle-before.Idle, 0).Seconds() / elapsed.Seconds()
		share.Available = min(share.Limit, share.Used+idle)
	}
	return share
}

// Pressure is the kernel's pressure stall information: that of the process's cgroup with version 2,
// and otherwise that of the machine.
type Pressure struct {
	CPU, Memory, IO Stall
}

// Stall is the total time for which tasks have waited for a resource.
type Stall struct {
	Some time.Duration // at least one task waited
	Full time.Duration // all tasks that had work waited
}

// OS returns a sample of this process. It reads about twenty small files, none of them on a disk.
func OS() Sample {
	sample := Read(os.DirFS("/"))
	sample.Heap = readHeap()
	return sample
}

func readHeap() Heap {
	values := []metrics.Sample{
		{Name: "/gc/heap/live:bytes"},
		{Name: "/gc/heap/goal:bytes"},
		{Name: "/gc/cycles/total:gc-cycles"},
	}
	metrics.Read(values)
	return Heap{Live: values[0].Value.Uint64(), Goal: values[1].Value.Uint64(), Collections: values[2].Value.Uint64()}
}

// Read returns a sample from the directories proc and sys in root. Its Heap is zero.
func Read(root fs.FS) Sample {
	top := directory{root: root, path: "."}
	memberships := top.read("proc/self/cgroup")
	mounts := top.read("proc/self/mountinfo")
	return Sample{
		Memory:   readMemory(top, findCgroups(root, memberships, mounts, "memory")),
		CPU:      readCPU(top, findCgroups(root, memberships, mounts, "cpu")),
		Pressure: readPressure(top, findCgroups(root, memberships, mounts, unified)),
		Network:  readNetwork(top),
	}
}

func readMemory(top directory, groups cgroups) Memory {
	info := top.read("proc/meminfo")
	memory := Memory{
		Machine:  value(info, "MemTotal:") << 10,
		OOMKills: value(top.read("proc/vmstat"), "oom_kill"),
	}
	memory.Used = subtract(memory.Machine, value(info, "MemAvailable:")<<10)

	// Version 1 shows the absence of a limit as a number just below 1<<63.
	ceiling := lower(memory.Machine, 1<<62)
	for _, dir := range groups.dirs {
		group := groups.memory(dir)
		if group.Max < ceiling {
			memory.Max = lower(memory.Max, group.Max)
		}
		if group.High < ceiling {
			memory.High = lower(memory.High, group.High)
		}

		// Of equal limits, the ancestor's is reached first.
		if limit := group.Limit(); limit != 0 && limit == memory.Limit() {
			memory.Used = group.Used
		}
	}
	return memory
}

func readCPU(top directory, groups cgroups) CPU {
	var cpu CPU
	for _, dir := range groups.dirs {
		group := groups.cpu(dir)
		cpu.Throttled += group.Throttled
		if group.Quota > 0 && (cpu.Quota == 0 || group.Quota < cpu.Quota) {
			cpu.Quota = group.Quota
			cpu.Periods = group.Periods
			cpu.ThrottledPeriods = group.ThrottledPeriods
		}
	}

	// See proc_stat(5). The columns after steal repeat parts of the earlier ones.
	const (
		idle, ioWait, steal = 3, 4, 7
		tick                = 10 * time.Millisecond
	)
	columns := fields(top.read("proc/stat"), "cpu")
	if len(columns) <= steal {
		return cpu
	}
	for _, column := range columns[:steal+1] {
		cpu.Total += duration(number(column), tick)
	}
	cpu.Idle = duration(number(columns[idle])+number(columns[ioWait]), tick)
	cpu.Steal = duration(number(columns[steal]), tick)
	cpu.Process = duration(processTicks(top.read("proc/self/stat")), tick)
	return cpu
}

// processTicks returns the user and system time in proc_pid_stat(5).
func processTicks(stat string) uint64 {
	// The columns are counted from the end of the program's name, which may contain anything.
	const user, system = 11, 12
	columns := strings.Fields(stat[strings.LastIndex(stat, ")")+1:])
	if len(columns) <= system {
		return 0
	}
	return number(columns[user]) + number(columns[system])
}

// readNetwork adds up the interfaces that have a device, because bonds, bridges and VLANs count the
// same packets again. A container has only virtual interfaces, so those count there.
func readNetwork(top directory) Network {
	const received, sent = 0, 8 // see proc_net(5)

	var physical, virtual Network
	for line := range strings.Lines(top.read("proc/self/net/dev")) {
		name, counters, _ := strings.Cut(strings.TrimSpace(line), ":")
		columns := strings.Fields(counters)
		if name == "lo" || len(columns) <= sent {
			continue
		}

		sum := &virtual
		if _, err := fs.Stat(top.root, "sys/class/net/"+name+"/device"); err == nil {
			sum = &physical
		}
		sum.Received += number(columns[received])
		sum.Sent += number(columns[sent])
	}
	return cmp.Or(physical, virtual)
}

func readPressure(top directory, groups cgroups) Pressure {
	read := func(resource string) Stall {
		var text string
		if len(groups.dirs) > 0 {
			text = groups.dirs[0].read(resource + ".pressure")
		}
		if text == "" {
			text = top.read("proc/pressure/" + resource)
		}
		return Stall{Some: stallTime(text, "some"), Full: stallTime(text, "full")}
	}
	return Pressure{CPU: read("cpu"), Memory: read("memory"), IO: read("io")}
}

// stallTime returns the total of a line such as "some avg10=0.00 avg60=0.00 avg300=0.00 total=7".
func stallTime(text, kind string) time.Duration {
	for _, field := range fields(text, kind) {
		if total, ok := strings.CutPrefix(field, "total="); ok {
			return duration(number(total), time.Microsecond)
		}
	}
	return 0
}

// fields returns the words that follow key on the first line that starts with it.
func fields(text, key string) []string {
	for line := range strings.Lines(text) {
		if rest, ok := strings.CutPrefix(line, key+" "); ok {
			return strings.Fields(rest)
		}
	}
	return nil
}

// value returns the number that follows key at the start of a line, or 0.
func value(text, key string) uint64 {
	if words := fields(text, key); len(words) > 0 {
		return number(words[0])
	}
	return 0
}

// number returns 0 for anything but a natural number, such as the absent limits "max" and "-1".
func number(text string) uint64 {
	parsed, err := strconv.ParseUint(strings.TrimSpace(text), 10, 64)
	if err != nil {
		return 0
	}
	return parsed
}

// duration converts a counter. If the result wraps around, differences are still right.
func duration(count uint64, unit time.Duration) time.Duration { return time.Duration(count) * unit }

// lower returns the lower of two limits, where 0 stands for none.
func lower(a, b uint64) uint64 {
	if a == 0 || b == 0 {
		return max(a, b)
	}
	return min(a, b)
}

// subtract returns a-b, or 0 if b is larger, as it can be for counters that are read in turn.
func subtract(a, b uint64) uint64 { return a - min(a, b) }
