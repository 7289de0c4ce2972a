package lab

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
)

// clockTick is the unit of CPU time in /proc (USER_HZ), which is the same on all relevant Linux
// systems.
const clockTick = 10 * time.Millisecond

// CPU returns the CPU time that the process has used so far.
func (p *Process) CPU() (time.Duration, error) { return cpuOf(p.Pid()) }

// Processes lists the IDs of processes.
type Processes []int

// CPU returns the CPU time that the processes have used so far. One that has exited counts as zero.
func (p Processes) CPU() (sum time.Duration) {
	for _, pid := range p {
		used, _ := cpuOf(pid)
		sum += used
	}
	return sum
}

func cpuOf(pid int) (time.Duration, error) {
	data, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, err
	}
	return parseCPU(string(data))
}

// parseCPU sums the user and system time, fields 14 and 15, of a /proc/PID/stat line. Field 2 is a
// parenthesized name that may contain any character.
func parseCPU(stat string) (time.Duration, error) {
	// These are indexes among the fields after the name.
	const (
		userTime   = 11
		systemTime = 12
	)
	fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:])
	if len(fields) <= systemTime {
		return 0, fmt.Errorf("too few fields in %q", stat)
	}

	var sum time.Duration
	for _, field := range []string{fields[userTime], fields[systemTime]} {
		ticks, err := strconv.ParseInt(field, 10, 64)
		if err != nil {
			return 0, fmt.Errorf("CPU time: %w", err)
		}
		sum += time.Duration(ticks) * clockTick
	}
	return sum, nil
}
