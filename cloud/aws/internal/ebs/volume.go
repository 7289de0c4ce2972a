// Package ebs finds an EBS volume and attaches it to the local instance. It takes the volume from a
// dead instance, and replaces it with a copy if it is in another zone.
//
// Each step reads the state from AWS and makes at most one change, so an interrupted attempt can be
// repeated from the start, by any instance.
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

// The tags that Holdfast puts on volumes.
const (
	tagPrefix = "holdfast:"
	// TagFileSystem is the UUID of the file system, recorded at the first use.
	TagFileSystem = tagPrefix + "filesystem"
	// tagOrigin is the ID of the volume that a Selector named, on the copies that replace it.
	tagOrigin = tagPrefix + "origin"
	// tagReplaces and tagReplacedBy link a copy and its predecessor. The first is set atomically
	// with the copy's creation, and the second outlives the copy.
	tagReplaces   = tagPrefix + "replaces"
	tagReplacedBy = tagPrefix + "replaced-by"
	// tagComplete names the snapshot that a copy was made from, if nothing was written after it.
	tagComplete = tagPrefix + "complete"
	// tagAttempt is a copy's number among the copies of its predecessor, from 0. tagFailedCopies is
	// the number of a volume's copies that have failed, and outlives them.
	tagAttempt      = tagPrefix + "attempt"
	tagFailedCopies = tagPrefix + "failed-copies"
)

// Selector names a volume by its ID or by a tag. It also matches the copies that replace it.
type Selector struct{ ID, Key, Value string }

// String returns the ID or the tag.
func (s Selector) String() string {
	if s.ID != "" {
		return s.ID
	}
	return s.Key + "=" + s.Value
}

// inheritedTag returns the tag by which the selector matches a copy.
func (s Selector) inheritedTag() (key, value string) {
	if s.ID != "" {
		return tagOrigin, s.ID
	}
	return s.Key, s.Value
}

// Volume is an EBS volume.
type Volume struct{ types.Volume }

// ID returns the volume's ID.
func (v *Volume) ID() string { return aws.ToString(v.VolumeId) }

// Tag returns the value of a tag, or "".
func (v *Volume) Tag(key string) string {
	for _, tag := range v.Tags {
		if aws.ToString(tag.Key) == key {
			return aws.ToString(tag.Value)
		}
	}
	return ""
}

// numericTag returns the number in a tag, or 0.
func (v *Volume) numericTag(key string) int {
	n, _ := strconv.Atoi(v.Tag(key))
	return n
}

// CompleteCopyOf reports whether v was made from a snapshot with everything that was ever written
// to the volume with the given ID. Backup tools copy tags, so tagComplete counts only if it names
// the snapshot that v was really made from.
func (v *Volume) CompleteCopyOf(id string) bool {
	snapshot := v.Tag(tagComplete)
	return v.Tag(tagReplaces) == id && snapshot != "" && snapshot == aws.ToString(v.SnapshotId)
}

// attachment returns the volume's attachment, or nil.
func (v *Volume) attachment() *types.VolumeAttachment {
	for i := range v.Attachments {
		if v.Attachments[i].State != types.VolumeAttachmentStateDetached {
			return &v.Attachments[i]
		}
	}
	return nil
}

// Device returns the device name that the volume was attached with.
func (v *Volume) Device() string {
	if a := v.attachment(); a != nil {
		return aws.ToString(a.Device)
	}
	return ""
}

// SetTag sets a tag of a volume.
func SetTag(ctx context.Context, client *amazon.Client, id, key, value string) error {
	_, err := client.EC2.CreateTags(ctx, &ec2.CreateTagsInput{
		Resources: []string{id},
		Tags:      []types.Tag{{Key: &key, Value: &value}},
	})
	return err
}

// list returns the volumes that match, including replaced ones.
func (s Selector) list(ctx context.Context, client *amazon.Client) (all []*Volume, err error) {
	key, value := s.inheritedTag()
	filters := []types.Filter{amazon.Filter("tag:"+key, value)}
	if s.ID != "" {
		filters = append(filters, amazon.Filter("volume-id", s.ID))
	}

	// AWS combines the filters of one call with AND, so each alternative needs a call of its own.
	for _, filter := range filters {
		pages := ec2.NewDescribeVolumesPaginator(client.EC2, &ec2.DescribeVolumesInput{Filters: []types.Filter{filter}})
		for pages.HasMorePages() {
			page, err := pages.NextPage(ctx)
			if err != nil {
				return nil, err
			}

			for _, listed := range page.Volumes {
				volume := &Volume{Volume: listed}
				known := slices.ContainsFunc(all, func(other *Volume) bool { return other.ID() == volume.ID() })
				deleted := volume.State == types.VolumeStateDeleting || volume.State == types.VolumeStateDeleted
				if !known && !deleted {
					all = append(all, volume)
				}
			}
		}
	}
	return all, nil
}

