package doctor

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"

	"github.com/dustin/go-humanize"
	"golang.org/x/sys/unix"

	"holdfast/client/api"
	"holdfast/internal/base/mounts"
	"holdfast/internal/storage/vfs"
)

const (
	// longestFile is the file size that the file system must support to hold a volume.
	longestFile = 8 << 40
	// Warning thresholds for free space and free inodes, in percent of the total.
	spaceWarningPercent  = 10
	inodesWarningPercent = 5
	// inodesProblem is the number of free inodes below which the store cannot work.
	inodesProblem = 10000
)

// fsKind describes the suitability of a file system type.
type fsKind struct {
	name   string
	status api.FindingStatus
	why    string
}

const (
	networkFS = "is on another machine: a copy there is not independent, and the file system may hang or misreport " +
		"what is on disk"
	memoryFS = "is in memory and is lost on restart"
)

// fsKinds is keyed by the magic number from statfs(2).
var fsKinds = map[uint32]fsKind{
	unix.EXT4_SUPER_MAGIC: {"ext4", api.FindingOK, ""}, // ext2 and ext3 have the same number
	unix.XFS_SUPER_MAGIC:  {"xfs", api.FindingOK, ""},
	uint32(vfs.Btrfs):     {name: "btrfs"}, // see copyOnWriteLimits
	uint32(vfs.ZFS):       {name: "zfs"},
	unix.F2FS_SUPER_MAGIC: {"f2fs", api.FindingWarning, "is not tested with Holdfast"},
	0xca451a4e:            {"bcachefs", api.FindingWarning, "is not tested with Holdfast"},
	unix.NFS_SUPER_MAGIC:  {"nfs", api.FindingProblem, networkFS},
	unix.SMB_SUPER_MAGIC:  {"smb", api.FindingProblem, networkFS},
	unix.SMB2_SUPER_MAGIC: {"smb", api.FindingProblem, networkFS},
	unix.CIFS_SUPER_MAGIC: {"cifs", api.FindingProblem, networkFS},
	unix.CEPH_SUPER_MAGIC: {"ceph", api.FindingProblem, networkFS},
	unix.V9FS_MAGIC:       {"9p", api.FindingProblem, networkFS},
	unix.TMPFS_MAGIC:      {"tmpfs", api.FindingProblem, memoryFS},
	unix.RAMFS_MAGIC:      {"ramfs", api.FindingProblem, memoryFS},
	unix.OVERLAYFS_SUPER_MAGIC: {
		"overlay", api.FindingProblem, "belongs to a container and is deleted with it: mount a volume for the data",
	},
	unix.FUSE_SUPER_MAGIC: {
		"fuse", api.FindingProblem, "is implemented by a program whose fsync guarantees are unknown",
	},
	unix.ECRYPTFS_SUPER_MAGIC: {"ecryptfs", api.FindingProblem, "has no sparse files: use dm-crypt below ext4 or xfs"},
	unix.MSDOS_SUPER_MAGIC:    {"vfat", api.FindingProblem, "has no sparse files and no journal"},
}

// nearestExistingDir returns the directory or its nearest existing ancestor, with symbolic links
// resolved.
func nearestExistingDir(dir string) (string, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}

	for {
		resolved, err := filepath.EvalSymlinks(dir)
		if !errors.Is(err, os.ErrNotExist) || dir == "/" {
			return resolved, err
		}
		dir = filepath.Dir(dir)
	}
}

// statfs returns the statistics of the file system of cfg.Data. dir is the directory that it has
// examined: cfg.Data or its nearest existing ancestor. On failure it returns a finding that
// explains why.
func statfs(cfg *Config) (dir string, stats unix.Statfs_t, failure []finding) {
	if cfg.Data == "" {
		return "", stats, []finding{skip("The %s is not known.", cfg.directoryLabel())}
	}

	dir, err := nearestExistingDir(cfg.Data)
	if err == nil {
		err = unix.Statfs(dir, &stats)
	}
	if err != nil {
		return "", stats, []finding{{
			status: api.FindingProblem,
			found:  fmt.Sprintf("The %s %s cannot be accessed: %v.", cfg.directoryLabel(), cfg.Data, err),
			advice: "Check the permissions of the directory and its parents.",
		}}
	}
	return dir, stats, nil
}

