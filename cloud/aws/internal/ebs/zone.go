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

// move takes the next step in copying a volume into this zone: it starts a final snapshot, checks
// its progress, or requests the copy. No instance may be writing to the volume. Auto Scaling
// chooses zones freely, so being in another zone is no evidence of a failure, and must not cost any
// data. An older snapshot is used here only if AWS reports that the volume itself has failed.
func (c *Claim) move(ctx context.Context, volume *Volume) (progress, error) {
	if volume.State == types.VolumeStateError {
		c.Say("AWS reports that " + volume.ID() + " has failed")
		return c.restore(ctx, volume)
	}

	if needsSnapshot := c.finalSnapshotID == ""; needsSnapshot {
		out, err := c.Client.EC2.CreateSnapshot(ctx, c.snapshotInput(volume))
		if amazon.IsServiceFailure(err) {
			return phaseZoneFailing.because("AWS cannot take a snapshot of %s", volume.ID()), nil
		}
		if err != nil {
			return progress{}, err
		}
		c.finalSnapshotID = aws.ToString(out.SnapshotId)
	}

	out, err := c.Client.EC2.DescribeSnapshots(ctx, &ec2.DescribeSnapshotsInput{
		SnapshotIds: []string{c.finalSnapshotID},
	})
	if err != nil {
		return progress{}, err
	}
	if len(out.Snapshots) != 1 {
		return progress{}, fmt.Errorf("AWS does not list %s yet", c.finalSnapshotID)
	}

	snapshot := &out.Snapshots[0]
	switch snapshot.State {
	case types.SnapshotStateCompleted:
		c.Say(fmt.Sprintf("copying %s to %s without loss, through %s", volume.ID(), c.Client.Zone, c.finalSnapshotID))
		return c.replace(ctx, volume, snapshot, true /* complete */)
	case types.SnapshotStateError:
		return c.snapshotFailed(ctx, volume, snapshot)
	default:
		waiting := phaseSnapshot.because("taking the snapshot %s of %s: %s",
			c.finalSnapshotID, volume.ID(), aws.ToString(snapshot.Progress))
		return c.unlessImpaired(ctx, volume, waiting)
	}
}

// snapshotFailed lets the next step take another snapshot, unless the volume is impaired or too
// many have failed.
func (c *Claim) snapshotFailed(ctx context.Context, volume *Volume, snapshot *types.Snapshot) (progress, error) {
	failed := phaseSnapshot.because("the snapshot %s of %s has failed", c.finalSnapshotID, volume.ID())
	outcome, err := c.unlessImpaired(ctx, volume, failed)
	if err != nil || outcome.phase == phaseZoneFailing {
		return outcome, err
	}

	c.failedSnapshots++
	if c.failedSnapshots == maxFailures {
		return outcome, amazon.Refuse("%d snapshots of %s have failed, although AWS reports no fault of the volume: %s",
			maxFailures, volume.ID(), aws.ToString(snapshot.StateMessage))
	}
	c.finalSnapshotID = ""
	return outcome, nil
}

// snapshotInput returns the request for the final snapshot of a volume that moves to this zone.
func (c *Claim) snapshotInput(volume *Volume) *ec2.CreateSnapshotInput {
	key, value := c.Selector.inheritedTag()
	return &ec2.CreateSnapshotInput{
		VolumeId:    volume.VolumeId,
		Description: new("Holdfast: move to " + c.Client.Zone),
		TagSpecifications: []types.TagSpecification{
			{ResourceType: types.ResourceTypeSnapshot, Tags: []types.Tag{{Key: &key, Value: &value}}},
		},
	}
}

