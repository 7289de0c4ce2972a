package lab

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"holdfast/test/lab/control"
	"holdfast/test/lab/work"
	"holdfast/test/uml"
)

// bootTimeout is generous: a guest needs about two seconds on an idle machine.
const bootTimeout = 3 * time.Minute

// Guest is a booted user-mode Linux kernel that runs the agent.
type Guest struct {
	// Name is the guest's host name and the name of its tap.
	Name string
	// Addr is its IPv4 address.
	Addr string

	lab     *Lab
	cmd     *exec.Cmd
	console string // file with the console's output
	ready   chan struct{}
	done    chan struct{}
}

// Boot starts guests in parallel, with 256 MiB each, and waits until they are ready.
func (l *Lab) Boot(ctx context.Context, count int) ([]*Guest, error) {
	guests, err := l.StartGuests(ctx, count)
	if err != nil {
		return nil, err
	}
	return guests, AwaitGuests(ctx, guests)
}

// StartGuests starts guests without waiting, so that they boot during other preparations. Call
// AwaitGuests afterward.
func (l *Lab) StartGuests(ctx context.Context, count int, kernelArgs ...string) ([]*Guest, error) {
	var guests []*Guest
	for range count {
		guest, err := l.startGuest(ctx, kernelArgs...)
		if err != nil {
			return nil, err
		}
		guests = append(guests, guest)
	}
	return guests, nil
}

// AwaitGuests waits until guests are ready.
func AwaitGuests(ctx context.Context, guests []*Guest) error {
	ctx, cancel := context.WithTimeout(ctx, bootTimeout)
	defer cancel()

	for _, guest := range guests {
		select {
		case <-guest.ready:
		case <-guest.done:
			return fmt.Errorf("guest %s ended while booting: %s", guest.Name, guest.cause())
		case <-ctx.Done():
			return fmt.Errorf("guest %s did not become ready: %w; its console:\n%s",
				guest.Name, ctx.Err(), guest.Console(40))
		}
	}
	return nil
}

var kernelsStarted atomic.Int32

// nextCore returns the core for another user-mode kernel.
func nextCore() string { return uml.Core(int(kernelsStarted.Add(1))) }

func guestAddr(index int) string { return fmt.Sprintf("10.94.0.%d", 50+index) }

// startGuest starts one guest with extra kernel command-line arguments.
func (l *Lab) startGuest(_ context.Context, kernelArgs ...string) (*Guest, error) {
	image, err := guestImage()
	if err != nil {
		return nil, err
	}

	kernel, err := l.kernelCommand(kernelRoot())
	if err != nil {
		return nil, err
	}

	l.mu.Lock()
	l.guests++
	index := l.guests
	l.mu.Unlock()

	guest := &Guest{
		Name: fmt.Sprintf("guest%d", index), Addr: guestAddr(index),
		lab: l, ready: make(chan struct{}), done: make(chan struct{}),
	}
	guest.console = filepath.Join(l.Dir, guest.Name+".console")
	initrd := filepath.Join(l.Dir, guest.Name+".cpio")
	if err := errors.Join(os.WriteFile(initrd, image, 0o644), l.Net.addTap(guest.Name)); err != nil {
		return nil, err
	}

	consoleReader, consoleWriter, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer consoleWriter.Close()

	// The guest must outlive ctx. PowerOff or the lab's Close ends it.
	guest.cmd = l.Net.Command(context.Background(), kernel[0], kernel[1:]...)
	guest.cmd.Args = append(guest.cmd.Args,
		"initrd="+initrd, "rdinit=/init", "mem=256M",
		"vec0:transport=tap,ifname="+guest.Name+",depth=128,gro=1",
		"con=null", "con0=null,fd:1", "loglevel=6", "panic=-1",
		"uml_dir="+l.Dir, "umid="+guest.Name,
		"lab.host="+guest.Name, "lab.addr="+guest.Addr+"/24", "lab.addr6="+addr6(guest.Addr)+"/64")
	guest.cmd.Args = append(guest.cmd.Args, kernelArgs...)
	guest.cmd.Stdout = consoleWriter
	guest.cmd.Stderr = consoleWriter

	if err := l.spawn.start(guest.cmd); err != nil {
		consoleReader.Close()
		return nil, fmt.Errorf("start guest: %w", err)
	}
	go guest.watch(consoleReader)

	l.mu.Lock()
	l.started = append(l.started, guest)
	l.mu.Unlock()
	l.onClose(func() error { return guest.PowerOff() })
	return guest, l.keepAwake(guest.process(), guest.isReady)
}

