package ebs

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/ec2"
	"github.com/aws/aws-sdk-go-v2/service/ec2/types"

	"holdfast/cloud/aws/internal/amazon"
)

// maxFailures limits the failed snapshots of one claim, and the failed copies of a volume.
const maxFailures = 3

// move copies a volume that no instance is writing to into this zone. Auto Scaling chooses zones
// freely, so being in another zone is no evidence of a failure, and must not cost any data.
func (c *Claim) move(ctx context.Context, v *Volume) (progress, error) {
	if v.State == types.VolumeStateError {
		c.Say("AWS reports that " + v.ID() + " has failed")
		return c.restore(ctx, v)
	}
	if c.snapshot == "" {
		out, err := c.Client.EC2.CreateSnapshot(ctx, c.snapshotInput(v))
		if amazon.Broken(err) {
			return phaseBroken.because("AWS cannot take a snapshot of %s", v.ID()), nil
		}
		if err != nil {
			return progress{}, err
		}
		c.snapshot = aws.ToString(out.SnapshotId)
	}
	out, err := c.Client.EC2.DescribeSnapshots(ctx, &ec2.DescribeSnapshotsInput{SnapshotIds: []string{c.snapshot}})
	if err != nil {
		return progress{}, err
	}
	if len(out.Snapshots) != 1 {
		return progress{}, fmt.Errorf("AWS does not list %s yet", c.snapshot)
	}
	switch s := &out.Snapshots[0]; s.State {
	case types.SnapshotStateCompleted:
		c.Say(fmt.Sprintf("copying %s to %s without loss, through %s", v.ID(), c.Client.Zone, c.snapshot))
		return c.replace(ctx, v, s, true)
	case types.SnapshotStateError:
		p, err := c.unlessImpaired(ctx, v, phaseSnapshot.because("the snapshot %s of %s has failed", c.snapshot, v.ID()))
		if err != nil || p.phase == phaseBroken {
			return p, err
		}
		c.failedSnapshots++
		if c.failedSnapshots == maxFailures {
			return p, amazon.Refuse("%d snapshots of %s have failed, although AWS reports no fault of the volume: %s", maxFailures, v.ID(), aws.ToString(s.StateMessage))
		}
		c.snapshot = ""
		return p, nil
	default:
		return c.unlessImpaired(ctx, v, phaseSnapshot.because("taking the snapshot %s of %s: %s", c.snapshot, v.ID(), aws.ToString(s.Progress)))
	}
}

func (c *Claim) snapshotInput(v *Volume) *ec2.CreateSnapshotInput {
	key, value := c.Selector.inherited()
	return &ec2.CreateSnapshotInput{
		VolumeId: v.VolumeId, Description: new("Holdfast: move to " + c.Client.Zone),
		TagSpecifications: []types.TagSpecification{{ResourceType: types.ResourceTypeSnapshot, Tags: []types.Tag{{Key: &key, Value: &value}}}},
	}
}

// unlessImpaired returns p, a wait for the volume's zone, unless that is another zone and AWS
// reports a fault of the volume. Slowness alone never justifies losing writes.
func (c *Claim) unlessImpaired(ctx context.Context, v *Volume, p progress) (progress, error) {
	if !c.elsewhere(v) {
		return p, nil
	}
	out, err := c.Client.EC2.DescribeVolumeStatus(ctx, &ec2.DescribeVolumeStatusInput{VolumeIds: []string{v.ID()}})
	if err != nil {
		return progress{}, err
	}
	if v.State == types.VolumeStateError || slices.ContainsFunc(out.VolumeStatuses, func(s types.VolumeStatusItem) bool {
		return s.VolumeStatus != nil && s.VolumeStatus.Status == types.VolumeStatusInfoStatusImpaired
	}) {
		return phaseBroken.because("AWS reports that %s is impaired; %s", v.ID(), p.text), nil
	}
	return p, nil
}

// countFailedCopies determines the number of v's next copy, and records it for other instances.
func (c *Claim) countFailedCopies(ctx context.Context, all []*Volume, v *Volume) error {
	var failed []string
	next := v.count(tagFailedCopies)
	for _, o := range all {
		if o.Tag(tagReplaces) == v.ID() && failedCopy(all, o) {
			failed, next = append(failed, o.ID()), max(next, o.count(tagAttempt)+1)
		}
	}
	if next > c.attempt {
		if err := SetTag(ctx, c.Client, v.ID(), tagFailedCopies, strconv.Itoa(next)); err != nil {
			return err
		}
		c.attempt = next
		c.requested = false
	}
	if len(failed) >= maxFailures {
		return amazon.Refuse("the copies %s of %s have failed. If the volume is encrypted, let the instance's role use its KMS key. Then delete the copies", strings.Join(failed, ", "), v.ID())
	}
	return nil
}

