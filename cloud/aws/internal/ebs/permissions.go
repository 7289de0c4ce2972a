package ebs

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/autoscaling"
	"github.com/aws/aws-sdk-go-v2/service/ec2"
	"github.com/aws/aws-sdk-go-v2/service/ec2/types"

	"holdfast/cloud/aws/internal/amazon"
)

// Permissions lists the calls to AWS that a Claim with this selector makes. maxLoss is its MaxLoss.
// If that is 0, the calls that copy the volume to another zone are left out.
func (s Selector) Permissions(scope amazon.Scope, maxLoss time.Duration) []amazon.Permission {
	namedByID := s.ID != ""
	mayCopy := maxLoss > 0

	// Copies are known only by a tag, even if the original is named by its ID.
	var volumes []amazon.Grant
	if namedByID {
		volumes = append(volumes, amazon.Grant{Resource: amazon.EC2ARN("volume", s.ID)})
	}
	if !namedByID || mayCopy {
		key, value := s.inheritedTag()
		volumes = append(volumes, amazon.Grant{
			Resource:  amazon.EC2ARN("volume", "*"),
			Condition: amazon.Equals("aws:ResourceTag/"+key, value),
		})
	}
	instances := []amazon.Grant{scope.Instances()}
	attached := slices.Concat(volumes, instances)

	all := []amazon.Permission{
		{Action: "ec2:DescribeVolumes", Try: s.tryDescribeVolumes},
		{Action: "ec2:DescribeInstances", Try: tryDescribeInstances},
		{Action: "ec2:DescribeInstanceStatus", Try: tryDescribeInstanceStatus},
		{Action: "autoscaling:DescribeAutoScalingInstances", Try: tryDescribeAutoScalingInstances},
		{Action: "ec2:StopInstances", Grants: instances, Try: tryStopInstances},
		{Action: "ec2:AttachVolume", Grants: attached, Try: s.onVolume(tryAttachVolume)},
		{Action: "ec2:DetachVolume", Grants: attached, Try: s.onVolume(tryDetachVolume)},
		{Action: "ec2:CreateTags", Grants: volumes, Try: s.onVolume(tryCreateTags)},
	}
	if maxLoss == 0 {
		return all
	}
	return append(all, s.copyPermissions(volumes)...)
}

// copyPermissions lists the calls that copy one of the given volumes to another zone.
func (s Selector) copyPermissions(volumes []amazon.Grant) []amazon.Permission {
	anyVolume := amazon.EC2ARN("volume", "*")
	anySnapshot := amazon.EC2ARN("snapshot", "*")
	takeSnapshot := slices.Concat(volumes, []amazon.Grant{{Resource: anySnapshot}})
	newSnapshot := amazon.Grant{Resource: anySnapshot, Condition: amazon.Equals("ec2:CreateAction", "CreateSnapshot")}
	newVolume := amazon.Grant{Resource: anyVolume, Condition: amazon.Equals("ec2:CreateAction", "CreateVolume")}

	// Restoring a snapshot reveals its data, so the role may restore only those of this volume.
	key, value := s.inheritedTag()
	restore := []amazon.Grant{
		{Resource: anyVolume, Condition: amazon.Equals("aws:RequestTag/"+key, value)},
		{Resource: anySnapshot, Condition: amazon.Equals("aws:ResourceTag/"+key, value)},
	}
	if s.ID != "" {
		ofOriginal := amazon.Condition{"ArnLike": {"ec2:ParentVolume": {amazon.EC2ARN("volume", s.ID)}}}
		restore = append(restore, amazon.Grant{Resource: anySnapshot, Condition: ofOriginal})
	}

	// Tagging a resource at its creation needs ec2:CreateTags, which the same dry run tests.
	return []amazon.Permission{
		{Action: "ec2:DescribeVolumeStatus", Try: s.onVolume(tryDescribeVolumeStatus)},
		{Action: "ec2:DescribeSnapshots", Try: s.onVolume(s.tryDescribeSnapshots)},
		{Action: "ec2:CreateSnapshot", Grants: takeSnapshot, Try: s.onVolume(s.tryCreateSnapshot)},
		{Action: "ec2:CreateTags", Grants: []amazon.Grant{newSnapshot}, Try: s.onVolume(s.tryCreateSnapshot)},
		{Action: "ec2:CreateVolume", Grants: restore, Try: s.onVolume(s.tryCreateVolume)},
		{Action: "ec2:CreateTags", Grants: []amazon.Grant{newVolume}, Try: s.onVolume(s.tryCreateVolume)},
	}
}

