package knfsd

import (
	"path/filepath"
	"slices"
	"strings"

	"github.com/prometheus/procfs"
)

// Exposing returns the paths that the running server exports, and through which its clients can
// reach dir.
func Exposing(dir string) []string {
	entries := Exports()
	if len(entries) == 0 {
		return nil
	}

	dir, _ = filepath.Abs(dir)
	if resolved, err := filepath.EvalSymlinks(dir); err == nil {
		dir = resolved
	}
	mounts, _ := procfs.GetMounts() // without them, only the paths are compared
	return exposing(entries, mounts, dir)
}

func exposing(entries []Entry, mounts []*procfs.MountInfo, dir string) (paths []string) {
	// A bind mount gives dir another name, so the places in the file systems are compared.
	device, place := locate(mounts, dir)
	for _, entry := range entries {
		exportDevice, exportPlace := locate(mounts, entry.Path)
		contains := device == exportDevice && within(place, exportPlace)
		crossesTo := slices.Contains(entry.Options, "crossmnt") && within(dir, entry.Path)
		if contains || crossesTo {
			paths = append(paths, entry.Path)
		}
	}
	slices.Sort(paths)
	return slices.Compact(paths)
}

// unescapeMount decodes a path of proc_pid_mountinfo(5).
var unescapeMount = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`).Replace

// locate returns the device that holds a path, and the path from the root of its file system.
func locate(mounts []*procfs.MountInfo, path string) (device, place string) {
	place = path
	longest := 0
	for _, mount := range mounts {
		// A later mount on the same point hides an earlier one.
		point := unescapeMount(mount.MountPoint)
		if within(path, point) && len(point) >= longest {
			longest = len(point)
			device = mount.MajorMinorVer
			place = filepath.Join(unescapeMount(mount.Root), strings.TrimPrefix(path, point))
		}
	}
	return device, place
}
