package diskadmin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"holdfast/client/api"
	"holdfast/internal/base/shell"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/node/disk"
	"holdfast/internal/node/disklist"
	"holdfast/internal/storage/datadir"
)

// A machine's owner offers a disk to the API by mounting an empty file system in disklist.MountDir,
// or where the configuration file has a disk, and giving it to the node's user.

// Available implements api.OpAvailableDisks. It takes no lock, because a dead disk may hang.
func (a *Admin) Available(ctx context.Context, _ api.None) (api.AvailableDisks, error) {
	configured := a.cfg.Settings.Load()
	result := api.AvailableDisks{Directory: disklist.MountDir(configured.Data)}
	entries, err := os.ReadDir(result.Directory)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return result, conflict("%v: it must be a directory of root with the mode 0755", err)
	}

	onlyFor := map[string]string{} // by path
	for name := range configured.Disks {
		onlyFor[configured.DiskDir(name)] = name
	}
	for _, entry := range entries {
		if entry.IsDir() {
			onlyFor[filepath.Join(result.Directory, entry.Name())] = ""
		}
	}
	for _, device := range a.cfg.Disks.All() {
		path := filepath.Clean(device.Dir.Path)
		onlyFor[path] = device.Name
		if device.InUse() {
			delete(onlyFor, path)
		}
	}

	result.Candidates = wait.Each(slices.Sorted(maps.Keys(onlyFor)), func(path string) api.DiskCandidate {
		candidate := a.examineInTime(ctx, path)
		candidate.OnlyFor = onlyFor[path]
		return candidate
	})
	return result, nil
}

// examineInTime is like examine, but gives up on a disk that hangs.
func (a *Admin) examineInTime(ctx context.Context, path string) api.DiskCandidate {
	found, err := disk.InTime(ctx, path, func() api.DiskCandidate { return a.examine(path) })
	if err != nil {
		return api.DiskCandidate{Path: path, Problem: err.Error()}
	}
	return found
}

// examine describes an offered directory, and changes nothing in it.
func (a *Admin) examine(path string) api.DiskCandidate {
	offered := a.cfg.Disks.Candidate(path, path, a.cfg.Settings.Load())
	name, markErr := offered.Dir().MarkedName(a.cfg.Disks.Owner())
	candidate := api.DiskCandidate{Path: path, Disk: name}
	isNew := name == ""

	if isNew && !a.cfg.IsMountPoint(path) {
		candidate.Problem = fmt.Sprintf("no working file system is mounted on %s: mount the disk there or, "+
			"for a plain directory, use `holdfast node disk` on the node", path)
		return candidate
	}
	candidate.FreeBytes, candidate.TotalBytes, _ = offered.Space() // zero stands for unknown

	// Advice to hand over a disk must not precede the news that it has someone's files.
	problem := markErr
	if isNew && problem == nil {
		problem = offered.Dir().CheckUnused()
	}
	if problem == nil {
		problem = unix.Access(path, unix.R_OK|unix.W_OK|unix.X_OK)
	}
	if problem != nil {
		candidate.Problem = describeUnusable(path, problem)
	}
	return candidate
}

// describeUnusable adds the remedy to the reason why a directory cannot be used.
func describeUnusable(path string, err error) string {
	_, fromKernel := errors.AsType[unix.Errno](err)
	switch {
	case errors.Is(err, os.ErrPermission):
		return fmt.Sprintf("the node may not write to %s: as root on the node, run `chown %d:%d %s`",
			path, os.Getuid(), os.Getgid(), shell.Quote(path))
	case errors.Is(err, unix.EROFS):
		return fmt.Sprintf("%s is read-only for the node: check the disk and mount it again, "+
			"or use `holdfast node disk` on the node, which also adjusts the service's sandbox", path)
	case fromKernel:
		return fmt.Sprintf("%s cannot be used (%v): unmount it, and mount a working disk there", path, err)
	}
	return err.Error()
}

// isMountPoint reports whether a directory is on another file system than its parent. The mount
// table would not do, because systemd's sandbox binds bare directories onto themselves.
func isMountPoint(path string) bool {
	var own, parent unix.Stat_t
	if unix.Lstat(path, &own) != nil || unix.Stat(filepath.Dir(path), &parent) != nil {
		return false
	}
	return own.Mode&unix.S_IFMT == unix.S_IFDIR && own.Dev != parent.Dev
}

// restartWarnings says why a disk in disklist.MountDir might be unusable after a restart. The
// command prevents both cases with a drop-in, which the node cannot write.
func restartWarnings(data, path string) (warnings []string) {
	fstab, _ := os.ReadFile("/etc/fstab") // a missing one lists nothing
	if !mountsBeforeNode(string(fstab), path) {
		warnings = append(warnings, fmt.Sprintf("Make sure that %s is mounted before the node starts: "+
			"list it in /etc/fstab with the options nofail,%s.", path, beforeNodeOption))
	}

	dir := disklist.MountDir(data)
	packaged := filepath.Clean(data) == config.Default[config.Local]().Data
	var mount unix.Statfs_t
	if !packaged && unix.Statfs(dir, &mount) == nil && mount.Flags&unix.ST_RDONLY != 0 {
		warnings = append(warnings, fmt.Sprintf("Add ReadWritePaths=-%s to the node's systemd unit, "+
			"or the disk will be read-only after a restart.", dir))
	}
	return warnings
}

const beforeNodeOption = "x-systemd.before=holdfast.service"

// mountsBeforeNode reports whether an fstab(5) makes the node wait for a mount.
func mountsBeforeNode(fstab, path string) bool {
	for line := range strings.Lines(fstab) {
		fields := strings.Fields(line)
		if len(fields) < 4 || strings.HasPrefix(fields[0], "#") || filepath.Clean(fields[1]) != path {
			continue
		}
		return slices.Contains(strings.Split(fields[3], ","), beforeNodeOption)
	}
	return false
}

// checkNoAdoption refuses to give up a disk that may have users' files which are in no volume. Only
// root can tell for certain.
func checkNoAdoption(one *disk.Disk) error {
	work := one.Dir.Join(datadir.Adopted)
	entries, err := os.ReadDir(work)
	if len(entries) > 0 || errors.Is(err, os.ErrPermission) {
		return conflict("%s may have files from an interrupted adoption, which only root can see: "+
			"run `holdfast node disk remove %s` on the node", work, one.Name)
	}
	return nil
}
