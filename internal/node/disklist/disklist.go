// Package disklist remembers the disks that were added, moved or removed through the API.
//
// A node cannot write to its configuration file, so it keeps these changes in its data directory.
// For each name, the later change wins: an override applies only while the file, or a flag, says
// what it said when the override was made.
//
// An override can name only a mount point directly in MountDir, which belongs to root. Commands
// that run as root rely on that, because the node's user can write anything to the list.
package disklist

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/storage/vfs"
)

// FileName is the name of the list in the data directory.
const FileName = "disks.json"

const maxFileBytes = 1 << 20

// MountDir returns the directory in which a machine's owner mounts disks for the node with the
// given data directory. It is not inside that, where the node's user could redirect a mount.
func MountDir(data string) string {
	if absolute, err := filepath.Abs(data); err == nil {
		data = absolute
	}
	return data + "-disks"
}

// InMountDir reports whether a path is directly in MountDir.
func InMountDir(data, path string) bool {
	return path == filepath.Clean(path) && filepath.Dir(path) == MountDir(data)
}

// Override replaces what a node's settings say about one disk.
type Override struct {
	// Dir is the disk's directory. It is empty if the disk was removed.
	Dir string `json:"dir,omitzero"`
	// Configured is the directory that the settings had at the time, if any.
	Configured string `json:"configured,omitzero"`
}

// Overrides holds a node's overrides by the names of their disks. It is replaced, never changed.
type Overrides map[string]Override

// Load reads the overrides in a data directory.
func Load(data string) (Overrides, error) {
	path := filepath.Join(data, FileName)
	overrides, err := read(path)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("%s, which lists the disks that were changed through the API, cannot be read: %w. "+
			"List the node's disks under `disks` in its configuration file, and delete the damaged file", path, err)
	}
	return overrides, nil
}

func read(path string) (overrides Overrides, err error) {
	// Root must not be led to a device, or wait for a pipe.
	file, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	if info, err := file.Stat(); err != nil || !info.Mode().IsRegular() {
		return nil, errors.New("it is not a regular file")
	}

	err = json.NewDecoder(io.LimitReader(file, maxFileBytes)).Decode(&overrides)
	return overrides, err
}

// Save durably replaces the overrides in a data directory.
func (o Overrides) Save(data string) error {
	if err := vfs.WriteJSON(vfs.OS(), filepath.Join(data, FileName), o); err != nil {
		return fmt.Errorf("record this node's disks: %w", err)
	}
	return nil
}

// Current returns the overrides that no later change of the settings has superseded.
func (o Overrides) Current(configured *config.Local) Overrides {
	current := Overrides{}
	for name, override := range o {
		if override.Configured == configured.DiskDir(name) {
			current[name] = override
		}
	}
	return current
}

// With returns the overrides with which the named disk is in dir, or is removed if dir is empty.
func (o Overrides) With(configured *config.Local, name, dir string) Overrides {
	next := o.Current(configured)
	delete(next, name)
	if dir != configured.DiskDir(name) {
		next[name] = Override{Dir: dir, Configured: configured.DiskDir(name)}
	}
	return next
}

// Apply returns the settings that are in effect. It leaves out a disk that conflicts with the
// configured ones, or is not in MountDir.
func (o Overrides) Apply(configured *config.Local) *config.Local {
	current := o.Current(configured)

	// All removals come first, because a directory may have passed from one name to another.
	settings := configured
	for name := range current {
		settings = settings.WithDisk(name, "" /* dir */, "" /* fast */)
	}

	for _, name := range slices.Sorted(maps.Keys(current)) {
		dir := current[name].Dir
		if !InMountDir(configured.Data, dir) || cluster.CheckName("disk", name) != nil {
			continue
		}
		if next := settings.WithDisk(name, dir, configured.Fast[name]); next.CheckDisks() == nil {
			settings = next
		}
	}
	return settings
}
