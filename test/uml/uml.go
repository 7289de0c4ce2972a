// Package uml starts user-mode Linux, which is the kernel of the tests' guests, and explains why a
// guest has died.
//
// Debian's kernel does not run as it is on every x86-64 machine. It cannot restore the registers of
// a processor with AMX, and it needs a directory from which it may execute its memory. Every test
// therefore starts it with the words that Prepare returns.
package uml

import (
	"bufio"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Program is the name of the kernel's executable.
const Program = "linux.uml"

// paddingLibrary is the name of the library that is compiled from paddingSource.
const paddingLibrary = "xstate.so"

//go:embed preload/xstate.c
var paddingSource string

// Prepare puts what the kernel needs on this machine into dir, which must outlast the guests. It
// returns the words that must precede Program, or a command that executes it.
func Prepare(dir string) ([]string, error) {
	if err := compileLibrary(filepath.Join(dir, paddingLibrary), paddingSource); err != nil {
		return nil, err
	}

	// The library is found by its name, because LD_PRELOAD cannot hold a path with a space.
	return []string{
		"env",
		"LD_PRELOAD=" + prepend(paddingLibrary, os.Getenv("LD_PRELOAD")),
		"LD_LIBRARY_PATH=" + prepend(dir, os.Getenv("LD_LIBRARY_PATH")),
		"TMPDIR=" + memoryDir(dir),
	}, nil
}

// compileLibrary compiles C source code into a shared library.
func compileLibrary(path, source string, flags ...string) error {
	// Symbols are bound at the start, because lazy binding needs more stack than the kernel has.
	args := []string{"-O2", "-shared", "-fPIC", "-Wl,-z,now", "-o", path, "-x", "c", "-"}
	cmd := exec.Command("gcc", slices.Concat(flags, args)...)
	cmd.Stdin = strings.NewReader(source)

	if out, err := cmd.CombinedOutput(); err != nil {
		reason := strings.Join(strings.Fields(err.Error()+" "+string(out)), " ")
		return fmt.Errorf("compile %s: %s; apt-get install gcc libc6-dev", filepath.Base(path), reason)
	}
	return nil
}

// prepend adds an element to a list that is separated by colons, and may be empty.
func prepend(element, list string) string {
	if list == "" {
		return element
	}
	return element + ":" + list
}

// memoryDir returns the directory in which the kernel creates the file for its memory. That is
// /dev/shm, unless it is small or forbids execution, as in containers and on hardened machines.
func memoryDir(fallback string) string {
	const (
		shared   = "/dev/shm"
		minBytes = 2 << 30
	)

	var stat unix.Statfs_t
	if err := unix.Statfs(shared, &stat); err != nil {
		return fallback
	}
	if stat.Flags&unix.ST_NOEXEC != 0 || stat.Bavail*uint64(stat.Bsize) < minBytes {
		return fallback
	}
	return shared
}

// Core returns the number of a core for the nth kernel, as an argument of taskset. A kernel
// constantly switches between its own processes, which is far cheaper on a single core. In a
// container, the cores that this process may use need not begin with 0.
func Core(n int) string {
	var allowed unix.CPUSet
	if err := unix.SchedGetaffinity(0, &allowed); err != nil {
		return "0"
	}

	var cores []int
	for core := 0; len(cores) < allowed.Count(); core++ {
		if allowed.IsSet(core) {
			cores = append(cores, core)
		}
	}
	return strconv.Itoa(cores[n%len(cores)])
}

// probeTimeout is generous: the probe takes about a second on an idle machine.
const probeTimeout = 3 * time.Minute

// Probe boots a guest with its files in dir, and returns an error of one line unless the guest can
// run a program. That program is this machine's shell, so that a bug in the tests' own programs is
// never taken for a limit of the machine.
func Probe(ctx context.Context, dir string) error {
	if runtime.GOARCH != "amd64" {
		return fmt.Errorf("user-mode Linux does not exist for %s", runtime.GOARCH)
	}
	if _, err := exec.LookPath(Program); err != nil {
		return fmt.Errorf("%s is not installed; apt-get install user-mode-linux", Program)
	}

	prefix, err := Prepare(dir)
	if err != nil {
		return err
	}
	return bootShell(ctx, dir, prefix)
}

// bootShell starts the kernel after the words of prefix, and ends it once its shell has run.
func bootShell(ctx context.Context, dir string, prefix []string) error {
	const greeting = "the guest is running"

	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	argv := slices.Concat(prefix, []string{
		Program, "mem=64M", "rootfstype=hostfs", "rootflags=/", "ro", "uml_dir=.",
		"con=null", "con0=null,fd:1", "quiet", "panic=-1",
		"init=/bin/sh", "--", "-c", `"echo ` + greeting + `; exec /bin/sleep 600"`,
	})
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Dir = dir

	// The kernel has helper processes, and signals its whole process group when it ends.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }

	output, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	cmd.Stderr = cmd.Stdout
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start user-mode Linux: %w", err)
	}

	var console strings.Builder
	greeted := false
	for lines := bufio.NewScanner(output); !greeted && lines.Scan(); {
		greeted = strings.TrimSpace(lines.Text()) == greeting
		fmt.Fprintln(&console, lines.Text())
	}

	timedOut := errors.Is(ctx.Err(), context.DeadlineExceeded)
	_ = cmd.Cancel() // the kernel may have ended already
	_ = cmd.Wait()   // it has been killed, or has failed

	switch {
	case greeted:
		return nil
	case timedOut:
		return fmt.Errorf("user-mode Linux did not boot within %v: %s", probeTimeout, Cause(console.String()))
	default:
		return fmt.Errorf("user-mode Linux does not boot: %s", Cause(console.String()))
	}
}