func checkFilesystem(ctx context.Context, machine *host, cfg *Config) []finding {
	dir, stats, failure := statfs(cfg)
	if failure != nil {
		return failure
	}

	// The other findings would be about the wrong file system.
	if unmounted := evaluateFstab(machine.read("/etc/fstab"), machine.mounts(), dir); unmounted != nil {
		return unmounted
	}

	magic := uint32(stats.Type)
	all := withFacts(evaluateKind(cfg.directoryLabel(), magic), api.MachineFacts{Filesystem: fsKinds[magic].name})
	if stats.Flags&unix.ST_RDONLY != 0 {
		return append(all, finding{
			status: api.FindingProblem,
			found:  fmt.Sprintf("It is mounted read-only at %s.", dir),
			advice: "Check the kernel log for disk errors, then remount it.",
		})
	}

	if m, ok := machine.mounts().Find(dir); ok {
		all = append(all, evaluateMount(m)...)
		switch vfs.Kind(stats.Type) {
		case vfs.Btrfs:
			all = append(all, evaluateBtrfs(m.Point, machine.btrfsFacts(dir, m))...)
		case vfs.ZFS:
			all = append(all, evaluateZFS(m.Source, machine.zfsProperties(ctx, m.Source))...)
		}
	}
	return append(all, checkLongFile(dir)...)
}

// evaluateKind judges the type of a file system, given its magic number from statfs(2). directory
// is how the finding refers to the directory.
func evaluateKind(directory string, magic uint32) []finding {
	kind, ok := fsKinds[magic]
	switch {
	case !ok:
		return []finding{{
			status: api.FindingWarning,
			found:  fmt.Sprintf("The %s is on a file system of unknown type (%#x).", directory, magic),
			advice: "Use ext4 or xfs.",
		}}
	case vfs.Kind(magic).CopiesOnWrite():
		return []finding{copyOnWriteLimits(directory, kind.name)}
	case kind.status == api.FindingOK:
		return []finding{fine("The %s is on %s.", directory, kind.name)}
	default:
		return []finding{{
			status: kind.status,
			found:  fmt.Sprintf("The %s is on %s, which %s.", directory, kind.name, kind.why),
			advice: "Use ext4 or xfs on a local disk.",
		}}
	}
}

// checkLongFile checks that a file can grow to longestFile.
func checkLongFile(dir string) []finding {
	file, err := os.CreateTemp(dir, ".holdfast-doctor-*")
	if err != nil {
		return []finding{{
			status: api.FindingProblem,
			found:  fmt.Sprintf("Cannot create a file in %s: %v.", dir, err),
			advice: writeAdvice(err),
		}}
	}
	defer func() { _ = os.Remove(file.Name()) }() // a leftover does not affect the result
	defer file.Close()

	if err := unix.Ftruncate(int(file.Fd()), longestFile); err != nil {
		return []finding{{
			status: api.FindingProblem,
			found:  fmt.Sprintf("A file cannot grow to %s here: %v.", humanize.IBytes(longestFile), err),
			advice: "Create the file system with 4 KiB blocks, and make sure that no file size limit is set " +
				"(ulimit -f).",
		}}
	}
	return nil
}

// writeAdvice returns the remedy for a failure to create or write a check's temporary file.
func writeAdvice(err error) string {
	switch {
	case errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT):
		return "Free up space, and then run the checks again."
	case errors.Is(err, unix.EROFS):
		return "Check the kernel log for disk errors, and make sure that the directory is mounted read-write."
	case errors.Is(err, os.ErrPermission):
		return "Run this as the user that Holdfast runs as, and check the directory's permissions."
	}
	return "Check the kernel log for disk errors."
}

