package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
)

// run runs the stages until one fails.
func (todo plan) run(ctx context.Context, out *printer) error {
	for _, stage := range todo.stages {
		out.heading(stage.title)
		if err := stage.run(ctx, out); err != nil {
			return fmt.Errorf("== FAILED: %s: %w", stage.title, err)
		}
	}
	return nil
}

// run runs all jobs. It shows the output of the first as it comes, and that of the others
// afterward, so that the lines of a failure stay together.
func (s stage) run(ctx context.Context, out io.Writer) error {
	outputs := make([]bytes.Buffer, len(s.jobs))
	errs := make([]error, len(s.jobs))

	var running sync.WaitGroup
	for i, job := range s.jobs {
		output := out
		if i > 0 {
			output = &outputs[i]
		}
		running.Go(func() { errs[i] = job.run(ctx, output) })
	}
	running.Wait()

	for i := range outputs {
		if _, err := outputs[i].WriteTo(out); err != nil {
			return err
		}
	}
	return errors.Join(errs...)
}

func (j job) run(ctx context.Context, out io.Writer) error {
	var more []string
	if j.keepBinaries {
		// Without the directory, the tests only take longer.
		if dir, err := lockBinaries(); err == nil {
			defer dir.Close()
			more = []string{"-o=" + dir.Name() + "/"}
		}
	}

	cmd := exec.CommandContext(ctx, "go", j.args(more...)...)
	cmd.Dir = j.module
	cmd.Env = append(os.Environ(), j.environment()...)
	cmd.Stdout = out
	cmd.Stderr = out
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	return cmd.Run()
}

// environment returns the variables that the job adds to this process's.
func (j job) environment() []string {
	// The programs that tests build get the tags too, so that no package is compiled twice.
	flags := os.Getenv("GOFLAGS") + " -tags=" + strings.Join(j.tags, ",")
	if j.crowded {
		flags += " '-toolexec=env GOGC=400 GOMAXPROCS=1'"
	}
	env := []string{"GOFLAGS=" + flags}

	// Most tests have a small heap and much garbage.
	if os.Getenv("GOGC") == "" {
		env = append(env, "GOGC=400")
	}
	if j.race {
		env = append(env, "CGO_ENABLED=1", "CGO_CFLAGS=-O0", "GORACE=atexit_sleep_ms=0")
	}
	return env
}

// lockBinaries opens the directory for test binaries, which is this process's until it is closed.
//
// Go's build cache does not keep linked tests, and linking them is a fifth of the suite's work. But
// go test does not link a binary again if it finds it up to date where -o points.
func lockBinaries() (*os.File, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return nil, err
	}

	path := filepath.Join(cache, "holdfast-test", "binaries")
	if err := os.MkdirAll(path, 0o755); err != nil {
		return nil, err
	}
	dir, err := os.Open(path)
	if err != nil {
		return nil, err
	}

	// Another checkout would replace the binaries between their check and their run.
	if err := syscall.Flock(int(dir.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return nil, errors.Join(err, dir.Close())
	}
	return dir, nil
}
