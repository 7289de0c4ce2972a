package lab

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// answerTimeout bounds the response time of an idle guest.
const answerTimeout = 5 * time.Second

// describe returns the state of the guests and the ends of all logs, for a test that hangs.
func (l *Lab) describe() string {
	var b strings.Builder
	l.mu.Lock()
	guests := l.started
	l.mu.Unlock()
	for _, g := range guests {
		fmt.Fprintf(&b, "%s:\n%s\n%s\n", g.Name, g.network(), g.Console(5))
	}
	logs, _ := filepath.Glob(filepath.Join(l.Dir, "*.log")) // the pattern is valid
	for _, log := range logs {
		fmt.Fprintf(&b, "%s:\n%s\n", filepath.Base(log), tailFile(log, 8))
	}
	return b.String()
}

// diagnose returns a human-readable report on why a guest has, or seems to have, stopped. A
// user-mode kernel depends on signals from its host, SIGIO for devices and SIGALRM for the clock. A
// missed signal can be sent again, and the reaction of a hung guest shows which signal it missed.
func (g *Guest) diagnose() string {
	var b strings.Builder
	first := g.network()
	fmt.Fprintf(&b, "%s\na second later:\n", first)
	time.Sleep(time.Second) // between two samples of a clock that may have stopped
	fmt.Fprintf(&b, "%s\n%s", g.network(), g.host())
	for _, sig := range []syscall.Signal{syscall.SIGIO, syscall.SIGALRM} {
		if err := g.cmd.Process.Signal(sig); err != nil {
			fmt.Fprintf(&b, "%v: %v\n", sig, err)
			continue
		}
		fmt.Fprintf(&b, "after the signal %q:\n%s\n", sig, g.network())
	}
	return b.String()
}

// network returns the guest kernel's network state, or the reason why it is unavailable.
func (g *Guest) network() (state string) {
	ctx, cancel := context.WithTimeout(context.Background(), answerTimeout)
	defer cancel()
	if err := g.Run(ctx, "network", nil, &state); err != nil {
		return "the guest does not answer: " + err.Error()
	}
	return state
}

// host returns the host's view of the guest's process and tap device.
func (g *Guest) host() string {
	var b strings.Builder
	for _, file := range []string{"wchan", "syscall", "status"} {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", g.cmd.Process.Pid, file))
		if err != nil {
			text = []byte(err.Error())
		}
		for line := range strings.Lines(string(text)) {
			if file != "status" || strings.HasPrefix(line, "State") || strings.HasPrefix(line, "Sig") || strings.HasPrefix(line, "ShdPnd") || strings.Contains(line, "ctxt_switches") {
				fmt.Fprintf(&b, "%s: %s\n", file, strings.TrimSpace(line))
			}
		}
	}
	out, err := g.lab.Net.Command(context.Background(), "ip", "-s", "link", "show", "dev", g.Name).CombinedOutput()
	if err != nil {
		fmt.Fprintln(&b, err)
	}
	b.Write(out)
	return b.String()
}
