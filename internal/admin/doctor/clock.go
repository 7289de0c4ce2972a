package doctor

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// A clock difference between nodes is reported as a warning from ClockWarning and as a problem from
// ClockProblem. Holdfast's leases do not depend on synchronized clocks, but file times, log
// timestamps and certificate expiry do.
const (
	ClockWarning = time.Second
	ClockProblem = time.Minute
)

const (
	// Pauses longer than these thresholds can trigger elections (which start after 200 ms of
	// silence) and cause leases to expire.
	pauseWarning = 50 * time.Millisecond
	pauseProblem = 150 * time.Millisecond
	// pauseWindow is how long the check watches for pauses.
	pauseWindow = 200 * time.Millisecond
	// stealWarning is the steal time, in percent, that triggers a warning.
	stealWarning = 10
)

// clockDaemons are the process names of time daemons, truncated to 15 characters.
var clockDaemons = []string{"chronyd", "ntpd", "systemd-timesyn", "openntpd", "ptp4l", "phc2sys", "ntpd-rs", "ntp-daemon", "vmtoolsd"}

// clockState is the known state of the clock.
type clockState struct {
	synchronized bool
	maxError     time.Duration // the kernel's estimate
	daemons      []string
}

func checkClock(_ context.Context, h *host, cfg *Config) []finding {
	var tx unix.Timex
	state, err := unix.Adjtimex(&tx)
	if err != nil {
		return []finding{skip("The kernel does not report the state of the clock (%v).", err)}
	}
	const timeError = 5 // TIME_ERROR
	s := clockState{
		synchronized: state != timeError && tx.Status&unix.STA_UNSYNC == 0,
		maxError:     time.Duration(tx.Maxerror) * time.Microsecond,
	}
	for _, p := range h.processes() {
		if slices.Contains(clockDaemons, p.comm) {
			s.daemons = appendNew(s.daemons, p.comm)
		}
	}
	return evaluateClock(s, cfg.Peers)
}

func evaluateClock(s clockState, peers []Peer) []finding {
	var all []finding
	daemonNames := strings.Join(s.daemons, ", ")
	switch {
	case s.synchronized && daemonNames != "":
		all = append(all, fine("The clock is synchronized by %s, to within %v.", daemonNames, s.maxError.Round(time.Millisecond)))
	case s.synchronized:
		all = append(all, fine("The clock is synchronized, to within %v.", s.maxError.Round(time.Millisecond)))
	case daemonNames != "":
		all = append(all, finding{Warning, fmt.Sprintf("The clock is not synchronized, although %s is running.", daemonNames),
			"If it was just started, wait a minute. Otherwise check that it can reach its time servers (chronyc sources, timedatectl timesync-status)."})
	default:
		all = append(all, finding{Warning, "The clock is not synchronized, and no time daemon is running.",
			"Install chrony: file times and the timestamps in the nodes' logs come from this clock."})
	}
	for _, p := range peers {
		if p.ClockKnown {
			all = append(all, evaluateOffset(&p))
		}
	}
	return all
}

// evaluateOffset compares a peer's clock with this machine's, ignoring any difference within the
// uncertainty.
func evaluateOffset(p *Peer) finding {
	off := p.ClockOffset.Abs()
	sure := off - p.ClockUncertainty
	if sure < ClockWarning {
		return fine("The clock of %s agrees, to within %v.", p.Name, (off+p.ClockUncertainty).Truncate(time.Millisecond)+time.Millisecond)
	}
	direction := "ahead of"
	if p.ClockOffset < 0 {
		direction = "behind"
	}
	f := finding{Warning, fmt.Sprintf("The clock of %s is %v %s this node's.", p.Name, off.Round(time.Millisecond), direction),
		"Synchronize all nodes with the same time servers: file times come from the leader's clock, and a wrong clock makes certificates expire too early or too late."}
	if sure >= ClockProblem {
		f.status = Problem
	}
	return f
}

func checkPauses(ctx context.Context, h *host, _ *Config) []finding {
	before, ok := stealTime(h.read("/proc/stat"))
	start := time.Now()
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var longest time.Duration
	const step = time.Millisecond
	for slept := time.Duration(0); max(slept, time.Since(start)) < pauseWindow && ctx.Err() == nil; slept += step {
		at := time.Now()
		ts := unix.NsecToTimespec(int64(step))
		_ = unix.Nanosleep(&ts, nil) // an interrupted sleep is just shorter
		longest = max(longest, time.Since(at)-step)
	}
	elapsed := time.Since(start)
	percent := 0.0
	if after, ok2 := stealTime(h.read("/proc/stat")); ok && ok2 {
		percent = 100 * (after - before).Seconds() / elapsed.Seconds() / float64(runtime.NumCPU())
	}
	return evaluatePauses(longest, percent)
}

func evaluatePauses(longest time.Duration, steal float64) []finding {
	f := fine("The longest pause in %v was %v.", pauseWindow, longest.Round(10*time.Microsecond))
	if longest >= pauseWarning {
		f.status = Warning
		f.advice = "A node that is paused for more than 200 ms loses leadership. Check whether the hypervisor is overcommitted, pauses this machine for backups, " +
			"or limits its processor time."
	}
	if longest >= pauseProblem {
		f.status = Problem
	}
	all := []finding{f}
	if steal >= stealWarning {
		all = append(all, finding{Warning, fmt.Sprintf("The hypervisor gave %.0f %% of this machine's processor time to other machines.", steal),
			"Give the machine dedicated processors."})
	}
	return all
}

// stealTime returns the steal time since boot, which is the eighth column of /proc/stat, in
// hundredths of a second.
func stealTime(stat string) (time.Duration, bool) {
	line, _, _ := strings.Cut(stat, "\n")
	f := strings.Fields(line)
	if len(f) < 9 || f[0] != "cpu" {
		return 0, false
	}
	n, err := strconv.ParseInt(f[8], 10, 64)
	return time.Duration(n) * 10 * time.Millisecond, err == nil
}

// process is a process on this machine.
type process struct {
	pid  int
	comm string // its name, at most 15 characters
}

// processes lists the visible processes.
func (h *host) processes() []process {
	entries, err := os.ReadDir(h.path("/proc"))
	if err != nil {
		return nil
	}
	var all []process
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		if comm := h.read("/proc/" + e.Name() + "/comm"); comm != "" {
			all = append(all, process{pid, comm})
		}
	}
	return all
}