// unlessImpaired is called by a step that waits for something in the volume's zone. It returns the
// step's outcome unchanged, unless the volume is in another zone and AWS reports a fault of the
// volume. It then returns phaseZoneFailing, which makes Run fall back on an older snapshot if it
// lasts. Slowness alone never justifies losing writes.
func (c *Claim) unlessImpaired(ctx context.Context, volume *Volume, outcome progress) (progress, error) {
	if !c.inOtherZone(volume) {
		return outcome, nil
	}

	out, err := c.Client.EC2.DescribeVolumeStatus(ctx, &ec2.DescribeVolumeStatusInput{VolumeIds: []string{volume.ID()}})
	if err != nil {
		return progress{}, err
	}

	impaired := slices.ContainsFunc(out.VolumeStatuses, func(item types.VolumeStatusItem) bool {
		return item.VolumeStatus != nil && item.VolumeStatus.Status == types.VolumeStatusInfoStatusImpaired
	})
	if impaired || volume.State == types.VolumeStateError {
		return phaseZoneFailing.because("AWS reports that %s is impaired; %s", volume.ID(), outcome.text), nil
	}
	return outcome, nil
}

// countFailedCopies sets c.copyNumber, which numbers the volume's next copy, to the count of its
// failed copies, and records the count in a tag for other instances. all holds the volumes that
// match the selector. It returns a refusal if maxFailures failed copies still exist.
func (c *Claim) countFailedCopies(ctx context.Context, all []*Volume, volume *Volume) error {
	var failed []string
	next := volume.numericTag(tagFailedCopies)
	for _, other := range all {
		if other.Tag(tagReplaces) == volume.ID() && isFailedCopy(all, other) {
			failed = append(failed, other.ID())
			next = max(next, other.numericTag(tagAttempt)+1)
		}
	}

	// A copy has failed since the last step, so the next one may be requested.
	if next > c.copyNumber {
		if err := SetTag(ctx, c.Client, volume.ID(), tagFailedCopies, strconv.Itoa(next)); err != nil {
			return err
		}
		c.copyNumber = next
		c.copyRequested = false
	}

	if len(failed) >= maxFailures {
		return amazon.Refuse("the copies %s of %s have failed. "+
			"If the volume is encrypted, let the instance's role use its KMS key. Then delete the copies",
			strings.Join(failed, ", "), volume.ID())
	}
	return nil
}

// newestSnapshot returns the latest completed snapshot of a volume, or nil. It considers only the
// snapshots that the IAM policy from Selector.Permissions allows the instance to restore.
func (s Selector) newestSnapshot(
	ctx context.Context, client *amazon.Client, volume *Volume,
) (newest *types.Snapshot, err error) {
	filters := []types.Filter{amazon.Filter("volume-id", volume.ID()), amazon.Filter("status", "completed")}
	// The policy admits the snapshots of a volume that is named by its ID, and others only by their
	// tag; see copyPermissions.
	if volume.ID() != s.ID {
		key, value := s.inheritedTag()
		filters = append(filters, amazon.Filter("tag:"+key, value))
	}

	pages := ec2.NewDescribeSnapshotsPaginator(client.EC2, &ec2.DescribeSnapshotsInput{
		OwnerIds: []string{"self"},
		Filters:  filters,
	})
	for pages.HasMorePages() {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return nil, err
		}
		for i := range page.Snapshots {
			snapshot := &page.Snapshots[i]
			if newest == nil || aws.ToTime(snapshot.StartTime).After(aws.ToTime(newest.StartTime)) {
				newest = snapshot
			}
		}
	}
	return newest, nil
}

// RecentSnapshot returns a volume's latest restorable snapshot, and a text with the snapshot's ID
// and age. It returns a refusal if there is no such snapshot, or if the snapshot is older than
// maxLoss.
func (s Selector) RecentSnapshot(
	ctx context.Context, client *amazon.Client, volume *Volume, maxLoss time.Duration,
) (*types.Snapshot, string, error) {
	snapshot, err := s.newestSnapshot(ctx, client, volume)
	if err != nil {
		return nil, "", err
	}
	if snapshot == nil {
		return nil, "", amazon.Refuse(
			"%s has no completed snapshot that may be restored; schedule snapshots that copy its tags", volume.ID())
	}

	taken := aws.ToTime(snapshot.StartTime)
	age := time.Since(taken)
	text := fmt.Sprintf("%s of %s, which is %v old",
		aws.ToString(snapshot.SnapshotId), taken.UTC().Format(time.RFC3339), age.Round(time.Second))
	if age > maxLoss {
		return nil, "", amazon.Refuse("the newest snapshot of %s is %s, but --other-zone allows only %v",
			volume.ID(), text, maxLoss)
	}
	return snapshot, text, nil
}

