//go:build setups

package lab

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
)

// oldDRBDConfig is DRBD's configuration before the switch.
const oldDRBDConfig = `
global { usage-count no; }
resource r0 {
	startup { wfc-timeout 30; degr-wfc-timeout 15; }
	disk { on-io-error detach; c-plan-ahead 0; c-min-rate 0; resync-rate 20M; }
	device /dev/drbd0;
	disk /dev/ubdb;
	meta-disk internal;
	on %s { address %s:7788; }
	on %s { address %s:7788; }
}
`

// The edits of DRBD's configuration that the pages describe.
const (
	addFencing = `cp /etc/drbd.conf /etc/drbd.old
		sed -i 's|on-io-error detach;|& fencing resource-and-stonith;|; ` +
		`s|^resource r0 {|& handlers { fence-peer "/mnt/holdfast group fence-peer"; }|' /etc/drbd.conf; sync`
	removeFencing = "cp /etc/drbd.old /etc/drbd.conf"
)

// startWithDRBD boots the machines with a file system on DRBD. The root of the machines is
// read-only, so all pages use the mount point /srv/data.
func (s *setup) startWithDRBD(script string) {
	s.options = map[string]string{"d1": "ubd1=" + s.image("d1.drbd", "4G"), "d2": "ubd1=" + s.image("d2.drbd", "4G")}
	s.etc("drbd.conf", fmt.Sprintf(oldDRBDConfig, s.hosts["d1"], kernelAddrs["d1"], s.hosts["d2"], kernelAddrs["d2"]))
	s.start("modprobe -d /run/kernel drbd\n" + script)

	s.both("drbdadm create-md --force r0; drbdadm up r0")
	s.shell("d1", `drbdadm wait-connect r0; drbdadm new-current-uuid --clear-bitmap r0/0; drbdadm primary r0
		mkfs.ext4 -q /dev/drbd0; mount /dev/drbd0 /srv/data; chmod 777 /srv/data
		umount /srv/data; drbdadm secondary r0`)
}

// slowAgents gives the imported agents the timeout of drbdCRM, because haresources has none.
const slowAgents = `sed -i -E 's/- [{](drbd|mount):/- {timeout: 4m, \1:/' cluster.yaml
	[ $(grep -c 'timeout: 4m' cluster.yaml) = 2 ]`

// atomicMessages makes Heartbeat's scripts write each message to its FIFO at once. An alarm
// interrupts the FIFO's reader every second, and it then drops a message that has half arrived.
// Programs start so slowly in the guests that this can hit the request to start the resources.
const atomicMessages = `sed -i 's/cat - >> $HA_FIFO/dd bs=4096 iflag=fullblock status=none >> $HA_FIFO/' "$1"
	grep -q fullblock "$1"`

// setResyncRate changes the rate, in KiB/s, on both machines, now and for their next boot. It calls
// drbdsetup because `drbdadm disk-options` does not pass the rate on.
func (s *setup) setResyncRate(rate int) {
	s.t.Helper()
	s.both(fmt.Sprintf(`sed -i 's/resync-rate [^;]*/resync-rate %[1]dK/' /etc/drbd.conf; sync /etc/drbd.conf /etc
		drbdsetup disk-options 0 --resync-rate=%[1]dK; drbdsetup show r0 | grep 'resync-rate\s*%[1]dk'`, rate))
}

