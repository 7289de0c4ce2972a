package doctor

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/client/api"
)

// clockDaemons are the process names of time daemons, truncated to 15 characters.
var clockDaemons = []string{
	"chronyd", "ntpd", "systemd-timesyn", "openntpd", "ptp4l", "phc2sys", "ntpd-rs", "ntp-daemon", "vmtoolsd",
}

// clockState is the known state of the clock.
type clockState struct {
	synchronized bool
	maxError     time.Duration // the kernel's estimate
	daemons      []string
}

func checkClock(_ context.Context, machine *host, _ *Config) []finding {
	// With no mode set, adjtimex(2) only reads the state.
	var timex unix.Timex
	state, err := unix.Adjtimex(&timex)
	if err != nil {
		return []finding{skip("The kernel does not report the state of the clock (%v).", err)}
	}

	const timeError = 5 // TIME_ERROR
	clock := clockState{
		synchronized: state != timeError && timex.Status&unix.STA_UNSYNC == 0,
		maxError:     time.Duration(timex.Maxerror) * time.Microsecond,
	}
	for _, p := range machine.processes() {
		if slices.Contains(clockDaemons, p.comm) {
			clock.daemons = appendNew(clock.daemons, p.comm)
		}
	}
	return evaluateClock(clock)
}

func evaluateClock(clock clockState) []finding {
	daemons := strings.Join(clock.daemons, ", ")
	maxError := clock.maxError.Round(time.Millisecond)

	switch {
	case clock.synchronized && daemons != "":
		return []finding{fine("The clock is synchronized by %s, to within %v.", daemons, maxError)}
	case clock.synchronized:
		return []finding{fine("The clock is synchronized, to within %v.", maxError)}
	case daemons != "":
		return []finding{{
			status: api.FindingWarning,
			found:  fmt.Sprintf("The clock is not synchronized, although %s is running.", daemons),
			advice: "If it was just started, wait a minute. " +
				"Otherwise check that it can reach its time servers (chronyc sources, timedatectl timesync-status).",
		}}
	default:
		return []finding{{
			status: api.FindingWarning,
			found:  "The clock is not synchronized, and no time daemon is running.",
			advice: "Install chrony: file times and the timestamps in the nodes' logs come from this clock.",
		}}
	}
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
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue // not a process
		}
		if comm := h.read("/proc/" + entry.Name() + "/comm"); comm != "" {
			all = append(all, process{pid: pid, comm: comm})
		}
	}
	return all
}
