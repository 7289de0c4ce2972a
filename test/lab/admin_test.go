package lab

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/test/hostdisk"
	"holdfast/test/lab/work"
)

// command runs a holdfast command on a node and returns its output. The command must succeed.
func command(t *testing.T, n *Node, args ...string) string {
	t.Helper()
	out, err := n.Holdfast(t.Context(), args...)
	if _, onlyCrowded := hostdisk.Crowded(out); err != nil && !onlyCrowded {
		t.Fatalf("on node %s: %v", n.Name, err)
	}
	return out
}

// refused runs a command that must fail and returns its output.
func refused(t *testing.T, n *Node, args ...string) string {
	t.Helper()
	_, err := n.Holdfast(t.Context(), args...)
	if err == nil {
		t.Fatalf("on node %s: holdfast %s succeeded, want a refusal", n.Name, strings.Join(args, " "))
	}
	return err.Error()
}

// mount mounts an export. The mount must succeed.
func mount(t *testing.T, g *Guest, e Export, version, dir string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	if err := g.Mount(ctx, e, version, dir); err != nil {
		t.Fatal(err)
	}
}

func unmount(t *testing.T, g *Guest, dir string) {
	t.Helper()
	if err := g.Unmount(t.Context(), dir); err != nil {
		t.Error(err)
	}
}

// fileStep performs one file operation and fails the test unless the result is errno ("" for
// success).
func fileStep(t *testing.T, g *Guest, step work.FileStep, errno string) work.FileOutcome {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()

	var outcome work.FileOutcome
	if err := g.Run(ctx, "file", step, &outcome); err != nil {
		t.Fatal(err)
	}
	if outcome.Errno != errno {
		t.Errorf("%s: %+v: got %+v, want error %q", g.Name, step, outcome, errno)
	}
	return outcome
}

// startProbe mounts the export and starts a load that only watches for gaps.
func startProbe(t *testing.T, g *Guest, e Export) *Load {
	t.Helper()
	mount(t, g, e, "4.2", "/mnt")
	load, err := g.StartLoad(t.Context(), work.LoadArgs{Dir: "/mnt", ProbeOnly: true})
	if err != nil {
		t.Fatal(err)
	}
	return load
}

// stopProbe stops a load started by startProbe and checks that it saw no errors.
func stopProbe(t *testing.T, load *Load) {
	t.Helper()
	result, err := load.Stop()
	if err != nil {
		t.Error(err)
	}

	if result.ErrorCount > 0 {
		t.Errorf("the client saw %d errors, such as %q; want none", result.ErrorCount, result.Errors)
	}
	t.Logf("%d writes, longest gap of all %v", result.Probes, result.LongestGap.Round(time.Millisecond))
}

// checkEqual waits until the cluster is healthy and compares the replicas.
func checkEqual(t *testing.T, c *Cluster) {
	t.Helper()
	if err := compareCopies(t, c); err != nil {
		t.Error(err)
	}
}

// compareCopies waits until the cluster is healthy and compares the replicas, retrying if
// necessary.
func compareCopies(t *testing.T, c *Cluster) (err error) {
	t.Helper()
	for range 5 {
		leader := awaitHealthy(t, c)
		err = c.Check(t.Context(), leader)
		if err == nil || !isBusy(err) {
			break
		}
	}
	return err
}

// isBusy reports whether the replicas could not be compared because a node was not in sync or
// leadership changed.
func isBusy(err error) bool {
	return strings.Contains(err.Error(), "check again") || strings.Contains(err.Error(), "is not serving the volume")
}

// awaitHealthy waits until the cluster is healthy and returns the leader.
func awaitHealthy(t *testing.T, c *Cluster) *Node {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	leader, err := c.AwaitHealthy(ctx)
	if err != nil {
		t.Fatal(err)
	}
	return leader
}

// other returns a data node other than the given nodes.
func other(t *testing.T, c *Cluster, not ...*Node) *Node {
	t.Helper()
	for _, n := range c.Nodes {
		if n.Role == cluster.RoleData && !slices.Contains(not, n) {
			return n
		}
	}
	t.Fatal("there is no other data node")
	return nil
}

// awaitWrites waits until a writer is served, and logs its longest wait since the given time.
func awaitWrites(t *testing.T, w *Writer, since time.Time) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), stallTime)
	defer cancel()

	for range 2 { // the first reply may have been on its way already
		mustAll(t, w.Await(ctx, time.Now()))
	}
	t.Logf("a client waited for %v", round(w.LongestWait(since, time.Now())))
}

