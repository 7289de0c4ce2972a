package lab

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"time"
)

// spawner starts processes that die with this process. The kernel ties the parent-death signal to
// the forking thread, so one goroutine performs all forks and keeps its thread until close.
type spawner struct {
	requests chan func()
	once     sync.Once
}

func newSpawner() *spawner {
	s := &spawner{requests: make(chan func())}
	go func() {
		runtime.LockOSThread() // never unlocked, so that the thread ends with the goroutine
		for f := range s.requests {
			f()
		}
	}()
	return s
}

func (s *spawner) start(cmd *exec.Cmd) error {
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	cmd.SysProcAttr.Setpgid = true // so that Process.Signal reaches its descendants

	done := make(chan error, 1)
	s.requests <- func() { done <- cmd.Start() }
	return <-done
}

// close stops the thread, which kills any remaining processes that it started.
func (s *spawner) close() { s.once.Do(func() { close(s.requests) }) }

// Process is a running program with its output in a file.
type Process struct {
	Name string
	// LogPath is the file that holds the output.
	LogPath string

	cmd  *exec.Cmd
	done chan struct{}
	err  error // outcome, valid when done is closed
}

// startProcess runs a program inside a network namespace, appending its output to a file.
func startProcess(spawn *spawner, netns, name, logPath string, argv ...string) (*Process, error) {
	log, err := os.OpenFile(logPath, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return nil, err
	}
	defer log.Close()

	cmd := exec.Command("ip", append([]string{"netns", "exec", netns}, argv...)...)
	cmd.Stdout = log
	cmd.Stderr = log
	if err := spawn.start(cmd); err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}

	process := &Process{Name: name, LogPath: logPath, cmd: cmd, done: make(chan struct{})}
	go func() {
		process.err = cmd.Wait()
		close(process.done)
	}()
	return process, nil
}

// Start runs a program in a network namespace until the lab is closed. "" stands for the hub.
func (l *Lab) Start(netns, name string, argv ...string) (*Process, error) {
	process, err := startProcess(l.spawn, cmp.Or(netns, l.Net.hub), name, filepath.Join(l.Dir, name+".log"), argv...)
	if err != nil {
		return nil, err
	}
	l.onClose(process.Kill)
	return process, nil
}

// Pid returns the process ID, which is also the process group ID.
func (p *Process) Pid() int { return p.cmd.Process.Pid }

// Done returns a channel that is closed when the process has exited.
func (p *Process) Done() <-chan struct{} { return p.done }

// Signal sends a signal to the process and its descendants.
func (p *Process) Signal(sig syscall.Signal) error {
	select {
	case <-p.done:
		return os.ErrProcessDone
	default:
		return syscall.Kill(-p.Pid(), sig) // a negative ID addresses the process group
	}
}

// Kill sends SIGKILL and waits for the process to exit.
func (p *Process) Kill() error {
	err := p.Signal(syscall.SIGKILL)
	alreadyGone := errors.Is(err, os.ErrProcessDone) || errors.Is(err, syscall.ESRCH)
	if err != nil && !alreadyGone {
		return fmt.Errorf("kill %s: %w", p.Name, err)
	}

	<-p.done
	return nil
}

// Stop sends SIGTERM for a clean shutdown, and kills the process if ctx is done first.
func (p *Process) Stop(ctx context.Context) error {
	if err := p.Signal(syscall.SIGTERM); err != nil {
		return nil // it has already exited
	}

	select {
	case <-p.done:
		return nil
	case <-ctx.Done():
		return errors.Join(fmt.Errorf("%s ignored SIGTERM: %w", p.Name, ctx.Err()), p.Kill())
	}
}

// pause waits for d. It returns an error if the process exits or ctx is done first.
func (p *Process) pause(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()

	select {
	case <-timer.C:
		return nil
	case <-p.done:
		if p.err == nil {
			return fmt.Errorf("%s ended: without an error", p.Name)
		}
		return fmt.Errorf("%s ended: %w", p.Name, p.err)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// tail returns the last lines of the log.
func (p *Process) tail(lines int) string { return tailFile(p.LogPath, lines) }

func tailFile(path string, lines int) string {
	data, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	all := strings.Split(strings.TrimRight(string(data), "\n"), "\n")
	return strings.Join(all[max(0, len(all)-lines):], "\n")
}
