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
	// pairEvery is how often the node of a pair is asked whether to fence the other one.
	pairEvery = 200 * time.Millisecond
	// keyEvery is how often it is looked whether this machine still has its key on the shared disk.
	keyEvery = 2 * time.Second
)

// partner works the device by which this machine fences the other one of two. Its orders come from
// its own node, as the cluster has no leader when they are needed.
type partner struct {
	r      *Runner
	device config.Fence
	report pair.Report
	// job brings the report after what is being done with the device; nil if nothing is.
	job chan pair.Report
	// next is when the device is tried again.
	next time.Duration
	// off is when the other machine was turned off, while the report says that it is.
	off time.Duration

	keeping sync.Mutex // held while keep is at work
	work    sync.WaitGroup
}

// attendPartner does that until ctx ends.
func (r *Runner) attendPartner(ctx context.Context) {
	p := &partner{r: r}
	for ctx.Err() == nil {
		pause := pairEvery
		if p.turn(ctx); p.device.IsZero() {
			pause = askEvery
		}
		select {
		case report := <-p.job:
			p.took(report)
		case <-time.After(pause):
		case <-ctx.Done():
		}
	}
	if p.job != nil {
		p.took(<-p.job)
	}
	if p.report.Off {
		p.turnOn(ctx)
	}
	p.work.Wait()
}

// turnOn begins to turn the other machine on. That is not given up with ctx: nobody else would.
func (p *partner) turnOn(ctx context.Context) {
	p.begin(func(r *pair.Report) error {
		r.Off = false
		return p.r.turnOn(context.WithoutCancel(ctx), &p.device)
	})
}

// took takes note that a job has ended.
func (p *partner) took(report pair.Report) {
	if report.Problem != "" && report.Problem != p.report.Problem {
		p.r.cfg.Log.Warn("the other machine cannot be fenced", "device", p.device.String(), "err", report.Problem)
	}
	if report.Off && !p.report.Off {
		p.off = now()
	}
	p.report, p.job = report, nil
	switch {
	case !p.device.TurnsOff():
		p.next = now() + keyEvery
	case report.Problem != "":
		p.next = now() + fenceAgain
	default:
		p.next = now() + fenceEvery
	}
}

// turn asks the node, and begins what it says.
func (p *partner) turn(ctx context.Context) {
	asked := now()
	o, err := within(ctx, askPatience, func(ctx context.Context) (pair.Order, error) { return p.r.cfg.Pair(ctx, p.report) })
	if o.Keep > 0 && o.Device.Equal(p.device) {
		p.keep(ctx, asked, o.Keep)
	}
	switch {
	case p.job != nil:
	case p.report.Off && (!o.StayOff || !o.Device.Equal(p.device) || asked-p.off > offLimit):
		p.turnOn(ctx)
	case err != nil:
	case !o.Device.Equal(p.device):
		p.device, p.report, p.next = o.Device, pair.Report{}, 0
	case o.Fence != "" && o.Fence != p.report.Order:
		p.begin(func(r *pair.Report) error {
			err := p.fence(ctx, r.Disk.Registration)
			r.Order, r.Done = o.Fence, err == nil
			r.Off = r.Off || r.Done && p.device.TurnsOff()
			return err
		})
	case p.device.TurnsOff() && asked >= p.next:
		p.begin(func(*pair.Report) error {
			_, err := p.r.device(ctx, &p.device, "status")
			return err
		})
	case p.device.Disk() != "" && asked >= p.next:
		p.begin(func(r *pair.Report) (err error) {
			r.Disk, err = within(ctx, fenceLimit, func(ctx context.Context) (pair.Disk, error) { return p.r.disks.register(ctx, p.device.Disk()) })
			return err
		})
	}
}

// keep lets this machine's groups run on. With a disk that takes proof that the other machine had
// not won when the node was asked. It does not wait for a job: fencing may take longer than groups
// have.
func (p *partner) keep(ctx context.Context, asked, more time.Duration) {
	disk, registration := p.device.Disk(), p.report.Disk.Registration
	if !p.keeping.TryLock() {
		return
	}
	p.work.Go(func() {
		defer p.keeping.Unlock()
		ctx, cancel := context.WithTimeout(ctx, more)
		defer cancel()
		if disk != "" {
			if _, err := p.r.disks.lasts(ctx, disk, registration); err != nil {
				return
			}
		}
		p.r.call(ctx, func() { p.r.tenant.Keep(asked, more) })
	})
}

// begin does something with the device, while the node is asked on.
func (p *partner) begin(f func(*pair.Report) error) {
	job, report := make(chan pair.Report, 1), p.report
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
	if p.device.TurnsOff() {
		if found := p.r.turnOff(ctx, &p.device); !found.Done {
			return errors.New(found.Problem)
		}
		return nil
	}
	p.r.cfg.Log.Warn("the other machine is silent and loses its key", "disk", p.device.Disk())
	ctx, cancel := context.WithTimeout(ctx, fenceLimit)
	defer cancel()
	return p.r.disks.lockOut(ctx, p.device.Disk(), registration)
}
