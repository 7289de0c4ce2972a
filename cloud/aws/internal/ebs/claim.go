package ebs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/autoscaling"
	"github.com/aws/aws-sdk-go-v2/service/ec2"
	"github.com/aws/aws-sdk-go-v2/service/ec2/types"

	"holdfast/cloud/aws/internal/amazon"
)

// ErrOtherZone means that this instance cannot have the volume, but one in another zone could.
var ErrOtherZone = errors.New("an EBS volume cannot leave its zone")

// ErrInUse means that a healthy instance has kept the volume.
var ErrInUse = errors.New("a volume is never taken from a healthy instance")

// ErrStalled means that the claim waited in vain for something that another instance would have to
// wait for too.
var ErrStalled = errors.New("gave up")

// Claim is an attempt to attach a volume to the local instance.
type Claim struct {
	Client   *amazon.Client
	Selector Selector
	// MaxLoss is the greatest age of a snapshot that may replace the volume when its zone has
	// failed. If it is 0, the volume is never copied to another zone.
	MaxLoss time.Duration
	// Wait is how long the attempt may make no progress, and how long AWS must report a failure of
	// the volume's zone. Poll is the interval between steps.
	Wait, Poll time.Duration
	// Say receives progress messages.
	Say func(text string)

	// Attached is set if this attempt attached the volume.
	Attached bool

	source          string // the volume that the following fields refer to
	snapshot        string // its final snapshot, if it is in another zone
	failedSnapshots int
	attempt         int  // the number of its next copy
	requested       bool // whether that copy has been requested, by any instance
}

// phase is what a claim is waiting for.
type phase int

const (
	phaseUnknown   phase = iota // the step has failed
	phaseDone                   // nothing: the volume is attached
	phaseInUse                  // a healthy instance, to release the volume
	phaseStopping               // a failed instance, to be off
	phaseDetaching              // the volume, to be available
	phaseSnapshot               // a snapshot, which may take any time
	phaseBroken                 // a zone that AWS reports as failing
	phaseUnlisted               // a requested copy, to be listed
	phaseCreating               // a copy, to be available
	phaseAttaching              // the attachment to this instance
)

// progress is the outcome of a step.
type progress struct {
	phase phase
	text  string
}

func (p phase) because(format string, args ...any) progress {
	return progress{p, fmt.Sprintf(format, args...)}
}

// Run returns the volume once it is attached.
func (c *Claim) Run(ctx context.Context) (*Volume, error) {
	var current phase
	since, said, pause := time.Now(), "", c.Poll
	for {
		v, p, err := c.step(ctx)
		if err == nil && p.phase == phaseBroken && current == phaseBroken && time.Since(since) > c.Wait {
			c.Say(fmt.Sprintf("zone %s counts as failed: %s", aws.ToString(v.AvailabilityZone), p.text))
			p, err = c.restore(ctx, v)
		}
		switch {
		case amazon.Refused(err) || errors.Is(err, ErrOtherZone) || ctx.Err() != nil:
			return nil, cmp.Or(ctx.Err(), err)
		case err != nil:
			// A failed call says nothing about the zone, so it restarts that clock too.
			p = progress{phaseUnknown, amazon.Text(err)}
			pause = min(2*pause, maxPolls*c.Poll)
		case p.phase == phaseDone:
			return v, nil
		default:
			pause = c.Poll
		}
		if p.phase != current {
			current, since = p.phase, time.Now()
		} else if waited := time.Since(since); waited > c.Wait && current != phaseSnapshot && current != phaseBroken {
			return nil, c.giveUp(ctx, p, waited.Round(time.Second))
		}
		if p.text != said {
			c.Say(p.text)
			said = p.text
		}
		if err := amazon.Sleep(ctx, pause); err != nil {
			return nil, err
		}
	}
}

// giveUp returns the error for a phase that has lasted too long.
func (c *Claim) giveUp(ctx context.Context, p progress, waited time.Duration) error {
	stalled := fmt.Errorf("%w after %v: %s", ErrStalled, waited, p.text)
	switch p.phase {
	case phaseInUse:
		return fmt.Errorf("%s: %w", p.text, ErrInUse)
	case phaseAttaching: // the fault may be this instance's
		return fmt.Errorf("%s, after %v", p.text, waited)
	case phaseUnlisted: // AWS deletes a copy that it cannot encrypt
		return errors.Join(stalled, SetTag(ctx, c.Client, c.source, tagFailedCopies, strconv.Itoa(c.attempt+1)))
	}
	return stalled
}

