//go:build programs

package lab

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// sambaMounts mounts the export and two shares of it. Guests load no modules on demand.
const sambaMounts = `mkdir -p /lib/modules /mnt/{nfs,office,cached}
ln -s %s /lib/modules/
modprobe -a cifs cmac md5 hmac sha256 sha512 ccm gcm ghash-generic ecb aes ctr nls_utf8
groupadd --gid 2000 office
useradd --create-home --uid 1501 --groups office alice
mount -o vers=4.2 10.0.0.50:/office /mnt/nfs
for share in office cached; do
	mount -t cifs -o ip=10.0.0.71,username=alice,password=secret,uid=1501,nosharesock //files/$share /mnt/$share
done`

// sambaConflicts is what the page says about locks, in the words of smb-locks.py.
const sambaConflicts = `SMB lock, NFS lock: refused
SMB lock, NFS lock beside it: allowed
SMB lock, NFS write: allowed
NFS lock, SMB lock: refused
NFS lock, SMB lock beside it: allowed
NFS lock, SMB read: refused
NFS lock, SMB write: refused
share mode, SMB read: refused
share mode, NFS write: allowed
NFS open, share mode: allowed
NFS write, SMB read: new
NFS write, read by an SMB writer: old
with oplocks, NFS write, SMB read: old
with oplocks, SMB lock, NFS lock: allowed`

// sambaUpload keeps one file open in smbclient, which never reconnects, until /tmp/stop exists.
const sambaUpload = `set +e
for ((i = 1; ; i++)); do
	[ ! -e /tmp/stop ] || break
	printf '%065535d\n' $i
	echo $i >>/tmp/upload
done | smbclient //files/office -U alice%secret -t 300 -c 'iosize 65536; put - upload'
echo $? >/tmp/upload.code`

// TestSambaGuide follows the page, and checks what it promises before and after a failover.
func TestSambaGuide(t *testing.T) {
	t.Parallel()
	needPrograms(t, "smbd", "smbclient", "smbcacls", "getfattr", "setfacl", "nfs4_setfacl")
	guide := startProgramGuide(t, "files", "client")

	// The page's commands ask for passwords.
	guide.environment = "PASSWD=secret"
	guide.run("files", `mv /usr/bin/smbpasswd{,.real}
		echo 'printf "secret\nsecret\n" | smbpasswd.real -s "$@"' | install /dev/fd/0 /usr/bin/smbpasswd`)
	guide.follow("share-with-samba.md")

	guide.run("files", `printf '[cached]\ncopy = office\noplocks = yes\n' >>/etc/samba/smb.conf
		smbcontrol smbd reload-config`)
	modules, err := moduleDir()
	mustAll(t, err)
	guide.run("client", fmt.Sprintf(sambaMounts, modules))
	guide.install("client", "smb-locks.py")
	holder := guide.run("alice@client", "smb-locks.py hold >/tmp/holder 2>&1 & echo $!")
	guide.await("client", "cat /tmp/holder; grep -q holding /tmp/holder")

	prepareSambaFiles(guide)
	checkSambaFiles(guide)
	guide.expect("alice@client", "smb-locks.py probe", sambaConflicts)

	guide.run("client", "("+sambaUpload+") >/tmp/upload.log 2>&1 &")
	guide.awaitGrowth("client", "/tmp/upload")
	guide.withoutLeader(func() {
		guide.awaitGrowth("client", "/tmp/upload")
		guide.run("client", "touch /tmp/stop")
		guide.await("client", "test -s /tmp/upload.code")
		guide.run("client", "cat /tmp/upload.log; exit $(</tmp/upload.code)")
		guide.run("alice@client", `printf '%065535d\n' $(</tmp/upload) | cmp - /mnt/nfs/upload`)

		// The answers must come from the new leader.
		guide.run("files", "echo 3 >/proc/sys/vm/drop_caches")
		checkSambaFiles(guide)
		guide.expect("alice@client", "smb-locks.py probe", sambaConflicts)

		guide.run("client", "kill "+holder)
		guide.await("alice@client", "flock -n /mnt/nfs/smb-lock true")
	})

	// A user without limits must see free space even without the page's workaround.
	guide.run("files", "sed -i '/get quota command/d' /etc/samba/smb.conf; systemctl restart smbd")
	guide.await("client", "smbclient //files/office -U alice -c ls | "+sambaHasSpace)
}