// volumeDryRun makes a call about a volume in a form that changes nothing.
type volumeDryRun func(ctx context.Context, client *amazon.Client, volume *Volume) error

// onVolume returns a Permission.Try that finds the selected volume and passes it to try.
func (s Selector) onVolume(try volumeDryRun) func(context.Context, *amazon.Client) error {
	return func(ctx context.Context, client *amazon.Client) error {
		volume, err := s.Find(ctx, client)
		if err != nil {
			return fmt.Errorf("%w: %s", amazon.ErrNothingToTry, amazon.Text(err))
		}
		return try(ctx, client, volume)
	}
}

func (s Selector) tryDescribeVolumes(ctx context.Context, client *amazon.Client) error {
	_, err := s.Find(ctx, client)
	return err
}

func tryDescribeInstances(ctx context.Context, client *amazon.Client) error {
	_, err := client.Describe(ctx, client.InstanceID)
	return err
}

func tryDescribeInstanceStatus(ctx context.Context, client *amazon.Client) error {
	input := &ec2.DescribeInstanceStatusInput{InstanceIds: []string{client.InstanceID}}
	_, err := client.EC2.DescribeInstanceStatus(ctx, input)
	return err
}

func tryDescribeAutoScalingInstances(ctx context.Context, client *amazon.Client) error {
	input := &autoscaling.DescribeAutoScalingInstancesInput{InstanceIds: []string{client.InstanceID}}
	_, err := client.AutoScaling.DescribeAutoScalingInstances(ctx, input)
	return err
}

func tryStopInstances(ctx context.Context, client *amazon.Client) error {
	return client.DryRunPowerOff(ctx, client.InstanceID)
}

func tryAttachVolume(ctx context.Context, client *amazon.Client, volume *Volume) error {
	_, err := client.EC2.AttachVolume(ctx, &ec2.AttachVolumeInput{
		VolumeId:   volume.VolumeId,
		InstanceId: &client.InstanceID,
		Device:     new("/dev/sdp"),
		DryRun:     new(true),
	})
	return err
}

func tryDetachVolume(ctx context.Context, client *amazon.Client, volume *Volume) error {
	_, err := client.EC2.DetachVolume(ctx, &ec2.DetachVolumeInput{
		VolumeId:   volume.VolumeId,
		InstanceId: &client.InstanceID,
		DryRun:     new(true),
	})
	return err
}

func tryCreateTags(ctx context.Context, client *amazon.Client, volume *Volume) error {
	_, err := client.EC2.CreateTags(ctx, &ec2.CreateTagsInput{
		Resources: []string{volume.ID()},
		Tags:      []types.Tag{{Key: new(TagFileSystem), Value: new("")}},
		DryRun:    new(true),
	})
	return err
}

func tryDescribeVolumeStatus(ctx context.Context, client *amazon.Client, volume *Volume) error {
	_, err := client.EC2.DescribeVolumeStatus(ctx, &ec2.DescribeVolumeStatusInput{VolumeIds: []string{volume.ID()}})
	return err
}

func (s Selector) tryDescribeSnapshots(ctx context.Context, client *amazon.Client, volume *Volume) error {
	_, err := s.newestSnapshot(ctx, client, volume)
	return err
}

func (s Selector) tryCreateSnapshot(ctx context.Context, client *amazon.Client, volume *Volume) error {
	claim := &Claim{Client: client, Selector: s}
	input := claim.snapshotInput(volume)
	input.DryRun = new(true)
	_, err := client.EC2.CreateSnapshot(ctx, input)
	return err
}

func (s Selector) tryCreateVolume(ctx context.Context, client *amazon.Client, volume *Volume) error {
	snapshot, err := s.newestSnapshot(ctx, client, volume)
	if err != nil || snapshot == nil {
		return fmt.Errorf("%w: no snapshot of %s was found", amazon.ErrNothingToTry, volume.ID())
	}

	claim := &Claim{Client: client, Selector: s}
	input := claim.successorInput(volume, snapshot.SnapshotId, false /* complete */)
	input.DryRun = new(true)
	input.ClientToken = nil // The token is reserved for the real request.
	_, err = client.EC2.CreateVolume(ctx, input)
	return err
}
