package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	sdunit "github.com/coreos/go-systemd/v22/unit"

	"holdfast/internal/base/shell"
	"holdfast/internal/base/systemd"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/vfs"
)

// dropInDir holds the additions to the node's unit.
const dropInDir = "/etc/systemd/system/" + unit + ".d"

// hiddenDirs are the directories that the unit hides from the node, or that must stay read-only.
// The unit of release 1.1, to which a node may return, also hides /home.
var hiddenDirs = []string{"/home", "/root", "/run/user", "/tmp", "/var/tmp", "/etc", "/proc", "/sys"}

func isWithin(path, dir string) bool { return strings.HasPrefix(path+"/", filepath.Clean(dir)+"/") }

// giveToService gives an empty directory to the node's user.
func giveToService(dir string, uid, gid int) error {
	opened, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer opened.Close()
	info, err := opened.Stat()
	if err != nil {
		return err
	}
	if owner, _, _ := ownerOf(info); owner == uid || uid == 0 {
		return nil
	}

	if fileExists(filepath.Join(dir, datadir.DiskMark)) {
		return fmt.Errorf("%s is a node's disk, but does not belong to this node's user: run `chown -R %d:%d %s`",
			dir, uid, gid, shell.Quote(dir))
	}

	names, err := opened.Readdirnames(2)
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if slices.ContainsFunc(names, func(name string) bool { return name != "lost+found" }) {
		return fmt.Errorf("%s has other files, and does not belong to the node's user: "+
			"create an empty directory in it, and specify that", dir)
	}
	return opened.Chown(uid, gid)
}

// resolveSafely returns a directory's path without symbolic links. It returns an error if the
// node's user could make that path lead elsewhere, which would let it choose what root gives to it.
func resolveSafely(dir string, service int) (string, error) {
	resolved, err := filepath.EvalSymlinks(dir)
	if err != nil || service == os.Geteuid() {
		return resolved, err
	}

	for _, path := range []string{dir, resolved} {
		for parent := filepath.Dir(path); parent != "/"; parent = filepath.Dir(parent) {
			info, err := os.Stat(parent)
			if err != nil {
				return "", err
			}
			const writableByAll = 0o002
			if owner, _, _ := ownerOf(info); owner == service || info.Mode()&writableByAll != 0 {
				return "", fmt.Errorf("the node's user can change %s, so root does not trust the path %s: "+
					"mount the disk elsewhere, for example under /srv", parent, dir)
			}
		}
	}
	return resolved, nil
}

// dropInOf returns the path of the drop-in for a directory.
func dropInOf(dir string) string {
	return filepath.Join(dropInDir, "disk-"+sdunit.UnitNamePathEscape(dir)+".conf")
}

// dropInText returns the drop-in that lets the node use a directory.
func dropInText(dir string) string {
	// Any directory above it may be the mount point. The order has no effect on those that are not.
	var mounts []string
	for point := dir; point != "/"; point = filepath.Dir(point) {
		mounts = append(mounts, sdunit.UnitNamePathEscape(point)+".mount")
	}

	return fmt.Sprintf(`# Written by "holdfast node disk". The node must be able to start without a failed disk.
[Unit]
After=%s

[Service]
ReadWritePaths=%q
`, strings.Join(mounts, " "), "-"+strings.ReplaceAll(dir, "%", "%%"))
}

// allowDir lets the node write to a directory, now and after a restart.
func (m *machine) allowDir(ctx context.Context, dir string) error {
	if isWithin(dir, m.o.dataDir()) {
		return nil // the unit allows that, and the rest is up to the administrator
	}
	data, err := os.Stat(m.o.dataDir())
	if err != nil {
		return err
	}
	uid, gid, _ := ownerOf(data)
	resolved, err := resolveSafely(dir, uid)
	if err != nil {
		return err
	}

	pid := m.servicePID(ctx)
	for _, hidden := range hiddenDirs {
		if pid != 0 && isWithin(resolved, hidden) {
			return fmt.Errorf("%s may not use %s: mount the disk elsewhere, for example under /srv", unit, hidden)
		}
	}
	if err := giveToService(resolved, uid, gid); err != nil || pid == 0 {
		return err
	}

	if err := replaceSettings(dropInOf(dir), []byte(dropInText(resolved))); err != nil {
		return err
	}
	if _, err := m.systemctl(ctx, "daemon-reload"); err != nil {
		return fmt.Errorf("reload the units: %w", err)
	}
	if err := systemd.AllowWrites(pid, resolved); err != nil {
		return fmt.Errorf("let the running node write to the disk: %w; restart %s, and run this command again",
			err, unit)
	}
	return nil
}

// forbidDir undoes allowDir.
func (m *machine) forbidDir(ctx context.Context, dir string) error {
	pid := m.servicePID(ctx)
	if pid == 0 || isWithin(dir, m.o.dataDir()) {
		return nil
	}

	if err := os.Remove(dropInOf(dir)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if _, err := m.systemctl(ctx, "daemon-reload"); err != nil {
		return fmt.Errorf("reload the units: %w", err)
	}
	if err := systemd.Unbind(pid, filepath.Clean(dir)); err != nil {
		return fmt.Errorf("the disk stays busy until %s restarts: %w", unit, err)
	}
	return nil
}

// servicePID returns the ID of the node's process, or 0 if systemd does not run it.
func (m *machine) servicePID(ctx context.Context) int {
	if !m.serviceInstalled(ctx) {
		return 0
	}
	text, _ := m.systemctl(ctx, "show", "--property=MainPID", "--value", unit) // empty after an error
	pid, _ := strconv.Atoi(text)
	return pid
}

// replaceSettings atomically and durably replaces a configuration file. The file keeps its owner
// and its mode. A new one is readable by all, as the node does not run as root.
func replaceSettings(path string, text []byte) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("change %s, which usually requires root: %w", path, err)
		}
	}()

	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	temp, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path))
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(temp.Name()) }() // after a success, it has been renamed
	defer temp.Close()

	mode := fs.FileMode(0o644)
	if old, err := os.Stat(path); err == nil {
		mode = old.Mode().Perm()
		uid, gid, _ := ownerOf(old)
		if err := temp.Chown(uid, gid); err != nil {
			return err
		}
	}

	chmodErr := temp.Chmod(mode)
	_, writeErr := temp.Write(text)
	syncErr := temp.Sync()
	if err := errors.Join(chmodErr, writeErr, syncErr); err != nil {
		return err
	}
	if err := os.Rename(temp.Name(), path); err != nil {
		return err
	}
	return vfs.OS().SyncDir(filepath.Dir(path))
}
