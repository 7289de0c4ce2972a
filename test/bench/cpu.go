package bench

import (
	"errors"
	"fmt"
	"math"
	"os"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"holdfast/test/lab"
)

// cpuTimes has the host's CPU time so far, in seconds.
type cpuTimes struct {
	all, busy float64
	// foreign went to programs outside the benchmark, or to other virtual machines.
	foreign float64
	// machines has the time of the programs on each machine that is not a guest. It includes their
	// system calls, but not the kernel's own threads.
	machines []float64
}

func readCPU(machines []*lab.Machine) (cpuTimes, error) {
	const (
		allProcesses   = 0 // the parent of the processes that have none
		kernelThreads  = 2 // the PID of kthreadd
		ticksPerSecond = 100
	)

	fs, err := procfs.NewDefaultFS()
	if err != nil {
		return cpuTimes{}, err
	}
	stat, statErr := fs.Stat()
	processes, err := fs.AllProcs()
	if err := errors.Join(statErr, err); err != nil {
		return cpuTimes{}, err
	}

	parents := map[int]int{}
	seconds := map[int]float64{}
	for _, process := range processes {
		usage, err := process.Stat()
		if err != nil {
			// The process has ended, and its parent has its time.
			continue
		}
		ticks := int(usage.UTime+usage.STime) + usage.CUTime + usage.CSTime
		parents[usage.PID] = usage.PPID
		seconds[usage.PID] = float64(ticks) / ticksPerSecond
	}

	// family returns the seconds of a process and all its descendants.
	family := func(root int) (sum float64) {
		for pid, used := range seconds {
			for pid != root && pid != 0 {
				pid = parents[pid]
			}
			if pid == root {
				sum += used
			}
		}
		return sum
	}

	total := stat.CPUTotal
	times := cpuTimes{busy: total.User + total.Nice + total.System + total.IRQ + total.SoftIRQ + total.Steal}
	times.all = times.busy + total.Idle + total.Iowait
	times.foreign = total.Steal + family(allProcesses) - family(kernelThreads) - family(os.Getpid())
	for _, m := range machines {
		if m.Pid() != 0 {
			times.machines = append(times.machines, family(m.Pid()))
		}
	}
	return times, nil
}

// sharesSince returns the fractions of the host's CPU time that were busy and foreign since before.
func (t cpuTimes) sharesSince(before cpuTimes) (busy, foreign float64) {
	all := max(t.all-before.all, 0.01)
	// The others' time falls if a busy program ends without leaving its time to its parent.
	return (t.busy - before.busy) / all, math.Abs(t.foreign-before.foreign) / all
}

// readCPUClocks returns the CPU time of each process so far, in seconds. Unlike the times in /proc,
// it is not rounded to 10 ms.
func readCPUClocks(pids []int) (seconds []float64, err error) {
	for _, pid := range pids {
		clock := int32(^pid<<3 | 2) // what clock_getcpuclockid(3) returns
		var used unix.Timespec
		if err := unix.ClockGettime(clock, &used); err != nil {
			return nil, fmt.Errorf("read the CPU clock of process %d: %w", pid, err)
		}
		seconds = append(seconds, time.Duration(used.Nano()).Seconds())
	}
	return seconds, nil
}

// watchPauses returns a function that ends the watch, and returns the longest time for which this
// process did not run meanwhile. A host may pause its virtual machine without reporting it.
func watchPauses() (end func() time.Duration) {
	stop := make(chan struct{})
	result := make(chan time.Duration)
	go func() {
		var longest time.Duration
		for last := time.Now(); ; last = time.Now() {
			select {
			case <-time.After(10 * time.Millisecond):
				longest = max(longest, time.Since(last))
			case <-stop:
				result <- longest
				return
			}
		}
	}()

	return func() time.Duration {
		close(stop)
		return <-result
	}
}
