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

	"holdfast/internal/base/secret"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
)

// fence monitors and operates the fencing device of another machine.
type fence struct {
	failover.Fence
	stop  context.CancelFunc
	done  chan struct{}
	found *failover.FenceReport // nil if nothing is known yet
	// stayOff is the latest value of Fence.StayOff. It is shared with any fence that replaces this
	// one.
	stayOff *atomic.Bool
}

const (
	// fenceEvery is the interval between checks of a device. fenceRetryInterval is the interval
	// after a failed check.
	fenceEvery         = 10 * time.Minute
	fenceRetryInterval = time.Minute
	// fenceLimit is the timeout for one action of a device.
	fenceLimit = 40 * time.Second
	// offLimit is the longest time that a machine is left off, because the cluster may need it for
	// quorum.
	offLimit = time.Minute
)

// Exit codes of a fence agent's status action.
const (
	fenceOn  = 0
	fenceOff = 2
)

// updateFences starts and stops the handlers of fencing devices to match the list from the cluster.
func (r *Runner) updateFences(now []failover.Fence) {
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
		r.fences[f.Node] = r.startFence(former, f)
	}
	for node, f := range r.fences {
		if !there[node] {
			f.stop()
			f.stayOff.Store(false)
			delete(r.fences, node)
		}
	}
}

func (r *Runner) startFence(former *fence, is failover.Fence) *fence {
	ctx, stop := context.WithCancel(r.runCtx)
	f := &fence{Fence: is, stop: stop, done: make(chan struct{}), stayOff: new(atomic.Bool)}
	f.stayOff.Store(is.StayOff)
	if former != nil {
		former.stop()
		f.found = former.found
		f.stayOff = former.stayOff
	}
	say := func(found failover.FenceReport) {
		found.Node = is.Node
		found.Order = is.Order
		r.callAndReport(ctx, func() { f.found = &found })
	}
	go func() {
		defer close(f.done)
		if former != nil {
			<-former.done
		}
		if is.Order != "" && ctx.Err() == nil {
			// Do not interrupt this, because a machine that was powered off must be powered on
			// again.
			found := r.turnOff(r.runCtx, &is.Device)
			say(found)
			if found.Done {
				r.poweringOn.Go(func() { r.powerOnWhenSafe(f) })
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
				r.cfg.Log.Warn("fencing device is unusable", "device", is.Device.String(), "err", err)
				say(failover.FenceReport{Problem: err.Error()})
				pause = fenceRetryInterval
			} else {
				say(failover.FenceReport{})
			}
			wait.Pause(ctx, pause)
		}
	}()
	return f
}

// powerOnWhenSafe powers a machine back on as soon as it would no longer be fenced for being
// unresponsive.
func (r *Runner) powerOnWhenSafe(f *fence) {
	for end := now() + offLimit; f.stayOff.Load() && now() < end && r.runCtx.Err() == nil; {
		wait.Pause(r.runCtx, stepInterval)
	}
	if err := r.turnOn(r.runCtx, &f.Device); err != nil {
		r.cfg.Log.Error("failed to power the fenced node back on", "device", f.Device.String(), "err", err)
	}
}

// turnOff powers off a machine and verifies that it is off.
func (r *Runner) turnOff(ctx context.Context, d *config.Fence) failover.FenceReport {
	r.cfg.Log.Warn("fencing an unresponsive node", "device", d.String())
	_, failed := r.device(ctx, d, "off")
	on, err := r.device(ctx, d, "status")
	if failed != nil || err != nil || on {
		err := errors.Join(failed, err)
		if err == nil {
			err = errors.New("the fencing device reports that the node is still on")
		}
		r.cfg.Log.Error("failed to fence the node", "device", d.String(), "err", err)
		return failover.FenceReport{Problem: strings.ReplaceAll(err.Error(), "\n", "; ")}
	}
	return failover.FenceReport{Done: true}
}

// turnOn powers a machine back on. It retries a few times, because no other node will.
func (r *Runner) turnOn(ctx context.Context, d *config.Fence) (err error) {
	for range 3 {
		if _, err = r.device(ctx, d, "on"); err == nil {
			break
		}
		wait.Pause(ctx, time.Second)
	}
	return err
}

// device runs an action of a fencing device. For the "status" action, it reports whether the
// machine is on.
func (r *Runner) device(ctx context.Context, d *config.Fence, action string) (on bool, err error) {
	path := filepath.Join(r.cfg.FenceAgents, d.Agent)
	if _, err := os.Stat(path); errors.Is(err, os.ErrNotExist) {
		return false, fmt.Errorf("fence agent %s is not installed on this node; install the %s package", path, fencePackage(d.Agent))
	}
	ctx, cancel := context.WithTimeoutCause(ctx, fenceLimit, fmt.Errorf("%s timed out after %v", d.Agent, fenceLimit))
	defer cancel()
	cmd := command(ctx, agentEnv, path)
	// Pass the parameters on standard input to keep them out of the process list.
	cmd.Stdin = strings.NewReader("action=" + action + "\n" + strings.Join(d.With, "\n") + "\n")
	code, out, err := finish(ctx, cmd, nil)
	switch {
	case err != nil:
		return false, err
	case action == "status" && code == fenceOff:
		return false, nil
	case code != fenceOn:
		return false, exited(d.Agent+" "+action, code, secret.Known{}.Parameters(d.With...).Hide(out))
	}
	return true, nil
}

// fenceReports returns the known status of the fencing devices.
func (r *Runner) fenceReports() []failover.FenceReport {
	var all []failover.FenceReport
	for _, f := range r.fences {
		if f.found != nil {
			all = append(all, *f.found)
		}
	}
	return all
}
