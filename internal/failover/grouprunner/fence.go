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
	stop       context.CancelFunc
	done       chan struct{}
	lastReport *failover.FenceReport // nil if nothing is known yet
	// stayOff is the latest value of Fence.StayOff. It is shared with any fence that replaces this
	// one.
	stayOff *atomic.Bool
}

const (
	// fenceEvery is the interval between checks of a device. fenceRetryInterval is the interval
	// after a failed check.
	fenceEvery         = 10 * time.Minute
	fenceRetryInterval = time.Minute
	// fenceActionTimeout is the timeout for one action of a device.
	fenceActionTimeout = 40 * time.Second
	// maxTimeOff is the longest time that a machine is left off, because the cluster may need it
	// for quorum.
	maxTimeOff = time.Minute
)

// Exit codes of a fence agent's status action.
const (
	fenceOn  = 0
	fenceOff = 2
)

// updateFences starts and stops the handlers of fencing devices to match the list from the cluster.
func (r *Runner) updateFences(wanted []failover.Fence) {
	listed := map[uint64]bool{}
	for _, latest := range wanted {
		listed[latest.Node] = true
		former := r.fences[latest.Node]
		if former != nil {
			former.stayOff.Store(latest.StayOff)
			if former.Order == latest.Order && former.Device.Equal(latest.Device) {
				continue
			}
		}
		r.fences[latest.Node] = r.startFence(former, latest)
	}

	for node, handler := range r.fences {
		if !listed[node] {
			handler.stop()
			handler.stayOff.Store(false) // lets powerOnWhenSafe proceed
			delete(r.fences, node)
		}
	}
}

// startFence starts the handler of a fencing device. It takes over from former, which may be nil.
// If latest has an order, the handler powers the machine off, reports the result and arranges to
// power it on again. Otherwise the handler monitors the device.
func (r *Runner) startFence(former *fence, latest failover.Fence) *fence {
	ctx, stop := context.WithCancel(r.runCtx)
	handler := &fence{Fence: latest, stop: stop, done: make(chan struct{}), stayOff: new(atomic.Bool)}
	handler.stayOff.Store(latest.StayOff)
	if former != nil {
		former.stop()
		handler.lastReport = former.lastReport
		handler.stayOff = former.stayOff
	}

	report := func(found failover.FenceReport) {
		found.Node = latest.Node
		found.Order = latest.Order
		r.callAndReport(ctx, func() { handler.lastReport = &found })
	}
	go func() {
		defer close(handler.done)
		if former != nil {
			<-former.done
		}

		if latest.Order != "" && ctx.Err() == nil {
			// This uses the runner's context, so that replacing the handler does not interrupt it.
			// A machine that was powered off must be powered on again.
			found := r.turnOff(r.runCtx, &latest.Device)
			report(found)
			if found.Done {
				r.poweringOn.Go(func() { r.powerOnWhenSafe(handler) })
			}
			return
		}
		r.monitorDevice(ctx, &latest.Device, report)
	}()
	return handler
}

// monitorDevice checks a fencing device until ctx is canceled, and reports each result.
func (r *Runner) monitorDevice(ctx context.Context, device *config.Fence, report func(failover.FenceReport)) {
	for ctx.Err() == nil {
		_, err := r.runFenceAgent(ctx, device, "status")
		if ctx.Err() != nil {
			return
		}

		pause := fenceEvery
		if err != nil {
			r.cfg.Log.Warn("fencing device is unusable", "device", device.String(), "err", err)
			report(failover.FenceReport{Problem: err.Error()})
			pause = fenceRetryInterval
		} else {
			report(failover.FenceReport{})
		}
		wait.Pause(ctx, pause)
	}
}

// powerOnWhenSafe powers a machine back on as soon as it would no longer be fenced for being
// unresponsive. It waits for at most maxTimeOff.
func (r *Runner) powerOnWhenSafe(f *fence) {
	deadline := now() + maxTimeOff
	for f.stayOff.Load() && now() < deadline && r.runCtx.Err() == nil {
		wait.Pause(r.runCtx, stepInterval)
	}

	if err := r.turnOn(r.runCtx, &f.Device); err != nil {
		r.cfg.Log.Error("failed to power the fenced node back on", "device", f.Device.String(), "err", err)
	}
}

// turnOff powers off a machine and verifies that it is off.
func (r *Runner) turnOff(ctx context.Context, device *config.Fence) failover.FenceReport {
	r.cfg.Log.Warn("fencing an unresponsive node", "device", device.String())

	_, offErr := r.runFenceAgent(ctx, device, "off")
	on, statusErr := r.runFenceAgent(ctx, device, "status")
	err := errors.Join(offErr, statusErr)
	if err == nil && on {
		err = errors.New("the fencing device reports that the node is still on")
	}

	if err != nil {
		r.cfg.Log.Error("failed to fence the node", "device", device.String(), "err", err)
		return failover.FenceReport{Problem: strings.ReplaceAll(err.Error(), "\n", "; ")}
	}
	return failover.FenceReport{Done: true}
}

// turnOn powers a machine back on. It retries a few times, because no other node will.
func (r *Runner) turnOn(ctx context.Context, device *config.Fence) (err error) {
	const attempts = 3
	for range attempts {
		if _, err = r.runFenceAgent(ctx, device, "on"); err == nil {
			break
		}
		wait.Pause(ctx, time.Second)
	}
	return err
}

// runFenceAgent runs an action of a fencing device. For the "status" action, it reports whether the
// machine is on.
func (r *Runner) runFenceAgent(ctx context.Context, device *config.Fence, action string) (on bool, err error) {
	path := filepath.Join(r.cfg.FenceAgents, device.Agent)
	if _, err := os.Stat(path); errors.Is(err, os.ErrNotExist) {
		return false, fmt.Errorf("fence agent %s is not installed on this node; install the %s package",
			path, fencePackage(device.Agent))
	}

	ctx, cancel := context.WithTimeoutCause(ctx, fenceActionTimeout,
		fmt.Errorf("%s timed out after %v", device.Agent, fenceActionTimeout))
	defer cancel()

	cmd := command(ctx, agentEnv, path)
	// Pass the parameters on standard input to keep them out of the process list.
	cmd.Stdin = strings.NewReader("action=" + action + "\n" + strings.Join(device.With, "\n") + "\n")
	code, out, err := runToCompletion(ctx, cmd, nil /* onStart */)
	switch {
	case err != nil:
		return false, err
	case action == "status" && code == fenceOff:
		return false, nil
	case code != fenceOn: // this is also the code for success of the other actions
		secrets := secret.Known{}.AddParameters(device.With...)
		return false, exitError(device.Agent+" "+action, code, secrets.Hide(out))
	}
	return true, nil
}

// fenceReports returns the known status of the fencing devices.
func (r *Runner) fenceReports() []failover.FenceReport {
	var all []failover.FenceReport
	for _, f := range r.fences {
		if f.lastReport != nil {
			all = append(all, *f.lastReport)
		}
	}
	return all
}
