package loadgen

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"
)

// userHZ is the unit of /proc/PID/stat: USER_HZ, 100 on all Linux platforms that Go runs on
// (proc_pid_stat(5)).
const userHZ = 100

// Usage is the resource usage of processes. On a shared machine, counts are more informative than
// times.
type Usage struct {
	CPUSeconds float64 `json:"cpu_seconds,omitempty"`
	Switches   int64   `json:"context_switches,omitempty"`
	Calls      int64   `json:"read_write_calls,omitempty"` // system calls that read or write files and sockets
	Written    int64   `json:"written_bytes,omitempty"`    // bytes written to files and sockets by these calls
	Faults     int64   `json:"page_faults,omitempty"`
}

func (u *Usage) add(other Usage, sign int64) {
	u.CPUSeconds += other.CPUSeconds * float64(sign)
	u.Switches += other.Switches * sign
	u.Calls += other.Calls * sign
	u.Written += other.Written * sign
	u.Faults += other.Faults * sign
}

// Since returns the usage accumulated since before.
func (u Usage) Since(before Usage) Usage {
	u.add(before, -1)
	return u
}

// Processes lists the IDs of the processes whose usage is measured.
type Processes []int

// check returns an error unless all the processes exist.
func (p Processes) check() error {
	for _, pid := range p {
		if _, err := usageOf(pid); err != nil {
			return fmt.Errorf("loadgen: reading resource usage of process %d: %w", pid, err)
		}
	}
	return nil
}

// Usage returns the total usage of the processes so far. A process that has exited counts as zero.
func (p Processes) Usage() Usage {
	var sum Usage
	for _, pid := range p {
		if u, err := usageOf(pid); err == nil {
			sum.add(u, 1)
		}
	}
	return sum
}

// Memory returns the current and peak resident set sizes in bytes. Each is the maximum over all the
// processes.
func (p Processes) Memory() (now, peak int64, err error) {
	for _, pid := range p {
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		if err != nil {
			return 0, 0, err
		}
		status = bytes.ReplaceAll(status, []byte("kB"), nil)
		now, peak = max(now, number(status, "VmRSS:")<<10), max(peak, number(status, "VmHWM:")<<10)
	}
	return now, peak, nil
}

func usageOf(pid int) (u Usage, err error) {
	dir := fmt.Sprintf("/proc/%d/", pid)
	stat, err := os.ReadFile(dir + "stat")
	if err != nil {
		return u, err
	}
	if err := u.parseStat(stat); err != nil {
		return u, err
	}
	// The stat file counts in hundredths of a second, but the process's CPU clock is exact. The
	// clock ID is computed as in clock_getcpuclockid.
	var exact unix.Timespec
	if unix.ClockGettime(^int32(pid)<<3|2, &exact) == nil {
		u.CPUSeconds = float64(exact.Nano()) / 1e9
	}
	// This file is unreadable for other users' processes.
	if io, err := os.ReadFile(dir + "io"); err == nil {
		u.Calls = number(io, "syscr:") + number(io, "syscw:")
		u.Written = number(io, "wchar:")
	}
	threads, err := filepath.Glob(dir + "task/*/status")
	for _, file := range threads {
		if status, err := os.ReadFile(file); err == nil { // on error, the thread has exited
			u.Switches += number(status, "\nvoluntary_ctxt_switches:") + number(status, "nonvoluntary_ctxt_switches:")
		}
	}
	return u, err
}

// number returns the number that follows name in text, or 0 if name is absent.
func number(text []byte, name string) int64 {
	_, rest, _ := bytes.Cut(text, []byte(name))
	value, _, _ := bytes.Cut(rest, []byte("\n"))
	n, _ := strconv.ParseInt(string(bytes.TrimSpace(value)), 10, 64)
	return n
}

// parseStat extracts the CPU time and page faults of all threads from a /proc/PID/stat line.
func (u *Usage) parseStat(b []byte) error {
	// The second field is the command in parentheses and may contain anything, including
	// parentheses.
	fields := bytes.Fields(b[bytes.LastIndexByte(b, ')')+1:])
	const minflt, utime, stime = 10 - 3, 14 - 3, 15 - 3 // fields are numbered from 1, and the slice starts at field 3
	if len(fields) <= stime {
		return errors.New("too few fields")
	}
	var n [3]int64
	for i, field := range [...]int{minflt, utime, stime} {
		var err error
		if n[i], err = strconv.ParseInt(string(fields[field]), 10, 64); err != nil {
			return err
		}
	}
	u.Faults, u.CPUSeconds = n[0], float64(n[1]+n[2])/userHZ
	return nil
}
