package ebs

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/ec2"
	"github.com/aws/aws-sdk-go-v2/service/ec2/types"

	"holdfast/cloud/aws/internal/amazon"
)

// move copies a volume that no instance is writing to into this zone. Auto Scaling chooses zones
// freely, so being in another zone is no evidence of a failure, and must not cost any data.
func (c *Claim) move(ctx context.Context, v *Volume) (progress, error) {
	if v.State == types.VolumeStateError {
		return progress{text: "AWS reports that " + v.ID() + " has failed", failed: true}, nil
	}
	if c.snapshot == "" {
		out, err := c.Client.EC2.CreateSnapshot(ctx, &ec2.CreateSnapshotInput{VolumeId: v.VolumeId, Description: new("Holdfast: move to " + c.Client.Zone)})
		if amazon.Broken(err) {
			return waitingForZone("AWS cannot take a snapshot of %s", v.ID()), nil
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
		return waiting("copying %s to %s without loss, through %s", v.ID(), c.Client.Zone, c.snapshot), c.replace(ctx, v, s, true)
	case types.SnapshotStateError:
		return progress{text: "the snapshot " + c.snapshot + " of " + v.ID() + " has failed", failed: true}, nil
	default:
		return waitingForZone("taking the snapshot %s of %s: %s", c.snapshot, v.ID(), aws.ToString(s.Progress)), nil
	}
}

// Newest returns a volume's newest completed snapshot, or nil.
func Newest(ctx context.Context, c *amazon.Client, v *Volume) (newest *types.Snapshot, err error) {
	pages := ec2.NewDescribeSnapshotsPaginator(c.EC2, &ec2.DescribeSnapshotsInput{
		OwnerIds: []string{"self"}, Filters: []types.Filter{amazon.Filter("volume-id", v.ID()), amazon.Filter("status", "completed")},
	})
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
func Usable(ctx context.Context, c *amazon.Client, v *Volume, maxLoss time.Duration) (*types.Snapshot, string, error) {
	s, err := Newest(ctx, c, v)
	if err != nil {
		return nil, "", err
	}
	if s == nil {
		return nil, "", amazon.Refuse("%s has no completed snapshot; schedule snapshots of it", v.ID())
	}
	age := time.Since(aws.ToTime(s.StartTime))
	text := fmt.Sprintf("%s of %s, which is %v old", aws.ToString(s.SnapshotId), aws.ToTime(s.StartTime).UTC().Format(time.RFC3339), age.Round(time.Second))
	if age > maxLoss {
		return nil, "", amazon.Refuse("the newest snapshot of %s is %s, but --other-zone allows only %v", v.ID(), text, maxLoss)
	}
	return s, text, nil
}

// restore replaces a volume in a failed zone with its newest snapshot.
func (c *Claim) restore(ctx context.Context, v *Volume) error {
	s, text, err := Usable(ctx, c.Client, v, c.MaxLoss)
	if err != nil {
		return err
	}
	c.Say("continuing from the snapshot " + text + "; LATER WRITES ARE LOST, and remain only on " + v.ID())
	return c.replace(ctx, v, s, false)
}

// replace creates the successor of v in this zone. It inherits v's tags, so that the selector and
// snapshot schedules match it.
func (c *Claim) replace(ctx context.Context, v *Volume, from *types.Snapshot, complete bool) error {
	in := c.successorInput(v, from.SnapshotId, complete)
	out, err := c.Client.EC2.CreateVolume(ctx, in)
	if err != nil {
		return err
	}
	c.copy = aws.ToString(out.VolumeId)
	return nil
}

func (c *Claim) successorInput(v *Volume, snapshot *string, complete bool) *ec2.CreateVolumeInput {
	key, value := c.Selector.inherited()
	tags := []types.Tag{{Key: &key, Value: &value}, {Key: new(tagReplaces), Value: v.VolumeId}}
	if complete {
		tags = append(tags, types.Tag{Key: new(tagComplete), Value: snapshot})
	}
	for _, t := range v.Tags {
		if k := aws.ToString(t.Key); k == TagFileSystem || k != key && !strings.HasPrefix(k, "aws:") && !strings.HasPrefix(k, tagPrefix) {
			tags = append(tags, t)
		}
	}
	in := &ec2.CreateVolumeInput{
		AvailabilityZone: &c.Client.Zone, SnapshotId: snapshot, Size: v.Size, VolumeType: v.VolumeType,
		// A repeated request must not create a second successor.
		ClientToken:       new(v.ID() + "." + aws.ToString(snapshot)),
		TagSpecifications: []types.TagSpecification{{ResourceType: types.ResourceTypeVolume, Tags: tags}},
	}
	switch v.VolumeType { // other types report these values but do not accept them
	case types.VolumeTypeGp3:
		in.Iops, in.Throughput = v.Iops, v.Throughput
	case types.VolumeTypeIo1, types.VolumeTypeIo2:
		in.Iops = v.Iops
	}
	return in
}
