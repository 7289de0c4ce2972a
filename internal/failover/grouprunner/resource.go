package grouprunner

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"holdfast/internal/cluster/config"
)

// resource is one thing that a group starts, checks and stops. Each method returns at the latest a
// moment after ctx has ended.
type resource interface {
	// start starts it; it does not run, or not well. An unableError says that nothing was begun.
	start(ctx context.Context) error
	// stop stops it, and does nothing if it does not run.
	stop(ctx context.Context) error
	// check says how it is, and what is wrong unless it is up.
	check(ctx context.Context) (condition, error)
	// limit is for how long an action ("start", "stop" or "monitor") may take where the
	// configuration does not say it.
	limit(action string) time.Duration
}

// condition is how a resource is on this machine.
type condition int

const (
	down    condition = iota // it does not run
	up                       // it runs; if there is an error, not as it should
	ailing                   // something of it may run
	unclear                  // this machine can neither run it nor say whether it does
)

// unableError is why a machine cannot run a resource at all: a program or what that needs is
// missing.
type unableError struct{ why string }

func (e *unableError) Error() string { return e.why }

// open returns a resource of a group. instance names it among all.
func (r *Runner) open(c *config.GroupResource, g *group, instance string) resource {
	s := g.starts
	switch {
	case c.OCF != "":
		provider, kind, _ := strings.Cut(c.OCF, ":")
		if c.Promotable {
			return newPromotable(s, provider, kind, instance, c.With)
		}
		return newAgent(s, provider, kind, instance, c.With)
	case c.DRBD != "":
		return newDRBD(s, c.DRBD, instance)
	case c.Volumes != "":
		return r.volumes(g, c)
	case c.Systemd != "":
		return unit(c.Systemd)
	case c.Exec != config.ExecResource{}:
		return program{c.Exec, s}
	case c.Mount != config.MountResource{}:
		return newMount(s, c.Mount, instance)
	case c.Reservation != "":
		return &reservation{disks: r.disks, device: c.Reservation, may: g.may}
	case c.LVM != "":
		return newLVM(s, c.LVM, instance)
	case c.Address != config.Prefix{}:
		return r.address(netip.Prefix(c.Address), g.may)
	}
	return unknown{}
}

// timeout is for how long an action of a resource may take.
func timeout(c *config.GroupResource, res resource, action string) time.Duration {
	if c.Timeout != 0 {
		return time.Duration(c.Timeout)
	}
	return res.limit(action)
}

// unknown is a resource of a kind that this release does not know.
type unknown struct{}

var errUnknown = &unableError{"this release does not know what it is"}

func (unknown) start(context.Context) error              { return errUnknown }
func (unknown) stop(context.Context) error               { return errUnknown }
func (unknown) check(context.Context) (condition, error) { return unclear, errUnknown }
func (unknown) limit(string) time.Duration               { return config.DefaultResourceTimeout }

// unit is one of systemd.
type unit string

func (u unit) systemctl(ctx context.Context, args ...string) (string, error) {
	code, out, err := run(ctx, agentPath, "systemctl", append(args, "--", string(u))...)
	if errors.Is(err, exec.ErrNotFound) {
		return "", &unableError{"this machine has no systemd"}
	}
	if err == nil && code != 0 {
		err = errors.New(lastLine(out))
	}
	return out, err
}

func (u unit) start(ctx context.Context) error {
	_, err := u.systemctl(ctx, "start")
	return err
}

func (u unit) stop(ctx context.Context) error {
	_, err := u.systemctl(ctx, "stop")
	return err
}

func (u unit) check(ctx context.Context) (condition, error) {
	out, err := u.systemctl(ctx, "show", "--property=ActiveState", "--property=TasksCurrent")
	if unable := (*unableError)(nil); errors.As(err, &unable) {
		return unclear, err
	}
	if err != nil {
		return ailing, err
	}
	return unitCondition(out)
}

// unitCondition reads what systemctl shows of a unit.
func unitCondition(shown string) (condition, error) {
	is := map[string]string{}
	for line := range strings.Lines(shown) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		is[key] = value
	}
	tasks, err := strconv.ParseUint(is["TasksCurrent"], 10, 64) // where there are none it may be no number, or the largest
	switch state := is["ActiveState"]; {
	case state == "failed" && err == nil && tasks > 0 && tasks < math.MaxUint64:
		// systemd gives up on what it cannot kill, and calls that failed, too.
		return up, fmt.Errorf("it has failed, and %d of its processes cannot be killed", tasks)
	case state == "inactive", state == "failed":
		return down, fmt.Errorf("it is %s", state)
	case state == "deactivating":
		return up, errors.New("it is being stopped")
	}
	return up, nil
}

func (unit) limit(string) time.Duration { return config.DefaultResourceTimeout }

// program is one of the user's own.
type program struct {
	config.ExecResource
	starts starts
}

// Exit codes of the shell for a command that it could not run.
const (
	shellCannotRun = 126
	shellNotFound  = 127
)

// outcome is why a command did not do what it should, nil if it did.
func outcome(code int, out string) error {
	switch code {
	case 0:
		return nil
	case shellCannotRun, shellNotFound:
		return &unableError{lastLine(out)}
	}
	return fmt.Errorf("it ended with %d: %s", code, lastLine(out))
}

func (p program) start(ctx context.Context) error {
	code, out, err := p.starts.run(ctx, agentPath, "/bin/sh", "-c", p.Start)
	if err != nil {
		return err
	}
	return outcome(code, out)
}

func (p program) stop(ctx context.Context) error {
	code, out, err := p.starts.run(ctx, agentPath, "/bin/sh", "-c", p.Stop)
	if err != nil {
		return err
	}
	return outcome(code, out)
}

func (p program) check(ctx context.Context) (condition, error) {
	code, out, err := run(ctx, agentPath, "/bin/sh", "-c", p.Check)
	switch {
	case err != nil:
		return ailing, err // nothing is known
	case code == 0:
		return up, nil
	case code == shellCannotRun, code == shellNotFound:
		return unclear, outcome(code, out)
	}
	return down, outcome(code, out)
}

func (program) limit(string) time.Duration { return config.DefaultResourceTimeout }
