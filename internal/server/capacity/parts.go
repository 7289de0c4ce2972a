package capacity

import (
	"github.com/dustin/go-humanize"

	"holdfast/internal/cluster/config"
	"holdfast/internal/server/peerreport"
	"holdfast/internal/volume/schema"
)

// Parts are the disks that hold one replica.
type Parts struct {
	// Data holds the file data, and everything else if Fast is nil.
	Data *Disk
	// Fast holds the log and the metadata. It may serve several other disks, and may also hold
	// whole replicas.
	Fast *Disk
}

// Metadata returns the disk that holds the log and the metadata.
func (p Parts) Metadata() *Disk {
	if p.Fast != nil {
		return p.Fast
	}
	return p.Data
}

// SharesFullDisk implements core.Config.SharesFullDisk for an encoded peerreport.Report. It goes by
// refused writes and not by the free space, so that a nearly full disk that hangs counts as hung.
func (p Parts) SharesFullDisk(encoded []byte) bool {
	if !p.Data.RecentlyRefusedWrite() && !p.Metadata().RecentlyRefusedWrite() {
		return false
	}

	// A disk that is exhausted but has some space left can still record a vote and log removals.
	report, _ := peerreport.Decode(encoded)
	free := report.Free
	if report.Fast.Total > 0 {
		free = report.Fast.Free
	}
	return report.Exhausted && free < floorBytes/2
}

// Size returns the bytes of both parts together, for Shortages. An unknown size counts as 0.
func (p Parts) Size() uint64 {
	_, total, _ := p.Data.Space()
	if p.Fast == nil {
		return total
	}
	_, fastTotal, _ := p.Fast.Space()
	return total + fastTotal
}

// Shortage says which part is known to have less than its Disk.MinFree, or returns "".
func (p Parts) Shortage() string {
	why := p.Data.shortage("")
	if why == "" && p.Fast != nil {
		return p.Fast.shortage(OnFastPart)
	}
	return why
}

func (d *Disk) shortage(where string) string {
	free, _, err := d.Space()
	if err != nil || free >= d.MinFree() {
		return ""
	}
	return "only " + humanize.IBytes(free) + " is free" + where
}

// FastReserve returns the bytes that a volume's configured reserve keeps free on a fast part of
// total bytes. The setting was chosen for the large disk, and may exceed the whole fast part.
func FastReserve(reserve, total uint64) uint64 {
	const largestShare = 32
	return min(reserve, max(total/largestShare, uint64(config.MinReserve)))
}

// LeastFileData returns a low estimate of the bytes that a volume needs on a disk that has a fast
// part, given its usage, its number of files, and the size of its metadata on disk. The usage does
// not tell how many files are small enough to be stored with the metadata, so all may be. A copy
// that proves larger stops by itself, whereas one that was wrongly refused would never be made.
func LeastFileData(used, files, metadataBytes uint64) uint64 {
	elsewhere := files*(schema.InodeCost+schema.NameCost+schema.InlineBytes) + metadataBytes
	return used - min(used, elsewhere)
}

// LeastCopy is like LeastFileData for a whole copy on one disk. liveBytes is the part of
// metadataBytes that is not garbage. The usage alone would not do: it counts several times as much
// for a tiny file as that takes, so a copy could seem too large for a disk like its own.
func LeastCopy(used, files, metadataBytes, liveBytes uint64) uint64 {
	return min(LeastFileData(used, files, metadataBytes)+liveBytes, used)
}
