package lab

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"holdfast/internal/admin/api"
)

// pairMachine is the boot script of a machine in a pair. The node's files are on the machine's
// local disk.
const pairMachine = `
mkdir -p /dev/pts /var/lib/holdfast /run/bin; mount -t devpts none /dev/pts
ln -s /mnt/holdfast /run/bin; PATH=$PATH:/run/bin
mount /dev/ubda /var/lib/holdfast
%s
[ ! -e /var/lib/holdfast/identity ] || holdfast serve &
holdfast run-groups --watchdog %s &
echo $! >/run/groups.pid
`

// lvmMachine makes LVM work without udev and preserves the administrator's configuration across
// reboots.
const lvmMachine = `
modprobe -d /run/kernel -a dm-mod xfs
echo 'devices { types = ["ubd", 16] hints = "none" obtain_device_list_from_udev = 0 }
activation { udev_sync = 0 udev_rules = 0 monitoring = 0 }' >/etc/lvm/lvm.conf
touch /mnt/lvm-$name.conf; ln -sf /mnt/lvm-$name.conf /etc/lvm/lvmlocal.conf
`

const (
	// servicesAddr is the address of the iSCSI target and the hypervisor.
	servicesAddr = "10.94.0.80"
	bookDisk     = "/dev/disk/by-id/wwn-0x6001"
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

// hypervisor allows root to log in over ssh with a key that it creates in the directory $0, which
// also contains virsh.
const hypervisor = `
mount -t tmpfs none /run; mkdir /run/sshd
for key in host id; do ssh-keygen -q -t ed25519 -N '' -f $0/$key; done
exec /usr/sbin/sshd -De -f /dev/null -h $0/host -o AuthorizedKeysFile=$0/id.pub -o StrictModes=no \
	-o PasswordAuthentication=no -o "SetEnv=PATH=$0:/usr/bin HISTFILE=/dev/null"`

// virsh implements the part of libvirt that fence_virsh needs. A guest's PID is in %[1]s/NAME/pid.
// The test boots the guests that are asked to start.
const virsh = `#!/bin/bash
pid=$(<%[1]s/$2/pid)
case $1 in
domstate) if [ -e /proc/$pid -o -e %[1]s/start-$2 ]; then echo running; else echo shut off; fi ;;
destroy) rm -f %[1]s/start-$2; kill -KILL -- -$pid ;;
start) touch %[1]s/start-$2 ;;
esac
`

// kernelPair is a cluster of only the machines d1 and d2.
type kernelPair struct{ *kernels }

func newKernelPair(t *testing.T, programs ...string) kernelPair {
	t.Helper()
	long(t)
	k := newKernels(t)
	for _, program := range append(programs, "/usr/lib/ocf/resource.d/heartbeat/Filesystem") {
		if _, err := exec.LookPath(program); err != nil {
			t.Skip(err)
		}
	}
	return kernelPair{k}
}

// service starts a script at servicesAddr, and waits until it listens.
func (p kernelPair) service(script, argument string) {
	p.t.Helper()
	netns, err := p.l.Net.AddNode("services", servicesAddr)
	mustAll(p.t, err)
	s, err := startProcess(p.l.spawn, netns, "services", filepath.Join(p.l.Dir, "services.log"), "sh", "-ec", script, argument)
	mustAll(p.t, err)
	p.l.onClose(s.Kill)
	p.until("the service listens", func() (bool, string) { return strings.Contains(s.tail(10), "listening"), s.tail(10) })
}

// image creates an empty disk image.
func (p kernelPair) image(name, size string) string {
	file := filepath.Join(p.l.Dir, name)
	mustAll(p.t, run("truncate", "-s", size, file))
	return file
}

// form boots the machines and creates the cluster. Guests are slow, so it uses the longest tick
// that leaves the leases and the fencing delay at their defaults.
func (p kernelPair) form(prepare, watchdog string) {
	p.t.Helper()
	for name := range kernelAddrs {
		mustAll(p.t, run("mkfs.ext4", "-q", p.image(name+".disk", "4G")))
		p.add(name, fmt.Sprintf(pairMachine, prepare, watchdog))
	}
	p.shell("d1", "holdfast init --no-start --tick 50ms --peer "+kernelAddrs["d1"]+":7420; holdfast serve & until holdfast node add -o json >/mnt/token; do sleep 1; done")
	var token api.TokenResult
	mustAll(p.t, p.read("token", &token))
	p.shell("d2", "holdfast join "+token.Address+" --token "+token.Token+" --no-start --peer "+kernelAddrs["d2"]+":7420; holdfast serve &")
	p.awaitStatus("d1", "both vote", func(s *api.Status) bool { return len(s.Quorum.Voters) == 2 })
}

func (p kernelPair) read(name string, into any) error {
	text, err := os.ReadFile(filepath.Join(p.shared, name))
	if err != nil {
		return err
	}
	return json.Unmarshal(text, into)
}

// awaitStatus waits until a machine's status satisfies the condition.
func (p kernelPair) awaitStatus(name, what string, is func(s *api.Status) bool) {
	p.t.Helper()
	p.until(what, func() (bool, string) {
		var s api.Status
		p.shell(name, "sleep 2; nice holdfast status -o json >/mnt/status 2>/dev/null || true")
		err := p.read("status", &s)
		return err == nil && is(&s), fmt.Sprintf("%q %+v %v", s.Warnings, s.Groups, err)
	})
}

// survives injects a fault into a healthy pair whose group runs on holder, and waits until one node
// remains.
func (p kernelPair) survives(holder, left, what string, loads []*Load, do func()) {
	p.t.Helper()
	p.awaitStatus(left, "the pair is whole", isRedundant)
	p.shell(left, "holdfast move files --to "+holder)
	p.awaitStatus(left, "the pair is whole", isRedundant)
	p.timed(what, loads, func() {
		do()
		p.awaitStatus(left, left+" goes on alone", isAlone)
	})
}

// serveFiles makes files on LVM and XFS on a disk, and serves them from a group. first holds the
// flags of the resources before LVM.
func (p kernelPair) serveFiles(disk, first string) {
	p.shell("d1", "vgcreate shared "+disk+`; lvcreate -l 100%FREE -n nfs shared; mkfs.xfs -q -K /dev/shared/nfs
		mount /dev/shared/nfs /srv/data; cp /bin/sh /srv/data/old; umount /srv/data`)
	for _, name := range []string{"d2", "d1"} {
		p.shell(name, `echo 'global { system_id_source = "uname" }' >>/etc/lvm/lvmlocal.conf; vgchange --activate n shared`)
	}
	p.shell("d1", `vgchange --setautoactivation n shared; vgchange --yes --systemid d1 shared
		holdfast group create disk --prefer d1 `+first+` --lvm shared --mount '/dev/shared/nfs /srv/data xfs' --volumes /srv/data/holdfast
		holdfast adopt /srv/data --group disk --name files --address `+clusterAddr+`/24 --client 10.94.0.0/24:rw,no_root_squash`)
}

// Export implements Server.
func (kernelPair) Export() Export {
	return Export{Addr: clusterAddr, Path: "/srv/data", Port: clusterNFSPort}
}

// newSharedDisk creates a pair of two kernels that fence each other through an iSCSI disk.
func newSharedDisk(t *testing.T) kernelPair {
	p := newKernelPair(t, "lvm", "mkfs.xfs", "sg_persist", "tgtd", "iscsistart")
	p.service(iscsiTarget, p.image("shared.disk", "4G"))
	p.form(lvmMachine+iscsiMachine, softWatchdog)
	p.shell("d1", "for name in d1 d2; do holdfast node fence $name reservation device="+bookDisk+"; done")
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
	p := newSharedDisk(t)
	guests := bootGuests(t, p.l, 2)
	loads, check := holdLock(t, p.Export(), guests)
	p.awaitStatus("d1", "the pair is whole", isRedundant)
	p.timed("a planned move", loads, func() { p.shell("d1", "holdfast standby d1; holdfast unstandby d1") })
	check()
	const refusesWrites = "dd if=/dev/sda of=/tmp/first count=1 iflag=direct; ! dd if=/tmp/first of=/dev/sda oflag=direct"
	p.shell("d1", refusesWrites)

	p.survives("d2", "d2", "the network between the two is cut", loads, func() { mustAll(t, p.l.Net.Separate(true, "d1", "d2")) })
	p.awaitStatus("d1", "the loser waits", func(s *api.Status) bool { return strings.Contains(fmt.Sprint(s.Warnings), "may have newer data") })
	p.shell("d1", "! holdfast node confirm-off d2")
	mustAll(t, p.l.Net.Separate(false, "d1", "d2"))
	check()

	p.survives("d2", "d1", "the holder is killed", loads, func() { mustAll(t, p.machines["d2"].Kill()) })
	check()
	p.boot("d2")

	p.survives("d1", "d2", "the holder's run-groups stands still", loads, func() {
		p.shell("d1", "kill -STOP $(cat /run/groups.pid)")
		p.awaitReset("d1")
	})
	check()
	p.boot("d1")

	p.awaitStatus("d2", "the pair is whole", isRedundant)
	full := startLoads(t, p, guests, "4.2")
	p.survives("d2", "d1", "the holder is killed under load", full, func() { mustAll(t, p.machines["d2"].Kill()) })
	check()
	_, err := loads[0].Stop()
	mustAll(t, err)
	stopLoads(t, p, guests, full, "4.2")
	p.shell("d1", "holdfast volume release files /srv/data --yes=files; cmp /bin/sh /srv/data/old")
}

// startHypervisor starts the server that fence_virsh connects to. It returns the script that makes
// machines trust that server.
func (p kernelPair) startHypervisor() string {
	p.share("virsh", fmt.Sprintf(virsh, p.l.Dir))
	p.service(hypervisor, p.shared)
	return "\nmkdir /etc/ssh; echo " + servicesAddr + " $(cat /mnt/host.pub) >/etc/ssh/ssh_known_hosts\n"
}

// virshDevice is the fencing device specification, to which the machine's name must be appended.
const virshDevice = "fence_virsh ip=" + servicesAddr + " username=root identity_file=/mnt/id login_timeout=30 shell_timeout=30 plug="

// awaitFenced waits until a machine has been killed and asked to start again, and boots it.
func (p kernelPair) awaitFenced(name string) {
	p.t.Helper()
	p.until(name+" is turned on again", func() (bool, string) {
		_, err := os.Stat(filepath.Join(p.l.Dir, "start-"+name))
		return err == nil, ""
	})
	select {
	case <-p.machines[name].Done():
	default:
		p.t.Fatalf("%s was never off", name)
	}
	p.boot(name)
}

// newVirshDisk creates a pair on a disk without reservations, and without watchdogs.
func newVirshDisk(t *testing.T) kernelPair {
	p := newKernelPair(t, "lvm", "mkfs.xfs", "fence_virsh", "sshd", "ssh")
	disk := "ubd1c=" + p.image("shared.disk", "4G")
	p.options = map[string]string{"d1": disk, "d2": disk}
	p.form(lvmMachine+p.startHypervisor(), noWatchdog)
	p.shell("d1", "for name in d1 d2; do holdfast node fence $name "+virshDevice+"$name; done")
	p.serveFiles("/dev/ubdb", "")
	return p
}

// TestFenceVirsh makes the real fence_virsh kill a suspended guest and a partitioned guest.
func TestFenceVirsh(t *testing.T) {
	p := newVirshDisk(t)
	loads, check := holdLock(t, p.Export(), bootGuests(t, p.l, 2))
	p.survives("d1", "d2", "the holder is suspended", loads, func() { mustAll(t, run("kill", "-STOP", strconv.Itoa(p.machines["d1"].Pid()))) })
	check()
	p.awaitFenced("d1")
	p.survives("d2", "d2", "the other one is cut off", loads, func() { mustAll(t, p.l.Net.Cut("d1")) })
	check()
	p.awaitFenced("d1")
	mustAll(t, p.l.Net.Reconnect("d1"))
	p.awaitStatus("d2", "the pair is whole", isRedundant)
}

// TestDRBDPair loses each of two machines that use DRBD, whose own fencing must wait for the pair's
// fencing.
func TestDRBDPair(t *testing.T) {
	p := newKernelPair(t, "drbdadm", "fence_virsh", "sshd", "ssh")
	p.options = map[string]string{"d1": "ubd1=" + p.image("d1.drbd", "512M"), "d2": "ubd1=" + p.image("d2.drbd", "512M")}
	p.share("drbd.conf", strings.Replace(fmt.Sprintf(drbdConfig, kernelAddrs["d1"], kernelAddrs["d2"]), "ubda", "ubdb", 1))
	p.form(drbdMachine+p.startHypervisor(), softWatchdog)
	p.shell("d1", `for name in d1 d2; do holdfast node fence $name `+virshDevice+`$name; done
		holdfast group create disk --nodes d1,d2 --prefer d1 --drbd r0 --mount '/dev/drbd0 /srv/data ext4' --volumes /srv/data/holdfast
		holdfast volume create files --group disk --export /srv/data --address `+clusterAddr+`/24 --reserve 64MiB --client 10.94.0.0/24:rw,no_root_squash`)
	loads, check := holdLock(t, p.Export(), bootGuests(t, p.l, 2))
	p.awaitStatus("d1", "the pair is whole", isRedundant)
	p.shell("d1", "holdfast move files --to d1")
	p.awaitStatus("d1", "the pair is whole", isRedundant)
	p.timed("a planned move", loads, func() { p.shell("d1", "holdfast move files --to d2") })
	p.survives("d1", "d1", "the secondary is killed", loads, func() { mustAll(t, p.machines["d2"].Kill()) })
	check()
	p.awaitFenced("d2")
	p.survives("d1", "d2", "the primary is killed", loads, func() { mustAll(t, p.machines["d1"].Kill()) })
	check()
}