// newest returns the newest completed snapshot of a volume that the selector's policy allows to be
// restored, or nil.
func (s Selector) newest(ctx context.Context, c *amazon.Client, v *Volume) (newest *types.Snapshot, err error) {
	filters := []types.Filter{amazon.Filter("volume-id", v.ID()), amazon.Filter("status", "completed")}
	if key, value := s.inherited(); v.ID() != s.ID {
		filters = append(filters, amazon.Filter("tag:"+key, value))
	}
	pages := ec2.NewDescribeSnapshotsPaginator(c.EC2, &ec2.DescribeSnapshotsInput{OwnerIds: []string{"self"}, Filters: filters})
	for pages.HasMorePages() {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return nil, err
		}
		for i := range page.Snapshots {
			if s := &page.Snapshots[i]; newest == nil || aws.ToTime(s.StartTime).After(aws.ToTime(newest.StartTime)) {
				newest = s
			}
		}
	}
	return newest, nil
}

// Usable returns a volume's newest snapshot and describes it, or returns an error if it is older
// than maxLoss.
func (s Selector) Usable(ctx context.Context, c *amazon.Client, v *Volume, maxLoss time.Duration) (*types.Snapshot, string, error) {
	from, err := s.newest(ctx, c, v)
	if err != nil {
		return nil, "", err
	}
	if from == nil {
		return nil, "", amazon.Refuse("%s has no completed snapshot that may be restored; schedule snapshots that copy its tags", v.ID())
	}
	age := time.Since(aws.ToTime(from.StartTime))
	text := fmt.Sprintf("%s of %s, which is %v old", aws.ToString(from.SnapshotId), aws.ToTime(from.StartTime).UTC().Format(time.RFC3339), age.Round(time.Second))
	if age > maxLoss {
		return nil, "", amazon.Refuse("the newest snapshot of %s is %s, but --other-zone allows only %v", v.ID(), text, maxLoss)
	}
	return from, text, nil
}

// restore replaces a volume in a failed zone with its newest snapshot.
func (c *Claim) restore(ctx context.Context, v *Volume) (progress, error) {
	s, text, err := c.Selector.Usable(ctx, c.Client, v, c.MaxLoss)
	if err != nil {
		return progress{}, err
	}
	c.Say("continuing from the snapshot " + text + "; LATER WRITES ARE LOST, and remain only on " + v.ID())
	return c.replace(ctx, v, s, false)
}

// replace creates the successor of v in this zone. It inherits v's tags, so that the selector and
// snapshot schedules match it.
func (c *Claim) replace(ctx context.Context, v *Volume, from *types.Snapshot, complete bool) (progress, error) {
	_, err := c.Client.EC2.CreateVolume(ctx, c.successorInput(v, from.SnapshotId, complete))
	// A mismatch means that another claim has requested the copy.
	if err != nil && amazon.Code(err) != "IdempotentParameterMismatch" {
		return progress{}, err
	}
	c.requested = true
	return unlisted(v), nil
}

func unlisted(v *Volume) progress {
	return phaseUnlisted.because("waiting for AWS to list the copy of %s", v.ID())
}

func (c *Claim) successorInput(v *Volume, snapshot *string, complete bool) *ec2.CreateVolumeInput {
	key, value := c.Selector.inherited()
	tags := []types.Tag{{Key: &key, Value: &value}, {Key: new(tagReplaces), Value: v.VolumeId}, {Key: new(tagAttempt), Value: new(strconv.Itoa(c.attempt))}}
	if complete {
		tags = append(tags, types.Tag{Key: new(tagComplete), Value: snapshot})
	}
	for _, t := range v.Tags {
		if k := aws.ToString(t.Key); k == TagFileSystem || (k != key && !strings.HasPrefix(k, "aws:") && !strings.HasPrefix(k, tagPrefix)) {
			tags = append(tags, t)
		}
	}
	in := &ec2.CreateVolumeInput{
		AvailabilityZone: &c.Client.Zone, SnapshotId: snapshot, Size: v.Size, VolumeType: v.VolumeType,
		// All instances use the same token, so that there is never a second successor.
		ClientToken:       new(v.ID() + "." + strconv.Itoa(c.attempt)),
		TagSpecifications: []types.TagSpecification{{ResourceType: types.ResourceTypeVolume, Tags: tags}},
	}
	switch v.VolumeType { // other types report these values but do not accept them
	case types.VolumeTypeGp3:
		in.Iops = v.Iops
		in.Throughput = v.Throughput
	case types.VolumeTypeIo1, types.VolumeTypeIo2:
		in.Iops = v.Iops
	}
	return in
}