const sambaHasSpace = `grep ' [1-9][0-9]* blocks available'`

// prepareSambaFiles adds what the page mentions without a command.
func prepareSambaFiles(guide *programGuide) {
	guide.run("a", "holdfast quota set main /office --user 1502 --size 1GiB")

	// Finder's information has a signature, a version, and a file type and creator at offset 16.
	guide.run("client", `head -c 200000 /dev/urandom >fork
		printf 'AFP\0\0\0\1\0\0\0\0\0\200\0\0\0TEXTttxt' >info
		truncate -s 60 info
		smbclient //files/office -U alice -c 'put info mac; put info mac:AFP_AfpInfo; put fork mac:AFP_Resource'
		smbclient //files/office -U alice -c 'setea mac color red'
		smbclient //files/office -U alice -c 'mkdir old; put info old/deleted'`)
	guide.run("a", "holdfast snapshot create main /office manual.2020-02-03_0405")
	guide.run("a", "holdfast snapshot create main /office before-upgrade")
	guide.run("client", "smbclient //files/office -U alice -c 'rm old/deleted; put info report.txt'")

	guide.run("files", `cd /srv/office
		install -m 600 /etc/hosts granted
		chgrp root granted
		nfs4_setfacl -a A::1502:R granted
		runuser -u bob cat granted
		install -m 660 /etc/hosts denied
		nfs4_setfacl -a D::1502:rw denied
		echo 3 >/proc/sys/vm/drop_caches`)
}

// checkSambaFiles checks attributes, previous versions and permissions.
func checkSambaFiles(guide *programGuide) {
	const denied = "NT_STATUS_ACCESS_DENIED"
	for _, check := range []struct{ share, user, command, want string }{
		{"office", "alice", "allinfo notes.txt", "attributes: H"},
		{"office", "alice", "get notes.txt:comment -", "first draft"},
		{"office", "alice", "geteas mac", "72 65 64"},
		{"office", "alice", "get mac:AFP_AfpInfo -", "TEXTttxt"},
		{"office", "alice", "put fork mac:large", "NT_STATUS_FILE_SYSTEM_LIMITATION"},
		{"office", "alice", "get @GMT-2020.02.03-04.05.00/old/deleted -", "TEXTttxt"},
		{"office", "bob", "get granted -", denied},
		{"office", "bob", "get denied -", denied},
		{"office", "alice", "get denied -", "localhost"},
		{"legal", "bob", "get report.txt -", "first draft"},
		{"legal", "bob", "put report.txt", denied},
		{"legal", "alice", "setea report.txt NTACL forged", denied},
		{"research", "bob", "get report.txt -", "first draft"},
		{"research", "bob", "put report.txt", denied},
		{"research", "alice", "setmode report.txt +h", "NT_STATUS_NOT_SUPPORTED"},
	} {
		script := fmt.Sprintf("smbclient //files/%s -U %s -c '%s'", check.share, check.user, check.command)
		if got, _ := guide.try("client", script); !strings.Contains(got, check.want) {
			guide.t.Errorf("%s: got %q, want %q in it", script, got, check.want)
		}
	}

	guide.run("client", "smbclient //files/office -U bob -c ls | "+sambaHasSpace)
	guide.run("client", "smbclient //files/office -U alice -c 'get mac:AFP_Resource copy'; cmp fork copy")

	// The oldest snapshot of each kind was taken before the file was overwritten.
	versions := guide.run("client", "smbclient //files/office -U alice -c 'allinfo report.txt'")
	for _, kind := range []string{"hourly", "daily", "weekly", "manual"} {
		names := strings.Fields(guide.run("files", "cd /srv/office/.snapshot; echo "+kind+".*"))
		taken, err := time.Parse("2006-01-02_1504", strings.TrimPrefix(names[0], kind+"."))
		mustAll(guide.t, err)

		version := taken.Format("@GMT-2006.01.02-15.04.05")
		if !strings.Contains(versions, version) {
			guide.t.Errorf("previous versions: got %s, want %s for %s", versions, version, names[0])
		}
		guide.run("client", "smbclient //files/office -U bob -c 'get "+version+"/report.txt copy'; cmp report.txt copy")
	}
}
