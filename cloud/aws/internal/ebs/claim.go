package ebs

import (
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

// Claim is an attempt to attach an EBS volume to the local instance. It is unrelated to the claims
// of Kubernetes.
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

	sourceID        string // the volume that the following fields refer to
	finalSnapshotID string // its final snapshot, if it is in another zone
	failedSnapshots int
	copyNumber      int  // the number of its next copy
	copyRequested   bool // whether that copy has been requested, by any instance
}

// phase is what a claim is waiting for. The phase phaseZoneFailing is the only one whose timeout
// may lose data: Run then replaces the volume with its newest snapshot.
type phase int

const (
	phaseUnknown     phase = iota // the step has failed
	phaseDone                     // nothing: the volume is attached
	phaseInUse                    // a healthy instance, to release the volume
	phaseStopping                 // a failed instance, to be off
	phaseDetaching                // the volume, to be available
	phaseSnapshot                 // a snapshot, which may take any time
	phaseZoneFailing              // a zone that AWS reports as failing
	phaseUnlisted                 // a requested copy, to be listed
	phaseCreating                 // a copy, to be available
	phaseAttaching                // the attachment to this instance
)

// progress is the outcome of a step.
type progress struct {
	phase phase
	text  string
}

// because returns the outcome of a step that ends in this phase, with a message for the user.
func (p phase) because(format string, args ...any) progress {
	return progress{phase: p, text: fmt.Sprintf(format, args...)}
}

// Run takes one step after another until the volume is attached to this instance, and returns the
// volume, which may be a copy of the original. If AWS reports faults in the volume's zone for
// longer than c.Wait, Run continues from the newest snapshot. It gives up if any other phase lasts
// that long, except for the taking of a snapshot.
func (c *Claim) Run(ctx context.Context) (*Volume, error) {
	var current phase
	phaseBegan := time.Now() // when the current phase began
	lastMessage := ""
	pause := c.Poll

	for {
		volume, outcome, err := c.step(ctx)
		stillBroken := err == nil && outcome.phase == phaseZoneFailing && current == phaseZoneFailing
		if stillBroken && time.Since(phaseBegan) > c.Wait {
			c.Say(fmt.Sprintf("zone %s counts as failed: %s", aws.ToString(volume.AvailabilityZone), outcome.text))
			outcome, err = c.restore(ctx, volume)
		}

		switch {
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case amazon.Refused(err) || errors.Is(err, ErrOtherZone):
			return nil, err
		case err != nil:
			// A failed call says nothing about the zone, so the change of phase also restarts the
			// time for which the zone has been broken.
			outcome = progress{phase: phaseUnknown, text: amazon.Text(err)}
			pause = min(2*pause, maxPauseFactor*c.Poll)
		case outcome.phase == phaseDone:
			return volume, nil
		default:
			pause = c.Poll
		}

		// A snapshot may take any time, and a zone that stays broken leads to the restore above.
		canTimeOut := current != phaseSnapshot && current != phaseZoneFailing
		if outcome.phase != current {
			current = outcome.phase
			phaseBegan = time.Now()
		} else if waited := time.Since(phaseBegan); canTimeOut && waited > c.Wait {
			return nil, c.giveUp(ctx, outcome, waited.Round(time.Second))
		}

		if outcome.text != lastMessage {
			c.Say(outcome.text)
			lastMessage = outcome.text
		}
		if err := amazon.Sleep(ctx, pause); err != nil {
			return nil, err
		}
	}
}

