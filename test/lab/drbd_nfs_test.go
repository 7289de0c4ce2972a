//go:build drbd

package lab

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"holdfast/test/lab/work"
)

// measure is like timed, for an action that moves the group to a machine.
func (p *drbdPair) measure(what, to string, loads []*Load, do func()) {
	p.t.Helper()
	p.timed(what, loads, func() {
		do()
		p.awaitRuns(to)
	})
}

// TestDRBDFailover kills the machine that serves a volume from DRBD while a client holds a lock and
// writes.
func TestDRBDFailover(t *testing.T) {
	pair := newDRBDPair(t, softWatchdog, "")
	pair.createGroup("--volumes", "/srv/data/holdfast")
	pair.shell("d1", "chmod 777 /srv/data; cp /bin/sh /srv/data/old; /mnt/holdfast volume adopt /srv/data"+adoptFlags)
	loads, check := holdLock(t, pair.c.Export(), bootGuests(t, pair.l, 2))

	pair.measure("the primary is killed", "d2", loads, func() { mustAll(t, pair.machines["d1"].Kill()) })
	check()
	_, err := loads[0].Stop()
	mustAll(t, err)
}

// TestDRBDVolume creates a volume from files on DRBD. The volume makes a planned move, and its
// machine is killed twice: once while a client holds a lock, and once while two clients verify all
// acknowledged operations.
func TestDRBDVolume(t *testing.T) {
	pair := newDRBDPair(t, softWatchdog, "")
	pair.createGroup("--volumes", "/srv/data/holdfast")
	pair.shell("d1", "chmod 777 /srv/data; cp /bin/sh /srv/data/old; /mnt/holdfast volume adopt /srv/data"+adoptFlags)
	guests := bootGuests(t, pair.l, 2)
	loads, check := holdLock(t, pair.c.Export(), guests)

	pair.measure("a planned move", "d2", loads, func() { command(t, pair.third, "move", clusterVolume, "--to", "d2") })
	check()

	pair.awaitAble("d1")
	pair.measure("the primary is killed", "d1", loads, func() { mustAll(t, pair.machines["d2"].Kill()) })
	check()
	if status := refused(t, pair.third, "status"); !strings.Contains(status, "AT RISK") {
		t.Errorf("status does not say that the volume is at risk: %s", status)
	}

	pair.boot("d2")
	pair.awaitAble("d2")
	full := startLoads(t, pair.c, guests, "4.2")
	mustAll(t, full[0].AwaitBeats(t.Context(), time.Now(), 50))
	pair.measure("the primary is killed under load", "d2", full, func() { mustAll(t, pair.machines["d1"].Kill()) })
	check()

	_, err := loads[0].Stop()
	mustAll(t, err)
	stopLoads(t, pair.c, guests, full, "4.2")
	pair.shell("d2",
		"/mnt/holdfast volume release main /srv/data/plain --yes=main; cmp /bin/sh /srv/data/plain/data/old")
}

// kernelServer performs a distribution's boot-time setup for the kernel's NFS server. The grace
// period must outlast the startup of the subsequent agents.
const kernelServer = `
modprobe -d /run/kernel nfsd
mkdir -p /var/lib/nfs/sm /var/lib/nfs/sm.bak /var/lib/nfs/statd /run/rpcbind; touch /var/lib/nfs/etab /etc/exports
mount -t nfsd nfsd /proc/fs/nfsd
printf '[nfsd]\nlease-time=20\ngrace-time=30\n[statd]\nno-notify=1\n' >/etc/nfs.conf
printf '10.94.0.51 guest1\n10.94.0.52 guest2\n10.94.0.100 files\n' >>/etc/hosts
echo 'hosts: files' >/etc/nsswitch.conf
rpcbind
if [ $name = d1 ]; then
	drbdadm primary r0; mount /dev/drbd0 /srv/data
	mkdir -m 777 /srv/data/files; mkdir /srv/data/nfsinfo
	(cd /srv/data/nfsinfo; mkdir -p statd sm sm.bak; mv sm sm.bak statd; ln -s statd/sm statd/sm.bak .)
fi
`