// TestHeartbeatSetup follows docs/failover-groups/drbd-heartbeat.md from a running Heartbeat and
// back.
func TestHeartbeatSetup(t *testing.T) {
	site := newSetup(t, "drbd-heartbeat.md", "ecs-nfs-master", "ecs-nfs-slave", "drbdadm",
		"/usr/libexec/heartbeat/heartbeat", "fence_virsh", "sshd", "ssh")
	const openstack = "fence_openstack openrc=/etc/holdfast/openrc plug="
	site.changes = append(site.changes,
		"192.168.0.100", clusterAddr,
		"192.168.0.11", kernelAddrs["d1"],
		"192.168.0.", "10.94.0.",
		"/data-nfs", "/srv/data",
		openstack+"MASTER-ID", virshDevice+"d1",
		openstack+"SLAVE-ID", virshDevice+"d2",
	)

	mustAll(t, run("cp", "-a", "/etc/ha.d", filepath.Join(site.shared, "etc")))
	mustAll(t, run("sh", "-ec", atomicMessages, "sh", filepath.Join(site.shared, "etc/ha.d/shellfuncs")))
	site.etc("ha.d/ha.cf", "logfile /var/log/ha-log\nmcast eth0 239.0.0.10 694 1 0\nwarntime 4\ndeadtime 5\n"+
		"initdead 15\nkeepalive 2\nauto_failback on\nnode ecs-nfs-master\nnode ecs-nfs-slave\n")
	site.etc(
		"ha.d/haresources", "ecs-nfs-master IPaddr::"+clusterAddr+
			"/24/eth0 drbddisk::r0 Filesystem::/dev/drbd0::/srv/data::ext4 nfs-kernel-server\n")
	site.etc("ha.d/authkeys", "auth 3\n3 md5 secret\n")
	// This mountd matches no client with /0.
	site.etc("exports", "/srv/data 0.0.0.0/0.0.0.0(rw,sync,fsid=0,no_root_squash,no_subtree_check)\n")

	trustHypervisor := site.startHypervisor()
	site.startWithDRBD(trustHypervisor)
	site.both("chmod 600 /etc/ha.d/authkeys; systemctl enable --now heartbeat")
	const mount = "mount -t nfs -o vers=4.2 " + clusterAddr + ":/ /mnt"
	site.awaitOldServer(mount)
	check := site.oldFiles()

	site.follow("Check")
	site.shell("d1", slowAgents)
	site.follow("Prepare")
	site.both(addFencing)
	site.switchMounted()
	check()
	sh(t, site.client, "mkdir /tmp/v3; mount -t nfs -o vers=3,nolock "+clusterAddr+":/srv/data /tmp/v3; "+
		"cmp /bin/sh /tmp/v3/old/sh; umount /tmp/v3")
	site.both("drbdsetup show r0 | grep resource-and-stonith")

	loads, stop := site.probe()
	site.awaitRedundant()
	site.timed("a drill", loads, func() { site.follow("Try it", "holdfast drill") })

	// On a busy host, the status rightly reports that the machines are starved.
	site.awaitStatus("d1", "nothing else needs attention", func(status *api.Status) bool {
		return !slices.ContainsFunc(status.Alerts, func(alert api.Alert) bool {
			return alert.Code != "cpu-short" && alert.Code != "requests-slow"
		})
	})

	holder, other := site.awaitRedundant()
	site.setResyncRate(200) // so that the resynchronization cannot end before status has shown it
	site.timed("the primary is killed", loads, func() {
		mustAll(t, site.machines[holder].Kill())
		site.awaitRuns(other)
	})

	// On a busy host, the large write and the peer's boot starve the survivor.
	var since time.Time
	site.awaitStatus(other, "the group runs", func(status *api.Status) bool {
		since = status.Groups[0].Since
		return status.Groups[0].State == api.GroupRunning
	})

	sh(t, site.client, "dd if=/dev/zero of=/mnt/missed bs=1M count=300 conv=fsync")
	site.awaitFenced(holder)
	site.awaitStatus(other, "status shows the resynchronization", func(status *api.Status) bool {
		group := status.Groups[0]
		if !group.Since.Equal(since) || len(group.Failures) > 0 {
			t.Fatalf("the group on the survivor: got %+v, want it running since %v without failures", group, since)
		}
		return slices.ContainsFunc(group.DRBD, func(d api.DRBDStatus) bool {
			return d.Role == "Primary" && d.Replication == "SyncSource" && d.Percent > 0
		})
	})
	t.Log(site.output(other, "holdfast status || true"))
	site.setResyncRate(20 << 10)
	site.awaitRedundant()
	stop()

	site.follow("Revert", "umount", "holdfast")
	site.both(removeFencing)
	site.follow("Revert", "systemctl")
	site.awaitOldServer(mount)
	check()
}

const corosyncConfig = `
totem {
	version: 2
	cluster_name: debian
	token: 10000
	transport: udpu
}
nodelist {
	node {
		ring0_addr: %s
		name: %s
		nodeid: 1
	}
	node {
		ring0_addr: %s
		name: %s
		nodeid: 2
	}
}
quorum {
	provider: corosync_votequorum
	two_node: 1
}
`

