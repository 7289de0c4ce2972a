//go:build virtualization

package lab

import (
	"fmt"
	"strings"
	"testing"
)

// These tests do not run in parallel, because each emulated machine keeps a core busy.

// The sizes that test/lab/vmguest uses.
const (
	vmScratchBytes = 16 << 20
	vmRecordBytes  = 33 * 512
)

var vmImages = map[string]string{"qcow2": vmPool + "/web.qcow2", "raw": vmPool + "/web-data.raw"}

// TestVirtualMachines follows the guide with the kernel's client, and loses the leader between its
// steps. The virtual machine writes to a qcow2 and a raw image all the time.
func TestVirtualMachines(t *testing.T) {
	v := newVMLab(t)
	v.followOnBoth("Attach the images")
	v.follow("Start the virtual machine")
	vm := v.connect(v.host1)

	v.follow("Image locks")
	for _, how := range []Loss{LossKill, LossLink, LossTransfer} {
		vm.failOver(how)
		v.wantLocked(v.host2, len(vmImages))
	}

	vm.fillAndDiscard()
	v.await("freed space", func() bool { return vm.filledImages() == 0 })

	vm = v.migrate(vm)
	v.wantLocked(v.host1, len(vmImages))

	mustAll(t, v.host2.Guest().Kill())
	loseLeader(t, v.cluster, nil, LossKill)
	v.follow("Restart a virtual machine after its host has died")
	restarted := v.connect(v.host1)
	restarted.wantRecordsOf(vm)

	v.shell(v.host1, "virsh destroy web")
	v.checkImage(v.host1)
	v.follow("Proxmox VE")
	checkEqual(t, v.cluster)
}

// TestVirtualMachineHostReturns cuts a host off, and starts its virtual machine elsewhere when its
// lease has expired. The first instance is still running, and must never write again.
func TestVirtualMachineHostReturns(t *testing.T) {
	v := newVMLab(t)
	v.followOnBoth("Attach the images")
	v.follow("Start the virtual machine")
	first := v.connect(v.host1)

	var drops []Drop
	for _, node := range v.cluster.Nodes {
		drops = append(drops, Drop{From: v.host1.Name, To: node.Name}, Drop{From: node.Name, To: v.host1.Name})
	}
	heal, err := v.lab.Net.Lose(drops...)
	mustAll(t, err)
	loseLeader(t, v.cluster, nil, LossKill)

	// No program but the new instance may touch the locks, since it has to revoke them itself.
	v.await("an expired lease", func() bool {
		locks := command(t, awaitHealthy(t, v.cluster), "volume", "locks", clusterVolume)
		return strings.Contains(locks, "silent since")
	})
	v.shell(v.host2, "virsh start web")
	second := v.connect(v.host2)
	second.wantRecordsOf(first)
	second.failOver(LossKill)

	mustAll(t, heal())
	first.wantFenced(second.healthy().Found)
	v.shell(v.host1, "virsh destroy web")
	second.awaitRecords()

	// An administrator who wrongly takes a host for dead must not get two writers either.
	command(t, awaitHealthy(t, v.cluster), "clients", "release", clusterVolume, v.host2.Addr)
	second.wantFenced(second.status.Load().Flushed + 100)

	v.shell(v.host2, "virsh destroy web")
	v.checkImage(v.host1)
	v.shell(v.host1, "virsh start web")
	v.connect(v.host1).wantRecordsOf(second)
	checkEqual(t, v.cluster)
}

// TestVirtualMachinesWithLibnfs is like TestVirtualMachines for QEMU's own client. It also checks
// that the guide's warnings are still true: that client neither locks nor discards.
func TestVirtualMachinesWithLibnfs(t *testing.T) {
	v := newVMLab(t)
	v.followOnBoth("Use QEMU's own NFS client")
	v.shell(v.host1, "sed 's/web.qcow2/web-data.raw/; s/qcow2/raw/; s/vda/vdb/' disk.xml >raw.xml\n"+
		"virsh attach-device web raw.xml --config")
	v.follow("Start the virtual machine")
	vm := v.connect(v.host1)

	for _, how := range []Loss{LossKill, LossLink, LossTransfer} {
		vm.failOver(how)
	}
	v.wantLocked(v.host2, 0)

	vm.fillAndDiscard()
	if got := vm.filledImages(); got != len(vmImages) {
		t.Errorf("filled images after a discard: got %d, want all, as the guide says", got)
	}

	vm = v.migrate(vm)

	mustAll(t, v.host2.Guest().Kill())
	loseLeader(t, v.cluster, nil, LossKill)
	v.checkImage(v.host1)
	v.shell(v.host1, "virsh start web")
	v.connect(v.host1).wantRecordsOf(vm)
	checkEqual(t, v.cluster)
}

