//go:build packaging

package packaging

import "testing"

// ownMountScript writes more data to the real daemon through a local mount than the machine has
// memory, while much of that memory is already in use.
const ownMountScript = guestPrelude + `
holdfast init --cluster one --peer 10.94.0.1:7420
holdfast volume create main --copies 1 --reserve 64MiB --address 10.94.0.100/24 --node-port 12049 \
	--export /data --client '10.94.0.0/24:rw,no_root_squash'
modprobe nfsv4
await mount -t nfs4 -o vers=4.2,port=12049,addr=10.94.0.1,clientaddr=10.94.0.1 10.94.0.1:/data /mnt
check "mounted" stat -f -c %T /mnt
head -c 200M /dev/zero >/dev/shm/ballast
pid=$(property MainPID)
yes | dd of=/mnt/large bs=1M count=500 iflag=fullblock conv=fsync
check "written" echo $? $(stat -c %s /mnt/large)
check "restarts" property NRestarts
# PF_MEMALLOC_NOIO and PF_LOCAL_THROTTLE, of all threads.
flags() { cut -d' ' -f9 /proc/$pid/task/*/stat | while read -r f; do printf '%x\n' $((f & 0x180000)); done | sort -u; }
check "flags" flags
check "warnings" sh -c "journalctl --unit holdfast | grep -c CAP_SYS_RESOURCE"
check "capabilities" sh -c "grep -h CapPrm /proc/$pid/task/*/status | cut -f2 | sort -u"

# The control: without the capability no thread is marked, and the log says so.
mkdir -p /run/systemd/system/holdfast.service.d
printf '[Service]\nAmbientCapabilities=~CAP_SYS_RESOURCE\n' >/run/systemd/system/holdfast.service.d/control.conf
systemctl daemon-reload; systemctl restart holdfast
pid=$(property MainPID)
check "control flags" flags
check "control warnings" sh -c "journalctl --sync; journalctl --unit holdfast | grep -c CAP_SYS_RESOURCE"
umount /mnt
systemctl poweroff --force --force
`

// TestOwnMount makes a node that is low on memory write to its own volume. All of the daemon's
// threads are marked as part of the I/O path, and none retains the capability needed to set that
// mark.
func TestOwnMount(t *testing.T) {
	debian := newGuest(t, "nfsv4")
	findings(t, debian, ownMountScript, map[string]string{
		"mounted": "nfs", "written": "0 524288000", "restarts": "0", "flags": "180000", "warnings": "0",
		"capabilities":  "0000000000003400", // the network capabilities
		"control flags": "0", "control warnings": "1",
	})
}
