package grouprunner

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// maxOutputBytes limits how much of a program's output is kept. The end is kept, because it
// explains the failure.
const maxOutputBytes = 4 << 10

// maxMetadataBytes limits the size of an agent's metadata.
const maxMetadataBytes = 1 << 20

// killTimeout is how long a program may take to exit after it is killed.
const killTimeout = 2 * time.Second

// errHangs means that a process is stuck and only a reset of the machine would end it.
var errHangs = errors.New("the process is blocked on disk or network I/O")

// run runs a program to completion, or kills its process group when ctx is canceled. It returns the
// exit code and the end of the output, or an error if the program did not exit normally.
func run(ctx context.Context, env []string, name string, args ...string) (code int, output string, err error) {
	cmd := command(ctx, env, name, args...)
	return runToCompletion(ctx, cmd, nil /* onStart */)
}

// command prepares a program for run or programTracker.run. The program gets its own process group,
// so that canceling ctx kills its children too.
func command(ctx context.Context, env []string, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Env = env
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = killTimeout
	return cmd
}

// runToCompletion runs cmd, which must have been prepared with the same ctx, and waits for it.
// onStart, if not nil, is called with the ID of the process group and may abort the command by
// returning an error. The output is the end of what the command wrote to standard error and, unless
// cmd.Stdout is set, to standard output. A nonzero exit code is not an error.
func runToCompletion(
	ctx context.Context, cmd *exec.Cmd, onStart func(group int) error,
) (code int, output string, err error) {
	// Do not use a pipe, because a daemon that the program leaves behind would keep it open.
	fd, err := unix.MemfdCreate("output", unix.MFD_CLOEXEC)
	if err != nil {
		return 0, "", fmt.Errorf("run %s: create output buffer: %w", cmd.Path, err)
	}
	out := os.NewFile(uintptr(fd), "output")
	defer out.Close()
	cmd.Stderr = out
	if cmd.Stdout == nil {
		cmd.Stdout = out
	}

	if err := cmd.Start(); err != nil {
		return 0, "", fmt.Errorf("run %s: %w", cmd.Path, err)
	}
	if onStart != nil {
		if err := onStart(cmd.Process.Pid); err != nil {
			// Only the original error matters.
			_ = cmd.Cancel()
			_ = cmd.Wait()
			return 0, "", err
		}
	}

	// A process that is blocked on I/O survives SIGKILL, so Wait may never return.
	done := make(chan error, 1)
	go func() { done <- cmd.Wait() }()
	select {
	case err = <-done:
	case <-ctx.Done():
		select {
		case err = <-done:
		case <-time.After(killTimeout):
			return 0, "", fmt.Errorf("%w and could not be killed: %w", context.Cause(ctx), errHangs)
		}
	}

	output = tail(out)
	var exit *exec.ExitError
	switch {
	case ctx.Err() != nil && err != nil:
		return 0, output, context.Cause(ctx)
	case errors.As(err, &exit) && exit.Exited():
		return exit.ExitCode(), output, nil
	case err != nil:
		return 0, output, fmt.Errorf("run %s: %w", cmd.Path, err)
	}
	return 0, output, nil
}

// output runs a program and returns its standard output, up to maxMetadataBytes. A nonzero exit
// code is an error.
func output(ctx context.Context, env []string, name string, args ...string) ([]byte, error) {
	// The output goes to a file in memory and not to a pipe, for the same reason as in
	// runToCompletion.
	fd, err := unix.MemfdCreate("output", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("run %s: create output buffer: %w", name, err)
	}
	stdout := os.NewFile(uintptr(fd), "output")
	defer stdout.Close()

	cmd := command(ctx, env, name, args...)
	cmd.Stdout = stdout
	code, why, err := runToCompletion(ctx, cmd, nil /* onStart */)
	if err != nil {
		return nil, err
	}
	if code != 0 {
		return nil, exitError(name, code, why)
	}

	return io.ReadAll(io.NewSectionReader(stdout, 0, maxMetadataBytes))
}

// exitError returns the error for a program that exited with a failure code.
func exitError(program string, code int, output string) error {
	if line := lastLine(output); line != "" {
		return fmt.Errorf("%s exited with status %d (%s)", program, code, line)
	}
	return fmt.Errorf("%s exited with status %d", program, code)
}

// tail returns the end of a file's contents, trimmed and as valid UTF-8.
func tail(f *os.File) string {
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return ""
	}
	text, err := io.ReadAll(io.NewSectionReader(f, max(0, size-maxOutputBytes), maxOutputBytes))
	if err != nil {
		return ""
	}
	return string(bytes.ToValidUTF8(bytes.TrimSpace(text), []byte("?")))
}

// lastLine returns the last line of output, which is the part worth reporting.
func lastLine(output string) string {
	lines := strings.Split(output, "\n")
	return strings.TrimSpace(lines[len(lines)-1])
}

// doWithTimeout is withTimeout for a function that returns only an error.
func doWithTimeout(ctx context.Context, limit time.Duration, f func(ctx context.Context) error) error {
	_, err := withTimeout(ctx, limit, func(ctx context.Context) (struct{}, error) { return struct{}{}, f(ctx) })
	return err
}

// withTimeout runs f with a timeout. The context's cause states the timeout if it expires.
func withTimeout[T any](ctx context.Context, limit time.Duration, f func(ctx context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("timed out after %v", limit))
	defer cancel()
	return f(ctx)
}
