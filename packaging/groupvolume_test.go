//go:build packaging

package packaging

import "testing"

// groupVolumeScript runs both services, as packaged, with a volume on a file system that a group
// mounts at a path that the daemon cannot access.
const groupVolumeScript = guestPrelude + `
cat >/root/disk <<'END'
#!/bin/sh
case $1 in
start) mount -o loop /root/disk.img /home/disk ;;
stop) ! $0 status || umount /home/disk ;;
status) mountpoint -q /home/disk ;;
esac
END
chmod +x /root/disk; mkdir /home/disk; mkfs.ext4 -q /root/disk.img 400M; modprobe -a loop nfsv4
echo "HOLDFAST_GROUPS_FLAGS='--watchdog /run/none'" >>/etc/holdfast/holdfast.env
holdfast init --cluster one --peer 10.94.0.1:7420
systemctl start holdfast-groups
holdfast group create disk --exec /root/disk --volumes /home/disk/holdfast
echo adopted >/home/disk/diary
holdfast volume adopt /home/disk --group disk --name main --export /data --reserve 64MiB \
	--listen 10.94.0.1:2049 --client '10.94.0.1:rw,no_root_squash'
mount -t nfs4 -o vers=4.2,addr=10.94.0.1,clientaddr=10.94.0.1 10.94.0.1:/data /mnt
# systemd makes read-only what is mounted when a service starts.
systemctl restart holdfast
echo restarted >>/mnt/diary
holdfast group stop disk
check "still mounted somewhere" sh -c "ls /proc/fs/ext4 | grep -c loop"
holdfast group start disk
echo moved >>/mnt/diary
umount /mnt
check "user" ps -o user= -p "$(property MainPID)"
holdfast volume release main /home/disk/plain --yes=main
check "diary" cat /home/disk/plain/data/diary
journalctl --no-pager --output cat --unit 'holdfast*'
systemctl poweroff --force --force
`

func TestGroupVolumeConfined(t *testing.T) {
	findings(t, newGuest(t, "nfsv4", "loop"), groupVolumeScript, map[string]string{
		"still mounted somewhere": "0", "user": "holdfast", "diary": "adopted restarted moved",
	})
}
