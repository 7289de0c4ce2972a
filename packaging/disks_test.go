//go:build packaging

package packaging

import "testing"

// disksScript changes the disks of the packaged service while it runs.
const disksScript = `
modprobe -a loop nfsv4
plug() { mkdir -p /srv/$1; rm -f /root/$1.img; mkfs.ext4 -q /root/$1.img 900M; mount -o loop /root/$1.img /srv/$1; }
move() { holdfast volume set main --disk "$1" && echo "$1" >>/mnt/diary; }
loops() { ls /proc/fs/ext4 | grep -c loop; }

plug whole
plug shared-disk
mkdir /srv/shared-disk/part /srv/bare
mkdir -p /var/lib/holdfast-disks/offered
mount -t tmpfs none /var/lib/holdfast-disks/offered
holdfast init --cluster one --peer 10.94.0.1:7420
holdfast volume create main --export /data --reserve 64MiB \
	--listen 10.94.0.1:2049 --client '10.94.0.1:rw,no_root_squash'
mount -t nfs4 -o vers=4.2,addr=10.94.0.1,clientaddr=10.94.0.1 10.94.0.1:/data /mnt
first=$(property MainPID)

check "offered" sh -c "nsenter -t $first -m touch /var/lib/holdfast-disks/offered/x && echo writable"
check "not mounted" sh -c "holdfast node disk add bare /srv/bare 2>&1 | grep -c 'root file system'"
holdfast node disk add whole /srv/whole && move whole
holdfast node disk add part /srv/shared-disk/part && move part
check "still confined" sh -c "nsenter -t $first -m touch /srv/shared-disk/x /srv/x 2>&1 | grep -c Read-only"
holdfast node disk remove whole && umount /srv/whole
plug late
holdfast node disk add late /srv/late && move late

# The disk dies, and another takes its place.
rm /srv/shared-disk/part/disk.id
await sh -c "holdfast status | grep ABSENT"
umount -l /srv/shared-disk
plug shared-disk
mkdir /srv/shared-disk/part
holdfast node disk replace part
check "replaced" ls /srv/shared-disk/part/disk.id
holdfast node disk remove part && umount /srv/shared-disk
released() { [ "$(loops)" = 1 ]; }
await released
check "disks in use" loops
[ "$(property MainPID)" = "$first" ] && echo "check same process: yes"

systemctl restart holdfast
echo restarted >>/mnt/diary
check "diary" cat /mnt/diary
check "drop-ins" ls /etc/systemd/system/holdfast.service.d
check "order" sh -c "systemctl show holdfast --property After | grep -o srv-late.mount"
holdfast status || holdfast status | grep 'where other programs hold' # the host's disk may be nearly full
journalctl --no-pager --output cat --unit holdfast
systemctl poweroff --force --force
`

// strictSandbox makes the disks that are mounted before the service starts read-only for it.
const strictSandbox = `
mkdir -p /run/systemd/system/holdfast.service.d
printf '[Service]\nProtectSystem=strict\n' >/run/systemd/system/holdfast.service.d/strict.conf
systemctl daemon-reload
`

func TestDisksWithoutRestart(t *testing.T) {
	t.Run("packaged", func(t *testing.T) { testDisks(t, "" /* setUp */, "0") })
	t.Run("strict", func(t *testing.T) { testDisks(t, strictSandbox, "2") })
}

// testDisks runs disksScript after setUp. readOnly is how many of two other places must stay so.
func testDisks(t *testing.T, setUp, readOnly string) {
	findings(t, newGuest(t, "nfsv4", "loop"), guestPrelude+setUp+disksScript, map[string]string{
		"offered":        "writable",
		"not mounted":    "1",
		"still confined": readOnly,
		"replaced":       "/srv/shared-disk/part/disk.id",
		"disks in use":   "1",
		"same process":   "yes",
		"diary":          "whole part late restarted",
		"drop-ins":       "disk-srv-late.conf",
		"order":          "srv-late.mount",
	})
}
