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

	"holdfast/internal/base/secret"
	"holdfast/internal/cluster/config"
)

// resource is something that a group starts, monitors and stops. Each method must return promptly
// once ctx is canceled.
type resource interface {
	// start starts a resource that is stopped or unhealthy. An unableError means that nothing was
	// started.
	start(ctx context.Context) error
	// stop stops the resource. It does nothing if the resource is not running.
	stop(ctx context.Context) error
	// check returns the resource's condition and, unless the resource is healthy, the problem.
	check(ctx context.Context) (condition, error)
	// limit returns the default timeout of an action ("start", "stop" or "monitor").
	limit(action string) time.Duration
}

// condition is the state of a resource on this machine.
type condition int

const (
	down    condition = iota // not running
	up                       // running; unhealthy if there is also an error
	failing                  // may be partly running
	unclear                  // this machine can neither run the resource nor determine its state
)

// unableError means that a machine cannot run a resource at all, because a program or one of its
// dependencies is missing.
type unableError struct{ why string }

func (e *unableError) Error() string { return e.why }

// isUnable reports whether err is or wraps an unableError.
func isUnable(err error) bool {
	var unable *unableError
	return errors.As(err, &unable)
}

// newResource returns a resource of a group. instance is its unique name.
func (r *Runner) newResource(spec *config.GroupResource, owner *group, instance string) resource {
	tracker := owner.programTracker
	switch {
	case spec.OCF != "":
		provider, kind, _ := strings.Cut(spec.OCF, ":")
		if spec.Promotable {
			return newPromotable(tracker, provider, kind, instance, spec.With)
		}
		ocf := newAgent(tracker, provider, kind, instance, spec.With)
		if provider != cloudProvider {
			return ocf
		}
		// Holdfast's own agents publish cloud addresses, and run under a publisher.
		ocf.untracked = true
		return owner.newCloudAddress(spec.OCF, time.Duration(spec.Timeout), ocf)
	case spec.DRBD != "":
		return newDRBD(tracker, spec.DRBD, instance)
	case spec.Volumes != "":
		return r.newVolumes(owner, spec)
	case spec.Systemd != "":
		return unit(spec.Systemd)
	case spec.Exec != config.ExecResource{}:
		return program{ExecResource: spec.Exec, programTracker: tracker}
	case spec.Mount != config.MountResource{}:
		return newMount(tracker, spec.Mount, instance)
	case spec.Reservation != "":
		return &reservation{disks: r.disks, device: spec.Reservation, mayRun: owner.mayRun}
	case spec.LVM != "":
		return newLVM(tracker, spec.LVM, instance)
	case spec.Address != config.Prefix{}:
		return r.newAddress(netip.Prefix(spec.Address), spec.Device, owner.mayRun)
	}
	return unknown{}
}

// timeout returns the timeout for an action of a resource.
func timeout(spec *config.GroupResource, res resource, action string) time.Duration {
	if spec.Timeout != 0 {
		return time.Duration(spec.Timeout)
	}
	return res.limit(action)
}

// unknown is a resource of a kind that this release does not know.
type unknown struct{}

var errUnknown = &unableError{"this release does not support this type"}

func (unknown) start(context.Context) error              { return errUnknown }
func (unknown) stop(context.Context) error               { return errUnknown }
func (unknown) check(context.Context) (condition, error) { return unclear, errUnknown }
func (unknown) limit(string) time.Duration               { return config.DefaultResourceTimeout }

// unit is a systemd unit.
type unit string

func (u unit) systemctl(ctx context.Context, args ...string) (string, error) {
	code, out, err := run(ctx, agentEnv, "systemctl", append(args, "--", string(u))...)
	if errors.Is(err, exec.ErrNotFound) {
		return "", &unableError{"systemd is not available on this node"}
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
	if isUnable(err) {
		return unclear, err
	}
	if err != nil {
		return failing, err
	}
	return unitCondition(out)
}

// unitCondition parses the output of systemctl show for a unit.
func unitCondition(output string) (condition, error) {
	properties := map[string]string{}
	for line := range strings.Lines(output) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		properties[key] = value
	}

	// Without tasks, the value may be non-numeric or the maximum integer.
	tasks, err := strconv.ParseUint(properties["TasksCurrent"], 10, 64)
	hasTasks := err == nil && tasks > 0 && tasks < math.MaxUint64

	state := properties["ActiveState"]
	switch {
	case state == "failed" && hasTasks:
		// systemd also marks a unit as failed when it cannot kill the unit's processes.
		return up, fmt.Errorf("the unit has failed, and %d of its processes cannot be killed", tasks)
	case state == "inactive" || state == "failed":
		return down, fmt.Errorf("the unit's state is %s", state)
	case state == "deactivating":
		return up, errors.New("the unit is stopping")
	}
	return up, nil
}

func (unit) limit(string) time.Duration { return config.DefaultResourceTimeout }

// program is a resource that is managed by the user's own commands.
type program struct {
	config.ExecResource
	programTracker programTracker
}

// Exit codes of the shell for a command that it could not run.
const (
	shellCannotRun = 126
	shellNotFound  = 127
)

// commandError converts a command's exit code and output into an error, or nil on success.
func commandError(code int, out string) error {
	switch code {
	case 0:
		return nil
	case shellCannotRun, shellNotFound:
		return &unableError{lastLine(out)}
	}
	return exitError("the command", code, out)
}

// hide removes the secrets that a command has repeated in its output.
func (p program) hide(output string) string {
	return secret.Known{}.AddCommands(p.Start, p.Stop, p.Check).Hide(output)
}

func (p program) start(ctx context.Context) error { return p.shell(ctx, p.Start) }

func (p program) stop(ctx context.Context) error { return p.shell(ctx, p.Stop) }

func (p program) shell(ctx context.Context, command string) error {
	code, out, err := p.programTracker.run(ctx, agentEnv, "/bin/sh", "-c", command)
	if err != nil {
		return err
	}
	return commandError(code, p.hide(out))
}

// check runs the user's check command. A nonzero exit code means that the resource is down, unless
// the shell could not run the command at all.
func (p program) check(ctx context.Context) (condition, error) {
	code, out, err := run(ctx, agentEnv, "/bin/sh", "-c", p.Check)
	switch {
	case err != nil:
		return failing, err // the state is unknown
	case code == 0:
		return up, nil
	case code == shellCannotRun || code == shellNotFound:
		return unclear, commandError(code, p.hide(out))
	}
	return down, commandError(code, p.hide(out))
}

func (program) limit(string) time.Duration { return config.DefaultResourceTimeout }
