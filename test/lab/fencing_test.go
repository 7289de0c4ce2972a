//go:build fencing

package lab

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"holdfast/client/api"
)

const iscsiMachine = `
modprobe -d /run/kernel -a iscsi_tcp sd_mod
iscsistart -i iqn.2026-01.lab:$name -t iqn.2026-01.lab:disk -g 1 -a ` + servicesAddr + ` \
	-P 'node.conn[0].timeo.noop_out_interval=0' -P 'node.conn[0].timeo.noop_out_timeout=0'
until [ -e /dev/sda ]; do sleep 0.2; done
mkdir -p /dev/disk/by-id; ln -s /dev/sda ` + bookDisk

// iscsiTarget serves the image $0.
const iscsiTarget = `
mount -t tmpfs none /run
(
	until tgtadm --lld iscsi --op new --mode target --tid 1 -T iqn.2026-01.lab:disk; do sleep 0.2; done
	tgtadm --lld iscsi --op new --mode logicalunit --tid 1 --lun 1 -b $0
	tgtadm --lld iscsi --op bind --mode target --tid 1 -I ALL && echo listening
) &
exec tgtd -f`

// serveFiles makes files on LVM and XFS on a disk, and serves them from a group. first holds the
// flags of the resources before LVM.
func (p kernelPair) serveFiles(disk, first string) {
	p.shell("d1", "vgcreate shared "+disk+`; lvcreate -l 100%FREE -n nfs shared; mkfs.xfs -q -K /dev/shared/nfs
		mount /dev/shared/nfs /srv/data; cp /bin/sh /srv/data/old; umount /srv/data`)
	for _, name := range []string{"d2", "d1"} {
		p.shell(name,
			`echo 'global { system_id_source = "uname" }' >>/etc/lvm/lvmlocal.conf; vgchange --activate n shared`)
	}
	p.shell("d1", `vgchange --setautoactivation n shared; vgchange --yes --systemid d1 shared
		holdfast group create disk --prefer d1 `+first+
		` --lvm shared --mount '/dev/shared/nfs /srv/data xfs' --volumes /srv/data/holdfast
		holdfast volume adopt /srv/data --group disk --name files --address `+clusterAddr+
		`/24 --client 10.94.0.0/24:rw,no_root_squash`)
}

// newSharedDisk creates a pair of two kernels that fence each other through an iSCSI disk.
func newSharedDisk(t *testing.T) kernelPair {
	p := newKernelPair(t, "lvm", "mkfs.xfs", "sg_persist", "tgtd", "iscsistart")
	p.service(iscsiTarget, p.image("shared.disk", "4G"))
	p.form(lvmMachine+iscsiMachine, softWatchdog)
	p.shell("d1", "for name in d1 d2; do holdfast node set $name --fence 'reservation device="+bookDisk+"'; done")
	p.serveFiles(bookDisk, "--reservation "+bookDisk)
	return p
}

// awaitReset waits until a machine is reset by its watchdog.
func (p *kernels) awaitReset(name string) {
	p.t.Helper()
	// User-mode Linux logs the reset, and then hangs or reboots without its network.
	p.until("the watchdog resets "+name, func() (bool, string) {
		return strings.Contains(p.machines[name].tail(1000), "softdog: Initiating system reboot"), ""
	})
	mustAll(p.t, p.machines[name].Kill())
}

// TestSharedDisk moves the volume and loses each machine while a client holds a lock.
func TestSharedDisk(t *testing.T) {
	pair := newSharedDisk(t)
	guests := bootGuests(t, pair.l, 2)
	loads, check := holdLock(t, pair.Export(), guests)

	pair.awaitStatus("d1", "the pair is whole", isRedundant)
	pair.timed("a planned move", loads, func() { pair.shell("d1", "holdfast standby d1; holdfast unstandby d1") })
	check()
	const refusesWrites = "dd if=/dev/sda of=/tmp/first count=1 iflag=direct; " +
		"! dd if=/tmp/first of=/dev/sda oflag=direct"
	pair.shell("d1", refusesWrites)

	pair.survives("d2", "d2", "the network between the two is cut", loads, func() {
		mustAll(t, pair.l.Net.Separate(true, "d1", "d2"))
	})
	pair.awaitStatus("d1", "the loser waits", func(s *api.Status) bool {
		return strings.Contains(fmt.Sprint(s.Warnings()), "may have newer data")
	})
	pair.shell("d1", "! holdfast node confirm-off d2")
	mustAll(t, pair.l.Net.Separate(false, "d1", "d2"))
	check()

	pair.survives("d2", "d1", "the holder is killed", loads, func() { mustAll(t, pair.machines["d2"].Kill()) })
	check()
	pair.boot("d2")

	pair.survives("d1", "d2", "the holder's run-groups stands still", loads, func() {
		pair.shell("d1", "kill -STOP $(cat /run/groups.pid)")
		pair.awaitReset("d1")
	})
	check()
	pair.boot("d1")

	pair.awaitStatus("d2", "the pair is whole", isRedundant)
	full := startLoads(t, pair, guests, "4.2")
	pair.survives("d2", "d1", "the holder is killed under load", full, func() {
		mustAll(t, pair.machines["d2"].Kill())
	})
	check()

	_, err := loads[0].Stop()
	mustAll(t, err)
	stopLoads(t, pair, guests, full, "4.2")
	pair.shell("d1", "holdfast volume release files /srv/data --yes=files; cmp /bin/sh /srv/data/old")
}

// newVirshDisk creates a pair on a disk without reservations, and without watchdogs.
func newVirshDisk(t *testing.T) kernelPair {
	p := newKernelPair(t, "lvm", "mkfs.xfs", "fence_virsh", "sshd", "ssh")
	disk := "ubd1c=" + p.image("shared.disk", "4G")
	p.options = map[string]string{"d1": disk, "d2": disk}
	p.form(lvmMachine+p.startHypervisor(), noWatchdog)
	p.shell("d1", "for name in d1 d2; do holdfast node set $name --fence \""+virshDevice+"$name\"; done")
	p.serveFiles("/dev/ubdb", "")
	return p
}

// TestFenceVirsh makes the real fence_virsh kill a suspended guest and a partitioned guest.
func TestFenceVirsh(t *testing.T) {
	pair := newVirshDisk(t)
	loads, check := holdLock(t, pair.Export(), bootGuests(t, pair.l, 2))

	pair.survives("d1", "d2", "the holder is suspended", loads, func() {
		mustAll(t, run("kill", "-STOP", strconv.Itoa(pair.machines["d1"].Pid())))
	})
	check()
	pair.awaitFenced("d1")

	pair.survives("d2", "d2", "the other one is cut off", loads, func() { mustAll(t, pair.l.Net.Cut("d1")) })
	check()
	pair.awaitFenced("d1")

	mustAll(t, pair.l.Net.Reconnect("d1"))
	pair.awaitStatus("d2", "the pair is whole", isRedundant)
}
