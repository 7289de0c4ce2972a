package bench

import (
	"errors"
	"os"
	"time"

	"github.com/prometheus/procfs"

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
