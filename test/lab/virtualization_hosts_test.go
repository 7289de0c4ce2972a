//go:build virtualization

package lab

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/test/manual"
)

const (
	vmGuide = "../../docs/how-to/run-virtual-machines.md"
	// vmPool is where the guide mounts the export.
	vmPool = "/var/lib/libvirt/images/vms"
	// vmPort is the TCP port of a host that leads to the serial port of test/lab/vmguest.
	vmPort = "4555"
	// vmWait allows for an emulated machine inside user-mode Linux.
	vmWait = 3 * longWait
)

// vmHostScript does what Debian's package libvirt-daemon-system would, without systemd, and defines
// a virtual machine without disks. $FILES is the directory of vmLab.writeFiles.
const vmHostScript = `mkdir /run/etc /run/sshd /dev/pts
cd /etc
cp -a ld.so.cache alternatives netconfig services protocols rpc $FILES/hosts /run/etc
mount --bind /run/etc /etc
mount -t devpts none /dev/pts
ln -s /proc/self/fd/0 /dev/stdin
ln -s /proc/self/mounts /etc/mtab
for dir in /var/lib /var/log /var/cache /root; do mount -t tmpfs -o mode=755 none $dir; done
printf '%s:*:%s::/root:/bin/sh\n' root 0:0 sshd 100:100 libvirt-qemu 64055:64055 >/etc/passwd
printf '%s:x:%s:\n' root 0 libvirt-qemu 64055 >/etc/group
cp $FILES/vmlinuz $FILES/initrd /run

mkdir /root/.ssh
cp $FILES/id_ed25519 /root/.ssh
cp $FILES/id_ed25519.pub /root/.ssh/authorized_keys
echo "* $(cat $FILES/id_ed25519.pub)" >/root/.ssh/known_hosts
/usr/sbin/sshd -f /dev/null -h /root/.ssh/id_ed25519

# QEMU maps more memory for translated code than the host has.
echo 1 >/proc/sys/vm/overcommit_memory
mkdir -p /etc/libvirt /var/log/libvirt/qemu
echo 'auth_unix_rw = "none"
keepalive_interval = -1' >/etc/libvirt/libvirtd.conf
echo 'namespaces = []
cgroup_controllers = []
stdio_handler = "file"' >/etc/libvirt/qemu.conf

# libvirt waits for an ended QEMU to disappear, and the guest's process 1 reaps no orphans.
tini -s libvirtd >/var/log/libvirt/libvirtd.log 2>&1 &
until [ -S /run/libvirt/libvirt-sock ]; do kill -0 $!; sleep .1; done

virsh define /dev/stdin <<EOF
<domain type='qemu'>
  <name>web</name>
  <uuid>6f1c2a52-7d0e-4b53-9a41-3c5e8b7d9f10</uuid>
  <memory unit='MiB'>160</memory>
  <os>
    <type arch='x86_64' machine='pc'>hvm</type>
    <kernel>/run/vmlinuz</kernel>
    <initrd>/run/initrd</initrd>
    <cmdline>console=ttyS0 quiet no_timer_check mitigations=off cryptomgr.notests</cmdline>
  </os>
  <features><acpi/></features>
  <devices>
    <serial type='file'><source path='/var/log/libvirt/qemu/console.log'/></serial>
    <serial type='tcp'><source mode='bind' host='0.0.0.0' service='` + vmPort + `'/></serial>
    <controller type='usb' model='none'/>
    <memballoon model='none'/>
  </devices>
</domain>
EOF`

// vmLab has a cluster and the guide's two hosts, which are guests that run libvirt.
type vmLab struct {
	t            *testing.T
	lab          *Lab
	cluster      *Cluster
	host1, host2 *Machine
	// toLab replaces the guide's addresses with the lab's, and toGuide does the reverse.
	toLab, toGuide *strings.Replacer
}

