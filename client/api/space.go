package api

import "math"

// The levels of a shortage of space, in percent of what clients can use.
const (
	SpaceLow        = 80
	SpaceNearlyFull = 90
	SpaceFull       = 100
	// SpaceHysteresis is how far the usage must fall below a level to end its alert.
	SpaceHysteresis = 2
)

// Fill is the space that is taken, and the space that clients can still write, in bytes or inodes.
type Fill struct{ Used, Available uint64 }

// DiskFill returns the Fill of a file system. Holdfast's reserve counts as neither used nor
// available, and neither does the unusable space, as in df(1).
func DiskFill(free, total, unusable, reserve uint64) Fill {
	return Fill{Used: total - min(total, free+unusable), Available: free - min(free, reserve)}
}

// SizeFill returns the Fill of a volume's size.
func SizeFill(used, size uint64) Fill { return Fill{Used: used, Available: size - min(size, used)} }

// Percent returns the share that is used.
func (f Fill) Percent() int { return PercentOf(f.Used, f.Used+f.Available) }

// PercentOf returns the share of some space that is used. It is rounded up, as by df(1).
func PercentOf(used, total uint64) int {
	if total == 0 {
		return 0
	}
	return int(math.Ceil(100 * float64(used) / float64(total)))
}

// Warning returns SpaceLow, SpaceNearlyFull or 0. previous is the last result for the same space.
func (f Fill) Warning(previous int) int {
	for _, level := range []int{SpaceNearlyFull, SpaceLow} {
		reached := f.Used > 0 && f.Used >= f.share(level)
		persists := previous >= level && f.Excess(level) > 0
		if reached || persists {
			return level
		}
	}
	return 0
}

// Excess returns the bytes that must be freed to end the warning of the given level.
func (f Fill) Excess(level int) uint64 {
	return f.Used - min(f.Used, f.share(level-SpaceHysteresis))
}

func (f Fill) share(percent int) uint64 {
	return uint64((float64(f.Used) + float64(f.Available)) * float64(percent) / 100)
}

// Disk returns the Fill of the fullest disk.
func (s *SpaceStatus) Disk() Fill {
	return DiskFill(s.FreeBytes, s.TotalBytes, s.UnusableBytes, s.ReserveBytes)
}

// Level returns SpaceFull, SpaceNearlyFull, SpaceLow or 0 for the fullest disk. A disk is also
// nearly full if less than twice the reserve is free, which on a small disk comes first.
func (s *SpaceStatus) Level() int {
	switch {
	case s.Full:
		return SpaceFull
	case s.FreeBytes/2 < s.ReserveBytes:
		return SpaceNearlyFull
	}
	return s.Warning
}

// NextWarning returns the value of Warning, given its previous value.
func (s *SpaceStatus) NextWarning(previous int) int {
	if s.TotalBytes == 0 {
		return previous // the disk has not been measured
	}

	nearReserve := s.FreeBytes/2 < s.ReserveBytes
	stillNearReserve := previous == SpaceNearlyFull && s.FreeBytes < s.clearOfReserve()
	if nearReserve || stillNearReserve {
		return SpaceNearlyFull
	}
	return s.Disk().Warning(previous)
}

// clearOfReserve returns the free bytes from which a disk is clearly no longer near its reserve.
func (s *SpaceStatus) clearOfReserve() uint64 {
	return 2*s.ReserveBytes + min(s.TotalBytes/100, s.ReserveBytes/8)
}

// RoomAgain returns the available bytes that end Refused. That is more than the logs give back by
// themselves once the writers have given up.
func (s *SpaceStatus) RoomAgain() uint64 { return min(s.ReserveBytes/4, s.TotalBytes/16) }

// Lacks returns the bytes that must be freed to end the alert about the disk's Level, with a
// margin, or 0.
func (s *SpaceStatus) Lacks() uint64 {
	const margin = 4 << 20
	toReach := func(free uint64) uint64 { return free - min(free, s.FreeBytes) }

	switch level := s.Level(); {
	case level == 0:
		return 0
	case level == SpaceFull && s.Refused:
		return toReach(s.ReserveBytes+s.RoomAgain()) + margin
	case level == SpaceFull:
		return toReach(s.ReserveBytes) + margin
	case level == SpaceNearlyFull:
		return max(toReach(s.clearOfReserve()), s.Disk().Excess(level)) + margin
	default:
		return s.Disk().Excess(level) + margin
	}
}

// AsDisk describes a fast part as if it were the disk with the file data.
func (s *FastSpaceStatus) AsDisk() *SpaceStatus {
	return &SpaceStatus{
		Node:          s.Node,
		FreeBytes:     s.FreeBytes,
		TotalBytes:    s.TotalBytes,
		UnusableBytes: s.UnusableBytes,
		ReserveBytes:  s.ReserveBytes,
		Full:          len(s.LowNodes) > 0,
		Warning:       s.Warning,
		Fullest:       s.Fullest,
	}
}

// Lacks is like SpaceStatus.Lacks for the fast part.
func (s *FastSpaceStatus) Lacks() uint64 { return s.AsDisk().Lacks() }

// Fill returns the inodes that are used and available.
func (s *InodeStatus) Fill() Fill { return Fill{Used: s.Used, Available: s.Available} }

// RefusesWrites reports whether the disks or the volume's size keep clients from adding data.
func (s *SpaceStatus) RefusesWrites() bool { return s.Full || s.AtSize }

// SizeLevel is like SpaceStatus.Level for the volume's size.
func (v *VolumeStatus) SizeLevel() int {
	switch {
	case v.SizeBytes == 0:
		return 0
	case v.Space.AtSize:
		return SpaceFull
	}
	return SizeFill(v.UsedBytes, v.SizeBytes).Warning(v.Space.SizeWarning)
}

// SizeLacks is like SpaceStatus.Lacks for the volume's size.
func (v *VolumeStatus) SizeLacks() uint64 {
	level := v.SizeLevel()
	if level == 0 {
		return 0
	}

	if v.Space.SizeWarning == 0 {
		return max(OverWarning(v.UsedBytes, v.SizeBytes), 1) // the leader's release has no hysteresis
	}

	// A usage beyond the size has to go too.
	allowed := Fill{Available: v.SizeBytes}.share(min(level, SpaceNearlyFull) - SpaceHysteresis)
	return max(v.UsedBytes-min(v.UsedBytes, allowed), 1)
}