// isFailedCopy reports whether volume is a copy that failed before it could be used. A copy that
// failed later has newer data than its predecessor, which therefore must not take its place. all
// holds the volumes that match the selector.
func isFailedCopy(all []*Volume, volume *Volume) bool {
	predecessor := volume.Tag(tagReplaces)
	isCopy := predecessor != ""
	failed := volume.State == types.VolumeStateError
	if !isCopy || !failed {
		return false
	}

	// The copy was never used if its predecessor was not tagged as replaced by it, or was copied
	// again.
	return slices.ContainsFunc(all, func(other *Volume) bool {
		notRetired := other.ID() == predecessor && other.Tag(tagReplacedBy) != volume.ID()
		laterCopy := other.Tag(tagReplaces) == predecessor &&
			other.numericTag(tagAttempt) > volume.numericTag(tagAttempt)
		return notRetired || laterCopy
	})
}

// successor returns the ID of the copy that replaced v, or "". all holds the volumes that match the
// selector. A copy counts from its creation, unless it fails before it can be used.
func successor(all []*Volume, v *Volume) string {
	for _, other := range all {
		if other.Tag(tagReplaces) == v.ID() && !isFailedCopy(all, other) {
			return other.ID()
		}
	}

	// The successor may have been deleted since, but the tag outlives it.
	return v.Tag(tagReplacedBy)
}

// current returns the one volume in all that has not been replaced and is not a failed copy. It
// returns a refusal if there is none or more than one, or if the volume has Multi-Attach enabled.
func (s Selector) current(all []*Volume) (*Volume, error) {
	var ids []string
	var found *Volume
	for _, volume := range all {
		if successor(all, volume) == "" && !isFailedCopy(all, volume) {
			found = volume
			ids = append(ids, volume.ID())
		}
	}

	switch {
	case len(all) == 0:
		return nil, amazon.Refuse("no volume in this region matches %s", s)
	case found == nil:
		return nil, amazon.Refuse("every volume that matches %s was replaced by a copy that no longer exists. "+
			"To use an outdated one anyway, remove its tag %s", s, tagReplacedBy)
	case len(ids) > 1:
		return nil, amazon.Refuse("several volumes match %s: %s. Remove the tag from all but one",
			s, strings.Join(ids, ", "))
	case aws.ToBool(found.MultiAttachEnabled):
		return nil, amazon.Refuse(
			"%s has Multi-Attach enabled, so two instances could write to it at once; turn that off", found.ID())
	}
	return found, nil
}

// Find returns the volume that the selector names now.
func (s Selector) Find(ctx context.Context, client *amazon.Client) (*Volume, error) {
	all, err := s.list(ctx, client)
	if err != nil {
		return nil, err
	}
	return s.current(all)
}

// Successor returns the ID of the volume that has replaced the given one, or "".
func (s Selector) Successor(ctx context.Context, client *amazon.Client, id string) (string, error) {
	all, err := s.list(ctx, client)
	if err != nil {
		return "", err
	}

	for _, volume := range all {
		if volume.ID() == id {
			return successor(all, volume), nil
		}
	}
	return "", nil
}

// detachTimeout limits the wait for a detachment.
const detachTimeout = 30 * time.Second

// Detach detaches the claimed volume, which must not be mounted. Even if ctx is canceled, it waits
// until AWS lists the change, so that the next attempt does not mount a disk that is about to go.
func (c *Claim) Detach(ctx context.Context, id string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), detachTimeout)
	defer cancel()

	_, err := c.Client.EC2.DetachVolume(ctx, &ec2.DetachVolumeInput{VolumeId: &id, InstanceId: &c.Client.InstanceID})
	if err != nil {
		return fmt.Errorf("detach %s: %w", id, err)
	}

	for {
		if volume, err := c.Selector.Find(ctx, c.Client); err == nil && volume.attachment() == nil {
			return nil
		}
		if err := amazon.Sleep(ctx, c.Poll); err != nil {
			return fmt.Errorf("detach %s: %w", id, err)
		}
	}
}