// kernelService stands in for systemd, which these machines do not have. Debian's own init script
// does not stop the server.
const kernelService = `#!/bin/sh
case $1 in
start) rpc.mountd && rpc.nfsd 8 ;;
stop) rpc.nfsd 0; pkill -x rpc.mountd; exportfs -f ;;
status) read threads </proc/fs/nfsd/threads; [ $threads != 0 ] || exit 3 ;;
esac
`

// kernelGroup uses the timeouts that agents need on machines where programs start slowly.
//
//nolint:lll // the long lines are embedded text, not code
const kernelGroup = `
volumes: []
groups:
  - name: disk
    nodes: [d1, d2]
    resources:
      - {drbd: r0, timeout: 5m, every: 10m}
      - {mount: {device: /dev/drbd0, at: /srv/data, type: ext4}, timeout: 5m, every: 10m}
      - {ocf: "heartbeat:nfsserver", with: [nfs_shared_infodir=/srv/data/nfsinfo, nfs_server_scope=files, nfs_no_notify=true, nfs_init_script=/mnt/nfsd], timeout: 5m, every: 10m}
      - {ocf: "heartbeat:exportfs", with: [directory=/srv/data/files, clientspec=10.94.0.0/24, "options=rw,no_root_squash", fsid=0], timeout: 5m, every: 10m}
      - address: 10.94.0.100/24
      - {ocf: "heartbeat:nfsnotify", with: [source_host=10.94.0.100], timeout: 5m, every: 10m}
`

// TestDRBDKernelServer runs the kernel's NFS server through its agents, as described in
// docs/failover-groups/migrate-from-pacemaker.md. Clients reclaim their locks; NFSv3 clients do so
// when their rpc.statd is notified.
func TestDRBDKernelServer(t *testing.T) {
	if _, err := os.Stat("/usr/sbin/rpc.nfsd"); err != nil {
		t.Fatal("the package nfs-kernel-server is not installed")
	}

	pair := newDRBDPair(t, softWatchdog, kernelServer)
	pair.share("nfsd", kernelService)
	pair.share("cluster.yaml", kernelGroup)
	command(t, pair.third, "config", "apply", "-f", filepath.Join(pair.shared, "cluster.yaml"))
	pair.awaitRuns("d1") // where the file system was mounted
	pair.awaitAble("d2")

	guests := bootGuests(t, pair.l, 2)
	loads, check := holdLock(t, Export{Addr: clusterAddr, Path: "/", Port: clusterNFSPort}, guests)
	sh(t, guests[1], lockByV3)
	check3 := func() {
		t.Helper()
		// Use NFSv4, which waits for the grace period to end.
		var got work.LockOutcome
		mustAll(t, guests[0].Run(t.Context(), "lock", work.LockStep{File: "/v4/three", Do: "fcntl", Kind: "w"}, &got))
		if got.Errno != "EAGAIN" {
			t.Fatalf("another client asked for the lock of NFSv3 and got %+v\n%s",
				got, sh(t, guests[1], "cat /tmp/statd"))
		}
	}
	check3()

	pair.measure("a planned move", "d2", loads, func() { command(t, pair.third, "move", "disk", "--to", "d2") })
	check()
	check3()

	pair.shell("d2", "sync") // rpc.statd does not sync the directory entry of its record
	pair.awaitAble("d1")
	pair.measure("the primary is killed", "d1", loads, func() { mustAll(t, pair.machines["d2"].Kill()) })
	check()
	check3()

	sh(t, guests[1], "echo >/tmp/unlock; flock -w 30 /mnt/three true")
	lockStep(t, guests[0], "/v4/three", "fcntl")
}

// lockByV3 makes a client with the real rpc.statd hold a lock until something is written to a pipe.
const lockByV3 = `
printf '127.0.0.1 localhost\n` + clusterAddr + ` files\n' >/tmp/hosts; echo 'hosts: files' >/tmp/nsswitch.conf
for file in hosts nsswitch.conf; do mount --bind /tmp/$file /etc/$file; done
rpcbind -w; rpc.statd -F -d --no-notify >/tmp/statd 2>&1 &
until rpcinfo -T udp localhost status; do sleep .2; done
mount -t nfs -o vers=3 files:/srv/data/files /mnt
mkfifo /tmp/locked /tmp/unlock
flock /mnt/three sh -c 'echo >/tmp/locked; read line </tmp/unlock' &
read line </tmp/locked`