// wantLocked checks how many of the images a host is refused because of their locks.
func (v *vmLab) wantLocked(host *Machine, want int) {
	v.t.Helper()
	var out string
	for format, image := range vmImages {
		// Opening a raw image for writing changes nothing, but opening a qcow2 image might.
		flags := "-f " + format
		if format == "qcow2" {
			flags += " -r"
		}
		printed, code := v.try(host, fmt.Sprintf("qemu-io %s -c length %s", flags, image))
		if want == 0 && code != 0 {
			v.t.Errorf("opening %s: got %s, want success", image, printed)
		}
		out += printed
	}

	if got := strings.Count(out, `"write" lock`); got != want {
		v.t.Errorf("locked images: got %d, want %d:\n%s", got, want, out)
	}
}

// checkImage checks the qcow2 image. Leaked clusters (exit code 3) are normal after QEMU has died.
func (v *vmLab) checkImage(host *Machine) {
	v.t.Helper()
	if out, code := v.try(host, "qemu-img check "+vmImages["qcow2"]); code != 0 && code != 3 {
		v.t.Errorf("qemu-img check: got exit code %d, want 0 or 3:\n%s", code, out)
	}
}

// filledImages returns how many images use space for their scratch area, besides their records.
func (vm *runningVM) filledImages() (count int) {
	vm.t.Helper()
	for _, image := range vmImages {
		// The machine keeps writing, so this count can only make the scratch area look larger.
		records := vm.healthy().Flushed

		var sectors int
		_, err := fmt.Sscan(vm.shell(vm.host2, "stat --cached=never -c %b "+image), &sectors)
		mustAll(vm.t, err)
		if sectors*512-records*vmRecordBytes > vmScratchBytes/8 {
			count++
		}
	}
	return count
}

// fillAndDiscard fills the scratch areas, kills the leader, and discards them.
func (vm *runningVM) fillAndDiscard() {
	vm.t.Helper()
	vm.do("fill")
	vm.failOver(LossKill)
	if got := vm.filledImages(); got != len(vmImages) {
		vm.t.Fatalf("filled images before a discard: got %d, want all", got)
	}
	vm.do("discard")
}

// migrate moves the virtual machine to host2 as the guide does. It kills the leader while both
// hosts have the images open, and again afterward.
func (v *vmLab) migrate(vm *runningVM) *runningVM {
	v.t.Helper()
	step := v.steps("Move a running virtual machine")[0]

	// At 1 MiB/s, the migration outlasts the failover.
	v.shell(v.host1, "virsh migrate-setspeed web 1; virsh migrate-setmaxdowntime web 5000")
	v.shell(v.host1, "(set +e; "+step.Command+"; echo exit code $?) >migration 2>&1 &")
	outcome := func() string { return v.shell(v.host1, "cat migration") }
	v.await("a migration in progress", func() bool {
		return outcome() != "" || strings.Contains(v.shell(v.host1, "virsh domjobinfo web || true"), "Memory processed")
	})
	vm.failOver(LossKill)

	v.shell(v.host1, "virsh migrate-setspeed web 1000")
	v.await("the end of the migration", func() bool { return strings.Contains(outcome(), "exit code") })
	if got := strings.TrimSpace(outcome()); got != "exit code 0" {
		v.t.Fatalf("%s: got %q, want only exit code 0", &step, got)
	}

	moved := v.connect(v.host2)
	if got, want := moved.healthy().Found, vm.healthy().Found; got != want {
		v.t.Errorf("the migration has restarted the machine: got %d records at boot, want %d", got, want)
	}
	moved.failOver(LossKill)
	return moved
}

// wantFenced checks that the machine gets an I/O error before it has more than limit records.
func (vm *runningVM) wantFenced(limit int) {
	vm.t.Helper()
	vm.await("an outcome of writing without locks", func() bool {
		status := vm.status.Load()
		return status.Error != "" || status.Flushed > limit
	})

	status := vm.status.Load()
	if status.Flushed > limit || !strings.Contains(status.Error, "input/output error") {
		vm.t.Fatalf("a machine without its locks: got %+v, want an I/O error and at most %d records", status, limit)
	}
}