// mustAll stops the test at the first non-nil error.
func mustAll(t testing.TB, errs ...error) {
	t.Helper()
	for _, err := range errs {
		if err != nil {
			t.Fatal(err)
		}
	}
}

// sh runs a script in a guest, using the host's programs.
func sh(t *testing.T, g *Guest, script string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 5*longWait) // a script may do minutes of work
	defer cancel()
	var out string
	if err := g.Run(ctx, "shell", work.ShellArgs{Script: script}, &out); err != nil {
		t.Errorf("%s: %v", script, err)
	}
	return out
}

// needPrograms fails a test if programs that the guests need are missing.
func needPrograms(t *testing.T, names ...string) {
	t.Helper()
	for _, name := range names {
		if _, err := exec.LookPath(name); err != nil {
			t.Fatalf("%s is not installed; `./dev setup PART` installs what a part of the tests needs", name)
		}
	}
}

func round(d time.Duration) time.Duration { return d.Round(time.Millisecond) }

// lockStep performs a whole-file lock operation, which must succeed.
func lockStep(t *testing.T, g *Guest, file, do string) {
	t.Helper()
	var outcome work.LockOutcome
	err := g.Run(t.Context(), "lock", work.LockStep{File: file, Do: do, Kind: "w"}, &outcome)
	if err != nil || outcome.Errno != "" {
		t.Errorf("%s: %s: got error %v and errno %q, want success", file, do, err, outcome.Errno)
	}
}

// holdLock makes the first guest lock one file and write continuously to another. The returned
// function checks that the second guest cannot get the lock and that no write has failed.
func holdLock(t *testing.T, e Export, guests []*Guest) (loads []*Load, check func()) {
	t.Helper()
	for _, g := range guests {
		mount(t, g, e, "4.2", "/v4")
	}

	lockStep(t, guests[0], "/v4/locked", "fcntl")
	load, err := guests[0].StartLoad(t.Context(), work.LoadArgs{Dir: "/v4", ProbeOnly: true})
	mustAll(t, err)

	return []*Load{load}, func() {
		t.Helper()
		var got work.LockOutcome
		mustAll(t, guests[1].Run(t.Context(), "lock", work.LockStep{File: "/v4/locked", Do: "fcntl", Kind: "w"}, &got))
		if got.Errno != "EAGAIN" || len(load.Errors()) > 0 {
			t.Fatalf("another client's lock: got %+v, want EAGAIN; the holder's errors: got %q, want none",
				got, load.Errors())
		}
	}
}

func pidsOf(c *Cluster) (pids Processes) {
	for _, n := range c.Nodes {
		pids = append(pids, n.Process.Pid())
	}
	return pids
}

// committed returns the index of the last committed entry in the volume's log.
func committed(t *testing.T, c *Cluster) (index uint64) {
	t.Helper()
	_, err := c.AwaitStatus(t.Context(), "a leader", func(s *api.VolumeStatus) bool {
		index = s.Raft.Commit
		return true
	})
	if err != nil {
		t.Fatal(err)
	}
	return index
}

// awaitLog waits until a message appears in a node's log after the given byte offset.
func awaitLog(ctx context.Context, t *testing.T, n *Node, after int, says string) {
	t.Helper()
	for !strings.Contains(n.Log(1 << 20)[after:], says) {
		if err := n.Process.pause(ctx, pollEvery); err != nil {
			t.Fatalf("node %s does not say %q: %v", n.Name, says, err)
		}
	}
}

// awaitWarning waits until a node's status contains one of the given warnings.
func awaitWarning(ctx context.Context, t *testing.T, node *Node, warnings ...string) {
	t.Helper()
	for {
		status, err := node.api.Status(ctx, false)
		text := strings.Join(status.Warnings(), "\n")
		if err == nil && slices.ContainsFunc(warnings, func(part string) bool { return strings.Contains(text, part) }) {
			return
		}

		if stopped := node.Process.pause(ctx, pollEvery); stopped != nil {
			t.Fatalf("node %s: got warnings %q and error %v, want one of %q: %v",
				node.Name, status.Warnings(), err, warnings, stopped)
		}
	}
}

// enableDelegations opts the volume in to delegations.
func enableDelegations(t *testing.T, c *Cluster) {
	t.Helper()
	command(t, c.Nodes[0], "volume", "set", clusterVolume, "--delegations", "read")
}

