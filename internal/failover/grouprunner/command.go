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

// maxOutput bounds what is kept of a program's output: its end says what went wrong.
const maxOutput = 4 << 10

// maxDescription bounds what an agent may say of itself.
const maxDescription = 1 << 20

// killPatience is how long a program may take to be gone after it was killed.
const killPatience = 2 * time.Second

// errHangs is why something does not end that only a reset of the machine would.
var errHangs = errors.New("it waits for a disk or the network")

// run runs a program to its end, or kills it with all that it has begun when ctx ends. It returns
// its exit code and the end of what it has printed; an error if it did not end by itself.
func run(ctx context.Context, env []string, name string, args ...string) (code int, output string, err error) {
	cmd := command(ctx, env, name, args...)
	return finish(ctx, cmd, nil)
}

// command prepares a program that run or starts.run runs.
func command(ctx context.Context, env []string, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Env, cmd.Dir = env, "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = killPatience
	return cmd
}

// finish runs a command to its end. begun is told its process group, and may object; it may be nil.
// What the command prints is returned, unless its output goes elsewhere.
func finish(ctx context.Context, cmd *exec.Cmd, begun func(group int) error) (code int, output string, err error) {
	// Not a pipe: a daemon that the program leaves behind keeps its output open.
	fd, err := unix.MemfdCreate("output", unix.MFD_CLOEXEC)
	if err != nil {
		return 0, "", fmt.Errorf("run %s: make room for its output: %w", cmd.Path, err)
	}
	out := os.NewFile(uintptr(fd), "output")
	defer out.Close()
	if cmd.Stderr = out; cmd.Stdout == nil {
		cmd.Stdout = out
	}
	if err := cmd.Start(); err != nil {
		return 0, "", fmt.Errorf("run %s: %w", cmd.Path, err)
	}
	if begun != nil {
		if err := begun(cmd.Process.Pid); err != nil {
			_, _ = cmd.Cancel(), cmd.Wait() // the reason matters
			return 0, "", err
		}
	}
	done := make(chan error, 1)
	go func() { done <- cmd.Wait() }()
	select {
	case err = <-done:
	case <-ctx.Done():
		select {
		case err = <-done:
		case <-time.After(killPatience):
			return 0, "", fmt.Errorf("%w, and cannot be killed: %w", context.Cause(ctx), errHangs)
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

// output returns all that a program prints to its standard output.
func output(ctx context.Context, env []string, name string, args ...string) ([]byte, error) {
	fd, err := unix.MemfdCreate("output", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("run %s: make room for its output: %w", name, err)
	}
	f := os.NewFile(uintptr(fd), "output")
	defer f.Close()
	cmd := command(ctx, env, name, args...)
	cmd.Stdout = f
	if code, why, err := finish(ctx, cmd, nil); err != nil || code != 0 {
		return nil, errors.Join(err, fmt.Errorf("run %s: it ended with %d: %s", name, code, lastLine(why)))
	}
	return io.ReadAll(io.NewSectionReader(f, 0, maxDescription))
}

// tail returns the end of what is in a file, as one line.
func tail(f *os.File) string {
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return ""
	}
	b, err := io.ReadAll(io.NewSectionReader(f, max(0, size-maxOutput), maxOutput))
	if err != nil {
		return ""
	}
	return string(bytes.ToValidUTF8(bytes.TrimSpace(b), []byte("?")))
}

// lastLine is what of an output is worth telling.
func lastLine(output string) string {
	lines := strings.Split(output, "\n")
	return strings.TrimSpace(lines[len(lines)-1])
}

// within runs f with a bound on its time, which is named where it runs out.
func within[T any](ctx context.Context, limit time.Duration, f func(ctx context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("it did not end within %v", limit))
	defer cancel()
	return f(ctx)
}
