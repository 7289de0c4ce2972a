package doctor

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/base/mounts"
	"holdfast/internal/storage/vfs"
)

// RunCopyOnWrite checks the file systems of those directories that are on Btrfs or ZFS, where some
// guarantees do not hold and others depend on settings. The first is the data directory.
func RunCopyOnWrite(ctx context.Context, dirs []string) []api.Finding {
	var all []api.Finding
	for i, dir := range dirs {
		cfg := &Config{Data: dir, isDisk: i > 0}
		_, stats, failure := statfs(cfg)
		if failure == nil && vfs.Kind(stats.Type).CopiesOnWrite() {
			filesystem := check{id: "filesystem", name: "File system of " + dir, run: checkFilesystem}
			all = append(all, filesystem.result(ctx, realHost(), cfg))
		}
	}
	return all
}

// copyOnWriteLimits says which guarantees do not hold on Btrfs and ZFS. directory is how the
// finding refers to the directory.
func copyOnWriteLimits(directory, kind string) finding {
	return finding{
		status: api.FindingWarning,
		found: fmt.Sprintf("The %s is on %s, which needs new space for every overwrite. On a full disk, overwriting "+
			"can therefore fail, even where fallocate has reserved space. Snapshots of the host keep the space "+
			"of removed files, and the space that the node sets aside for a full disk.", directory, kind),
		advice: "Keep a fifth of the disk free, and leave this directory out of the host's snapshots.",
	}
}

// btrfsFacts describes a directory on Btrfs. The sizes are in bytes, and 0 if they are not known.
type btrfsFacts struct {
	noCopyOnWrite bool // new files are overwritten in place
	quotas        bool
	// devices is the size of all devices, and allocated the part of it that chunks take.
	devices, allocated uint64
	// dataFree and metadataFree are the unused space within the chunks of each type.
	dataFree, metadataFree uint64
}

func (h *host) btrfsFacts(dir string, mounted mounts.Mount) btrfsFacts {
	facts := btrfsFacts{noCopyOnWrite: slices.Contains(mounted.Options, "nodatacow") || vfs.HasNoCOW(dir)}
	sys, err := vfs.BtrfsSysDir(dir)
	if err != nil {
		return facts
	}

	// sum adds up the numbers in the files that match a pattern.
	sum := func(pattern string) (total uint64) {
		names, _ := filepath.Glob(filepath.Join(sys, pattern)) // the patterns are valid
		for _, name := range names {
			number, _ := strconv.ParseUint(h.read(name), 10, 64) // an unreadable file counts as 0
			total += number
		}
		return total
	}
	unused := func(chunks string) uint64 {
		total := sum("allocation/" + chunks + "/total_bytes")
		return total - min(total, sum("allocation/"+chunks+"/bytes_used"))
	}

	const sectorBytes = 512
	facts.quotas = sum("qgroups/*/max_referenced")+sum("qgroups/*/max_exclusive") > 0
	facts.devices = sum("devices/*/size") * sectorBytes
	facts.allocated = sum("allocation/*/disk_total")
	facts.dataFree = unused("data")
	facts.metadataFree = unused("metadata")
	return facts
}

// btrfsChunkBytes is the usual size of a chunk.
const btrfsChunkBytes = 1 << 30

func evaluateBtrfs(point string, facts btrfsFacts) []finding {
	var all []finding
	if facts.noCopyOnWrite {
		all = append(all, finding{
			status: api.FindingWarning,
			found: "Copy-on-write is off for new files, so the space of removed files may not come back, " +
				"and Btrfs cannot repair them from its RAID.",
			advice: "Mount it without nodatacow, and run chattr -C on this directory and those below it.",
		})
	}

	if facts.quotas {
		all = append(all, finding{
			status: api.FindingWarning,
			found:  "Btrfs has quotas, which its free space does not show, so writes can be refused without notice.",
			advice: "Set no quota on this subvolume.",
		})
	}

	cannotGrow := facts.devices < facts.allocated+2*btrfsChunkBytes
	if cannotGrow && facts.metadataFree < btrfsChunkBytes && facts.dataFree > 4*btrfsChunkBytes {
		all = append(all, finding{
			status: api.FindingWarning,
			found: fmt.Sprintf("Btrfs has only %s left for its metadata, and will then be full although %s are free.",
				humanize.IBytes(facts.metadataFree), humanize.IBytes(facts.dataFree)),
			advice: fmt.Sprintf("Run `btrfs balance start -dusage=75,limit=16 %s`.", point),
		})
	}
	return all
}

// zfsProperties returns some properties of a dataset, or nil if they cannot be read. The service
// cannot read them, because its unit denies it /dev/zfs.
func (h *host) zfsProperties(ctx context.Context, dataset string) map[string]string {
	out, err := h.command(ctx, "zfs", "get", "-Hp", "-o", "property,value", "sync,compression", dataset)
	if err != nil {
		return nil
	}

	properties := map[string]string{}
	for line := range strings.Lines(out) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "\t")
		properties[name] = value
	}
	return properties
}

func evaluateZFS(dataset string, properties map[string]string) []finding {
	if properties == nil {
		return []finding{{
			status: api.FindingWarning,
			found:  fmt.Sprintf("This process cannot read the properties of %s.", dataset),
			advice: "Check that it has sync=standard, or a power cut loses writes, and compression=lz4.",
		}}
	}

	var all []finding
	if properties["sync"] == "disabled" {
		all = append(all, finding{
			status: api.FindingProblem,
			found:  fmt.Sprintf("%s has sync=disabled: a power cut loses writes that were acknowledged.", dataset),
			advice: fmt.Sprintf("Run `zfs set sync=standard %s`.", dataset),
		})
	}

	if properties["compression"] == "off" {
		all = append(all, finding{
			status: api.FindingWarning,
			found: fmt.Sprintf("%s has compression=off, so it frees only whole records, "+
				"and the space of removed small files may not come back.", dataset),
			advice: fmt.Sprintf("Run `zfs set compression=lz4 %s`.", dataset),
		})
	}
	return all
}
