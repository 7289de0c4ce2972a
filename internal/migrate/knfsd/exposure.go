package knfsd

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/prometheus/procfs"
)

// Exposing returns the paths that the running server exports, and through which its clients can
// read the private files of the user owner in dir. dir need not exist yet.
func Exposing(dir string, owner uint32) []string {
	entries := Exports()
	if len(entries) == 0 {
		return nil
	}

	dir, _ = filepath.Abs(dir)
	mounts, _ := procfs.GetMounts() // without them, all paths count as one file system
	return exposing(entries, mounts, resolve(dir), owner)
}

// resolve follows the symbolic links in the part of an absolute path that exists.
func resolve(path string) string {
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		return resolved
	}
	if path == "/" {
		return path
	}
	return filepath.Join(resolve(filepath.Dir(path)), filepath.Base(path))
}

func exposing(entries []Entry, mounts []*procfs.MountInfo, dir string, owner uint32) (paths []string) {
	for _, entry := range entries {
		if entry.admitsAs(owner) && entry.reaches(mounts, dir) {
			paths = append(paths, entry.Path)
		}
	}
	slices.Sort(paths)
	return slices.Compact(paths)
}

// reaches reports whether the server accepts the handle of dir as one of this export.
func (e *Entry) reaches(mounts []*procfs.MountInfo, dir string) bool {
	tops := []string{e.Path}
	if slices.Contains(e.Options, "crossmnt") {
		for _, mount := range mounts {
			if point := unescapeMount(mount.MountPoint); within(point, e.Path) {
				tops = append(tops, point)
			}
		}
	}

	// Without subtree_check, a client can leave the export by the handle of the file system's top
	// directory, which is well known.
	confined := slices.Contains(e.Options, "subtree_check")

	// A bind mount gives dir another name, so the places in the file systems are compared.
	device, place := locate(mounts, dir)
	return slices.ContainsFunc(tops, func(top string) bool {
		topDevice, topPlace := locate(mounts, top)
		return device == topDevice && (!confined || within(place, topPlace))
	})
}

// admitsAs reports whether a client may be able to act as a user, or as root. With sec=sys, it can
// claim to be anyone. root_squash does not count even if user is root, because systemd gives the
// data directory to the service's user when it starts.
func (e *Entry) admitsAs(user uint32) bool {
	if anonymous := e.option("anonuid"); anonymous == "0" || anonymous == fmt.Sprint(user) {
		return true
	}

	// The server's table repeats the options for squashing after each sec=.
	unproved := e.option("sec") == ""
	squashesAll := false
	for _, option := range e.Options {
		flavors, isSec := strings.CutPrefix(option, "sec=")
		switch {
		case isSec && unproved && !squashesAll:
			return true
		case isSec:
			unproved = slices.Contains(strings.Split(flavors, ":"), "sys")
		case option == "all_squash" || option == "no_all_squash":
			squashesAll = option == "all_squash"
		}
	}
	return unproved && !squashesAll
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
