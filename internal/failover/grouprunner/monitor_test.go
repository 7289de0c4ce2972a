package grouprunner

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
)

// TestProbes makes each kind of monitor succeed and fail. test/docs covers a responding NFS
// server.
func TestProbes(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	mute, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer mute.Close()

	files := map[string]string{"data": "precious", "empty": "", "pid": fmt.Sprintln(os.Getpid()), "stale": "99999999\n"}
	for name, text := range files {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	if err := errors.Join(err, os.Symlink("empty", dir+"/link")); err != nil {
		t.Fatal(err)
	}

	fill := strings.NewReplacer("DIR", dir, "MUTE", mute.Addr().String(), "SELF", filepath.Base(os.Args[0]))
	for _, tt := range []struct{ monitor, want string }{
		{"write DIR/new", ""},
		{"write DIR/new", ""}, // the file exists now
		{"write DIR/unmounted/new", "No such file"},
		{"write DIR/data", "refusing to overwrite"},
		{"write DIR/link", "refusing to overwrite"},
		{"write /dev/null", "refusing to overwrite"},
		{"process SELF", ""},
		{"process nothing-like-it", "the process is not running"},
		{"process DIR/pid", ""},
		{"process DIR/stale", "the process is not running"},
		{"process DIR/data", "does not start with a process ID"},
		{"port MUTE", ""},
		{"port 1", "refused"},
		{"timeout=1s nfs MUTE", "deadline"},
		{"timeout=1s nfs MUTE:/data", "deadline"},
		{"command true", ""},
		{"command echo ill; exit 3", "status 3"},
		{"timeout=1s command sleep 1000", "deadline"},
	} {
		monitor, err := config.ParseMonitor(fill.Replace(tt.monitor))
		if err != nil {
			t.Fatal(err)
		}
		ctx := t.Context()
		if monitor.Timeout != 0 {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, time.Duration(monitor.Timeout))
			defer cancel()
		}

		err = probe(ctx, &monitor, programTracker{stateDir: dir, group: "x"})
		wrongReason := err != nil && !strings.Contains(err.Error(), tt.want)
		if (err != nil) != (tt.want != "") || wrongReason {
			t.Errorf("%s: got the error %v, want %q", tt.monitor, err, tt.want)
		}
	}

	// The monitors have written only to their own file.
	files["new"] = "\x00"
	for name, want := range files {
		if got, err := os.ReadFile(filepath.Join(dir, name)); string(got) != want {
			t.Errorf("the file %s: got %q, %v; want %q", name, got, err, want)
		}
	}
}

// fileMonitor returns a monitor that succeeds while a file exists.
func fileMonitor(file string) config.Monitor {
	return config.Monitor{
		Command: "test -e " + file,
		Every:   config.Duration(time.Second),
		Timeout: config.Duration(3 * time.Second),
	}
}

// TestMonitorRestarts adds a monitor to a running group. A restart fixes the first failure, which
// an administrator then clears. Two more restarts do not fix the next failure, so the node releases
// the group.
func TestMonitorRestarts(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	app := script(dir, "a")
	app.Exec.Stop += "; touch " + dir + "/repaired"
	given := order(app)

	fake := newOffice(given)
	fake.answer.For = time.Minute
	node := start(t, dir, fake, nil)
	defer node.end(t)
	tell := func() { fake.set(func() { fake.answer.Groups = []failover.Order{given} }) }
	fake.await(t, "a start", inState(failover.Running))

	given.Spec.Monitors = []config.Monitor{fileMonitor(dir + "/repaired")}
	tell()
	fake.await(t, "a restart", func(r *failover.Report) bool {
		restarted := strings.Contains(r.Groups[0].RestartReason, "command test")
		return restarted && r.Groups[0].State == failover.Running && logged(t, dir) == "+a -a +a"
	})

	given.Retries++
	tell()
	fake.await(t, "it to be forgotten", func(r *failover.Report) bool { return r.Groups[0].RestartReason == "" })

	given.Spec.Monitors = []config.Monitor{fileMonitor(dir + "/never")}
	tell()
	fake.await(t, "it not to be called running", inState(failover.Starting))
	fake.await(t, "the end", inState(failover.Ended))
	const want = "+a -a +a -a +a -a +a -a"
	if got := logged(t, dir); got != want {
		t.Errorf("starts and stops: got %q, want %q", got, want)
	}
}

// TestMonitorAlways checks that nothing starts on a machine that is missing a group's prerequisite,
// and that this is reported to the cluster for as long as it lasts.
func TestMonitorAlways(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	given := order(script(dir, "a"))
	given.Spec.Monitors = []config.Monitor{fileMonitor(dir + "/never"), fileMonitor(dir + "/nas")}
	given.Spec.Monitors[1].Always = true

	fake := newOffice(given)
	node := start(t, dir, fake, nil)
	defer node.end(t)
	fake.await(t, "the end", inState(failover.Ended))
	if got := logged(t, dir); strings.Contains(got, "+a") {
		t.Errorf("starts and stops without the prerequisite: got %q, want no start", got)
	}

	fake.set(func() {
		fake.answer.Groups = nil
		fake.answer.Others = []failover.Other{{Spec: given.Spec, Held: true}}
	})
	fake.await(t, "the reason", func(r *failover.Report) bool {
		return len(r.Probes) == 1 && strings.Contains(r.Probes[0].UnfitReason, "always command test")
	})

	if err := os.WriteFile(dir+"/nas", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	fake.await(t, "the machine to be fit", func(r *failover.Report) bool { return r.Probes[0].UnfitReason == "" })
}

func TestRestartsExpire(t *testing.T) {
	var restarts restartCount
	at := time.Now()
	why := errors.New("ill")

	for i, want := range []bool{true, true, false} {
		if got := restarts.tryAdd(at, why); got != want {
			t.Errorf("restart %d is allowed: got %v, want %v", i+1, got, want)
		}
	}
	if got := restarts.lastReason(at); got != "ill" {
		t.Errorf("the last reason: got %q, want \"ill\"", got)
	}

	at = at.Add(restartWindow + time.Second)
	if got := restarts.lastReason(at); got != "" {
		t.Errorf("the last reason after the window: got %q, want none", got)
	}
	if !restarts.tryAdd(at, why) {
		t.Error("a restart after the window is refused, want it allowed")
	}
}