// restore replaces a volume in a failed zone with its newest snapshot.
func (c *Claim) restore(ctx context.Context, volume *Volume) (progress, error) {
	snapshot, text, err := c.Selector.RecentSnapshot(ctx, c.Client, volume, c.MaxLoss)
	if err != nil {
		return progress{}, err
	}

	c.Say("continuing from the snapshot " + text + "; LATER WRITES ARE LOST, and remain only on " + volume.ID())
	return c.replace(ctx, volume, snapshot, false /* complete */)
}

// replace asks AWS to create the successor of a volume from the snapshot, in this zone. complete
// says that nothing was written to the volume after the snapshot. The successor inherits the tags,
// so that the selector and snapshot schedules match it.
func (c *Claim) replace(
	ctx context.Context, volume *Volume, snapshot *types.Snapshot, complete bool,
) (progress, error) {
	_, err := c.Client.EC2.CreateVolume(ctx, c.successorInput(volume, snapshot.SnapshotId, complete))
	// All instances use the same client token for this copy, so a mismatch means that another
	// attempt has requested the copy already, with other parameters.
	if err != nil && amazon.Code(err) != "IdempotentParameterMismatch" {
		return progress{}, err
	}

	c.copyRequested = true
	return unlisted(volume), nil
}

// unlisted returns the outcome of a step that waits for the requested copy of a volume to appear.
func unlisted(volume *Volume) progress {
	return phaseUnlisted.because("waiting for AWS to list the copy of %s", volume.ID())
}

// successorInput returns the request for a volume's copy in this zone. complete says that nothing
// was written to the volume after the snapshot.
func (c *Claim) successorInput(volume *Volume, snapshot *string, complete bool) *ec2.CreateVolumeInput {
	key, value := c.Selector.inheritedTag()
	tags := []types.Tag{
		{Key: &key, Value: &value},
		{Key: new(tagReplaces), Value: volume.VolumeId},
		{Key: new(tagAttempt), Value: new(strconv.Itoa(c.copyNumber))},
	}
	if complete {
		tags = append(tags, types.Tag{Key: new(tagComplete), Value: snapshot})
	}

	// The copy inherits the user's tags and the UUID of the file system. Holdfast's other tags
	// describe only the original, and AWS refuses keys that start with "aws:".
	for _, tag := range volume.Tags {
		name := aws.ToString(tag.Key)
		reserved := strings.HasPrefix(name, "aws:") || strings.HasPrefix(name, tagPrefix)
		otherUserTag := !reserved && name != key
		if otherUserTag || name == TagFileSystem {
			tags = append(tags, tag)
		}
	}

	input := &ec2.CreateVolumeInput{
		AvailabilityZone: &c.Client.Zone,
		SnapshotId:       snapshot,
		Size:             volume.Size,
		VolumeType:       volume.VolumeType,
		// All instances use the same token, so that there is never a second successor.
		ClientToken:       new(volume.ID() + "." + strconv.Itoa(c.copyNumber)),
		TagSpecifications: []types.TagSpecification{{ResourceType: types.ResourceTypeVolume, Tags: tags}},
	}

	// Other types of volumes report these values too, but do not accept them.
	switch volume.VolumeType {
	case types.VolumeTypeGp3:
		input.Iops = volume.Iops
		input.Throughput = volume.Throughput
	case types.VolumeTypeIo1, types.VolumeTypeIo2:
		input.Iops = volume.Iops
	}
	return input
}
