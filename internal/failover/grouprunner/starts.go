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

// starts runs the programs that start or stop something of a group, and knows those that may still
// be at it although nobody waits for them: one that was killed can continue in the kernel, such as
// a mount that waits for its disk, and one whose runner has died goes on anyway. A group has not
// stopped before they are gone.
type starts struct {
	state string // the folder for what runs on this machine
	group string
}

// folder has a file for each, whose name is its process group and its session. Numbers of processes
// come again; a session's cannot while it has members, and daemons leave theirs.
func (s starts) folder() string { return filepath.Join(s.state, "starts", s.group) }

// standIns is the folder of the stand-ins for programs of Pacemaker, and scores that of what agents
// say with them.
func (s starts) standIns() string { return filepath.Join(s.state, "bin") }
func (s starts) scores() string   { return filepath.Join(s.state, "scores") }

// run is like the function run.
func (s starts) run(ctx context.Context, env []string, name string, args ...string) (code int, output string, err error) {
	var file string
	code, output, err = finish(ctx, command(ctx, env, name, args...), func(group int) error {
		if err := os.MkdirAll(s.folder(), 0o700); err != nil {
			return err
		}
		session, err := unix.Getsid(0)
		if err != nil {
			return err
		}
		file = filepath.Join(s.folder(), fmt.Sprintf("%d-%d", group, session))
		return os.WriteFile(file, nil, 0o600)
	})
	if err == nil {
		err = os.Remove(file) // it has ended by itself: what it has left behind is what it was to start
	}
	return code, output, err
}

// try runs a program, and reports whether that has succeeded.
func (s starts) try(ctx context.Context, name string, args ...string) bool {
	code, _, err := s.run(ctx, agentPath, name, args...)
	return err == nil && code == 0
}

// leftPoll is how soon it is looked again whether what was killed is gone.
const leftPoll = 20 * time.Millisecond

// end kills what is left of earlier starts. The error says what cannot be killed.
func (s starts) end(ctx context.Context) error {
	list, err := os.ReadDir(s.folder())
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("find out what is still being started: %w", err)
	}
	limit := time.Now().Add(killPatience)
	for _, f := range list {
		var group, session int
		if _, err := fmt.Sscanf(f.Name(), "%d-%d", &group, &session); err != nil {
			return fmt.Errorf("find out what is still being started: %s: %w", f.Name(), err)
		}
		for {
			pid, err := member(group, session)
			if err != nil {
				return err
			}
			if pid == 0 {
				break
			}
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			if time.Now().After(limit) {
				return fmt.Errorf("process %d was given up, and cannot be killed: %w", pid, errHangs)
			}
			if err := syscall.Kill(-group, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
				return fmt.Errorf("end a start that was given up: %w", err)
			}
			wait.Pause(ctx, leftPoll)
		}
		if err := os.Remove(filepath.Join(s.folder(), f.Name())); err != nil {
			return err
		}
	}
	return nil
}

// member returns a process of a process group in a session, 0 if there is none.
func member(group, session int) (int, error) {
	all, err := processes()
	for _, p := range all {
		if p.group == group && p.session == session {
			return p.pid, nil
		}
	}
	return 0, err
}