// startPacemaker starts Pacemaker with the configuration that a script makes in the file $CIB_file.
// The script runs on the host, where Python starts much faster.
func (s *setup) startPacemaker(script string) {
	s.t.Helper()
	cmd := exec.CommandContext(s.t.Context(), "sh", "-ec", "cibadmin --empty >$CIB_file\n"+script)
	cmd.Env = append(os.Environ(), "CIB_file="+filepath.Join(s.shared, "cib.xml"), "HOME="+s.l.Dir)
	if out, err := cmd.CombinedOutput(); err != nil {
		s.t.Fatalf("make the configuration: %v\n%s", err, out)
	}
	s.both("install -o hacluster -g haclient -m 600 /mnt/cib.xml /var/lib/pacemaker/cib/cib.xml; " +
		"systemctl enable --now corosync pacemaker")
}

// serverState returns commands that prepare the agent's nfs_shared_infodir for Debian's rpc.statd.
func serverState(dir string) string {
	return "(mkdir /srv/data/" + dir + "; cd /srv/data/" + dir + "; mkdir -p statd/sm statd/sm.bak; " +
		"ln -s statd/sm statd/sm.bak .)"
}

func (s *setup) configureCorosync() {
	text := fmt.Sprintf(corosyncConfig, kernelAddrs["d1"], s.hosts["d1"], kernelAddrs["d2"], s.hosts["d2"])
	s.etc("corosync/corosync.conf", text)
}

// drbdCRM has the timeouts that agents need on machines where programs start slowly.
const drbdCRM = `crm -F configure load update - <<END
node 1: alpha
node 2: delta
property stonith-enabled=false no-quorum-policy=ignore
op_defaults timeout=240
primitive drbd_nfs ocf:linbit:drbd params drbd_resource=r0 op monitor interval=15s
primitive fs_nfs Filesystem params device="/dev/drbd0" directory="/srv/data" fstype=ext4 options="noatime,nodiratime" \
  op start interval=0 timeout=60 op stop interval=0 timeout=120
primitive nfs nfsserver params nfs_init_script="/etc/init.d/nfs-kernel-server" \
  nfs_shared_infodir="/srv/data/nfs_shared" nfs_ip=nfs.mydomain.com op monitor interval=60s
group HA fs_nfs nfs meta target-role=Started
ms ms_drbd_nfs drbd_nfs meta master-max=1 master-node-max=1 clone-max=2 clone-node-max=1 notify=true
order fs-nfs-before-nfs inf: fs_nfs:start nfs:start
location loc ms_drbd_nfs 100: alpha
order ms-drbd-nfs-before-fs-nfs inf: ms_drbd_nfs:promote fs_nfs:start
colocation ms-drbd-nfs-with-ha inf: ms_drbd_nfs:Master HA
END`

const balancerConfig = `
defaults
	timeout connect 5s
	timeout client 1h
	timeout server 1h
frontend nfs
	bind *:2049
	mode tcp
	default_backend nfs_backend
backend nfs_backend
	mode tcp
	%s
	server nfs_backend_alpha %s:2049 check
	server nfs_backend_delta %s:2049 check backup
`

// healthCheck holds the lines that the page adds to HAProxy's backend.
const healthCheck = `option httpchk GET /health/main
default-server port 7421 inter 500ms fall 2 rise 1 on-marked-down shutdown-sessions`