// awaitDelegations waits until clients hold the given number of delegations. While they hold fewer,
// it calls reopen, because no particular OPEN is entitled to one: after an election, for example,
// existing files get none for a lease period.
func awaitDelegations(t *testing.T, c *Cluster, want int, reopen ...func()) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()

	_, err := c.AwaitStatus(ctx, fmt.Sprint(want, " delegations"), func(s *api.VolumeStatus) bool {
		held := 0
		for i := range s.Clients {
			held += s.Clients[i].Delegations
		}

		if held < want {
			for _, open := range reopen {
				open()
			}
		}
		return held == want
	})
	if err != nil {
		t.Fatal(err)
	}
}

// nullCall returns an NFS NULL call (RFC 1813 section 3.3.0) as one RPC record for TCP.
func nullCall() []byte {
	const lastFragment, rpcVersion, nfsProgram, nfsVersion = 1 << 31, 2, 100003, 3
	var call []byte
	// XID, message type CALL, the procedure, and an empty credential and verifier.
	for _, word := range []uint32{1, 0, rpcVersion, nfsProgram, nfsVersion, 0, 0, 0, 0, 0} {
		call = binary.BigEndian.AppendUint32(call, word)
	}
	return append(binary.BigEndian.AppendUint32(nil, lastFragment|uint32(len(call))), call...)
}

// answer connects to an address from the client network and waits for a reply.
func answer(ctx context.Context, l *Lab, addr string) error {
	const timeout = 200 * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	conn, err := l.Net.Dial(ctx, addr)
	if err != nil {
		return err
	}
	defer conn.Close()

	if err := conn.SetDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	if _, err := conn.Write(nullCall()); err != nil {
		return err
	}

	const nullReplyBytes = 28
	_, err = io.ReadFull(conn, make([]byte, nullReplyBytes))
	return err
}

// nextRelease builds this tree as a release that supports one more cluster version. The current
// release rejects files of that version.
func nextRelease(t *testing.T, dir string) string {
	t.Helper()
	source, err := filepath.Abs("../../internal/base/clusterversion/clusterversion.go")
	mustAll(t, err)
	text, err := os.ReadFile(source)
	mustAll(t, err)
	if n := bytes.Count(text, []byte("Newest = ")); n != 1 {
		t.Fatalf("%s defines Newest %d times, want once; adapt this function to it", source, n)
	}

	changed := filepath.Join(dir, "next.go")
	overlay := filepath.Join(dir, "overlay.json")
	binary := filepath.Join(dir, "holdfast-next")
	nextText := bytes.Replace(text, []byte("Newest = "), []byte("Newest = 1 + "), 1)
	mustAll(t, os.WriteFile(changed, nextText, 0o600))
	mustAll(t, os.WriteFile(overlay, fmt.Appendf(nil, `{"Replace": {%q: %q}}`, source, changed), 0o600))

	mustAll(t, run("go", "build", "-tags", buildTags(),
		"-overlay", overlay, "-ldflags", "-w -X main.version=next", "-o", binary, "holdfast/cmd/holdfast"))
	return binary
}

// releases returns each node's release, keyed by name, and the cluster version, as reported by n.
func releases(t *testing.T, n *Node) (all map[string]string, version uint32) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()

	status, err := n.api.Status(ctx, false)
	if err != nil {
		t.Fatal(err)
	}

	all = make(map[string]string)
	for _, node := range status.Nodes {
		all[node.Name] = node.Release
	}
	return all, status.ClusterVersion
}

// versions lists the NFS versions that the tests mount. Linux clients use 4.2 by default.
var versions = []string{"4.2", "4.1", "3"}

// failBackSoon makes everything that has automatic failback return after a second.
func failBackSoon(t *testing.T, n *Node) {
	t.Helper()
	spec := strings.ReplaceAll(command(t, n, "config", "show"), "policy: auto\n", "policy: auto\n      after: 1s\n")
	file := filepath.Join(t.TempDir(), "cluster.yaml")
	if err := os.WriteFile(file, []byte(spec), 0o600); err != nil {
		t.Fatal(err)
	}
	command(t, n, "config", "apply", "--force", "-f", file)
}

// awaitLastNode waits until a node takes all others for lost, so that it can recover without them.
func awaitLastNode(t *testing.T, last *Node) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()

	for {
		plan, err := last.api.Recover(ctx, api.RecoverRequest{})
		mustAll(t, err)
		if plan.Survivor != "" && len(plan.Objections) == 0 {
			return
		}

		t.Logf("not ready to recover: %q", plan.Objections)
		time.Sleep(5 * time.Second)
	}
}
