package doctor

import (
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func TestWriteAdvice(t *testing.T) {
	for errno, want := range map[unix.Errno]string{
		unix.ENOSPC: "Free up space",
		unix.EDQUOT: "Free up space",
		unix.EACCES: "Run this as the user",
		unix.EIO:    "Check the kernel log",
	} {
		err := &os.PathError{Op: "write", Path: "/data/file", Err: errno}
		if got := writeAdvice(err); !strings.HasPrefix(got, want) {
			t.Errorf("the advice for %v: got %q, want it to start with %q", err, got, want)
		}
	}
}

func TestEvaluateFstab(t *testing.T) {
	const (
		root  = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n"
		fstab = "/dev/sda1 / ext4\n/dev/sda2 none swap\n#/dev/sdc /srv/old ext4\n/dev/sdb /srv/ssd/ ext4 nofail\n"
	)
	for _, tt := range []struct {
		name, dir, mountinfo string
		objects              bool
	}{
		{"mounted", "/srv/ssd", root + "2 1 8:16 / /srv/ssd rw - ext4 /dev/sdb rw", false},
		{"not mounted", "/srv/ssd", root, true},
		{"a subdirectory", "/srv/ssd/holdfast", root, true},
		{"only made writable", "/srv/ssd", root + "2 1 8:1 /srv/ssd /srv/ssd rw - ext4 /dev/sda1 rw", true},
		{"bound from elsewhere", "/srv/ssd", root + "2 1 8:1 /opt /srv/ssd rw - ext4 /dev/sda1 rw", false},
		{"a subvolume", "/srv/ssd", root + "2 1 8:1 /srv/ssd /srv/ssd rw - btrfs /dev/sda1 subvol=/srv/ssd", false},
		{"commented out", "/srv/old", root, false},
		{"unknown mounts", "/srv/ssd", "", false},
	} {
		machine := fakeHost(t, map[string]string{"/proc/self/mountinfo": tt.mountinfo})
		if got := evaluateFstab(fstab, machine.mounts(), tt.dir); (got != nil) != tt.objects {
			t.Errorf("%s: got %+v, want a finding: %t", tt.name, got, tt.objects)
		}
	}
}
