// Package vfstest provides real file systems for tests with the tag "integration", and finds the
// files that a test has left open.
package vfstest

import (
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"
)

// Ext4 returns a temporary directory on ext4. If TMPDIR is on another file system, it mounts an
// image, which needs root.
func Ext4(t testing.TB) string {
	t.Helper()
	dir := t.TempDir()
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err == nil && fs.Type == unix.EXT4_SUPER_MAGIC {
		return dir
	}

	const script = `mkfs.ext4 -q -b 4096 -O ^has_journal "$0" 2G && mount -o loop "$0" "$1"`
	mount := exec.Command("sh", "-c", script, t.TempDir()+"/image", dir)
	if out, err := mount.CombinedOutput(); err != nil {
		t.Fatalf("needs TMPDIR on ext4, or root, loop devices and the package e2fsprogs: %v\n%s", err, out)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	return dir
}
