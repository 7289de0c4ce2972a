package ebs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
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

// Claim is an attempt to attach a volume to the local instance.
type Claim struct {
	Client   *amazon.Client
	Selector Selector
	// MaxLoss is the greatest age of a snapshot that may replace the volume when its zone has
	// failed. If it is 0, the volume is never copied to another zone.
	MaxLoss time.Duration
	// Wait is how long the attempt may make no progress. Poll is the interval between steps.
	Wait, Poll time.Duration
	// Say receives progress messages.
	Say func(text string)

	// Attached is set if this attempt attached the volume.
	Attached bool

	snapshot string // the final snapshot of a volume in another zone
	copy     string // the volume that this attempt has created
}

// progress is the outcome of a step that has not finished the claim.
type progress struct {
	text string
	// inZone means that the wait is for something that the volume's zone must do.
	inZone bool
	// failed means that the volume's zone will not do it.
	failed bool
	// inUse means that the wait is for a healthy instance to release the volume.
	inUse bool
}

func waiting(format string, args ...any) progress {
	return progress{text: fmt.Sprintf(format, args...)}
}

func waitingForZone(format string, args ...any) progress {
	return progress{text: fmt.Sprintf(format, args...), inZone: true}
}

// Run returns the volume once it is attached.
func (c *Claim) Run(ctx context.Context) (*Volume, error) {
	var last progress
	since, said, pause := time.Now(), "", c.Poll
	for {
		v, p, err := c.step(ctx)
		if err == nil && p == (progress{}) {
			return v, nil
		}
		if err == nil && p != last {
			last, since = p, time.Now()
		}
		stuck := time.Since(since) > c.Wait
		if err == nil && (p.failed || p.inZone && stuck) && c.MaxLoss > 0 && c.elsewhere(v) {
			c.Say(fmt.Sprintf("zone %s counts as failed; its last step was: %s", aws.ToString(v.AvailabilityZone), p.text))
			if err = c.restore(ctx, v); err == nil {
				since = time.Now()
				continue
			}
			stuck = time.Since(since) > 2*c.Wait // the restore has its own time
		}
		if amazon.Refused(err) || errors.Is(err, ErrOtherZone) || ctx.Err() != nil {
			return nil, cmp.Or(ctx.Err(), err)
		}
		text := p.text
		if err != nil {
			text, pause = amazon.Text(err), min(2*pause, maxPolls*c.Poll)
		} else {
			pause = c.Poll
		}
		if stuck && p.inUse {
			return nil, fmt.Errorf("%s: %w", text, ErrInUse)
		}
		if stuck || p.failed && err == nil {
			return nil, fmt.Errorf("gave up after %v: %s", time.Since(since).Round(time.Second), text)
		}
		if text != said {
			c.Say(text)
			said = text
		}
		if err := amazon.Sleep(ctx, pause); err != nil {
			return nil, err
		}
	}
}

// maxPolls limits the pause after errors, as a multiple of Claim.Poll.
const maxPolls = 8

func (c *Claim) elsewhere(v *Volume) bool { return aws.ToString(v.AvailabilityZone) != c.Client.Zone }

// step makes the next change. It returns zero progress if the volume is attached.
func (c *Claim) step(ctx context.Context) (*Volume, progress, error) {
	all, err := c.Selector.list(ctx, c.Client)
	if err != nil {
		return nil, progress{}, err
	}
	if c.copy != "" && !slices.ContainsFunc(all, func(v *Volume) bool { return v.ID() == c.copy }) {
		return nil, waiting("waiting for AWS to list %s", c.copy), nil
	}
	v, err := c.Selector.current(all)
	if err != nil {
		return nil, progress{}, err
	}
	for _, old := range all {
		if old != v && old.Tag(tagReplacedBy) == "" {
			if err := SetTag(ctx, c.Client, old.ID(), tagReplacedBy, successor(all, old)); err != nil {
				return nil, progress{}, err
			}
		}
	}
	p, err := c.advance(ctx, v)
	return v, p, err
}

func (c *Claim) advance(ctx context.Context, v *Volume) (progress, error) {
	a := v.attachment()
	if a != nil && aws.ToString(a.InstanceId) == c.Client.Instance {
		if a.State == types.VolumeAttachmentStateAttached {
			return progress{}, nil
		}
		return waiting("%s is %s", v.ID(), a.State), nil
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
			return progress{text: fmt.Sprintf("%s is in use by %s; waiting until that instance fails or is stopped", v.ID(), *a.InstanceId), inUse: true}, nil
		}
	}
	switch {
	case c.elsewhere(v) && c.MaxLoss == 0:
		return progress{}, fmt.Errorf("%s is in %s and this instance is in %s, but %w. Start instances only in the volume's zone, or allow a copy with --other-zone",
			v.ID(), aws.ToString(v.AvailabilityZone), c.Client.Zone, ErrOtherZone)
	case holder != nil && !amazon.IsOff(holder):
		c.snapshot = ""
		return c.stop(ctx, holder, why)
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
		return waiting("detaching %s from %s, which is %s", v.ID(), *a.InstanceId, holder.State.Name), nil
	case v.State != types.VolumeStateAvailable:
		return waiting("%s is %s", v.ID(), v.State), nil
	}
	return waiting("attaching %s", v.ID()), c.attach(ctx, v)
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

func (c *Claim) stop(ctx context.Context, holder *types.Instance, why string) (progress, error) {
	id := aws.ToString(holder.InstanceId)
	if holder.State.Name == types.InstanceStateNameShuttingDown {
		return waitingForZone("waiting for %s to terminate", id), nil
	}
	if err := c.Client.PowerOff(ctx, id, false); err != nil && !amazon.Broken(err) {
		return progress{}, err
	}
	return waitingForZone("stopping %s, because %s", id, why), nil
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
