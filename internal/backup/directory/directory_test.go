package directory

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"holdfast/internal/base/mounts"
)

// newMachine returns a machine with some storage that is mounted, and some that is not.
func newMachine(t *testing.T) *Machine {
	root, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}

	m := &Machine{Node: "b", UID: os.Geteuid(), root: root, mounts: mounts.Table{
		{Point: "/", Device: "8:1", Root: "/", Kind: "ext4"},
		{Point: "/var", Device: "8:2", Root: "/", Kind: "ext4"},
		{Point: "/var/tmp", Device: "8:2", Root: "/tmp/systemd-private-1-holdfast.service-x/tmp", Kind: "ext4"},
		{Point: "/mnt/nfs", Device: "0:50", Root: "/", Kind: "nfs4"},
		{Point: "/mnt/cifs", Device: "0:51", Root: "/", Kind: "cifs"},
		{Point: "/srv/listed", Device: "8:1", Root: "/srv/listed", Kind: "ext4"}, // from ReadWritePaths=
	}}
	for _, dir := range []string{
		"/etc/systemd/system", "/home/ann/notes", "/media", "/mnt/bare", "/mnt/cifs", "/mnt/nfs",
		"/srv/listed/old", "/srv/unit", "/var/backups", "/var/tmp",
	} {
		if err := os.MkdirAll(m.at(dir), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	for file, text := range map[string]string{
		"/etc/fstab":                         "nas:/a /srv/listed nfs\nnas:/b /mnt/nfs nfs\n",
		"/etc/systemd/system/srv-unit.mount": "",
	} {
		if err := os.WriteFile(m.at(file), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Symlink("../etc", m.at("/srv/link")); err != nil {
		t.Fatal(err)
	}
	return m
}

func TestPrepare(t *testing.T) {
	for dir, want := range map[string]bool{
		"/mnt/nfs/main":         true,
		"/mnt/cifs/a/b":         true,
		"/srv/backups/main":     true,
		"/var/backups/main":     true,
		"/home/ann/backups":     true,
		"/mnt/absent/main":      false,
		"/media/usb":            false,
		"/tank/backups":         false,
		"/srv/listed/main":      false,
		"/srv/listed/old/main":  false,
		"/srv/unit/main":        false,
		"/srv/link/systemd/own": false,
		"/etc/backups":          false,
		"/var/tmp/backups":      false,
	} {
		m := newMachine(t)
		before, _ := m.Split(dir)
		done := m.Prepare(dir)
		if _, rest := m.Split(dir); (rest == "") != want || done.Changed() != want {
			t.Errorf("%s: %q is missing, and Changed is %t; want it created: %t", dir, rest, done.Changed(), want)
		}

		done.Undo()
		if after, _ := m.Split(dir); after != before {
			t.Errorf("%s: %s exists after Undo, want only %s", dir, after, before)
		}
	}
}

func TestExplain(t *testing.T) {
	for _, tt := range []struct {
		dir  string
		err  error
		want string
	}{
		{"/srv/listed/old", fs.ErrPermission, "run `mount /srv/listed` as root on node b"},
		{"/srv/unit/main", ErrMissing, "run `mount /srv/unit`"},
		{"/mnt/bare/main", ErrMissing, "nothing is mounted on /mnt/bare: mount its storage"},
		{"/mnt/bare", fs.ErrPermission, "nothing is mounted on it"},
		{"/mnt/nfs/main", ErrMissing, "run `install -d -m 700 -o 54321 /mnt/nfs/main` as root on node b. If the NFS"},
		{"/mnt/nfs", fs.ErrPermission, "run `chown 54321: /mnt/nfs` as root on node b"},
		{"/mnt/nfs", syscall.EROFS, "check that /mnt/nfs is mounted, and shared, for writing"},
		{"/mnt/cifs", fs.ErrPermission, "mount /mnt/cifs with the option uid=54321"},
		{"/srv/link/backups", syscall.EROFS, "may not write to /etc/backups: use another directory"},
		{"/var/tmp/main", ErrMissing, "the service has its own /var/tmp"},
		{"/srv/listed/old", syscall.ENOSPC, syscall.ENOSPC.Error()},
	} {
		m := newMachine(t)
		m.UID = 54321
		if got := m.Explain(tt.dir, tt.err); !strings.Contains(got.Error(), tt.want) {
			t.Errorf("%s after %v: got %q, want %q", tt.dir, tt.err, got, tt.want)
		}
	}
}

func TestJudge(t *testing.T) {
	m := newMachine(t)
	if err := os.WriteFile(m.at("/mnt/nfs/disk.id"), nil, 0o600); err != nil {
		t.Fatal(err)
	}

	for dir, want := range map[string]string{
		"/mnt/cifs/backups":      "<nil>",
		"/srv/backups":           "system disk",
		"/mnt/nfs/backups":       "own data",
		"/mnt/nfs/trash/backups": "may delete",
	} {
		warning, err := m.Judge(dir)
		if got := fmt.Sprint(warning, err); !strings.Contains(got, want) || (want == "<nil>" && warning != "") {
			t.Errorf("%s: got %q, want %q", dir, got, want)
		}
	}
}

func TestAutomountLooksTheSame(t *testing.T) {
	m := &Machine{mounts: mounts.Table{{Point: "/"}, {Point: "/mnt/nas", Kind: "autofs"}}}
	idle, _ := m.Storage("/mnt/nas/main")

	m.mounts = append(m.mounts, mounts.Mount{Point: "/mnt/nas", Kind: "nfs", Device: "0:50"})
	if mounted, onDemand := m.Storage("/mnt/nas/main"); mounted != idle || !onDemand {
		t.Errorf("Storage while mounted: got %q, %t, want %q, true", mounted, onDemand, idle)
	}
}
