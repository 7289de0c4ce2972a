//go:build bench

package lab

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"testing"
)

// inCgroup returns a new group of this machine's version, and a script that will run in it.
func inCgroup(t *testing.T, script string) (*Cgroup, *exec.Cmd) {
	t.Helper()
	group, err := newCgroup(fmt.Sprintf("%s%d-%s", netnsPrefix, os.Getpid(), t.Name()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := group.remove(); err != nil {
			t.Error(err)
		}
	})

	argv := group.Wrap("sh", "-c", script)
	cmd := exec.CommandContext(t.Context(), argv[0], argv[1:]...)
	cmd.Stderr = t.Output()
	return group, cmd
}

func TestCgroupThrottles(t *testing.T) {
	group, cmd := inCgroup(t, "i=0; while [ $i -lt 20000 ]; do i=$((i + 1)); done")
	if err := group.LimitCPU(2); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Run(); err != nil {
		t.Fatal(err)
	}

	if periods, err := readCounter(group.cpu, "cpu.stat", "nr_throttled"); err != nil || periods == 0 {
		t.Errorf("throttled in %d periods with error %v, want at least one", periods, err)
	}
	if err := group.LimitCPU(0); err != nil {
		t.Errorf("lift the limit: %v", err)
	}
}

func TestCgroupKills(t *testing.T) {
	// The first dd holds its buffer until its output is read. The second exceeds the limit.
	group, cmd := inCgroup(t, "dd if=/dev/zero bs=16M count=1; exec dd if=/dev/zero bs=128M count=1")
	if err := group.LimitMemory(64 << 20); err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	if _, err := io.CopyN(io.Discard, out, 1); err != nil {
		t.Fatal(err)
	}
	if bytes, err := group.AnonymousBytes(); err != nil || bytes < 8<<20 {
		t.Errorf("the group has %d bytes with error %v, want about 16 MiB", bytes, err)
	}

	if _, err := io.Copy(io.Discard, out); err != nil {
		t.Fatal(err)
	}
	exit := cmd.Wait()
	if kills, err := group.Kills(); err != nil || kills != 1 {
		t.Errorf("got %d kills with error %v after the exit %v, want 1", kills, err, exit)
	}
}
