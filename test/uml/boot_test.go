//go:build integration && !noguests

package uml

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
)

// pretend makes ptrace behave as on another machine, in all programs that the test starts. See
// testdata/host.c for the compiler's flags.
func pretend(t *testing.T, flags ...string) {
	t.Helper()
	source, err := os.ReadFile("testdata/host.c")
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	if err := compileLibrary(filepath.Join(dir, "host.so"), string(source), flags...); err != nil {
		t.Fatal(err)
	}
	t.Setenv("LD_LIBRARY_PATH", dir)
	t.Setenv("LD_PRELOAD", "host.so")
}

func wantCause(t *testing.T, err error, want string) {
	t.Helper()
	if got := fmt.Sprint(err); !strings.Contains(got, want) || strings.Contains(got, "\n") {
		t.Errorf("got the error %q, want one line with %q", got, want)
	}
}

// needsPadding reports whether the kernel is older than 6.13, which asks the host for the size of
// its registers.
func needsPadding(t *testing.T) bool {
	t.Helper()
	out, err := exec.Command(Program, "--version").Output()
	if err != nil {
		t.Fatal(err)
	}

	var major, minor int
	if _, err := fmt.Sscanf(string(out), "%d.%d", &major, &minor); err != nil {
		t.Fatalf("the kernel's version %q: %v", out, err)
	}
	return major < 6 || (major == 6 && minor < 13)
}

// TestAMX checks that the kernel dies without the padding library, and boots with it.
func TestAMX(t *testing.T) {
	pretend(t, "-DAMX")
	dir := guestDir(t)

	err := bootShell(t.Context(), dir, []string{"env", "TMPDIR=" + dir})
	if needsPadding(t) {
		wantCause(t, err, "ptrace set fp regs failed, errno = 14")
	}

	if err := Probe(t.Context(), dir); err != nil {
		t.Errorf("with the library: got %v, want a boot", err)
	}
}

func TestWithoutPtrace(t *testing.T) {
	pretend(t)
	wantCause(t, Probe(t.Context(), guestDir(t)), "ptrace: Operation not permitted")
}

func TestWithoutKernel(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	wantCause(t, Probe(t.Context(), guestDir(t)), "apt-get install user-mode-linux")
}

// TestUnsuitableSharedMemory boots with the /dev/shm of a hardened machine, and of a container.
func TestUnsuitableSharedMemory(t *testing.T) {
	for _, options := range []string{"noexec,size=4g", "size=1m"} {
		t.Run(options, func(t *testing.T) {
			// The thread is never unlocked, so that its mounts end with the test.
			runtime.LockOSThread()
			if err := syscall.Unshare(syscall.CLONE_NEWNS); err != nil {
				t.Fatal(err)
			}
			script := "mount --make-rprivate / && mount -t tmpfs -o " + options + " tmpfs /dev/shm"
			if out, err := exec.Command("sh", "-c", script).CombinedOutput(); err != nil {
				t.Fatalf("%s: %v: %s", script, err, out)
			}

			if err := Probe(t.Context(), guestDir(t)); err != nil {
				t.Errorf("got %v, want a boot", err)
			}
		})
	}
}
