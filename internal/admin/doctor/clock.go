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
var clockDaemons = []string{"chronyd", "ntpd", "systemd-timesyn", "openntpd", "ptp4l", "phc2sys", "ntpd-rs", "ntp-daemon", "vmtoolsd"}

// clockState is the known state of the clock.
type clockState struct {
	synchronized bool
	maxError     time.Duration // the kernel's estimate
	daemons      []string
}

func checkClock(_ context.Context, h *host, _ *Config) []finding {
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
	return evaluateClock(s)
}

func evaluateClock(s clockState) []finding {
	var all []finding
	daemonNames := strings.Join(s.daemons, ", ")
	switch {
	case s.synchronized && daemonNames != "":
		all = append(all, fine("The clock is synchronized by %s, to within %v.", daemonNames, s.maxError.Round(time.Millisecond)))
	case s.synchronized:
		all = append(all, fine("The clock is synchronized, to within %v.", s.maxError.Round(time.Millisecond)))
	case daemonNames != "":
		all = append(all, finding{api.FindingWarning, fmt.Sprintf("The clock is not synchronized, although %s is running.", daemonNames),
			"If it was just started, wait a minute. Otherwise check that it can reach its time servers (chronyc sources, timedatectl timesync-status)."})
	default:
		all = append(all, finding{api.FindingWarning, "The clock is not synchronized, and no time daemon is running.",
			"Install chrony: file times and the timestamps in the nodes' logs come from this clock."})
	}
	return all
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