// giveUp returns the error for a phase that has lasted too long.
func (c *Claim) giveUp(ctx context.Context, outcome progress, waited time.Duration) error {
	stalled := fmt.Errorf("%w after %v: %s", ErrStalled, waited, outcome.text)
	switch outcome.phase {
	case phaseInUse:
		return fmt.Errorf("%s: %w", outcome.text, ErrInUse)
	case phaseAttaching:
		// This is not ErrStalled, because the fault may be this instance's.
		return fmt.Errorf("%s, after %v", outcome.text, waited)
	case phaseUnlisted:
		// AWS deletes a copy that it cannot encrypt, so a copy that never appears has failed.
		// Counting it makes the next claim request a new one.
		tagErr := SetTag(ctx, c.Client, c.sourceID, tagFailedCopies, strconv.Itoa(c.copyNumber+1))
		return errors.Join(stalled, tagErr)
	}
	return stalled
}

// maxPauseFactor limits the pause after errors, as a multiple of Claim.Poll.
const maxPauseFactor = 8

// inOtherZone reports whether a volume is in another zone than this instance.
func (c *Claim) inOtherZone(volume *Volume) bool {
	return aws.ToString(volume.AvailabilityZone) != c.Client.Zone
}

// step finds the volume that the selector names now, and makes the next change to it.
func (c *Claim) step(ctx context.Context) (*Volume, progress, error) {
	all, err := c.Selector.list(ctx, c.Client)
	if err != nil {
		return nil, progress{}, err
	}
	volume, err := c.Selector.current(all)
	if err != nil {
		return nil, progress{}, err
	}
	if volume.State == types.VolumeStateCreating {
		return volume, phaseCreating.because("%s is being created", volume.ID()), nil
	}

	// What the claim remembers about snapshots and copies applies to one volume only.
	if volume.ID() != c.sourceID {
		c.sourceID = volume.ID()
		c.finalSnapshotID = ""
		c.failedSnapshots = 0
		c.copyNumber = 0
		c.copyRequested = false
	}

	// A volume is tagged as replaced after its copy has proved usable, and before anything is
	// written to the copy.
	for _, old := range all {
		next := successor(all, old)
		needsTag := next != "" && old.Tag(tagReplacedBy) == ""
		if needsTag {
			if err := SetTag(ctx, c.Client, old.ID(), tagReplacedBy, next); err != nil {
				return nil, progress{}, err
			}
		}
	}

	if c.inOtherZone(volume) {
		if err := c.countFailedCopies(ctx, all, volume); err != nil {
			return nil, progress{}, err
		}
	}

	// The step waits for the requested copy. Once AWS lists the copy, the selector names it in
	// place of this volume, and the change of sourceID above resets copyRequested.
	if c.copyRequested {
		return volume, unlisted(volume), nil
	}

	outcome, err := c.advance(ctx, volume)
	return volume, outcome, err
}

