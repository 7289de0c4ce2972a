package grouprunner

import (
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

// partner operates the device with which this machine fences the other node of a pair. Its orders
// come from the local node, because the cluster has no leader when they are needed.
type partner struct {
	r      *Runner
	device config.Fence
	report pair.Report
	// job delivers the report when the current device operation finishes. It is nil if no operation
	// is in progress.
	job chan pair.Report
	// next is the time of the next device check.
	next time.Duration
	// offSince is when the other machine was powered off. It is valid while report.Off is set.
	offSince time.Duration

	keeping sync.Mutex // held while keep is running
	work    sync.WaitGroup
}

// runPartner operates the pair's fencing device until ctx is canceled.
func (r *Runner) runPartner(ctx context.Context) {
	p := &partner{r: r}
	for ctx.Err() == nil {
		pause := pairEvery
		p.step(ctx)
		if p.device.IsZero() {
			pause = askEvery
		}
		select {
		case report := <-p.job:
			p.finishJob(report)
		case <-time.After(pause):
		case <-ctx.Done():
		}
	}
	if p.job != nil {
		p.finishJob(<-p.job)
	}
	if p.report.Off {
		p.turnOn(ctx)
	}
	p.work.Wait()
}

// turnOn starts powering on the other machine. Canceling ctx does not abort this, because no other
// node would do it.
func (p *partner) turnOn(ctx context.Context) {
	p.begin(func(r *pair.Report) error {
		r.Off = false
		return p.r.turnOn(context.WithoutCancel(ctx), &p.device)
	})
}

// finishJob records the result of a job.
func (p *partner) finishJob(report pair.Report) {
	if report.Problem != "" && report.Problem != p.report.Problem {
		p.r.cfg.Log.Warn("cannot fence the other node", "device", p.device.String(), "err", report.Problem)
	}
	if report.Off && !p.report.Off {
		p.offSince = now()
	}
	p.report = report
	p.job = nil
	switch {
	case !p.device.PowersOff():
		p.next = now() + keyEvery
	case report.Problem != "":
		p.next = now() + fenceRetryInterval
	default:
		p.next = now() + fenceEvery
	}
}

// step asks the local node for its order and starts executing it.
func (p *partner) step(ctx context.Context) {
	asked := now()
	o, err := withTimeout(ctx, askTimeout, func(ctx context.Context) (pair.Order, error) { return p.r.cfg.Pair(ctx, p.report) })
	if o.Keep > 0 && o.Device.Equal(p.device) {
		p.keep(ctx, asked, o.Keep)
	}
	switch {
	case p.job != nil:
	case p.report.Off && (!o.StayOff || !o.Device.Equal(p.device) || asked-p.offSince > offLimit):
		p.turnOn(ctx)
	case err != nil:
	case !o.Device.Equal(p.device):
		p.device = o.Device
		p.report = pair.Report{}
		p.next = 0
	case o.Fence != "" && o.Fence != p.report.Order:
		p.begin(func(r *pair.Report) error {
			err := p.fence(ctx, r.Disk.Registration)
			r.Order = o.Fence
			r.Done = err == nil
			r.Off = r.Off || (r.Done && p.device.PowersOff())
			return err
		})
	case p.device.PowersOff() && asked >= p.next:
		p.begin(func(*pair.Report) error {
			_, err := p.r.device(ctx, &p.device, "status")
			return err
		})
	case p.device.Disk() != "" && asked >= p.next:
		p.begin(func(r *pair.Report) (err error) {
			r.Disk, err = withTimeout(ctx, fenceLimit, func(ctx context.Context) (pair.Disk, error) { return p.r.disks.register(ctx, p.device.Disk()) })
			return err
		})
	}
}

// keep extends the leases of this machine's groups. With a shared disk, it first verifies that the
// other machine had not won the fencing race when the request was sent (asked). keep does not wait
// for the current job, because fencing may outlast the leases.
func (p *partner) keep(ctx context.Context, asked, more time.Duration) {
	disk := p.device.Disk()
	registration := p.report.Disk.Registration
	if !p.keeping.TryLock() {
		return
	}
	p.work.Go(func() {
		defer p.keeping.Unlock()
		ctx, cancel := context.WithTimeout(ctx, more)
		defer cancel()
		if disk != "" {
			if _, err := p.r.disks.checkRegistration(ctx, disk, registration); err != nil {
				return
			}
		}
		p.r.call(ctx, func() { p.r.leaseHolder.Keep(asked, more) })
	})
}

// begin runs a device operation in the background, so that polling the node continues.
func (p *partner) begin(f func(*pair.Report) error) {
	job := make(chan pair.Report, 1)
	report := p.report
	p.job = job
	p.work.Go(func() {
		report.Problem = ""
		if err := f(&report); err != nil {
			report.Problem = err.Error()
		}
		job <- report
	})
}

func (p *partner) fence(ctx context.Context, registration string) error {
	if p.device.PowersOff() {
		if found := p.r.turnOff(ctx, &p.device); !found.Done {
			return errors.New(found.Problem)
		}
		return nil
	}
	p.r.cfg.Log.Warn("removing the unresponsive node's key from the shared disk", "disk", p.device.Disk())
	ctx, cancel := context.WithTimeout(ctx, fenceLimit)
	defer cancel()
	return p.r.disks.lockOut(ctx, p.device.Disk(), registration)
}