// newVMLab follows the guide until both hosts have the storage pool, and the images exist.
func newVMLab(t *testing.T) *vmLab {
	needPrograms(t, "qemu-system-x86_64", "qemu-img", "libvirtd", "virsh", "sshd", "tini", "mount.nfs")
	lab := ForTest(t)
	cluster := formCluster(t, lab, ClusterOptions{Roles: DataNodes(3)})
	hosts, err := lab.BootMachines(t.Context(), 2)
	mustAll(t, err)

	v := &vmLab{t: t, lab: lab, cluster: cluster, host1: hosts[0], host2: hosts[1]}
	var toLab, toGuide []string
	for inGuide, inLab := range map[string]string{
		"10.0.0.50": clusterAddr,
		"10.0.0.21": v.host1.Addr,
		"10.0.0.22": v.host2.Addr,
	} {
		toLab = append(toLab, inGuide, inLab)
		toGuide = append(toGuide, inLab, inGuide)
	}
	v.toLab = strings.NewReplacer(toLab...)
	v.toGuide = strings.NewReplacer(toGuide...)
	command(t, cluster.Nodes[0], "export", "remove", clusterVolume, "/data")

	files := v.writeFiles()
	for i, host := range hosts {
		v.shell(host, fmt.Sprintf("hostname host%d; FILES=%s\n%s", i+1, files, vmHostScript))
	}

	v.follow("Create an export")
	v.followOnBoth("Add a storage pool to libvirt")
	v.follow("Create the images")
	return v
}