// maxPolls limits the pause after errors, as a multiple of Claim.Poll.
const maxPolls = 8

func (c *Claim) elsewhere(v *Volume) bool { return aws.ToString(v.AvailabilityZone) != c.Client.Zone }

// step makes the next change.
func (c *Claim) step(ctx context.Context) (*Volume, progress, error) {
	all, err := c.Selector.list(ctx, c.Client)
	if err != nil {
		return nil, progress{}, err
	}
	v, err := c.Selector.current(all)
	if err != nil {
		return nil, progress{}, err
	}
	if v.State == types.VolumeStateCreating {
		return v, phaseCreating.because("%s is being created", v.ID()), nil
	}
	if v.ID() != c.source {
		c.source = v.ID()
		c.snapshot = ""
		c.failedSnapshots = 0
		c.attempt = 0
		c.requested = false
	}
	// A predecessor is retired after its copy has proved usable, and before anything is written.
	for _, old := range all {
		if next := successor(all, old); next != "" && old.Tag(tagReplacedBy) == "" {
			if err := SetTag(ctx, c.Client, old.ID(), tagReplacedBy, next); err != nil {
				return nil, progress{}, err
			}
		}
	}
	if c.elsewhere(v) {
		if err := c.countFailedCopies(ctx, all, v); err != nil {
			return nil, progress{}, err
		}
	}
	if c.requested {
		return v, unlisted(v), nil
	}
	p, err := c.advance(ctx, v)
	return v, p, err
}

func (c *Claim) advance(ctx context.Context, v *Volume) (progress, error) {
	a := v.attachment()
	if a != nil && aws.ToString(a.InstanceId) == c.Client.Instance {
		if a.State == types.VolumeAttachmentStateAttached {
			return progress{phase: phaseDone}, nil
		}
		return phaseAttaching.because("%s is %s", v.ID(), a.State), nil
	}
	var holder *types.Instance
	var why string
	if a != nil {
		var err error
		if holder, err = c.Client.Describe(ctx, aws.ToString(a.InstanceId)); err != nil {
			return progress{}, err
		}
		if why, err = c.whyDead(ctx, holder); err != nil {
			return progress{}, err
		}
		if why == "" {
			c.snapshot = "" // it may be missing writes
			return phaseInUse.because("%s is in use by %s; waiting until that instance fails or is stopped", v.ID(), *a.InstanceId), nil
		}
	}
	if c.elsewhere(v) && c.MaxLoss == 0 {
		return progress{}, fmt.Errorf("%s is in %s and this instance is in %s, but %w. Start instances only in the volume's zone, or allow a copy with --other-zone",
			v.ID(), aws.ToString(v.AvailabilityZone), c.Client.Zone, ErrOtherZone)
	}
	if holder != nil {
		if p, err := c.stop(ctx, v, holder, why); err != nil || p.phase != phaseDone {
			return p, err
		}
	}
	switch {
	case c.elsewhere(v):
		return c.move(ctx, v)
	case v.State == types.VolumeStateError:
		return progress{}, amazon.Refuse("AWS reports that %s has failed; create a volume from its newest snapshot, and use that instead", v.ID())
	case a != nil:
		if a.State != types.VolumeAttachmentStateDetaching {
			// Forcing is safe, because the instance is off.
			if _, err := c.Client.EC2.DetachVolume(ctx, &ec2.DetachVolumeInput{VolumeId: v.VolumeId, InstanceId: a.InstanceId, Force: new(true)}); err != nil {
				return progress{}, err
			}
		}
		return phaseDetaching.because("detaching %s from %s, which is off", v.ID(), *a.InstanceId), nil
	case v.State != types.VolumeStateAvailable:
		return phaseDetaching.because("%s is %s", v.ID(), v.State), nil
	}
	return phaseAttaching.because("attaching %s", v.ID()), c.attach(ctx, v)
}

