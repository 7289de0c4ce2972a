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
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		if b, err := os.ReadFile(path); err == nil && bytes.HasSuffix(b, []byte("\n")) {
			return strings.TrimSpace(string(b))
		}
	}
	t.Fatalf("%s was not written", path)
	return ""
}

// TestRollInterrupted interrupts a roll in the second node's command.
func TestRollInterrupted(t *testing.T) {
	s := newSession(newFake(t))
	s.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")
	dir := t.TempDir()
	command := `test {node} = b && exit; trap "echo {node} >` + dir + `/told; exit 3" TERM; echo >` + dir + `/begun; while :; do sleep 0.01; done`
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	type outcome struct {
		code        int
		out, errOut string
	}
	done := make(chan outcome, 1)
	go func() {
		code, out, errOut := runContext(ctx, strings.NewReader(""), "node", "roll", "--run", command, "--data", s.dir)
		done <- outcome{code, out, errOut}
	}()
	awaitFile(t, filepath.Join(dir, "begun"))
	cancel()
	got := <-done
	if node := awaitFile(t, filepath.Join(dir, "told")); node != "c" {
		t.Errorf("the command of node %q was told to end", node)
	}
	want := "holdfast: interrupted at node c: it is in standby, and its command was stopped before it finished: check that machine, then run `holdfast unstandby c`; already done: b; not touched: a\n"
	if got.code != ExitFailed || !strings.HasSuffix(got.errOut, want) { // the command's own output precedes it
		t.Errorf("exit code %d, %q, want %q\n%s", got.code, got.errOut, want, got.out)
	}
	var all []rollResult
	if err := json.Unmarshal([]byte(s.run(ExitOK, "node", "roll", "--run", "true", "-o", "json")), &all); err != nil || len(all) != 3 || all[0].Release != "v1.2.3" {
		t.Errorf("%+v, %v", all, err)
	}
}

// TestRollKills checks that a command that ignores SIGTERM is killed, along with its children.
func TestRollKills(t *testing.T) {
	pid := filepath.Join(t.TempDir(), "pid")
	var out, errOut bytes.Buffer
	r := roller{o: &options{out: &out, errOut: &errOut}, command: `trap "" TERM; sh -c 'echo $$ >` + pid + `; while :; do sleep 0.01; done'; true`, grace: 50 * time.Millisecond}
	cause := errors.New("it took too long")
	ctx, cancel := context.WithCancelCause(t.Context())
	done := make(chan error, 1)
	go func() { done <- r.run(ctx, api.NodeStatus{Name: "a", Peer: "10.0.0.11:7420"}) }()
	n, err := strconv.Atoi(awaitFile(t, pid))
	if err != nil {
		t.Fatal(err)
	}
	select {
	case err := <-done:
		t.Fatalf("it ended by itself: %v", err)
	default:
	}
	cancel(cause)
	if err := <-done; !errors.Is(err, cause) {
		t.Errorf("%v", err)
	}
	if hasTerminal() {
		return // the terminal is responsible for stopping the shell's children
	}
	for end := time.Now().Add(time.Minute); alive(n); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("process %d goes on", n)
		}
	}
}

// alive reports whether a process is running. An exited process may linger as a zombie until it is
// reaped.
func alive(pid int) bool {
	b, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	return err == nil && !bytes.Contains(b, []byte(") Z "))
}

func TestRollSteps(t *testing.T) {
	for step, want := range map[rollStep]string{rollStandby: "was not run", rollCommand: "was stopped", rollBack: "was run"} {
		if got := step.interruptedState("a"); !strings.Contains(got, want) {
			t.Errorf("%d: %s", step, got)
		}
	}
}

// TestPlaceholders checks that unknown placeholders are rejected before any node is touched.
func TestPlaceholders(t *testing.T) {
	s := newSession(newFake(t))
	for command, code := range map[string]int{
		"up {nam}": ExitUsage, "{hots}": ExitUsage, "up {node} {name}": ExitUsage,
		"true {node}{host} ${HOME} { print}": ExitOK,
	} {
		if text := s.run(code, "node", "roll", "--run", command); code != ExitOK && strings.Contains(text, "done") {
			t.Errorf("%s: %s", command, text)
		}
	}
}

// TestRollRefusesShellInAddress uses a node whose address is a shell command, which a witness could
// report.
func TestRollRefusesShellInAddress(t *testing.T) {
	f := newFake(t)
	file := filepath.Join(t.TempDir(), "ran")
	s := newSession(f)
	n := f.machine.State().Nodes[2]
	f.must(cluster.Command{ReportNode: &cluster.ReportNode{Number: n.Number, Peer: "x;touch " + file + ";#:7420"}})
	s.run(ExitFailed, "node", "roll", "--run", "true {host}", "--only", n.Name)
	if _, err := os.Stat(file); err == nil {
		t.Error("the address was run")
	}
}

func TestRollOrder(t *testing.T) {
	s := &api.Status{Nodes: []api.NodeStatus{{Name: "a"}, {Name: "b"}}, Groups: []api.GroupStatus{{Name: "web", Node: "a"}}}
	if order := rollOrder(s, nil); order[1] != "a" {
		t.Errorf("the order is %v: the group would move twice", order)
	}
}

// TestRollTimesOutBeforeStandby checks that the error does not claim a standby that was not set.
func TestRollTimesOutBeforeStandby(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t)
		s := newSession(f)
		s.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")
		f.tweakWith(func(s *api.Status) { s.Volumes[0].Replicas[2].Active = false })
		s.run(ExitFailed, "node", "roll", "--run", "true", "--only", "b", "--timeout", "1s")
		if text := s.text.String(); !strings.Contains(text, "node b was not put into standby") || f.machine.State().NodeNamed("b").Standby {
			t.Error(text)
		}
	})
}
