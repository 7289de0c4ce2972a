package grouprunner

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/wait"
)

// programTracker runs the programs that start or stop a group's resources, and tracks the programs
// that may still be running after they were abandoned. A killed program can continue in the kernel
// (for example, a mount that waits for its disk), and a program keeps running if the runner dies. A
// group has not stopped until all such programs are gone.
type programTracker struct {
	stateDir string // the runner's state directory
	group    string
}

// dir returns the directory that holds one file per tracked program, named after the program's
// process group and session. The session is included because process IDs are reused, whereas a
// session ID is not reused while the session has members. Daemons are not tracked, because they
// leave their session.
func (s programTracker) dir() string { return filepath.Join(s.stateDir, "starts", s.group) }

// standInsDir returns the directory that holds the stand-ins for Pacemaker programs.
func (s programTracker) standInsDir() string { return filepath.Join(s.stateDir, "bin") }

// scoresDir returns the directory in which the stand-ins store the agents' promotion scores.
func (s programTracker) scoresDir() string { return filepath.Join(s.stateDir, "scores") }

// run is like the function run, but tracks the program until it exits.
func (s programTracker) run(
	ctx context.Context, env []string, name string, args ...string,
) (code int, output string, err error) {
	var file string
	track := func(group int) error {
		if err := os.MkdirAll(s.dir(), 0o700); err != nil {
			return err
		}
		session, err := unix.Getsid(0) // this process's session, which the program inherits
		if err != nil {
			return err
		}
		file = filepath.Join(s.dir(), fmt.Sprintf("%d-%d", group, session))
		return os.WriteFile(file, nil, 0o600)
	}

	code, output, err = runToCompletion(ctx, command(ctx, env, name, args...), track)
	if err != nil {
		return code, output, err // the file stays, so that killAbandoned finds the program
	}

	// The program exited normally, so any remaining processes are the service that it started.
	err = os.Remove(file)
	return code, output, err
}

// try runs a program and reports whether it succeeded.
func (s programTracker) try(ctx context.Context, name string, args ...string) bool {
	code, _, err := s.run(ctx, agentEnv, name, args...)
	return err == nil && code == 0
}

// exitPollInterval is the interval for checking whether killed processes are gone.
const exitPollInterval = 20 * time.Millisecond

// killAbandoned kills the processes of all tracked programs, including those that an earlier runner
// has left behind. The error wraps errHangs if a process is still there after killTimeout.
func (s programTracker) killAbandoned(ctx context.Context) error {
	entries, err := os.ReadDir(s.dir())
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("list unfinished operations: %w", err)
	}

	deadline := time.Now().Add(killTimeout)
	for _, entry := range entries {
		var group, session int
		if _, err := fmt.Sscanf(entry.Name(), "%d-%d", &group, &session); err != nil {
			return fmt.Errorf("list unfinished operations: %s: %w", entry.Name(), err)
		}
		if err := killGroup(ctx, group, session, deadline); err != nil {
			return err
		}
		if err := os.Remove(filepath.Join(s.dir(), entry.Name())); err != nil {
			return err
		}
	}
	return nil
}

// killGroup kills a process group, and waits until the deadline for its members to be gone. The
// group must be in the given session, so that another group that has reused its ID is left alone.
func killGroup(ctx context.Context, group, session int, deadline time.Time) error {
	for {
		pid, err := findProcess(group, session)
		if err != nil {
			return err
		}
		if pid == 0 {
			return nil
		}

		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("abandoned process %d cannot be killed: %w", pid, errHangs)
		}

		if err := syscall.Kill(-group, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
			return fmt.Errorf("kill an abandoned operation: %w", err)
		}
		wait.Pause(ctx, exitPollInterval)
	}
}

// findProcess returns a process in the given process group and session, or 0 if there is none.
func findProcess(group, session int) (int, error) {
	all, err := processes()
	for _, p := range all {
		if p.PGRP == group && p.Session == session {
			return p.PID, nil
		}
	}
	return 0, err
}