// advance brings a volume one step closer to this instance: it stops a failed holder, and then
// copies the volume to this zone, or detaches and attaches it.
func (c *Claim) advance(ctx context.Context, volume *Volume) (progress, error) {
	attachment := volume.attachment()
	if attachment != nil && aws.ToString(attachment.InstanceId) == c.Client.InstanceID {
		if attachment.State == types.VolumeAttachmentStateAttached {
			return progress{phase: phaseDone}, nil
		}
		return phaseAttaching.because("%s is %s", volume.ID(), attachment.State), nil
	}

	// Another instance may hold the volume, and keeps it as long as it is healthy.
	var holder *types.Instance
	var why string
	if attachment != nil {
		var err error
		if holder, err = c.Client.Describe(ctx, aws.ToString(attachment.InstanceId)); err != nil {
			return progress{}, err
		}
		if why, err = c.whyDead(ctx, holder); err != nil {
			return progress{}, err
		}
		healthy := why == ""
		if healthy {
			c.finalSnapshotID = "" // The holder may have written since the snapshot.
			return phaseInUse.because("%s is in use by %s; waiting until that instance fails or is stopped",
				volume.ID(), *attachment.InstanceId), nil
		}
	}

	mayCopy := c.MaxLoss != 0
	if c.inOtherZone(volume) && !mayCopy {
		return progress{}, fmt.Errorf("%s is in %s and this instance is in %s, but %w. "+
			"Start instances only in the volume's zone, or allow a copy with --other-zone",
			volume.ID(), aws.ToString(volume.AvailabilityZone), c.Client.Zone, ErrOtherZone)
	}
	if holder != nil {
		outcome, err := c.stop(ctx, volume, holder, why)
		holderIsOff := err == nil && outcome.phase == phaseDone
		if !holderIsOff {
			return outcome, err
		}
	}

	switch {
	case c.inOtherZone(volume):
		return c.move(ctx, volume)
	case volume.State == types.VolumeStateError:
		return progress{}, amazon.Refuse(
			"AWS reports that %s has failed; create a volume from its newest snapshot, and use that instead",
			volume.ID())
	case attachment != nil:
		if attachment.State != types.VolumeAttachmentStateDetaching {
			// Forcing is safe, because the instance is off.
			input := &ec2.DetachVolumeInput{
				VolumeId:   volume.VolumeId,
				InstanceId: attachment.InstanceId,
				Force:      new(true),
			}
			if _, err := c.Client.EC2.DetachVolume(ctx, input); err != nil {
				return progress{}, err
			}
		}
		return phaseDetaching.because("detaching %s from %s, which is off", volume.ID(), *attachment.InstanceId), nil
	case volume.State != types.VolumeStateAvailable:
		return phaseDetaching.because("%s is %s", volume.ID(), volume.State), nil
	}

	err := c.attach(ctx, volume)
	return phaseAttaching.because("attaching %s", volume.ID()), err
}

// whyDead explains why an instance may be deprived of the volume, or returns "" if it may not. Only
// AWS's own verdict counts: that this instance cannot reach the other one proves nothing.
func (c *Claim) whyDead(ctx context.Context, instance *types.Instance) (string, error) {
	state := instance.State.Name
	on := state == types.InstanceStateNameRunning || state == types.InstanceStateNamePending
	if !on {
		return "it is " + string(state), nil
	}

	ids := []string{aws.ToString(instance.InstanceId)}
	checks, err := c.Client.EC2.DescribeInstanceStatus(ctx, &ec2.DescribeInstanceStatusInput{InstanceIds: ids})
	if err != nil {
		return "", err
	}
	impaired := func(s *types.InstanceStatusSummary) bool { return s != nil && s.Status == types.SummaryStatusImpaired }
	for _, status := range checks.InstanceStatuses {
		if impaired(status.InstanceStatus) || impaired(status.SystemStatus) {
			return "it fails EC2's status checks", nil
		}
	}

	input := &autoscaling.DescribeAutoScalingInstancesInput{InstanceIds: ids}
	scaling, err := c.Client.AutoScaling.DescribeAutoScalingInstances(ctx, input)
	if err != nil {
		return "", err
	}
	for _, member := range scaling.AutoScalingInstances {
		unhealthy := strings.EqualFold(aws.ToString(member.HealthStatus), "unhealthy")
		terminating := strings.HasPrefix(aws.ToString(member.LifecycleState), "Terminating")
		if unhealthy || terminating {
			return "Auto Scaling is replacing it", nil
		}
	}
	return "", nil
}

