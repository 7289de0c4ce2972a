package sysmon

import (
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func slackOf(thread string) time.Duration {
	// Not by package os: `go test` would write each name to a file, which is work.
	fd, err := unix.Open(slackFile(thread), unix.O_RDONLY, 0)
	if err != nil {
		return 0
	}
	defer unix.Close(fd)
	text := make([]byte, 32)
	n, _ := unix.Read(fd, text)
	ns, _ := strconv.Atoi(strings.TrimSpace(string(text[:max(n, 0)])))
	return time.Duration(ns)
}

func eventually(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for start := time.Now(); !ok(); time.Sleep(20 * time.Millisecond) {
		if time.Since(start) > 30*time.Second {
			t.Fatalf("it does not happen that %s", what)
		}
	}
}

func TestGovernor(t *testing.T) {
	if slackOf(threads()[1]) == 0 {
		t.Skip("takes CAP_SYS_NICE")
	}
	t.Setenv("GODEBUG", "schedtrace=0")
	dozing := func() (n int) {
		for _, thread := range threads() {
			if slackOf(thread) == dozingSlack {
				n++
			}
		}
		return n
	}
	g := New()
	var work sync.WaitGroup
	t.Cleanup(work.Wait)
	work.Go(func() {
		if err := g.Run(t.Context()); err != nil {
			t.Error(err)
		}
	})
	eventually(t, "one thread dozes", func() bool { return dozing() == 1 })
	eventually(t, "work wakes it", func() bool { g.Stir(); return dozing() == 0 })
	eventually(t, "it dozes again", func() bool { return dozing() == 1 })
	// The monitor starts threads in place of those that wait.
	var waiting sync.WaitGroup
	for range len(threads()) + 2*runtime.GOMAXPROCS(0) {
		waiting.Go(func() { _ = unix.Nanosleep(&unix.Timespec{Nsec: 5e8}, nil) })
	}
	waiting.Wait()
	eventually(t, "no thread keeps the slack", func() bool { g.Stir(); return dozing() == 0 })
}
