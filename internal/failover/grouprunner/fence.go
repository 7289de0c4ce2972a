package grouprunner

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
)

// fence looks after the fencing device of another machine.
type fence struct {
	failover.Fence
	stop  context.CancelFunc
	done  chan struct{}
	found *failover.FenceReport // nil if nothing is known yet
	// stayOff is the newest Fence.StayOff; the next fence of that machine has the same.
	stayOff *atomic.Bool
}

const (
	// fenceEvery is how often a device is asked whether it can be used, and fenceAgain where it
	// could not be.
	fenceEvery = 10 * time.Minute
	fenceAgain = time.Minute
	// fenceLimit is how long a device may take for one thing.
	fenceLimit = 40 * time.Second
	// offLimit is for how long a machine is left off at most: the cluster may need it to decide.
	offLimit = time.Minute
)

// Exit codes of fence agents that are asked for the status.
const (
	fenceOn  = 0
	fenceOff = 2
)

// guard looks after the fencing devices that the cluster names.
func (r *Runner) guard(now []failover.Fence) {
	there := map[uint64]bool{}
	for _, f := range now {
		there[f.Node] = true
		former := r.fences[f.Node]
		if former != nil {
			former.stayOff.Store(f.StayOff)
		}
		if former != nil && former.Order == f.Order && former.Device.Equal(f.Device) {
			continue
		}
		r.fences[f.Node] = r.beginGuard(former, f)
	}
	for node, f := range r.fences {
		if !there[node] {
			f.stop()
			f.stayOff.Store(false)
			delete(r.fences, node)
		}
	}
}

func (r *Runner) beginGuard(former *fence, is failover.Fence) *fence {
	ctx, stop := context.WithCancel(r.life)
	f := &fence{Fence: is, stop: stop, done: make(chan struct{}), stayOff: new(atomic.Bool)}
	f.stayOff.Store(is.StayOff)
	if former != nil {
		former.stop()
		f.found, f.stayOff = former.found, former.stayOff
	}
	say := func(found failover.FenceReport) {
		found.Node, found.Order = is.Node, is.Order
		r.news(ctx, func() { f.found = &found })
	}
	go func() {
		defer close(f.done)
		if former != nil {
			<-former.done
		}
		if is.Order != "" && ctx.Err() == nil {
			// It is not interrupted: a machine that was turned off is to be turned on again.
			found := r.turnOff(r.life, &is.Device)
			if say(found); found.Done {
				r.reviving.Go(func() { r.revive(f) })
			}
			return
		}
		for ctx.Err() == nil {
			_, err := r.device(ctx, &is.Device, "status")
			if ctx.Err() != nil {
				return
			}
			pause := fenceEvery
			if err != nil {
				r.cfg.Log.Warn("a fencing device cannot be used", "device", is.Device.String(), "err", err)
				say(failover.FenceReport{Problem: err.Error()})
				pause = fenceAgain
			} else {
				say(failover.FenceReport{})
			}
			wait.Pause(ctx, pause)
		}
	}()
	return f
}

// revive turns a machine on again as soon as nobody would turn it off for its silence.
func (r *Runner) revive(f *fence) {
	for end := now() + offLimit; f.stayOff.Load() && now() < end && r.life.Err() == nil; {
		wait.Pause(r.life, turnEvery)
	}
	if err := r.turnOn(r.life, &f.Device); err != nil {
		r.cfg.Log.Error("the machine cannot be turned on again", "device", f.Device.String(), "err", err)
	}
}

// turnOff turns a machine off, and makes sure of that.
func (r *Runner) turnOff(ctx context.Context, d *config.Fence) failover.FenceReport {
	r.cfg.Log.Warn("another machine is silent and is turned off", "device", d.String())
	_, failed := r.device(ctx, d, "off")
	on, err := r.device(ctx, d, "status")
	if failed != nil || err != nil || on {
		err := errors.Join(failed, err)
		if err == nil {
			err = errors.New("it says that the machine is still on")
		}
		r.cfg.Log.Error("the machine is not turned off", "device", d.String(), "err", err)
		return failover.FenceReport{Problem: strings.ReplaceAll(err.Error(), "\n", "; ")}
	}
	return failover.FenceReport{Done: true}
}

// turnOn turns a machine on again. It tries a few times, as nobody else will.
func (r *Runner) turnOn(ctx context.Context, d *config.Fence) (err error) {
	for range 3 {
		if _, err = r.device(ctx, d, "on"); err == nil {
			break
		}
		wait.Pause(ctx, time.Second)
	}
	return err
}

// device has a fencing device do something, and reports for the action "status" whether the machine
// is on.
func (r *Runner) device(ctx context.Context, d *config.Fence, action string) (on bool, err error) {
	path := filepath.Join(r.cfg.FenceAgents, d.Agent)
	if _, err := os.Stat(path); errors.Is(err, os.ErrNotExist) {
		return false, fmt.Errorf("there is no %s on this machine: install the package fence-agents", path)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, fenceLimit, fmt.Errorf("%s did not end within %v", d.Agent, fenceLimit))
	defer cancel()
	cmd := command(ctx, agentPath, path)
	// Its parameters are not for everybody who lists processes.
	cmd.Stdin = strings.NewReader("action=" + action + "\n" + strings.Join(d.With, "\n") + "\n")
	code, out, err := finish(ctx, cmd, nil)
	switch {
	case err != nil:
		return false, err
	case action == "status" && code == fenceOff:
		return false, nil
	case code != fenceOn:
		return false, fmt.Errorf("%s %s ended with %d: %s", d.Agent, action, code, lastLine(out))
	}
	return true, nil
}

// guarded says what is known of fencing devices.
func (r *Runner) guarded() []failover.FenceReport {
	var all []failover.FenceReport
	for _, f := range r.fences {
		if f.found != nil {
			all = append(all, *f.found)
		}
	}
	return all
}
