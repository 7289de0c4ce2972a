package demo

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cli/loadgen"
)

// binary is the path of the executable, which is built once.
var binary string

func TestMain(m *testing.M) { os.Exit(buildAndRun(m)) }

func buildAndRun(m *testing.M) int {
	dir, err := os.MkdirTemp("", "demo-test-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer func() { _ = os.RemoveAll(dir) }()

	binary = filepath.Join(dir, "holdfast")
	if out, err := exec.Command("go", "build", "-o", binary, "holdfast/cmd/holdfast").CombinedOutput(); err != nil {
		fmt.Fprintf(os.Stderr, "build: %v\n%s", err, out)
		return 1
	}
	return m.Run()
}

// demoRun is a running `holdfast demo`.
type demoRun struct {
	t   *testing.T
	cmd *exec.Cmd
	dir string // parent of the demo's directory
	in  io.Writer
	out bytes.Buffer
	err *bufio.Scanner
}

func startDemo(t *testing.T, args ...string) *demoRun {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	t.Cleanup(cancel)

	cmd := exec.CommandContext(ctx, binary, append([]string{"demo"}, args...)...)
	run := &demoRun{t: t, cmd: cmd, dir: t.TempDir()}
	run.cmd.Env = append(os.Environ(), "TMPDIR="+run.dir)
	run.cmd.Stdout = &run.out
	stderr, err := run.cmd.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	run.in, err = run.cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	run.err = bufio.NewScanner(stderr)

	if err := run.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	return run
}

// await reads the progress output until a line contains text.
func (r *demoRun) await(text string) {
	r.t.Helper()
	for r.err.Scan() {
		r.t.Log(r.err.Text())
		if strings.Contains(r.err.Text(), text) {
			return
		}
	}
	r.t.Fatalf("the demo ended without printing the expected %q", text)
}

// end waits for the process to exit and returns the exit code.
func (r *demoRun) end() int {
	r.t.Helper()
	for r.err.Scan() {
		r.t.Log(r.err.Text())
	}

	err := r.cmd.Wait()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		r.t.Fatal(err)
	}
	return r.cmd.ProcessState.ExitCode()
}

// result decodes the JSON output.
func (r *demoRun) result() Result {
	r.t.Helper()
	var res Result
	if err := json.Unmarshal(r.out.Bytes(), &res); err != nil {
		r.t.Fatalf("want a result in JSON, got %q: %v", r.out.Bytes(), err)
	}
	return res
}

// kept returns the directory that the run left behind, or "" if there is none.
func (r *demoRun) kept() string {
	r.t.Helper()
	found, err := filepath.Glob(filepath.Join(r.dir, "holdfast-demo-*"))
	if err != nil {
		r.t.Fatal(err)
	}

	if len(found) == 0 {
		return ""
	}
	return found[0]
}

// nodesGone fails the test if a process is still using the run's directory.
func (r *demoRun) nodesGone() {
	r.t.Helper()
	cmdlines, err := filepath.Glob("/proc/[0-9]*/cmdline")
	if err != nil {
		r.t.Fatal(err)
	}

	for _, path := range cmdlines {
		if b, err := os.ReadFile(path); err == nil && bytes.Contains(b, []byte(r.dir)) {
			r.t.Errorf("want no node left running, got %s", bytes.ReplaceAll(b, []byte{0}, []byte(" ")))
		}
	}
}

func TestDemo(t *testing.T) {
	for name, args := range map[string][]string{"three data nodes": nil, "two and a witness": {"--witness"}} {
		t.Run(name, func(t *testing.T) { testDemo(t, args...) })
	}
}

func testDemo(t *testing.T, args ...string) {
	run := startDemo(t, append(args, "-o", "json", "--calm", "700ms")...)
	if code := run.end(); code != 0 {
		t.Errorf("exit code %d, want 0", code)
	}

	var got map[string]any
	if err := json.Unmarshal(run.out.Bytes(), &got); err != nil {
		t.Fatalf("want a result in JSON, got %q: %v", run.out.Bytes(), err)
	}
	for _, key := range []string{"lost", "locks_lost", "errors"} {
		if n, ok := got[key].(float64); !ok || n != 0 {
			t.Errorf("%s is %v, want 0", key, got[key])
		}
	}
	for _, key := range []string{"ops", "acked_bytes"} {
		if n, ok := got[key].(float64); !ok || n <= 0 {
			t.Errorf("%s is %v, want a positive number", key, got[key])
		}
	}

	failovers, _ := got["failovers"].([]any)
	var kinds []string
	for _, element := range failovers {
		failover, _ := element.(map[string]any)
		kinds = append(kinds, fmt.Sprint(failover["kind"]))
		if ms, ok := failover["outage_ms"].(float64); !ok || ms <= 0 || ms > 10_000 {
			t.Errorf("got the failover %v, want an outage above 0 and of at most 10 s", failover)
		}
		if failover["from"] == failover["to"] || failover["to"] == "" {
			t.Errorf("got the failover %v, want one to another node", failover)
		}
	}
	if strings.Join(kinds, " ") != "kill transfer" {
		t.Errorf("kinds of failovers: got %v, want [kill transfer]", kinds)
	}

	if dir := run.kept(); dir != "" {
		t.Errorf("%s is left, want it removed after a successful run", dir)
	}
	run.nodesGone()
}

// objects returns the host files that hold the clients' data, by the node's directory.
func (r *demoRun) objects() map[string][]string {
	found := map[string][]string{}
	// The tree is in use, so files may appear and disappear.
	_ = filepath.WalkDir(r.kept(), func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() && strings.Contains(path, "/store/objects/") {
			node, _, _ := strings.Cut(path, "/volumes/")
			found[node] = append(found[node], path)
		}
		return nil
	})
	return found
}