// writeFiles returns a directory with the files that both hosts need.
func (v *vmLab) writeFiles() string {
	t := v.t
	cache, err := os.UserCacheDir()
	mustAll(t, err)
	find := func(pattern string) string {
		found, _ := filepath.Glob(filepath.Join(cache, "holdfast-test/virtual-machine", pattern))
		if len(found) != 1 {
			t.Fatalf("%s: got %q, want one file; run `./dev setup virtualization`", pattern, found)
		}
		return found[0]
	}
	read := func(path string) []byte {
		data, err := os.ReadFile(path)
		mustAll(t, err)
		return data
	}

	dir := v.lab.Dir
	program, err := build(t.Context(), dir, "holdfast/test/lab/vmguest", "vmguest")
	mustAll(t, err)

	var image bytes.Buffer
	initramfs := &archive{w: &image}
	initramfs.file("init", modeProgram, read(program))
	for i, name := range []string{
		"virtio", "virtio_ring", "virtio_pci_legacy_dev", "virtio_pci_modern_dev", "virtio_pci", "virtio_blk",
	} {
		module := find("lib/modules/*/kernel/drivers/*/" + name + ".ko")
		initramfs.file(fmt.Sprint(i, name, ".ko"), modeFile, read(module))
	}
	mustAll(t, initramfs.close())

	hosts := fmt.Appendf(nil, "127.0.0.1 localhost\n%s host1\n%s host2\n", v.host1.Addr, v.host2.Addr)
	mustAll(t,
		os.WriteFile(filepath.Join(dir, "initrd"), image.Bytes(), 0o644),
		os.WriteFile(filepath.Join(dir, "vmlinuz"), read(find("boot/vmlinuz-*")), 0o644),
		os.WriteFile(filepath.Join(dir, "hosts"), hosts, 0o644),
		run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", filepath.Join(dir, "id_ed25519")))
	return dir
}

// shell runs a script that must succeed.
func (v *vmLab) shell(host *Machine, script string) string {
	v.t.Helper()
	out, code := v.try(host, script)
	if code != 0 {
		logs, _ := v.try(host, "tail /var/log/libvirt/qemu/*.log")
		v.t.Fatalf("%s: got exit code %d, want 0:\n%s\n%s", script, code, out, logs)
	}
	return out
}

// try runs a script on a host, and returns its output and exit code.
func (v *vmLab) try(host *Machine, script string) (out string, code int) {
	v.t.Helper()
	ctx, cancel := context.WithTimeout(v.t.Context(), vmWait)
	defer cancel()

	const marker = "the script's exit code: "
	out, err := host.Shell(ctx, fmt.Sprintf("cd /tmp; set +e; (set -e\n%s\n); printf %q$?", script, marker))
	mustAll(v.t, err)

	out, number, _ := strings.Cut(out, marker)
	code, err = strconv.Atoi(number)
	mustAll(v.t, err)
	return out, code
}

func (v *vmLab) steps(section string) []manual.Step {
	v.t.Helper()
	v.t.Logf("%s: %s", time.Now().Format(time.TimeOnly), section)
	steps, err := manual.ReadSection(vmGuide, section)
	mustAll(v.t, err)
	return steps
}

// follow runs the commands in a section of the guide.
func (v *vmLab) follow(section string) {
	v.t.Helper()
	for _, step := range v.steps(section) {
		if err := step.Check(v.runStep(&step)); err != nil {
			v.t.Error(err)
		}
	}
}

// followOnBoth is like follow, and then repeats the commands of host1 on host2.
func (v *vmLab) followOnBoth(section string) {
	v.t.Helper()
	v.follow(section)
	for _, step := range v.steps(section) {
		if step.Machine == "host1" {
			step.Machine = "host2"
			v.runStep(&step)
		}
	}
}

// runStep runs a command of the guide, and returns its output with the guide's addresses.
func (v *vmLab) runStep(step *manual.Step) string {
	v.t.Helper()
	script := v.toLab.Replace(step.Command)
	if step.Machine == "a" {
		// These commands have no quotes, so they need no shell.
		words := strings.Fields(script)
		return v.toGuide.Replace(command(v.t, awaitHealthy(v.t, v.cluster), words[1:]...))
	}

	hosts := map[string]*Machine{"host1": v.host1, "host2": v.host2}
	out, code := v.try(hosts[step.Machine], script)
	if code != step.Code {
		v.t.Fatalf("%s: got exit code %d, want %d:\n%s", step, code, step.Code, out)
	}
	return v.toGuide.Replace(out)
}

// await polls until met returns true.
func (v *vmLab) await(what string, met func() bool) {
	v.t.Helper()
	ctx, cancel := context.WithTimeout(v.t.Context(), vmWait)
	defer cancel()

	began := time.Now()
	for !met() {
		if ctx.Err() != nil {
			v.t.Fatalf("got a timeout, want %s", what)
		}
		wait.Pause(ctx, time.Second/4)
	}
	v.t.Logf("%s after %v", what, round(time.Since(began)))
}

// vmStatus is what test/lab/vmguest reports.
type vmStatus struct {
	Found, Flushed int
	Done, Error    string
}

// runningVM is a connection to the virtual machine on one host.
type runningVM struct {
	*vmLab
	conn   net.Conn
	status atomic.Pointer[vmStatus]
}

// connect waits until the virtual machine on a host is writing.
func (v *vmLab) connect(host *Machine) *runningVM {
	v.t.Helper()
	conn, err := v.lab.Net.Dial(v.t.Context(), net.JoinHostPort(host.Addr, vmPort))
	mustAll(v.t, err)
	v.t.Cleanup(func() { conn.Close() })

	vm := &runningVM{vmLab: v, conn: conn}
	go func() {
		for lines := bufio.NewScanner(conn); lines.Scan(); {
			// The first and the last line may be incomplete.
			var status vmStatus
			if err := json.Unmarshal(lines.Bytes(), &status); err == nil {
				vm.status.Store(&status)
			}
		}
	}()

	v.await("a running machine", func() bool { return vm.status.Load() != nil })
	vm.awaitRecords()
	return vm
}

// healthy returns the latest status, which must not have an error.
func (vm *runningVM) healthy() *vmStatus {
	vm.t.Helper()
	status := vm.status.Load()
	if status.Error != "" {
		vm.t.Fatalf("the virtual machine: got %+v, want no error", status)
	}
	return status
}

// awaitRecords waits for more records than can have been flushed but not yet reported.
func (vm *runningVM) awaitRecords() {
	vm.t.Helper()
	want := vm.healthy().Flushed + 30
	vm.await("further records", func() bool { return vm.healthy().Flushed >= want })
}

// do has the virtual machine carry out a command.
func (vm *runningVM) do(command string) {
	vm.t.Helper()
	_, err := fmt.Fprintln(vm.conn, command)
	mustAll(vm.t, err)
	vm.await("the end of "+command, func() bool { return vm.healthy().Done == command })
}

// failOver loses the leader, and brings that node back once the virtual machine writes again.
func (vm *runningVM) failOver(how Loss) {
	vm.t.Helper()
	vm.t.Logf("losing the leader by %s", how)
	heal, err := vm.cluster.Lose(vm.t.Context(), awaitHealthy(vm.t, vm.cluster), how)
	mustAll(vm.t, err)
	vm.awaitRecords()
	mustAll(vm.t, heal())
}

// wantRecordsOf checks that the machine has found all records that an earlier one had flushed.
func (vm *runningVM) wantRecordsOf(earlier *runningVM) {
	vm.t.Helper()
	got := vm.healthy().Found
	want := earlier.status.Load().Flushed
	vm.t.Logf("%d records were acknowledged, and %d are intact", want, got)
	if got < want {
		vm.t.Errorf("intact records after a restart: got %d, want at least %d", got, want)
	}
}
