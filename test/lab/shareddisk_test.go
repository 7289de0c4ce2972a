//go:build drbd || fencing || setups

package lab

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"holdfast/client/api"
)

// pairMachine is the boot script of a machine in a pair. The node's files are on the machine's
// local disk.
const pairMachine = `
mkdir -p /dev/pts /var/lib/holdfast /run/bin; mount -t devpts none /dev/pts
ln -s /mnt/holdfast /run/bin; PATH=$PATH:/run/bin
mount /dev/ubda /var/lib/holdfast
%s
[ ! -e /var/lib/holdfast/identity ] || holdfast serve &
holdfast node run-groups --watchdog %s &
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

// newKernelPair prepares a pair. It fails the test if the programs or the resource agents are not
// installed.
func newKernelPair(t *testing.T, programs ...string) kernelPair {
	t.Helper()
	k := newKernels(t)
	for _, program := range append(programs, "/usr/lib/ocf/resource.d/heartbeat/Filesystem") {
		if _, err := exec.LookPath(program); err != nil {
			t.Fatal(err)
		}
	}
	return kernelPair{k}
}

// service starts a script at servicesAddr, and waits until it listens.
func (p kernelPair) service(script, argument string) {
	p.t.Helper()
	netns, err := p.l.Net.AddNode("services", servicesAddr)
	mustAll(p.t, err)

	process, err := startProcess(p.l.spawn, netns, "services", filepath.Join(p.l.Dir, "services.log"), "sh",
		"-ec", script, argument)
	mustAll(p.t, err)
	p.l.onClose(process.Kill)

	p.until("the service listens", func() (bool, string) {
		return strings.Contains(process.tail(10), "listening"), process.tail(10)
	})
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

	p.shell("d1", "holdfast init --no-start --tick 50ms --peer "+kernelAddrs["d1"]+":7420; "+
		"holdfast serve & until holdfast node add -o json >/mnt/token; do sleep 1; done")
	var token api.TokenResult
	mustAll(p.t, p.read("token", &token))

	p.shell(
		"d2", "holdfast join "+token.Address+" --token "+token.Token+" --no-start --peer "+kernelAddrs["d2"]+
			":7420; holdfast serve &")
	p.awaitStatus("d1", "both vote", func(s *api.Status) bool { return len(s.Quorum.Voters) == 2 })
}

// read decodes a JSON file that a machine has written to the shared directory.
func (p kernelPair) read(name string, into any) error {
	text, err := os.ReadFile(filepath.Join(p.shared, name))
	if err != nil {
		return err
	}
	return json.Unmarshal(text, into)
}

// awaitStatus waits until a machine's status satisfies the condition.
func (p kernelPair) awaitStatus(name, what string, met func(s *api.Status) bool) {
	p.t.Helper()
	p.until(what, func() (bool, string) {
		var status api.Status
		p.shell(name, "sleep 2; nice holdfast status -o json >/mnt/status 2>/dev/null || true")
		err := p.read("status", &status)
		return err == nil && met(&status), fmt.Sprintf("%q %+v %v", status.Warnings(), status.Groups, err)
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

// Export implements Server.
func (kernelPair) Export() Export {
	return Export{Addr: clusterAddr, Path: "/srv/data", Port: clusterNFSPort}
}

// startHypervisor starts the server that fence_virsh connects to. It returns the script that makes
// machines trust that server.
func (p kernelPair) startHypervisor() string {
	p.share("virsh", fmt.Sprintf(virsh, p.l.Dir))
	p.service(hypervisor, p.shared)
	return "\nmkdir /etc/ssh; echo " + servicesAddr + " $(cat /mnt/host.pub) >/etc/ssh/ssh_known_hosts\n"
}

// virshDevice is the fencing device specification, to which the machine's name must be appended.
const virshDevice = "fence_virsh ip=" + servicesAddr +
	" username=root identity_file=/mnt/id login_timeout=30 shell_timeout=30 plug="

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
		p.t.Fatalf("%s still runs, want it powered off before it is asked to start", name)
	}

	p.boot(name)
}
