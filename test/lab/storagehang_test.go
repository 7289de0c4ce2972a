//go:build fencing

package lab

import (
	"strings"
	"testing"

	"holdfast/client/api"
)

// hangDisk makes all of a machine's I/O to the shared disk block forever.
const hangDisk = "dmsetup suspend --nolockfs --noflush shared-nfs"

// TestStorageHangsWatchdog hangs the disk of a group's volume on one machine. The watchdog resets
// the machine, and the client continues with its lock intact.
func TestStorageHangsWatchdog(t *testing.T) {
	p := newSharedDisk(t)
	loads, check := holdLock(t, p.Export(), bootGuests(t, p.l, 2))
	p.survives("d1", "d2", "the group's disk hangs", loads, func() {
		p.shell("d1", hangDisk)
		p.awaitReset("d1")
		p.shell("d2", "holdfast events | grep 'storage is hung on node d1'")
	})
	check()
}

// TestStorageHangsFenced does the same with a fencing device, and then hangs the other node's local
// disk.
func TestStorageHangsFenced(t *testing.T) {
	p := newVirshDisk(t)
	loads, check := holdLock(t, p.Export(), bootGuests(t, p.l, 2))
	p.survives("d1", "d2", "the group's disk hangs", loads, func() { p.shell("d1", hangDisk) })
	check()
	p.awaitFenced("d1")
	p.shell("d2", "holdfast group retry disk")
	p.survives("d2", "d1", "the holder's own disk hangs", loads, func() {
		p.shell("d2", "fsfreeze -f /var/lib/holdfast")
		p.shell("d1", "holdfast group retry disk &") // generates I/O on the disk
	})
	check()
	p.awaitFenced("d2")
}

// unmountGroup contains only a file system, on a disk that both machines can write to.
const unmountGroup = `
volumes: []
groups:
  - name: disk
    resources:
      - {mount: {device: /dev/mapper/shared-nfs, at: /srv/data, type: ext4}, timeout: 10s}
`

// TestUnmountHangs moves a file system whose disk hangs. The file system is no longer in any mount
// table but has writes in flight, so the other machine must not mount it.
func TestUnmountHangs(t *testing.T) {
	p := newKernelPair(t, "dmsetup")
	image := p.image("shared.disk", "64M")
	mustAll(t, run("mkfs.ext4", "-q", image))
	p.options = map[string]string{"d1": "ubd1c=" + image, "d2": "ubd1c=" + image}
	p.form(lvmMachine+"dmsetup create shared-nfs --noudevsync --table '0 131072 linear /dev/ubdb 0'; dmsetup mknodes", noWatchdog)
	p.share("cluster.yaml", unmountGroup)
	p.shell("d1", "mount /dev/mapper/shared-nfs /srv/data; holdfast config apply -f /mnt/cluster.yaml")
	runsOn := func(name string) func(*api.Status) bool {
		return func(s *api.Status) bool { return s.Groups[0].State == api.GroupRunning && s.Groups[0].Node == name }
	}
	p.awaitStatus("d1", "it runs", runsOn("d1"))
	p.shell("d1", "cp /bin/sh /srv/data; "+hangDisk+"; holdfast move disk --to d2 &")
	p.awaitStatus("d1", "status says why it stays", func(s *api.Status) bool {
		if s.Groups[0].Node != "d1" {
			t.Fatal("the group has left a machine that still writes to its disk")
		}
		return strings.Contains(strings.Join(s.Warnings(), " "), "storage is hung on node d1. The node will not be reset")
	})
	p.shell("d1", "dmsetup resume --noudevsync shared-nfs")
	p.awaitStatus("d1", "it has moved", runsOn("d2"))
	p.shell("d2", "cmp /bin/sh /srv/data/sh")
}