// stop powers off holder, the failed instance to which the volume is attached. why is the reason
// from whyDead, for the progress message. Here, phaseDone means only that the holder is off. While
// the holder may still write, stop clears c.finalSnapshotID, because a snapshot that was taken
// earlier could miss those writes.
func (c *Claim) stop(ctx context.Context, volume *Volume, holder *types.Instance, why string) (progress, error) {
	id := aws.ToString(holder.InstanceId)
	switch holder.State.Name {
	case types.InstanceStateNameTerminated:
		return progress{phase: phaseDone}, nil
	case types.InstanceStateNameShuttingDown:
		c.finalSnapshotID = ""
		return c.unlessImpaired(ctx, volume, phaseStopping.because("waiting for %s to terminate", id))
	}

	if err := c.checkRelated(ctx, volume, id); err != nil {
		return progress{}, err
	}

	// Even an instance that is described as stopped may have been started since.
	off, err := c.Client.PowerOff(ctx, id)
	failsInVolumeZone := amazon.IsServiceFailure(err) && c.inOtherZone(volume)
	switch {
	case off:
		return progress{phase: phaseDone}, nil
	case failsInVolumeZone:
		c.finalSnapshotID = ""
		// With a holder that seems to be off, the zone counts as failed only if the volume is
		// impaired too.
		if amazon.IsOff(holder) {
			return c.unlessImpaired(ctx, volume,
				phaseStopping.because("AWS cannot confirm that %s is still stopped", id))
		}
		return phaseZoneFailing.because("AWS cannot stop %s", id), nil
	case err != nil:
		return progress{}, err
	}

	c.finalSnapshotID = ""
	return c.unlessImpaired(ctx, volume, phaseStopping.because("stopping %s, because %s", id, why))
}

// checkRelated refuses to take a volume from an instance that may have nothing to do with this
// server, as after a mistyped ID. A stopped or hibernated instance still needs its disks.
func (c *Claim) checkRelated(ctx context.Context, volume *Volume, holder string) error {
	// A volume with this tag has been verified and used by Holdfast before.
	if volume.Tag(TagFileSystem) != "" {
		return nil
	}

	holderGroup, err := c.scalingGroup(ctx, holder)
	if err != nil {
		return err
	}
	ownGroup, err := c.scalingGroup(ctx, c.Client.InstanceID)
	if err != nil {
		return err
	}

	if holderGroup == "" || holderGroup != ownGroup {
		return amazon.Refuse("Holdfast has never used %s, and it is attached to %s, which is not in this instance's "+
			"Auto Scaling group. If it is the right volume, detach it", volume.ID(), holder)
	}
	return nil
}

// scalingGroup returns the name of an instance's Auto Scaling group, or "".
func (c *Claim) scalingGroup(ctx context.Context, id string) (string, error) {
	input := &autoscaling.DescribeAutoScalingInstancesInput{InstanceIds: []string{id}}
	out, err := c.Client.AutoScaling.DescribeAutoScalingInstances(ctx, input)
	if err != nil {
		return "", err
	}

	group := ""
	for _, member := range out.AutoScalingInstances {
		group = aws.ToString(member.AutoScalingGroupName)
	}
	return group, nil
}

// attach asks AWS to attach a volume to this instance, under the first free device name.
func (c *Claim) attach(ctx context.Context, volume *Volume) error {
	self, err := c.Client.Describe(ctx, c.Client.InstanceID)
	if err != nil {
		return err
	}

	// AWS recommends /dev/sdf to /dev/sdp for EBS data volumes.
	for letter := 'f'; letter <= 'p'; letter++ {
		if usesDeviceLetter(self, string(letter)) {
			continue
		}

		_, err := c.Client.EC2.AttachVolume(ctx, &ec2.AttachVolumeInput{
			VolumeId:   volume.VolumeId,
			InstanceId: &c.Client.InstanceID,
			Device:     new("/dev/sd" + string(letter)),
		})
		if err != nil {
			return err
		}
		c.Attached = true
		return nil
	}
	return amazon.Refuse("this instance uses all device names from /dev/sdf to /dev/sdp")
}

// usesDeviceLetter reports whether an instance has a device /dev/sdX or /dev/xvdX for the letter X.
func usesDeviceLetter(instance *types.Instance, letter string) bool {
	return slices.ContainsFunc(instance.BlockDeviceMappings, func(mapping types.InstanceBlockDeviceMapping) bool {
		name := aws.ToString(mapping.DeviceName)
		return strings.HasPrefix(name, "/dev/sd"+letter) || strings.HasPrefix(name, "/dev/xvd"+letter)
	})
}