// TestPacemakerSetup follows docs/failover-groups/drbd-pacemaker.md from a running Pacemaker and
// back.
func TestPacemakerSetup(t *testing.T) {
	site := newSetup(t, "drbd-pacemaker.md", "alpha", "delta", "drbdadm", "pacemakerd", "corosync", "crm", "haproxy")
	site.changes = append(site.changes,
		"192.168.7.123", kernelAddrs["d1"],
		"nfs.mydomain.com", servicesAddr,
		"192.168.7.", "10.94.0.",
		"/srv", "/srv/data",
	)

	var err error
	site.lb, err = site.l.Net.AddNode("lb", servicesAddr)
	mustAll(t, err)
	stopBalancer := func() error { return nil }
	site.l.onClose(func() error { return stopBalancer() })
	// balance restarts HAProxy with extra lines in its backend.
	balance := func(lines string) {
		mustAll(t, stopBalancer())
		site.share("haproxy.cfg", fmt.Sprintf(balancerConfig, lines, kernelAddrs["d1"], kernelAddrs["d2"]))
		haproxy, err := startProcess(site.l.spawn, site.lb, "haproxy", filepath.Join(site.l.Dir, "haproxy.log"),
			"haproxy", "-f", filepath.Join(site.shared, "haproxy.cfg"))
		mustAll(t, err)
		stopBalancer = haproxy.Kill
	}
	balance("")
	page, err := os.ReadFile(site.page)
	mustAll(t, err)
	if !strings.Contains(string(page), healthCheck) {
		t.Fatalf("the page lacks the health check that this test uses:\n%s", healthCheck)
	}

	site.etc("holdfast/holdfast.yaml", "")
	site.configureCorosync()
	site.etc("exports", "/srv/data 10.94.0.0/24(rw,nohide,insecure,no_subtree_check,async,fsid=7)\n")
	site.startWithDRBD("")
	site.shell("d1", "drbdadm primary r0; mount /dev/drbd0 /srv/data; "+serverState("nfs_shared")+"; "+
		"umount /srv/data; drbdadm secondary r0")
	site.both("drbdadm down r0")
	site.startPacemaker(drbdCRM)

	// The kernel cannot export the root of these machines, so the old server has no NFSv4
	// namespace.
	mount := "mount -t nfs -o vers=3,nolock,proto=tcp,port=2049,mountproto=tcp,mounthost=" + kernelAddrs["d1"] + " " +
		servicesAddr + ":/srv/data /mnt"
	site.awaitOldServer(mount)
	check := site.oldFiles()
	site.shell("d1", "install -d -m 700 -o 1000 /srv/data/home; touch /srv/data/home/diary")
	const squashed = "! ls /mnt/home"
	sh(t, site.client, squashed)

	site.follow("Check")
	site.follow("Prepare")
	site.both(addFencing)
	site.switchMounted()
	balance(healthCheck)
	check()
	sh(t, site.client, squashed)

	loads, stop := site.probe()
	site.awaitRedundant()
	site.timed("standby during dd", loads, func() {
		sh(t, site.client,
			`(for i in 1 2 3 4; do dd if=/dev/zero of=/mnt/dummy$i count=50 bs=1M conv=fsync || exit; done
			touch /tmp/written) >/tmp/dd 2>&1 &
			until [ -s /mnt/dummy1 ]; do sleep .1; done`)
		site.follow("Try it")
		sh(t, site.client, "until [ -e /tmp/written ]; do sleep 1; done; "+
			"for i in 1 2 3 4; do cmp -n 50M /dev/zero /mnt/dummy$i; done")
	})

	holder, other := site.awaitRedundant()
	site.timed("the link between the servers is cut", loads, func() {
		mustAll(t, site.l.Net.Separate(true /* apart */, "d1", "d2"))
		site.awaitStatus(holder, "the other copy is outdated", func(status *api.Status) bool {
			return status.Groups[0].Alone() && hasAlert(status, "no-link")
		})
		outlastLease(t)
	})
	mustAll(t, site.l.Net.Separate(false /* apart */, "d1", "d2"))
	site.awaitRedundant()
	if events := site.output(holder, "holdfast events"); strings.Contains(events, "lost contact") {
		t.Errorf("the cut stopped the group: want no event about lost contact, got:\n%s", events)
	}

	site.timed("the primary is killed", loads, func() {
		mustAll(t, site.machines[holder].Kill())
		site.awaitRuns(other)
	})
	site.boot(holder)
	site.awaitRedundant()
	stop()

	site.follow("Revert", "umount", "holdfast")
	balance("")
	site.both(removeFencing)
	site.follow("Revert", "systemctl")
	site.awaitOldServer(mount)
	check()
}

// sharedDiskPCS has the timeouts that agents need on machines where programs start slowly.
// It omits nfsnotify, which fails with the paths of Debian's rpc.statd.
const sharedDiskPCS = `pcs() { command pcs -f $CIB_file "$@"; }
CIB_file=$CIB_file crm -F configure load update - <<END
node 1: nfs-server1
node 2: nfs-server2
END
pcs resource op defaults update timeout=240
pcs resource create SharedFS Filesystem device=/dev/mapper/NFS_SHARED-NFS_LVM directory=/srv/data fstype=xfs \
  --group nfsresourcegroup --no-default-ops
pcs resource create NFSService nfsserver nfs_shared_infodir=/srv/data/nfsinfo \
  nfs_init_script=/etc/init.d/nfs-kernel-server --group nfsresourcegroup --no-default-ops
pcs resource create NFSExport exportfs clientspec="10.94.0.0/24" options=rw,sync,no_root_squash,no_all_squash \
  directory=/srv/data fsid=0 --group nfsresourcegroup --no-default-ops
pcs resource create VIP IPaddr2 ip=` + clusterAddr + ` cidr_netmask=24 --group nfsresourcegroup --no-default-ops
pcs property set stonith-enabled=false`

