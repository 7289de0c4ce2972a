//go:build clients

package lab

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"holdfast/test/seed"
)

// TestAllocate reserves space with fallocate. What was promised can be written when the disks are
// full, what is not there is not promised, and du is exact.
func TestAllocate(t *testing.T) {
	t.Parallel()
	needPrograms(t, "mount.nfs", "fallocate")
	cluster, guests := startClusterOf(t, ForTest(t), ClusterOptions{Roles: DataNodes(3), DiskBytes: 640 << 20}, 1)
	guest := guests[0]
	sh(t, guest, "mount -t nfs -o vers=4.2 "+clusterAddr+":/data /mnt")

	const holes = `cd /mnt; truncate -s 1T thin
for i in $(seq 1 150); do dd if=/dev/zero of=thin bs=4k count=1 seek=$((i*1000)) conv=notrunc status=none; done
dd if=/dev/zero of=thin bs=4k count=1 seek=1000 conv=notrunc,fsync status=none
fallocate -p -o 8192000 -l 4096 thin; du -k thin`
	if got := strings.Fields(sh(t, guest, holes)); len(got) == 0 || got[0] != "596" {
		t.Errorf("du of 149 blocks: got %q, want 596 KiB", got)
	}

	promised := strings.Fields(sh(t, guest,
		`cd /mnt; for f in 1 2 3 4; do if fallocate -l 160M $f 2>/dev/null; then echo $f; fi; done`))
	if len(promised) == 0 || len(promised) > 3 {
		t.Fatalf("files %v have reserved 160 MiB each on disks of 640 MiB, want 1 to 3 files", promised)
	}

	sh(t, guest, `cd /mnt; ! dd if=/dev/zero of=filler bs=1M count=640 oflag=direct 2>/dev/null`)
	sh(t, guest, `cd /mnt; dd if=/dev/zero of=`+promised[0]+
		` bs=1M count=160 conv=notrunc,fsync status=none; rm 1 2 3 4 filler; cd /; umount /mnt`)
	checkEqual(t, cluster)
}

// TestWrittenOnce counts the bytes that each disk receives while a client writes a large file.
func TestWrittenOnce(t *testing.T) {
	t.Parallel()
	needPrograms(t, "mount.nfs")
	const size = 256 << 20
	cluster, guests := startClusterOf(t, ForTest(t), ClusterOptions{Roles: DataNodes(3), DiskBytes: 2 << 30}, 1)
	written := func() (all []int64) {
		for _, n := range cluster.Nodes {
			bytes, err := n.Disk.Written()
			mustAll(t, err)
			all = append(all, bytes)
		}
		return all
	}

	sh(t, guests[0], "mount -t nfs -o vers=4.2 "+clusterAddr+":/data /mnt")
	before := written()
	sh(t, guests[0],
		fmt.Sprintf("dd if=/dev/zero of=/mnt/f bs=1M count=%d conv=fsync status=none; umount /mnt", size>>20))
	checkEqual(t, cluster)

	for i, after := range written() {
		ratio := float64(after-before[i]) / size
		t.Logf("node %s wrote %.3f bytes for each byte", cluster.Nodes[i].Name, ratio)
		if ratio < 1 || ratio > 1.2 {
			t.Errorf("node %s wrote %.3f bytes for each byte, want 1 to 1.2", cluster.Nodes[i].Name, ratio)
		}
	}
}

// TestApplicationsOnRottingDisk runs programs that have checksums of their own while the leader's
// disk is being corrupted.
func TestApplicationsOnRottingDisk(t *testing.T) {
	t.Parallel()
	needPrograms(t, "mount.nfs", "qemu-img", "qemu-io", "setpriv")
	postgres, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb")
	if len(postgres) == 0 {
		t.Fatal("needs the package postgresql")
	}

	cluster, guests := startCluster(t, ForTest(t), 1)
	guest := guests[0]
	leader := awaitHealthy(t, cluster)
	sh(t, guest, "mount -t nfs -o vers=4.2 "+clusterAddr+":/data /mnt")
	stop := rotContinuously(leader, seed.Rand(t))
	defer stop()

	sh(t, guest, "qemu-img create -q -f qcow2 /mnt/vm.qcow2 100G")
	for _, do := range []string{"write", "read"} { // requests of 512 bytes, 5 KiB and 1 MiB
		sh(t, guest,
			`for i in $(seq 1 40); do echo "`+do+` -q -P $i $((i*2000000384)) 512"; echo "`+do+
				` -q -P $i $((i*2000000384+512)) 5k"; echo "`+do+` -q -P $i $((i*2))G 1M"; done |
qemu-io -t none /mnt/vm.qcow2 >/tmp/out; qemu-img check -q /mnt/vm.qcow2; ! grep -i fail /tmp/out`)
	}

	as := "cd /tmp; setpriv --reuid 65534 --regid 65534 --clear-groups " + filepath.Dir(postgres[0]) + "/"
	uncache := "sync; echo 1 >/proc/sys/vm/drop_caches; "
	sh(t, guest, "chmod 1777 /tmp; mkdir /mnt/pg; chown 65534 /mnt/pg; "+as+
		"initdb --no-sync --data-checksums -A trust -D /mnt/pg")
	sh(t, guest, as+
		`pg_ctl -w -D /mnt/pg -l /mnt/pg/log -o "-k /tmp -c listen_addresses= -c shared_buffers=2MB `+
		`-c dynamic_shared_memory_type=sysv" start || { cat /mnt/pg/log; false; }`)
	sh(t, guest, as+"pgbench -h /tmp -i -q -s 2 postgres")
	for range 3 {
		sh(t, guest, uncache+as+"pgbench -h /tmp -T 8 -c 2 postgres")
	}

	sh(t, guest, as+"pg_ctl -w -D /mnt/pg stop")
	out := sh(t, guest, uncache+as+"pg_checksums --check -D /mnt/pg; ! grep -i 'invalid page' /mnt/pg/log")
	sh(t, guest, "umount /mnt")
	if !strings.Contains(out, "Bad checksums:  0") {
		t.Errorf("pg_checksums: got %q, want no bad checksums", out)
	}

	flips := stop()
	volume, err := leader.volume(t.Context(), clusterVolume)
	if err != nil || !volume.Serving || volume.Scrubs[0].RepairedBytes == 0 {
		t.Fatalf("the leader after %d flipped bits: got serving %t, scrubs %+v and error %v, "+
			"want it serving with repaired bytes", flips, volume.Serving, volume.Scrubs, err)
	}
	t.Logf("%d bits were flipped, and reads have repaired %d bytes", flips, volume.Scrubs[0].RepairedBytes)
	checkEqual(t, cluster)
}
