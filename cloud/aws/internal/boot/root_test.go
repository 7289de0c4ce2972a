//go:build aws

package boot

import (
	"errors"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
)

func TestChownTree(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Fatal("only root can change owners")
	}

	dir, outside := t.TempDir(), t.TempDir()
	err := errors.Join(
		os.WriteFile(dir+"/own", nil, 0o600),
		os.WriteFile(dir+"/foreign", nil, 0o600),
		os.Chown(dir+"/foreign", 5, 5),
		os.Symlink(outside, dir+"/link"),
	)
	if err != nil {
		t.Fatal(err)
	}

	if err := chownTree(dir, 749, 749); err != nil {
		t.Fatal(err)
	}
	if err := chownTree(dir, 750, 750); err != nil {
		t.Fatal(err)
	}

	for path, want := range map[string]uint32{dir: 750, dir + "/own": 750, dir + "/foreign": 5, outside: 0} {
		var st syscall.Stat_t
		if err := syscall.Stat(path, &st); err != nil || st.Uid != want {
			t.Errorf("%s belongs to %d, want %d (%v)", path, st.Uid, want, err)
		}
	}
}

// TestServeIsolated runs a stand-in for the node that reports its user and its interfaces.
func TestServeIsolated(t *testing.T) {
	if err := exec.Command("unshare", "--net", "true").Run(); err != nil || os.Geteuid() != 0 {
		t.Fatal("needs root and network namespaces")
	}

	dir := t.TempDir()
	script := "#!/bin/sh\necho user $(id -u) interfaces $(grep -c eth /proc/net/dev) namespace $(readlink " +
		"/proc/self/ns/net) >&2\n"
	err := errors.Join(
		os.Chmod(dir+"/..", 0o755),
		os.Chown(dir, 749, 749),
		os.WriteFile(dir+"/holdfast", []byte(script), 0o755),
	)
	if err != nil {
		t.Fatal(err)
	}
	own, err := os.Readlink("/proc/thread-self/ns/net")
	if err != nil {
		t.Fatal(err)
	}

	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	done := make(chan error)
	go func() { done <- serveIsolated(t.Context(), dir) }()
	got := (<-done).Error()

	const want = "user 749 interfaces 0 namespace net:"
	if !strings.Contains(got, want) || strings.Contains(got, own) {
		t.Errorf("the stand-in reports %q, want %q with a namespace other than %s", got, want, own)
	}
}
