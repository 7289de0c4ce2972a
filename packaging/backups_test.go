//go:build packaging

package packaging

import "testing"

// backupsScript adds backup jobs to the packaged service, and never changes or restarts its unit. A
// second volume stands in for the NAS.
const backupsScript = guestPrelude + `
modprobe nfsv4
holdfast init --cluster one --peer 10.94.0.1:7420
create() {
	holdfast volume create $1 --export /data --reserve 64MiB \
		--listen 10.94.0.1:$2 --client '10.94.0.1:rw,no_root_squash'
}
create main 2049
create nas 2050
first=$(property MainPID)

# The web page's requests have no root behind them either.
unprivileged() { setpriv --reuid holdfast --regid holdfast --clear-groups "$@"; }
# try DIR [COMMAND]: prints ok if a job to DIR makes an intact backup, or else the error.
try() {
	dir=$1; shift
	"$@" holdfast backup set main job --repository "$dir" >/root/out 2>&1 || { cat /root/out; return; }
	holdfast backup run main >&2 && holdfast backup verify main >&2 && echo ok
	holdfast backup remove main job >&2
}
# refusal PATTERN DIR [COMMAND]: prints the part of the error that matches.
refusal() { pattern=$1; shift; try "$@" | tee /dev/stderr | grep -o "$pattern"; }

mkdir -p /srv/backups/main /home/backups /media/usb /mnt/nas /mnt/listed/main /home/ann/backups
check "made by root" try /srv/backups/main
check "missing" try /var/backups/holdfast/main
check "home" try /home/backups
chmod 700 /home/ann
check "closed home" refusal 'setfacl -m u:holdfast:x /home/ann' /home/ann/backups
check "closed home, owner" stat -c %U /home/ann/backups
mount -t tmpfs -o mode=755 none /media/usb
check "media" try /media/usb

check "bare mount point" refusal 'nothing is mounted on /mnt/nas' /mnt/nas/main
check "bare mount point, itself" refusal 'nothing is mounted on it' /mnt/nas
check "bare mount point, untouched" sh -c 'stat -c %U /mnt/nas; ls -A /mnt/nas'
echo 'nas:/data /mnt/listed nfs noauto' >>/etc/fstab
chown holdfast /mnt/listed/main
check "in fstab" refusal 'nothing is mounted on /mnt/listed' /mnt/listed/main

mount_nas() { mount -t nfs4 -o vers=4.2,port=2050,addr=10.94.0.1,clientaddr=10.94.0.1 10.94.0.1:/data /mnt/nas; }
mount_nas
chmod 755 /mnt/nas
check "NAS" try /mnt/nas/main
check "page, closed" refusal 'install -d -m 700 -o holdfast /mnt/nas/page. as root' /mnt/nas/page unprivileged
install -d -m 700 -o holdfast /mnt/nas/page
check "page, after the advice" try /mnt/nas/page unprivileged
install -d -m 777 /mnt/nas/open
check "page, open" try /mnt/nas/open/main unprivileged
install -d -m 700 -o 4711 /mnt/nas/other
check "another UID" refusal 'belongs to UID 4711' /mnt/nas/other
check "without a job" sh -c 'holdfast backup run main --repository /mnt/nas/once | grep -o "is complete"'

holdfast backup set main job --repository /mnt/nas/open/last
holdfast backup run main
holdfast config show | sed s,open/last,open/planned, >/root/planned.yaml
check "dry run" sh -c 'holdfast config apply -f /root/planned.yaml --dry-run >&2; ls /mnt/nas/open'
umount /mnt/nas
await sh -c "holdfast status | grep 'could not run'"
check "unmounted" sh -c "holdfast status | grep -o 'could not run backup job job'"
holdfast backup remove main job

ln -s /etc/systemd/system /srv/backups/main/link
check "link" refusal 'may not write to /etc/systemd/system/own' /srv/backups/main/link/own
check "link, untouched" find /etc/systemd/system -name own
mkdir /tmp/backups
check "tmp" refusal 'has its own /tmp' /tmp/backups
check "confined" sh -c "nsenter -t $first -m touch /etc/x /usr/x 2>&1 | grep -c Read-only"
[ "$(property MainPID)" = "$first" ] && echo "check same process: yes"
check "drop-ins" property DropInPaths
systemctl poweroff --force --force
`

func TestBackupDirectories(t *testing.T) {
	findings(t, newGuest(t, "nfsv4"), backupsScript, map[string]string{
		"made by root":                "ok",
		"missing":                     "ok",
		"home":                        "ok",
		"closed home":                 "setfacl -m u:holdfast:x /home/ann",
		"closed home, owner":          "root",
		"media":                       "ok",
		"bare mount point":            "nothing is mounted on /mnt/nas",
		"bare mount point, itself":    "nothing is mounted on it",
		"bare mount point, untouched": "root",
		"in fstab":                    "nothing is mounted on /mnt/listed",
		"NAS":                         "ok",
		"page, closed":                "install -d -m 700 -o holdfast /mnt/nas/page` as root",
		"page, after the advice":      "ok",
		"page, open":                  "ok",
		"another UID":                 "belongs to UID 4711",
		"without a job":               "is complete",
		"dry run":                     "last main",
		"unmounted":                   "could not run backup job job",
		"link":                        "may not write to /etc/systemd/system/own",
		"link, untouched":             "",
		"tmp":                         "has its own /tmp",
		"confined":                    "2",
		"same process":                "yes",
		"drop-ins":                    "",
	})
}
