//go:build integration

package grouprunner

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
)

// TestMain lets agents call this binary under the names of Pacemaker's programs.
func TestMain(m *testing.M) {
	if code, ok := StandIn(os.Args); ok {
		os.Exit(code)
	}
	os.Exit(m.Run())
}

// TestAgents runs Debian's agents.
func TestAgents(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Fatal("agents mount file systems: this needs root")
	}
	if _, err := os.Stat(ocfRoot + "/resource.d/heartbeat/Filesystem"); err != nil {
		t.Fatal("the package resource-agents is not installed")
	}

	dir := t.TempDir()
	from := filepath.Join(dir, "from")
	at := filepath.Join(dir, "at")
	for _, d := range []string{from, at} {
		if err := os.Mkdir(d, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(filepath.Join(from, "file"), nil, 0o600); err != nil {
		t.Fatal(err)
	}

	fake := newOffice(order(
		config.GroupResource{Mount: config.MountResource{Device: from, At: at, Type: "none", Options: "bind"}},
		config.GroupResource{OCF: "heartbeat:Dummy", With: []string{"state=" + filepath.Join(at, "dummy"), "fake=a b"}},
	))
	node := start(t, dir, fake, nil)
	fake.await(t, "a start", inState(failover.Running))
	for _, f := range []string{"file", "dummy"} {
		if _, err := os.Stat(filepath.Join(at, f)); err != nil {
			t.Error(err)
		}
	}

	node.end(t)
	if _, err := os.Stat(filepath.Join(at, "file")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a file on the mount after the stop: got %v, want ErrNotExist", err)
	}

	filesystem := newAgent(programTracker{stateDir: t.TempDir()}, "heartbeat", "Filesystem", "x", nil)
	if limit := filesystem.limit("start"); limit != time.Minute {
		t.Errorf("the agent's time limit for a start: got %v, want 1m", limit)
	}
	if err := filesystem.start(t.Context()); err == nil || strings.Contains(err.Error(), "\n") {
		t.Errorf("a start without parameters: got %v, want an error of one line", err)
	}

	missing := newAgent(programTracker{stateDir: t.TempDir()}, "heartbeat", "nosuch", "x", nil)
	if got, err := missing.check(t.Context()); got != unclear || !strings.Contains(fmt.Sprint(err), "install") {
		t.Errorf("a missing agent: got %v, %v; want unclear (%v) and advice to install it", got, err, unclear)
	}
}

// TestPromotable runs Debian's promotable agent on two machines. It must run on both and be
// promoted on the group's holder.
func TestPromotable(t *testing.T) {
	t.Parallel()
	if _, err := os.Stat(ocfRoot + "/resource.d/heartbeat/Stateful"); err != nil {
		t.Fatal("the package resource-agents is not installed")
	}

	files := t.TempDir()
	orderOf := func(name string) failover.Order {
		return order(config.GroupResource{
			OCF:        "heartbeat:Stateful",
			With:       []string{"state=" + filepath.Join(files, name)},
			Promotable: true,
			Every:      config.Duration(time.Second),
		})
	}
	expectRole := func(name, want string) {
		t.Helper()
		if b, err := os.ReadFile(filepath.Join(files, name)); !strings.HasPrefix(string(b), want) {
			t.Errorf("machine %s is %s, want %s: %v", name, b, want, err)
		}
	}

	a := newOffice(orderOf("a"))
	b := newOffice()
	b.answer.Others = []failover.Other{{Spec: orderOf("b").Spec, Held: true}}
	one := start(t, t.TempDir(), a, nil)
	two := start(t, t.TempDir(), b, nil)

	a.await(t, "a start", inState(failover.Running))
	expectRole("a", "master")
	b.await(t, "the other half", func(r *failover.Report) bool {
		ready := len(r.Probes) == 1 && r.Probes[0].Runs == "" && r.Probes[0].UnfitReason == ""
		return ready && exists(filepath.Join(files, "b"))
	})
	expectRole("b", "slave")

	// The group moves from a to b.
	a.set(func() { a.answer.Groups[0].Stop = true })
	a.await(t, "the end", inState(failover.Ended))
	expectRole("a", "slave")
	b.set(func() {
		b.answer.Groups = []failover.Order{orderOf("b")}
		b.answer.Others = nil
	})
	b.await(t, "a promotion", inState(failover.Running))
	expectRole("b", "master")

	one.end(t)
	two.end(t)
}

func exists(file string) bool {
	_, err := os.Stat(file)
	return err == nil
}