// nodesWithData counts the nodes that have written at least minBytes of data other than zeros.
func (r *demoRun) nodesWithData(minBytes int) (nodes int) {
	for _, paths := range r.objects() {
		written := 0
		for _, path := range paths {
			content, _ := os.ReadFile(path) // it may have been removed
			written += len(content) - bytes.Count(content, []byte{0})
		}
		if written >= minBytes {
			nodes++
		}
	}
	return nodes
}

// overwriteWithZeros zeroes a file without changing its size, unless it has been removed.
func overwriteWithZeros(path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close()

	info, err := f.Stat()
	if err != nil {
		return err
	}
	_, err = f.WriteAt(make([]byte, info.Size()), 0)
	return err
}

// TestDemoFindsLoss overwrites file data on disk, identically in all replicas, and expects the demo
// to report the errors that clients then get.
func TestDemoFindsLoss(t *testing.T) {
	run := startDemo(t, "-o", "json", "--calm", "3s", "--kills", "0")

	// A replica that wrote its first blocks only after the damage would repair the others.
	run.await("acknowledged")
	for run.nodesWithData(64<<10) < 3 {
		run.await("acknowledged")
	}

	for _, paths := range run.objects() {
		for _, path := range paths {
			if err := overwriteWithZeros(path); err != nil {
				t.Fatal(err)
			}
		}
	}

	if code := run.end(); code != 1 {
		t.Errorf("exit code %d, want 1", code)
	}
	if res := run.result(); res.Errors == 0 || res.OK() || len(res.Details) == 0 {
		t.Errorf("got the result %+v, want a failure with errors and details", res)
	}
	if dir := run.kept(); dir == "" {
		t.Error("data and logs were removed, want them kept after a failed run")
	}
	run.nodesGone()
}

// wiper deletes all data and creates an empty cluster in the same place as soon as a write has been
// acknowledged.
type wiper struct {
	t     *testing.T
	c     *Cluster
	wiped bool
}

func (w *wiper) Note(format string, args ...any) { w.t.Logf(format, args...) }

func (w *wiper) Live(_ string, live loadgen.Live) {
	if w.wiped || live.AckedBytes == 0 {
		return
	}
	w.wiped = true

	for _, n := range w.c.Nodes {
		if err := w.c.Kill(n); err != nil {
			w.t.Error(err)
		}
	}
	for _, n := range w.c.Nodes {
		if err := os.RemoveAll(n.Dir); err != nil {
			w.t.Error(err)
		}
	}

	if _, err := w.c.Form(w.t.Context(), w.t.Logf); err != nil {
		w.t.Error(err)
	}
}

// TestDemoFindsEverythingLost replaces the cluster with an empty cluster in the middle of the run.
func TestDemoFindsEverythingLost(t *testing.T) {
	c, err := NewCluster(binary, t.TempDir(), 3, false /* witness */)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	w := &wiper{t: t, c: c}
	res, err := Run(ctx, c, Options{SteadyTime: 2 * time.Second, Transfers: 1}, w)
	if !w.wiped {
		t.Fatal("the run ended before the cluster was wiped, want at least one acknowledged write")
	}

	t.Logf("error %v", err)
	if res.OK() || res.Errors == 0 {
		t.Errorf("got the result %+v, want a failure with errors", res)
	}
}

// TestDemoKeep leaves the cluster running until the demo is interrupted.
func TestDemoKeep(t *testing.T) {
	run := startDemo(t, "--keep", "--calm", "100ms", "--kills", "0", "--transfers", "0", "-o", "json")
	run.await("/#login=")
	run.await("mount -t nfs")
	run.await("Press Enter")

	admin := client.Local(filepath.Join(run.kept(), "a"))
	defer admin.Close()
	backups, err := admin.Backups(t.Context(), Volume, api.BackupListOptions{})
	if err != nil || len(backups) == 0 {
		t.Errorf("got the backups %v and the error %v, want a backup", backups, err)
	}

	fmt.Fprintln(run.in)
	run.await("sending SIGKILL")

	if err := run.cmd.Process.Signal(syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	if code := run.end(); code != 0 {
		t.Errorf("exit code %d, want 0", code)
	}
	if res := run.result(); !res.OK() {
		t.Errorf("got the result %+v, want success", res)
	}
	run.nodesGone()
}

// TestDemoInterrupted interrupts a demo midway.
func TestDemoInterrupted(t *testing.T) {
	run := startDemo(t, "--calm", "20s", "-o", "json")
	run.await("operations per second")

	if err := run.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if code := run.end(); code != 1 {
		t.Errorf("exit code %d, want 1", code)
	}
	if res := run.result(); res.OK() {
		t.Errorf("the interrupted demo: got the result %+v, want a failure", res)
	}
	run.nodesGone()
}

// TestClusterReportsStartError checks that the error for a node that cannot start includes the
// node's output.
func TestClusterReportsStartError(t *testing.T) {
	c, err := NewCluster(binary, t.TempDir(), 1, false /* witness */)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := os.WriteFile(c.Nodes[0].Config, []byte("nonsense: 1\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	_, err = Run(t.Context(), c, Options{}, &wiper{t: t, c: c})
	if err == nil || !strings.Contains(err.Error(), "nonsense") {
		t.Errorf(`got the error %v, want the node's complaint about "nonsense"`, err)
	}
}