// watch copies the console to its file, detects readiness, and reaps the kernel's process when the
// console closes.
func (g *Guest) watch(console io.ReadCloser) {
	defer close(g.done)
	defer console.Close()

	// The console is read even without a file, since it says when the guest is ready.
	file, err := os.Create(g.console)
	if err == nil {
		defer file.Close()
	}

	lines := bufio.NewScanner(console)
	for lines.Scan() {
		line := strings.TrimRight(lines.Text(), "\r")
		if file != nil {
			fmt.Fprintln(file, line)
		}
		if strings.HasSuffix(line, "guest: ready") {
			close(g.ready)
		}
	}

	_ = g.cmd.Wait() // it fails whenever the guest was killed
}

// isReady reports whether the agent is running.
func (g *Guest) isReady() bool {
	select {
	case <-g.ready:
		return true
	default:
		return false
	}
}

// Console returns the last lines of the console.
func (g *Guest) Console(lines int) string { return tailFile(g.console, lines) }

// cause returns the lines of the console that say why the guest has ended.
func (g *Guest) cause() string {
	console, err := os.ReadFile(g.console)
	if err != nil {
		return err.Error()
	}
	return uml.Cause(string(console))
}

// Start starts a task (see package work) and passes its events to onEvent.
func (g *Guest) Start(
	ctx context.Context, name string, args any, onEvent func(json.RawMessage),
) (*control.Task, error) {
	conn, err := g.lab.Net.Dial(ctx, fmt.Sprintf("%s:%d", g.Addr, control.Port))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", g.Name, err)
	}

	task, err := control.Start(ctx, conn, name, args, onEvent)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", g.Name, err)
	}
	return task, nil
}

// Run runs a task and decodes its return value into result, unless result is nil.
func (g *Guest) Run(ctx context.Context, name string, args, result any) error {
	task, err := g.Start(ctx, name, args, nil)
	if err != nil {
		return err
	}
	if err := task.Wait(result); err != nil {
		return fmt.Errorf("%s: %w", g.Name, err)
	}
	return nil
}

// Mount mounts an export of the server.
func (g *Guest) Mount(ctx context.Context, export Export, version, dir string) error {
	return g.Run(ctx, "mount", work.MountArgs{
		Server:    export.Addr,
		Path:      export.Path,
		Dir:       dir,
		Version:   version,
		Port:      export.Port,
		MountPort: export.MountPort,
	}, nil)
}

// Unmount undoes Mount.
func (g *Guest) Unmount(ctx context.Context, dir string) error {
	return g.Run(ctx, "umount", work.UnmountArgs{Dir: dir}, nil)
}

// PowerOff powers off the guest without unmounting anything.
func (g *Guest) PowerOff() error {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()

	if g.isReady() {
		if task, err := g.Start(ctx, "poweroff", nil, nil); err == nil {
			_ = task.Wait(nil) // a guest that stays on is killed below
		}
	}

	select {
	case <-g.done:
		return nil
	case <-ctx.Done():
		return g.Kill()
	}
}

// Done returns a channel that is closed when the guest is off.
func (g *Guest) Done() <-chan struct{} { return g.done }

// Kill stops the guest as a power failure would.
func (g *Guest) Kill() error { return g.process().Kill() }

func (g *Guest) process() *Process { return &Process{Name: g.Name, cmd: g.cmd, done: g.done} }
