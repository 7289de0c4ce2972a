//go:build clients

package lab

import (
	"testing"

	"holdfast/test/alerttest"
)

// TestInstalled performs typical tasks on an installed Linux system with its packaged programs. The
// first leader runs alongside rpcbind and rpc.statd, and the next leader does not.
func TestInstalled(t *testing.T) {
	t.Parallel()
	needPrograms(t, "mount.nfs", "rpcbind", "rpcinfo", "rpc.statd", "flock", "setfattr", "getfattr", "rsync",
		"rpc.idmapd")
	l := ForTest(t)
	cluster, guests := startClusterOf(t, l, ClusterOptions{Roles: DataNodes(3), RPCServices: true}, 2)

	if leader := awaitHealthy(t, cluster); leader != cluster.Nodes[0] {
		if err := cluster.Transfer(t.Context(), leader, cluster.Nodes[0]); err != nil {
			t.Fatal(err)
		}
	}
	alerttest.ExpectAlert(t, alerttest.OfNode(t.Context(), cluster.Nodes[0].api), "v3-locks-elsewhere")

	// NFSv3 with no locking option.
	mountV3 := "mount -t nfs -o vers=3 " + clusterAddr + ":/data /mnt"
	sh(t, guests[0],
		"rpcbind -w; rpcinfo -p "+clusterAddr+" | grep ' status' | grep -v ' 2049 ' # of rpc.statd\n"+mountV3)
	sh(t, guests[1], "mount -t nfs "+clusterAddr+":/data /mnt")
	t.Run("locks", func(t *testing.T) { lockInstalled(t, guests) })

	heal, err := cluster.Lose(t.Context(), cluster.Nodes[0], LossKill)
	if err != nil {
		t.Fatal(err)
	}
	t.Run("locks after a failover", func(t *testing.T) { lockInstalled(t, guests) })

	sh(t, guests[0], "umount /mnt; "+mountV3)
	t.Run("locks after a mount", func(t *testing.T) { lockInstalled(t, guests) })
	if err := heal(); err != nil {
		t.Fatal(err)
	}

	t.Run("extended attributes", func(t *testing.T) { copyXattrs(t, cluster, guests[1]) })
	t.Run("access times", func(t *testing.T) { keepAccessTimes(t, cluster, guests) })

	for _, g := range guests {
		sh(t, g, "umount /mnt")
	}
	t.Run("names of owners", func(t *testing.T) { nameOwners(t, guests[1]) })
}

// nameOwners makes a client send owners as names and read them back from the server.
func nameOwners(t *testing.T, g *Guest) {
	sh(t, g, `mkdir /run/rpc_pipefs; mount -t rpc_pipefs none /run/rpc_pipefs; rpc.idmapd
		echo N > /sys/module/nfs/parameters/nfs4_disable_idmapping; mount -t nfs `+clusterAddr+`:/data /mnt
		touch /mnt/owned; chown daemon:games /mnt/owned; echo 3 > /proc/sys/vm/drop_caches
		test "$(stat -c %U:%G /mnt/owned)" = daemon:games; umount /mnt`)
}

// lockInstalled makes one guest lock a file and the other wait for the lock.
func lockInstalled(t *testing.T, guests []*Guest) {
	sh(t, guests[0], `flock -n /mnt/f true
		(flock 9; touch /tmp/locked; while [ -e /tmp/locked ]; do sleep .1; done) 9>/mnt/f &
		while [ ! -e /tmp/locked ]; do sleep .1; done`)
	sh(t, guests[1], "! flock -n /mnt/f true")
	sh(t, guests[0], "rm /tmp/locked")
	sh(t, guests[1], "flock -w 40 /mnt/f true")
}

// copyXattrs copies files with extended attributes, after a failover.
func copyXattrs(t *testing.T, cluster *Cluster, g *Guest) {
	leader := awaitHealthy(t, cluster)
	sh(t, g, `mkdir /mnt/from; cd /mnt/from; setfattr -n user.of -v directory .
		for i in $(seq 30); do echo $i > f$i; setfattr -n user.number -v $i f$i; done`)

	heal, err := cluster.Lose(t.Context(), leader, LossKill)
	if err != nil {
		t.Fatal(err)
	}
	sh(t, g, `cd /mnt; cp -a from copied; rsync -aX from/ synced; echo 3 > /proc/sys/vm/drop_caches
		for d in from copied synced; do (cd $d; getfattr -dR . | sort > /tmp/$d); done
		test $(grep -c user.number /tmp/from) = 30; grep user.of /tmp/from
		cmp /tmp/from /tmp/copied; cmp /tmp/from /tmp/synced
		test -z "$(rsync -aXin from/ copied)"`)

	if err := heal(); err != nil {
		t.Fatal(err)
	}
	if err := cluster.Check(t.Context(), awaitHealthy(t, cluster)); err != nil {
		t.Error(err)
	}
}

// keepAccessTimes checks that one guest sees the access time of another guest's read, even after a
// failover.
func keepAccessTimes(t *testing.T, cluster *Cluster, guests []*Guest) {
	const accessed = "stat --cached=never -c %X /mnt/read /mnt/unread | xargs"
	sh(t, guests[1], "cd /mnt; date | tee read >unread; touch -d @1000 read unread")
	sh(t, guests[0], "cat /mnt/read")
	before := sh(t, guests[1],
		"while "+accessed+" | grep -qx '1000 1000'; do sleep .1; done; "+accessed+" | grep ' 1000$'")

	if _, err := cluster.Lose(t.Context(), awaitHealthy(t, cluster), LossKill); err != nil {
		t.Fatal(err)
	}
	if after := sh(t, guests[1], accessed); after != before {
		t.Errorf("the access times after a failover: got %q, want %q", after, before)
	}
}
