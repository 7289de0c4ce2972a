package work

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

func init() {
	registry["network"] = func(context.Context, json.RawMessage, func(any)) (any, error) { return networkState(), nil }
	registry["rename"] = with(func(_ context.Context, name string, _ func(any)) (struct{}, error) {
		return struct{}{}, unix.Sethostname([]byte(name))
	})
}

// networkState returns the kernel's view of connections, neighbors, NFS transports and the clock,
// and what this process's threads are waiting for. It helps to diagnose a hang.
func networkState() string {
	var out strings.Builder
	for _, file := range []string{"/proc/net/tcp", "/proc/net/tcp6", "/proc/net/arp", "/proc/self/mountstats"} {
		text, err := os.ReadFile(file)
		if err != nil {
			out.WriteString(err.Error() + "\n")
			continue
		}
		for line := range strings.Lines(string(text)) {
			if !strings.HasSuffix(file, "mountstats") || containsAny(line, "xprt:", "fstype nfs") {
				out.WriteString(line)
			}
		}
	}

	timers, _ := os.ReadFile("/proc/timer_list")
	for line := range strings.Lines(string(timers)) {
		if strings.HasPrefix(line, "now at") || containsAny(line, "jiffies:", "next_event", ".expires_next") {
			out.WriteString(line)
		}
	}

	threads, _ := filepath.Glob("/proc/self/task/*")
	for _, thread := range threads {
		stat, _ := os.ReadFile(thread + "/stat")
		channel, _ := os.ReadFile(thread + "/wchan")
		call, _ := os.ReadFile(thread + "/syscall")
		if fields := strings.Fields(string(stat)); len(fields) > 2 {
			id, state := fields[0], fields[2]
			fmt.Fprintf(&out, "thread %s %s %s %s\n", id, state, channel, bytes.TrimSpace(call))
		}
	}
	return out.String()
}

func containsAny(line string, parts ...string) bool {
	return slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(line, part) })
}
