package alert

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
)

// maxNamedHolders is the number of volumes, exports or users that an alert about space names.
const maxNamedHolders = 3

// holders says what takes the space on a volume's fullest disk.
type holders struct {
	space *api.SpaceStatus
	// volumes are all that have a copy on the disk, the largest first.
	volumes []*api.VolumeStatus
	// logBytes is what their logs take. otherBytes is what Holdfast cannot account for.
	logBytes, otherBytes uint64
}

// holdersOf divides up the fullest disk of a volume.
func (s *view) holdersOf(short *api.VolumeStatus) *holders {
	// Of equal disks, the first by name stands for all, so that the text is the same each time.
	node := cmp.Or(cmp.Or(short.Space.Fullest...), short.Space.Node)
	found := &holders{space: &short.Space, otherBytes: short.Space.Disk().Used}

	for i := range s.Volumes {
		volume := &s.Volumes[i]
		sameStorage := volume.Group == short.Group && volume.DiskOn(node) == short.DiskOn(node)
		isNeighbor := sameStorage && slices.Contains(volume.Members, node)
		if volume != short && !isNeighbor {
			continue
		}

		found.volumes = append(found.volumes, volume)
		found.otherBytes -= min(found.otherBytes, volume.UsedBytes)
		if volume.Space.Fast == nil {
			found.logBytes += volume.Raft.Log.Bytes
		}
	}

	found.otherBytes -= min(found.otherBytes, found.logBytes)
	slices.SortStableFunc(found.volumes, func(a, b *api.VolumeStatus) int {
		return cmp.Compare(b.UsedBytes, a.UsedBytes)
	})
	return found
}

// advice returns a phrase that says how to free space, by what holds the most of it.
func (h *holders) advice() string {
	largest := h.volumes[0]
	snapshots := snapshotBytes(largest)
	files := largest.UsedBytes - snapshots

	var whose string
	if len(h.volumes) > 1 {
		whose = " of " + largest.Name
	}

	switch {
	case h.space.Lacks() > h.space.Disk().Used:
		return ", which is more than it holds"
	case h.otherBytes > max(files, snapshots):
		return ", where other programs hold " + humanize.IBytes(h.otherBytes)
	case snapshots > files && h.space.Level() == api.SpaceLow:
		// The first warning leaves time for remedies that destroy nothing.
		return ", where snapshots" + whose + " hold " + humanize.IBytes(snapshots)
	case snapshots > files:
		return " by deleting snapshots" + whose + " (" + humanize.IBytes(snapshots) + ")"
	}
	return " by removing files" + whose + largestExportText(largest)
}

// String lists all holders, for the detail of an alert.
func (h *holders) String() string {
	text := fmt.Sprintf("The disk has %s, of which %s is free, and the reserve is %s",
		humanize.IBytes(h.space.TotalBytes), humanize.IBytes(h.space.FreeBytes), humanize.IBytes(h.space.ReserveBytes))
	if unusable := h.space.UnusableBytes; unusable > h.space.TotalBytes/100 {
		text = sentences(text, "The file system keeps another "+humanize.IBytes(unusable)+" for itself or for root")
	}

	named := min(len(h.volumes), maxNamedHolders)
	for _, volume := range h.volumes[:named] {
		text = sentences(text, contentsText(volume))
	}
	var rest uint64
	for _, volume := range h.volumes[named:] {
		rest += volume.UsedBytes
	}
	if rest > 0 {
		text = sentences(text, "The other volumes use "+humanize.IBytes(rest))
	}

	return sentences(text, fmt.Sprintf("The logs take %s. Other programs and overhead take %s, which `du -x` shows. "+
		"Do not touch Holdfast's own files", humanize.IBytes(h.logBytes), humanize.IBytes(h.otherBytes)))
}

func snapshotBytes(volume *api.VolumeStatus) uint64 {
	if volume.Datasets == nil {
		return 0
	}
	return min(volume.Datasets.SnapshotBytes, volume.UsedBytes)
}

// largestExportText names the export that stores the most, in parentheses, or returns "".
func largestExportText(volume *api.VolumeStatus) string {
	if volume.Datasets == nil || len(volume.Datasets.Largest) == 0 {
		return ""
	}
	export := volume.Datasets.Largest[0]
	return fmt.Sprintf(" (%s holds %s)", api.Printable(export.Path), humanize.IBytes(export.Used.Bytes))
}

// contentsText says which exports, users and snapshots hold a volume's space.
func contentsText(volume *api.VolumeStatus) string {
	text := fmt.Sprintf("Volume %s uses %s", volume.Name, humanize.IBytes(volume.UsedBytes))
	if volume.Datasets == nil {
		return text
	}

	var parts, users []string
	for _, export := range volume.Datasets.Largest {
		if len(parts) < maxNamedHolders && export.Used.Files > 1 { // the root directory counts too
			parts = append(parts, humanize.IBytes(export.Used.Bytes)+" in "+api.Printable(export.Path))
		}
	}
	if bytes := snapshotBytes(volume); bytes > 0 {
		parts = append(parts, humanize.IBytes(bytes)+" that deleting all snapshots would free")
	}
	if len(parts) > 0 {
		text += ", with " + api.List(parts)
	}

	for _, user := range volume.Datasets.LargestUsers {
		if len(users) < maxNamedHolders && user.Used.Bytes > 0 {
			users = append(users,
				fmt.Sprintf("%s (%s in %s)", user.Owner(), humanize.IBytes(user.Used.Bytes), api.Printable(user.Path)))
		}
	}
	if len(users) > 0 {
		text += ". The most belongs to " + api.List(users)
	}
	return text
}
