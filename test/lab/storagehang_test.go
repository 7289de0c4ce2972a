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
	pair := newSharedDisk(t)
	loads, check := holdLock(t, pair.Export(), bootGuests(t, pair.l, 2))

	pair.survives("d1", "d2", "the group's disk hangs", loads, func() {
		pair.shell("d1", hangDisk)
		pair.awaitReset("d1")
		pair.shell("d2", "holdfast events | grep 'storage is hung on node d1'")
	})
	check()
}

// TestStorageHangsFenced does the same with a fencing device, and then hangs the other node's local
// disk.
func TestStorageHangsFenced(t *testing.T) {
	pair := newVirshDisk(t)
	loads, check := holdLock(t, pair.Export(), bootGuests(t, pair.l, 2))

	pair.survives("d1", "d2", "the group's disk hangs", loads, func() { pair.shell("d1", hangDisk) })
	check()
	pair.awaitFenced("d1")
	pair.shell("d2", "holdfast group retry disk")

	pair.survives("d2", "d1", "the holder's own disk hangs", loads, func() {
		pair.shell("d2", "fsfreeze -f /var/lib/holdfast")
		pair.shell("d1", "holdfast group retry disk &") // generates I/O on the disk
	})
	check()
	pair.awaitFenced("d2")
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
	pair := newKernelPair(t, "dmsetup")
	image := pair.image("shared.disk", "64M")
	mustAll(t, run("mkfs.ext4", "-q", image))
	pair.options = map[string]string{"d1": "ubd1c=" + image, "d2": "ubd1c=" + image}
	pair.form(lvmMachine+"dmsetup create shared-nfs --noudevsync --table '0 131072 linear /dev/ubdb 0'; "+
		"dmsetup mknodes", noWatchdog)

	pair.share("cluster.yaml", unmountGroup)
	pair.shell("d1", "mount /dev/mapper/shared-nfs /srv/data; holdfast config apply -f /mnt/cluster.yaml")
	runsOn := func(name string) func(*api.Status) bool {
		return func(s *api.Status) bool { return s.Groups[0].State == api.GroupRunning && s.Groups[0].Node == name }
	}
	pair.awaitStatus("d1", "it runs", runsOn("d1"))

	pair.shell("d1", "cp /bin/sh /srv/data; "+hangDisk+"; holdfast move disk --to d2 &")
	pair.awaitStatus("d1", "status says why it stays", func(s *api.Status) bool {
		if s.Groups[0].Node != "d1" {
			t.Fatalf("the group is on node %q, want it to stay on d1, which still writes to its disk", s.Groups[0].Node)
		}
		warnings := strings.Join(s.Warnings(), " ")
		return strings.Contains(warnings, "storage is hung on node d1. The node will not be reset")
	})

	pair.shell("d1", "dmsetup resume --noudevsync shared-nfs")
	pair.awaitStatus("d1", "it has moved", runsOn("d2"))
	pair.shell("d2", "cmp /bin/sh /srv/data/sh")
}