// mounts returns the mount table, or nil if it cannot be read.
func (h *host) mounts() mounts.Table { return mounts.Read(h.path("/proc")) }

// evaluateFstab objects if the fstab(5) puts dir on a file system that is not among those mounted.
func evaluateFstab(fstab string, mounted mounts.Table, dir string) []finding {
	want, missing := mounted.Unmounted(fstab, dir)
	if !missing {
		return nil
	}
	return []finding{{
		status: api.FindingProblem,
		found:  fmt.Sprintf("/etc/fstab lists %s at %s, but it is not mounted there.", want.Source, want.Point),
		advice: "Stop the node and mount the disk. Only if the disk has none of this node's files yet, " +
			"first move those beneath the mount point onto it. " +
			"If the disk is no longer meant to be there, remove the line and run this check again.",
	}}
}

func evaluateMount(mounted mounts.Mount) []finding {
	var all []finding
	for _, option := range []string{"nobarrier", "barrier=0"} {
		if slices.Contains(mounted.Options, option) {
			all = append(all, finding{
				status: api.FindingProblem,
				found: fmt.Sprintf("%s is mounted with %s: a power cut loses writes that were acknowledged.",
					mounted.Point, option),
				advice: "Mount it without that option.",
			})
		}
	}

	if slices.Contains(mounted.Options, "sync") {
		all = append(all, finding{
			status: api.FindingWarning,
			found:  fmt.Sprintf("%s is mounted with sync, which makes every write slow.", mounted.Point),
			advice: "Mount it without that option: Holdfast syncs its own writes.",
		})
	}

	if mounted.Point == "/" {
		all = append(all, finding{
			status: api.FindingOK,
			found:  "It is the root file system.",
			advice: "A dedicated file system would keep logs and packages from filling it.",
		})
	}
	return all
}

func checkSpace(_ context.Context, _ *host, cfg *Config) []finding {
	_, stats, failure := statfs(cfg)
	if failure != nil {
		return failure
	}

	blockSize := uint64(stats.Bsize)
	return evaluateSpace(stats.Bavail*blockSize, stats.Blocks*blockSize, cfg.Reserve)
}

func evaluateSpace(free, total, reserve uint64) []finding {
	percentFree := 100.0
	if total > 0 {
		percentFree = 100 * float64(free) / float64(total)
	}

	result := fine("%s of %s are free; %s are kept in reserve.",
		humanize.IBytes(free), humanize.IBytes(total), humanize.IBytes(reserve))
	nearReserve := free >= reserve && free-reserve < reserve
	switch {
	case free < reserve:
		result.status = api.FindingProblem
		result.advice = "Free up space: clients cannot write new data while a node is below its reserve."
	case nearReserve || percentFree < spaceWarningPercent:
		result.status = api.FindingWarning
		result.advice = "Free up space: clients cannot write new data once the reserve is reached."
	}
	return []finding{result}
}

func checkInodes(_ context.Context, _ *host, cfg *Config) []finding {
	_, stats, failure := statfs(cfg)
	if failure != nil {
		return failure
	}
	return evaluateInodes(stats.Ffree, stats.Files)
}

func evaluateInodes(free, total uint64) []finding {
	// A file system without a fixed number of inodes reports a total of 0, or an absurdly large
	// one.
	if total == 0 || total > math.MaxInt64 {
		return []finding{fine("The file system allocates inodes on demand.")}
	}

	result := fine("%d of %d inodes are free.", free, total)
	switch {
	case free < inodesProblem:
		result.status = api.FindingProblem
	case free*100 < total*inodesWarningPercent:
		result.status = api.FindingWarning
	}

	if result.status != api.FindingOK {
		result.advice = "Delete files, or recreate the file system with more inodes (mkfs.ext4 -i) or as xfs: " +
			"every large file in a volume uses an inode."
	}
	return []finding{result}
}