// whyDead explains why an instance may be deprived of the volume, or returns "" if it may not. Only
// AWS's own verdict counts: that this instance cannot reach the other one proves nothing.
func (c *Claim) whyDead(ctx context.Context, i *types.Instance) (string, error) {
	if s := i.State.Name; s != types.InstanceStateNameRunning && s != types.InstanceStateNamePending {
		return "it is " + string(s), nil
	}
	ids := []string{aws.ToString(i.InstanceId)}
	checks, err := c.Client.EC2.DescribeInstanceStatus(ctx, &ec2.DescribeInstanceStatusInput{InstanceIds: ids})
	if err != nil {
		return "", err
	}
	impaired := func(s *types.InstanceStatusSummary) bool { return s != nil && s.Status == types.SummaryStatusImpaired }
	if slices.ContainsFunc(checks.InstanceStatuses, func(s types.InstanceStatus) bool { return impaired(s.InstanceStatus) || impaired(s.SystemStatus) }) {
		return "it fails EC2's status checks", nil
	}
	scaling, err := c.Client.AutoScaling.DescribeAutoScalingInstances(ctx, &autoscaling.DescribeAutoScalingInstancesInput{InstanceIds: ids})
	if err != nil {
		return "", err
	}
	for _, s := range scaling.AutoScalingInstances {
		if strings.EqualFold(aws.ToString(s.HealthStatus), "unhealthy") || strings.HasPrefix(aws.ToString(s.LifecycleState), "Terminating") {
			return "Auto Scaling is replacing it", nil
		}
	}
	return "", nil
}

// stop powers off the failed holder of a volume. It returns phaseDone once the holder is off.
func (c *Claim) stop(ctx context.Context, v *Volume, holder *types.Instance, why string) (progress, error) {
	id := aws.ToString(holder.InstanceId)
	switch holder.State.Name {
	case types.InstanceStateNameTerminated:
		return progress{phase: phaseDone}, nil
	case types.InstanceStateNameShuttingDown:
		c.snapshot = ""
		return c.unlessImpaired(ctx, v, phaseStopping.because("waiting for %s to terminate", id))
	}
	if err := c.checkRelated(ctx, v, id); err != nil {
		return progress{}, err
	}
	// Even an instance that is described as stopped may have been started since.
	off, err := c.Client.PowerOff(ctx, id)
	switch {
	case off:
		return progress{phase: phaseDone}, nil
	case amazon.Broken(err) && c.elsewhere(v):
		c.snapshot = ""
		if amazon.IsOff(holder) {
			return c.unlessImpaired(ctx, v, phaseStopping.because("AWS cannot confirm that %s is still stopped", id))
		}
		return phaseBroken.because("AWS cannot stop %s", id), nil
	case err != nil:
		return progress{}, err
	}
	c.snapshot = "" // it may be missing writes
	return c.unlessImpaired(ctx, v, phaseStopping.because("stopping %s, because %s", id, why))
}

// checkRelated refuses to take a volume from an instance that may have nothing to do with this
// server, as after a mistyped ID. A stopped or hibernated instance still needs its disks.
func (c *Claim) checkRelated(ctx context.Context, v *Volume, holder string) error {
	if v.Tag(TagFileSystem) != "" {
		return nil
	}
	var groups [2]string
	for i, id := range []string{holder, c.Client.Instance} {
		out, err := c.Client.AutoScaling.DescribeAutoScalingInstances(ctx, &autoscaling.DescribeAutoScalingInstancesInput{InstanceIds: []string{id}})
		if err != nil {
			return err
		}
		for _, s := range out.AutoScalingInstances {
			groups[i] = aws.ToString(s.AutoScalingGroupName)
		}
	}
	if groups[0] == "" || groups[0] != groups[1] {
		return amazon.Refuse("Holdfast has never used %s, and it is attached to %s, which is not in this instance's Auto Scaling group. If it is the right volume, detach it", v.ID(), holder)
	}
	return nil
}

func (c *Claim) attach(ctx context.Context, v *Volume) error {
	self, err := c.Client.Describe(ctx, c.Client.Instance)
	if err != nil {
		return err
	}
	for letter := 'f'; letter <= 'p'; letter++ {
		if slices.ContainsFunc(self.BlockDeviceMappings, func(m types.InstanceBlockDeviceMapping) bool {
			name := aws.ToString(m.DeviceName)
			return strings.HasPrefix(name, "/dev/sd"+string(letter)) || strings.HasPrefix(name, "/dev/xvd"+string(letter))
		}) {
			continue
		}
		_, err := c.Client.EC2.AttachVolume(ctx, &ec2.AttachVolumeInput{VolumeId: v.VolumeId, InstanceId: &c.Client.Instance, Device: new("/dev/sd" + string(letter))})
		c.Attached = c.Attached || err == nil
		return err
	}
	return amazon.Refuse("this instance uses all device names from /dev/sdf to /dev/sdp")
}
