// Package mounts says which file system a path is on, and which it should be on. It only reads
// tables, so it does not wait for a file system that hangs.
package mounts

import (
	"path/filepath"
	"slices"
	"strings"

	"github.com/prometheus/procfs"
)

// Mount is a line of /proc/self/mountinfo (proc_pid_mountinfo(5)).
type Mount struct {
	Point, Kind, Source string
	Device, Root        string   // the file system's major:minor, and its directory that is mounted
	Options             []string // both mount options and superblock options
}

// Table is a process's mounts, in the order in which they were made.
type Table []Mount

// Read returns this process's table, or nil if it cannot be read. proc is usually "/proc".
func Read(proc string) (all Table) {
	files, err := procfs.NewFS(proc)
	if err != nil {
		return nil
	}

	table, _ := files.GetMounts() // empty after an error
	for _, info := range table {
		entry := Mount{
			Point:  unescape(info.MountPoint),
			Kind:   info.FSType,
			Source: unescape(info.Source),
			Device: info.MajorMinorVer,
			Root:   unescape(info.Root),
		}
		for _, options := range []map[string]string{info.Options, info.SuperOptions} {
			for name, value := range options {
				option := strings.TrimSuffix(name+"="+value, "=") // a flag has no value
				entry.Options = append(entry.Options, option)
			}
		}
		all = append(all, entry)
	}
	return all
}

// unescape decodes mountinfo's escapes for space, tab, newline and backslash.
func unescape(s string) string {
	return strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`).Replace(s)
}

// Contains reports whether path is dir, or lies below it. Both must be clean.
func Contains(dir, path string) bool {
	return path == dir || strings.HasPrefix(path, strings.TrimSuffix(dir, "/")+"/")
}

// Find returns the mount that contains a directory, which is the last mount on the longest matching
// mount point.
func (t Table) Find(dir string) (found Mount, ok bool) {
	for _, m := range t {
		if Contains(m.Point, dir) && len(m.Point) >= len(found.Point) {
			found = m
			ok = true
		}
	}
	return found, ok
}

// IsBare reports whether dir, which is at or below a mount point, is still on the file system
// beneath that. A mount of a part of that file system onto itself does not count, since systemd's
// ReadWritePaths= makes one of those.
func (t Table) IsBare(point, dir string) bool {
	actual, known := t.Find(dir)
	parent, _ := t.Find(filepath.Dir(point))
	pathInParent := filepath.Join(parent.Root, strings.TrimPrefix(actual.Point, parent.Point))
	if !known || actual.Device != parent.Device || actual.Root != pathInParent {
		return false
	}

	// A Btrfs subvolume may be meant to appear where the parent has it anyway.
	subvolume := filepath.Join(parent.Root, strings.TrimPrefix(point, parent.Point))
	return !slices.Contains(actual.Options, "subvol="+subvolume)
}

// Unmounted returns the source and the point of the file system on which an fstab(5) puts dir, if
// that is not mounted.
func (t Table) Unmounted(fstab, dir string) (_ Mount, missing bool) {
	var listed Table
	for line := range strings.Lines(fstab) {
		fields := strings.Fields(line)
		if len(fields) >= 2 && !strings.HasPrefix(fields[0], "#") {
			listed = append(listed, Mount{Source: unescape(fields[0]), Point: filepath.Clean(unescape(fields[1]))})
		}
	}

	want, isListed := listed.Find(dir)
	bindsItself := want.Source == want.Point
	return want, isListed && want.Point != "/" && !bindsItself && t.IsBare(want.Point, dir)
}
