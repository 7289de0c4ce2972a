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
	for _, c := range []struct{ monitor, want string }{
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
		m, err := config.ParseMonitor(fill.Replace(c.monitor))
		if err != nil {
			t.Fatal(err)
		}
		ctx := t.Context()
		if m.Timeout != 0 {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, time.Duration(m.Timeout))
			defer cancel()
		}
		err = probe(ctx, &m, programTracker{state: dir, group: "x"})
		if (err != nil) != (c.want != "") || (err != nil && !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: %v, want %q", c.monitor, err, c.want)
		}
	}
	files["new"] = "\x00"
	for name, want := range files {
		if got, err := os.ReadFile(filepath.Join(dir, name)); string(got) != want {
			t.Errorf("%s has %q, %v", name, got, err)
		}
	}
}

// fileMonitor returns a monitor that succeeds while a file exists.
func fileMonitor(file string) config.Monitor {
	return config.Monitor{Command: "test -e " + file, Every: config.Duration(time.Second), Timeout: config.Duration(3 * time.Second)}
}

// TestMonitorRestarts adds a monitor to a running group. A restart fixes the first failure, which
// an administrator then clears. Two more restarts do not fix the next failure, so the node releases
// the group.
func TestMonitorRestarts(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	res := script(dir, "a")
	res.Exec.Stop += "; touch " + dir + "/repaired"
	given := order(res)
	o := newOffice(given)
	o.answer.For = time.Minute
	m := start(t, dir, o, nil)
	defer m.end(t)
	tell := func() { o.set(func() { o.answer.Groups = []failover.Order{given} }) }
	o.await(t, "a start", inState(failover.Running))

	given.Spec.Monitors = []config.Monitor{fileMonitor(dir + "/repaired")}
	tell()
	o.await(t, "a restart", func(r *failover.Report) bool {
		return strings.Contains(r.Groups[0].RestartReason, "command test") && r.Groups[0].State == failover.Running && logged(t, dir) == "+a -a +a"
	})
	given.Retries++
	tell()
	o.await(t, "it to be forgotten", func(r *failover.Report) bool { return r.Groups[0].RestartReason == "" })

	given.Spec.Monitors = []config.Monitor{fileMonitor(dir + "/never")}
	tell()
	o.await(t, "it not to be called running", inState(failover.Starting))
	o.await(t, "the end", inState(failover.Ended))
	if got := logged(t, dir); got != "+a -a +a -a +a -a +a -a" {
		t.Error(got)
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
	o := newOffice(given)
	m := start(t, dir, o, nil)
	defer m.end(t)
	o.await(t, "the end", inState(failover.Ended))
	if got := logged(t, dir); strings.Contains(got, "+a") {
		t.Errorf("it was started: %s", got)
	}
	o.set(func() {
		o.answer.Groups = nil
		o.answer.Others = []failover.Other{{Spec: given.Spec, Held: true}}
	})
	o.await(t, "the reason", func(r *failover.Report) bool {
		return len(r.Probes) == 1 && strings.Contains(r.Probes[0].UnfitReason, "always command test")
	})
	if err := os.WriteFile(dir+"/nas", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	o.await(t, "the machine to be fit", func(r *failover.Report) bool { return r.Probes[0].UnfitReason == "" })
}

func TestRestartsExpire(t *testing.T) {
	var c restartCount
	at, why := time.Now(), errors.New("ill")
	if got := [...]bool{c.add(at, why), c.add(at, why), c.add(at, why)}; got != [...]bool{true, true, false} || c.last(at) != "ill" {
		t.Errorf("allowed: %v, because of %q", got, c.last(at))
	}
	at = at.Add(restartWindow + time.Second)
	if c.last(at) != "" || !c.add(at, why) {
		t.Error("old restarts count")
	}
}
