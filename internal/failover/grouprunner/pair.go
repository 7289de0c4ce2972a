package grouprunner

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/failover/pair"
)

const (
	// pairEvery is how often the local node of a pair is asked whether to fence the other node.
	pairEvery = 200 * time.Millisecond
	// keyEvery is how often this machine checks that its key is still registered on the shared
	// disk.
	keyEvery = 2 * time.Second
)

// pairFencer operates the device with which this machine fences the other node of a pair. Its
// orders come from the local node, because the cluster has no leader when they are needed.
type pairFencer struct {
	runner *Runner
	device config.Fence
	report pair.Report
	// jobResult delivers the report when the current device operation finishes. It is nil if no
	// operation is in progress.
	jobResult chan pair.Report
	// nextCheckAt is the time of the next device check.
	nextCheckAt time.Duration
	// offSince is when the other machine was powered off. It is valid while report.Off is set.
	offSince time.Duration

	extendingLeases sync.Mutex // held while extendLeases is running
	work            sync.WaitGroup
}

// isBusy reports whether a device operation is in progress.
func (p *pairFencer) isBusy() bool {
	return p.jobResult != nil
}

// runPartner operates the pair's fencing device until ctx is canceled.
func (r *Runner) runPartner(ctx context.Context) {
	operator := &pairFencer{runner: r}
	for ctx.Err() == nil {
		operator.step(ctx)

		pause := pairEvery
		if operator.device.IsZero() {
			pause = askEvery
		}
		select {
		case report := <-operator.jobResult:
			operator.finishJob(report)
		case <-time.After(pause):
		case <-ctx.Done():
		}
	}

	// The other machine must not be left powered off.
	if operator.isBusy() {
		operator.finishJob(<-operator.jobResult)
	}
	if operator.report.Off {
		operator.turnOn(ctx)
	}
	operator.work.Wait()
}

// turnOn starts powering on the other machine. Canceling ctx does not abort this, because no other
// node would do it.
func (p *pairFencer) turnOn(ctx context.Context) {
	p.begin(func(report *pair.Report) error {
		report.Off = false
		return p.runner.turnOn(context.WithoutCancel(ctx), &p.device)
	})
}

// finishJob records the result of a device operation, and schedules the next check of the device.
func (p *pairFencer) finishJob(report pair.Report) {
	if report.Problem != "" && report.Problem != p.report.Problem {
		p.runner.cfg.Log.Warn("cannot fence the other node", "device", p.device.String(), "err", report.Problem)
	}

	if report.Off && !p.report.Off {
		p.offSince = now()
	}
	p.report = report
	p.jobResult = nil

	switch {
	case !p.device.PowersOff():
		p.nextCheckAt = now() + keyEvery
	case report.Problem != "":
		p.nextCheckAt = now() + fenceRetryInterval
	default:
		p.nextCheckAt = now() + fenceEvery
	}
}

// step asks the local node for its order and starts executing it. At most one device operation is
// started. Powering the other machine back on comes first, then a change of the device, a new
// fencing order, and last the periodic check of the device.
func (p *pairFencer) step(ctx context.Context) {
	asked := now()
	order, err := withTimeout(ctx, p.runner.requestTimeout(), func(ctx context.Context) (pair.Order, error) {
		return p.runner.cfg.Pair(ctx, p.report)
	})
	sameDevice := order.Device.Equal(p.device)
	if lease := cmp.Or(order.Keep, order.KeepEarlier); lease > 0 && sameDevice {
		p.extendLeases(ctx, asked-order.Age, asked, lease)
	}
	if order.KeepSoon {
		p.runner.call(ctx, func() { p.runner.leaseHolder.DelayStops(asked) })
	}
	if p.isBusy() {
		return // only one device operation runs at a time
	}

	// The other machine is powered on again even if the local node does not answer.
	stayOff := order.StayOff && sameDevice && asked-p.offSince <= maxTimeOff
	if p.report.Off && !stayOff {
		p.turnOn(ctx)
		return
	}
	if err != nil {
		return
	}

	switch {
	case !sameDevice:
		p.device = order.Device
		p.report = pair.Report{}
		p.nextCheckAt = 0 // the new device is checked in the next step
	case order.Fence != "" && order.Fence != p.report.Order:
		p.begin(func(report *pair.Report) error {
			err := p.fence(ctx, report.Disk.Registration)
			report.Order = order.Fence
			report.Done = err == nil
			if report.Done && p.device.PowersOff() {
				report.Off = true
			}
			return err
		})
	case p.device.PowersOff() && asked >= p.nextCheckAt:
		p.begin(func(*pair.Report) error {
			_, err := p.runner.runFenceAgent(ctx, &p.device, "status")
			return err
		})
	case p.device.Disk() != "" && asked >= p.nextCheckAt:
		p.begin(func(report *pair.Report) (err error) {
			report.Disk, err = withTimeout(ctx, fenceActionTimeout, func(ctx context.Context) (pair.Disk, error) {
				return p.runner.disks.register(ctx, p.device.Disk())
			})
			if err == nil {
				report.Checked = order.Check
			}
			return err
		})
	}
}

// extendLeases renews the leases of this machine's groups as of from. With a shared disk, it first
// verifies that the other machine had not won the fencing race when the request was sent (asked).
// extendLeases does not wait for the current job, because fencing may outlast the leases.
func (p *pairFencer) extendLeases(ctx context.Context, from, asked, lease time.Duration) {
	disk := p.device.Disk()
	registration := p.report.Disk.Registration
	if !p.extendingLeases.TryLock() {
		return // the previous call is still in progress
	}

	p.work.Go(func() {
		defer p.extendingLeases.Unlock()
		ctx, cancel := context.WithTimeout(ctx, lease)
		defer cancel()

		if disk != "" {
			if _, err := p.runner.disks.checkRegistration(ctx, disk, registration); err != nil {
				return
			}
		}
		p.runner.call(ctx, func() { p.runner.leaseHolder.KeepLeasesFrom(from, asked, lease) })
	})
}

// begin runs a device operation in the background, so that polling the node continues. operation
// receives a copy of the current report, in which it must record what it has changed. Its error
// becomes the report's Problem, and the copy is then delivered on p.jobResult.
func (p *pairFencer) begin(operation func(*pair.Report) error) {
	job := make(chan pair.Report, 1)
	report := p.report
	p.jobResult = job

	p.work.Go(func() {
		report.Problem = ""
		if err := operation(&report); err != nil {
			report.Problem = err.Error()
		}
		job <- report
	})
}

// fence powers the other machine off, or locks it out of the shared disk. registration is this
// machine's pair.Disk.Registration. The lockout fails if that registration is no longer valid.
func (p *pairFencer) fence(ctx context.Context, registration string) error {
	if p.device.PowersOff() {
		if found := p.runner.turnOff(ctx, &p.device); !found.Done {
			return errors.New(found.Problem)
		}
		return nil
	}

	p.runner.cfg.Log.Warn("removing the unresponsive node's key from the shared disk", "disk", p.device.Disk())
	ctx, cancel := context.WithTimeout(ctx, fenceActionTimeout)
	defer cancel()
	return p.runner.disks.lockOut(ctx, p.device.Disk(), registration)
}
