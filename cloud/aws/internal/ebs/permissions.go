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

// Permissions lists the calls of this package for a selector and a Claim.MaxLoss.
func (s Selector) Permissions(scope amazon.Scope, maxLoss time.Duration) []amazon.Permission {
	key, value := s.inherited()
	anyVolume := amazon.EC2("volume", "*")
	anySnapshot := amazon.Grant{Resource: amazon.EC2("snapshot", "*")}
	var volumes []amazon.Grant
	if s.ID != "" {
		volumes = append(volumes, amazon.Grant{Resource: amazon.EC2("volume", s.ID)})
	}
	if s.ID == "" || maxLoss > 0 {
		volumes = append(volumes, amazon.Grant{Resource: anyVolume, Condition: amazon.Equals("aws:ResourceTag/"+key, value)})
	}
	instances := []amazon.Grant{scope.Instances()}
	attached := slices.Concat(volumes, instances)
	onVolume := func(try func(ctx context.Context, c *amazon.Client, v *Volume) error) func(context.Context, *amazon.Client) error {
		return func(ctx context.Context, c *amazon.Client) error {
			v, err := s.Find(ctx, c)
			if err != nil {
				return fmt.Errorf("%w: %s", amazon.ErrNothingToTry, amazon.Text(err))
			}
			return try(ctx, c, v)
		}
	}
	all := []amazon.Permission{
		{Action: "ec2:DescribeVolumes", Try: func(ctx context.Context, c *amazon.Client) error { return result(s.Find(ctx, c)) }},
		{Action: "ec2:DescribeInstances", Try: func(ctx context.Context, c *amazon.Client) error { return result(c.Describe(ctx, c.Instance)) }},
		{Action: "ec2:DescribeInstanceStatus", Try: func(ctx context.Context, c *amazon.Client) error {
			return result(c.EC2.DescribeInstanceStatus(ctx, &ec2.DescribeInstanceStatusInput{InstanceIds: []string{c.Instance}}))
		}},
		{Action: "autoscaling:DescribeAutoScalingInstances", Try: func(ctx context.Context, c *amazon.Client) error {
			return result(c.AutoScaling.DescribeAutoScalingInstances(ctx, &autoscaling.DescribeAutoScalingInstancesInput{InstanceIds: []string{c.Instance}}))
		}},
		{Action: "ec2:StopInstances", Grants: instances, Try: func(ctx context.Context, c *amazon.Client) error { return c.TryPowerOff(ctx, c.Instance) }},
		{Action: "ec2:AttachVolume", Grants: attached, Try: onVolume(func(ctx context.Context, c *amazon.Client, v *Volume) error {
			return result(c.EC2.AttachVolume(ctx, &ec2.AttachVolumeInput{VolumeId: v.VolumeId, InstanceId: &c.Instance, Device: new("/dev/sdp"), DryRun: new(true)}))
		})},
		{Action: "ec2:DetachVolume", Grants: attached, Try: onVolume(func(ctx context.Context, c *amazon.Client, v *Volume) error {
			return result(c.EC2.DetachVolume(ctx, &ec2.DetachVolumeInput{VolumeId: v.VolumeId, InstanceId: &c.Instance, DryRun: new(true)}))
		})},
		{Action: "ec2:CreateTags", Grants: volumes, Try: onVolume(func(ctx context.Context, c *amazon.Client, v *Volume) error {
			return result(c.EC2.CreateTags(ctx, &ec2.CreateTagsInput{Resources: []string{v.ID()}, Tags: []types.Tag{{Key: new(TagFileSystem), Value: new("")}}, DryRun: new(true)}))
		})},
	}
	if maxLoss == 0 {
		return all
	}
	create := onVolume(func(ctx context.Context, c *amazon.Client, v *Volume) error {
		from, err := s.newest(ctx, c, v)
		if err != nil || from == nil {
			return fmt.Errorf("%w: no snapshot of %s was found", amazon.ErrNothingToTry, v.ID())
		}
		in := (&Claim{Client: c, Selector: s}).successorInput(v, from.SnapshotId, false)
		in.DryRun = new(true)
		in.ClientToken = nil
		return result(c.EC2.CreateVolume(ctx, in))
	})
	snapshot := onVolume(func(ctx context.Context, c *amazon.Client, v *Volume) error {
		in := (&Claim{Client: c, Selector: s}).snapshotInput(v)
		in.DryRun = new(true)
		return result(c.EC2.CreateSnapshot(ctx, in))
	})
	// Restoring a snapshot reveals its data, so the role may restore only those of this volume.
	restore := []amazon.Grant{
		{Resource: anyVolume, Condition: amazon.Equals("aws:RequestTag/"+key, value)},
		{Resource: anySnapshot.Resource, Condition: amazon.Equals("aws:ResourceTag/"+key, value)},
	}
	if s.ID != "" {
		restore = append(restore, amazon.Grant{Resource: anySnapshot.Resource, Condition: amazon.Condition{"ArnLike": {"ec2:ParentVolume": {amazon.EC2("volume", s.ID)}}}})
	}
	return append(all,
		amazon.Permission{Action: "ec2:DescribeVolumeStatus", Try: onVolume(func(ctx context.Context, c *amazon.Client, v *Volume) error {
			return result(c.EC2.DescribeVolumeStatus(ctx, &ec2.DescribeVolumeStatusInput{VolumeIds: []string{v.ID()}}))
		})},
		amazon.Permission{Action: "ec2:DescribeSnapshots", Try: onVolume(func(ctx context.Context, c *amazon.Client, v *Volume) error { return result(s.newest(ctx, c, v)) })},
		amazon.Permission{Action: "ec2:CreateSnapshot", Grants: slices.Concat(volumes, []amazon.Grant{anySnapshot}), Try: snapshot},
		amazon.Permission{Action: "ec2:CreateTags", Grants: []amazon.Grant{{Resource: anySnapshot.Resource, Condition: amazon.Equals("ec2:CreateAction", "CreateSnapshot")}}, Try: snapshot},
		amazon.Permission{Action: "ec2:CreateVolume", Grants: restore, Try: create},
		amazon.Permission{Action: "ec2:CreateTags", Grants: []amazon.Grant{{Resource: anyVolume, Condition: amazon.Equals("ec2:CreateAction", "CreateVolume")}}, Try: create},
	)
}

// result returns only the error of a call.
func result[T any](_ T, err error) error { return err }