const sharedDiskMount = "mount -t nfs -o nolock " + clusterAddr + ":/srv/data /mnt"

// prepareSharedDisk follows docs/failover-groups/shared-disk.md from a running Pacemaker up to the
// switch.
func prepareSharedDisk(t *testing.T) (site *setup, check func()) {
	site = newSetup(t, "shared-disk.md", "nfs-server1", "nfs-server2", "lvm", "mkfs.xfs", "pacemakerd", "corosync",
		"pcs", "crm", "fence_virsh", "sshd", "ssh")
	const virsh = "fence_virsh ip=192.168.16.1 username=root identity_file=/root/.ssh/id_ed25519 plug=nfs-server"
	site.changes = append(site.changes,
		virsh, virshDevice+"d",
		"192.168.16.100", clusterAddr,
		"192.168.16.11", kernelAddrs["d1"],
		"192.168.16.", "10.94.0.",
		"/nfsdata", "/srv/data",
		"10.1.0.11", "10.1.0.1",
		"10.1.0.12", "10.1.0.2",
		"mount -t nfs", "mount -t nfs -o nolock",
	)

	disk := "ubd1c=" + site.image("shared.disk", "4G")
	site.options = map[string]string{"d1": disk, "d2": disk}
	site.configureCorosync()
	trustHypervisor := site.startHypervisor()
	site.start(lvmMachine + trustHypervisor + "ip addr add 10.1.0.${name#d}/24 dev eth0; vgchange -ay")
	site.shell("d1", "vgcreate NFS_SHARED /dev/ubdb; lvcreate -l 100%FREE -n NFS_LVM NFS_SHARED; "+
		"mkfs.xfs -q -K /dev/mapper/NFS_SHARED-NFS_LVM\n"+
		"mount /dev/mapper/NFS_SHARED-NFS_LVM /srv/data; "+serverState("nfsinfo")+"; umount /srv/data; sync")
	site.shell("d2", "vgchange -ay")

	site.startPacemaker(sharedDiskPCS)
	site.awaitOldServer(sharedDiskMount)
	check = site.oldFiles()

	site.follow("Check")
	site.follow("Prepare")
	return site, check
}

// TestSharedDiskUndo gives a mounted client back to Pacemaker.
func TestSharedDiskUndo(t *testing.T) {
	site, check := prepareSharedDisk(t)
	site.follow("Switch")
	check()

	site.shell("d1", "(holdfast switch undo; "+
		"echo $? >/mnt/undone) >/mnt/undo 2>&1 & until grep -qs 'starting the old' /mnt/undo || [ -e /mnt/undone ]; "+
		"do sleep 1; done")
	site.shell("d2", "systemctl enable --now corosync pacemaker")
	t.Log(site.output("d1", "until [ -e /mnt/undone ]; do sleep 1; done; cat /mnt/undo; grep -qx 0 /mnt/undone; "+
		"! grep warning /mnt/undo"))
	check()
}

// TestSharedDiskSetup follows docs/failover-groups/shared-disk.md from a running Pacemaker and
// back.
func TestSharedDiskSetup(t *testing.T) {
	site, check := prepareSharedDisk(t)
	site.switchMounted()
	check()
	sh(t, site.client, "mkdir /tmp/v4; mount -t nfs -o vers=4.2 "+clusterAddr+":/ /tmp/v4; "+
		"cmp /bin/sh /tmp/v4/old/sh; umount /tmp/v4")

	loads, stop := site.probe()
	site.awaitRedundant()
	site.timed("standby of each machine", loads, func() {
		sh(t, site.client, "(until [ -e /tmp/enough ]; do touch /mnt/test || touch /tmp/failed; sleep 1; done; "+
			"rm /tmp/enough) >/dev/null 2>&1 &")
		site.follow("Try it")
		sh(t, site.client, "touch /tmp/enough; while [ -e /tmp/enough ]; do sleep 1; done; [ ! -e /tmp/failed ]")
	})

	holder, other := site.awaitRedundant()
	site.timed("the holder is frozen", loads, func() {
		mustAll(t, run("kill", "-STOP", strconv.Itoa(site.machines[holder].Pid())))
		site.awaitRuns(other)
	})
	site.awaitFenced(holder)
	site.awaitRedundant()
	stop()

	site.follow("Revert")
	site.awaitOldServer(sharedDiskMount)
	check()
}
