package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
)

// awaitFile waits for a line that a command writes, and returns it.
func awaitFile(t *testing.T, path string) string {
	t.Helper()
	deadline := time.Now().Add(time.Minute)
	for time.Now().Before(deadline) {
		if text, err := os.ReadFile(path); err == nil && bytes.HasSuffix(text, []byte("\n")) {
			return strings.TrimSpace(string(text))
		}
		time.Sleep(5 * time.Millisecond)
	}

	t.Fatalf("want a line in %s, got none within a minute", path)
	return ""
}

// TestRollInterrupted interrupts a roll in the second node's command.
func TestRollInterrupted(t *testing.T) {
	session := newSession(newFake(t))
	session.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")
	dir := t.TempDir()
	command := `test {node} = b && exit; trap "echo {node} >` + dir + `/told; exit 3" TERM; echo >` + dir +
		`/begun; while :; do sleep 0.01; done`

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	type outcome struct {
		code        int
		out, errOut string
	}
	done := make(chan outcome, 1)
	go func() {
		code, out, errOut := runContext(ctx, strings.NewReader(""), "node", "roll", "--run", command,
			"--data", session.dir)
		done <- outcome{code: code, out: out, errOut: errOut}
	}()

	awaitFile(t, filepath.Join(dir, "begun"))
	cancel()
	got := <-done

	if node := awaitFile(t, filepath.Join(dir, "told")); node != "c" {
		t.Errorf("the command of node %q was told to end, want that of c", node)
	}
	want := "holdfast: interrupted at node c: it is in standby, and its command was stopped before it finished: " +
		"check that machine, then run `holdfast unstandby c`; already done: b; not touched: a\n"
	if got.code != ExitFailed || !strings.HasSuffix(got.errOut, want) { // the command's own output precedes it
		t.Errorf("got exit code %d and %q, want %d and %q\n%s", got.code, got.errOut, ExitFailed, want, got.out)
	}

	var all []rollResult
	out := session.run(ExitOK, "node", "roll", "--run", "true", "-o", "json")
	if err := json.Unmarshal([]byte(out), &all); err != nil || len(all) != 3 || all[0].Release != "v1.2.3" {
		t.Errorf("the next roll: got %+v and error %v, want 3 nodes at v1.2.3", all, err)
	}
}

// TestRollKills checks that a command that ignores SIGTERM is killed, along with its children.
func TestRollKills(t *testing.T) {
	pidFile := filepath.Join(t.TempDir(), "pid")
	var out, errOut bytes.Buffer
	r := roller{
		o:         &options{out: &out, errOut: &errOut},
		command:   `trap "" TERM; sh -c 'echo $$ >` + pidFile + `; while :; do sleep 0.01; done'; true`,
		exitGrace: 50 * time.Millisecond,
	}

	cause := errors.New("it took too long")
	ctx, cancel := context.WithCancelCause(t.Context())
	done := make(chan error, 1)
	go func() { done <- r.run(ctx, api.NodeStatus{Name: "a", Peer: "10.0.0.11:7420"}) }()
	pid, err := strconv.Atoi(awaitFile(t, pidFile))
	if err != nil {
		t.Fatal(err)
	}

	select {
	case err := <-done:
		t.Fatalf("the command ended by itself with %v, want it still running", err)
	default:
	}

	cancel(cause)
	if err := <-done; !errors.Is(err, cause) {
		t.Errorf("the canceled command: got %v, want %v", err, cause)
	}

	if hasTerminal() {
		return // the terminal is responsible for stopping the shell's children
	}
	deadline := time.Now().Add(time.Minute)
	for alive(pid) {
		if time.Now().After(deadline) {
			t.Fatalf("the child process %d is still running, want it killed", pid)
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// alive reports whether a process is running. An exited process may linger as a zombie until it is
// reaped.
func alive(pid int) bool {
	b, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	return err == nil && !bytes.Contains(b, []byte(") Z "))
}

func TestRollSteps(t *testing.T) {
	for step, want := range map[rollStep]string{
		rollStandby:        "was not run",
		rollCommand:        "was stopped",
		rollAwaitingReturn: "was run",
	} {
		if got := step.interruptedState("a"); !strings.Contains(got, want) {
			t.Errorf("step %d: got %q, want %q in it", step, got, want)
		}
	}
}

// TestPlaceholders checks that unknown placeholders are rejected before any node is touched.
func TestPlaceholders(t *testing.T) {
	session := newSession(newFake(t))
	for command, code := range map[string]int{
		"up {nam}": ExitUsage, "{hots}": ExitUsage, "up {node} {name}": ExitUsage,
		"true {node}{host} ${HOME} { print}": ExitOK,
	} {
		text := session.run(code, "node", "roll", "--run", command)
		if code != ExitOK && strings.Contains(text, "done") {
			t.Errorf("%s: want no node done, got:\n%s", command, text)
		}
	}
}

// TestRollRefusesShellInAddress uses a node whose address is a shell command, which a witness could
// report.
func TestRollRefusesShellInAddress(t *testing.T) {
	fake := newFake(t)
	file := filepath.Join(t.TempDir(), "ran")
	session := newSession(fake)
	n := fake.machine.State().Nodes[2]
	fake.must(cluster.Command{ReportNode: &cluster.ReportNode{Number: n.Number, Peer: "x;touch " + file + ";#:7420"}})

	session.run(ExitFailed, "node", "roll", "--run", "true {host}", "--only", n.Name)
	if _, err := os.Stat(file); err == nil {
		t.Error("the address was run as a shell command, want it refused")
	}
}

func TestRollOrder(t *testing.T) {
	s := &api.Status{
		Nodes:  []api.NodeStatus{{Name: "a"}, {Name: "b"}},
		Groups: []api.GroupStatus{{Name: "web", Node: "a"}},
	}
	if order := rollOrder(s, nil); order[1] != "a" {
		t.Errorf("got the order %v, want a last, so that its group moves only once", order)
	}
}

// TestRollTimesOutBeforeStandby checks that the error does not claim a standby that was not set.
func TestRollTimesOutBeforeStandby(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fake := newFake(t)
		session := newSession(fake)
		session.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")
		fake.tweakWith(func(s *api.Status) { s.Volumes[0].Replicas[2].Active = false })

		session.run(ExitFailed, "node", "roll", "--run", "true", "--only", "b", "--timeout", "1s")
		mentions(t, session.text.String(), "node b was not put into standby")
		if fake.machine.State().NodeNamed("b").Standby {
			t.Error("node b is in standby, want it untouched")
		}
	})
}
