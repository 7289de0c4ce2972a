//go:build clients

package lab

import "testing"

// TestQuota checks what a user of a Linux client sees of quotas, before and after a failover: the
// output of df and quota, and the errors at the limits.
func TestQuota(t *testing.T) {
	t.Parallel()
	needPrograms(t, "mount.nfs", "quota", "setpriv")
	lab := ForTest(t)
	cluster, guests := startCluster(t, lab, 1)

	command(t, cluster.Nodes[0], "export", "add", clusterVolume, "/home", "--client", "10.94.0.0/24:rw", "--mode",
		"0777", "--quota", "16MiB")
	command(t, cluster.Nodes[0], "quota", "set", clusterVolume, "/home", "--user", "default", "--size", "4MiB",
		"--files", "100")
	command(t, cluster.Nodes[0], "quota", "set", clusterVolume, "/home", "--user", "4001", "--size", "none")
	command(t, cluster.Nodes[0], "quota", "set", clusterVolume, "/home", "--group", "4000", "--size", "8MiB")

	sh := guestShell(t, guests[0])
	for i, version := range []string{"3", "4.2", "3"} {
		if i == 2 {
			if _, err := cluster.Lose(t.Context(), awaitHealthy(t, cluster), LossKill); err != nil {
				t.Fatal(err)
			}
		}

		sh("mount -t nfs -o nolock,vers="+version+" "+clusterAddr+":/home /mnt; df -k --output=size /mnt", `\s16384\n`)
		sh("as 4000 dd if=/dev/zero of=/mnt/a bs=64k count=16 conv=fsync status=none; "+
			"as 4000 quota -w", `:/home +10\d\d +0 +4096 +1 +0 +100\b`)
		sh("as 4000 quota -wg", `:/home +10\d\d +0 +8192 +1 +0 +0\b`)
		sh("quota -w -u 4000 2>&1 || true", `not permitted`) // root is squashed

		// User 4000 reaches the default limit of users. User 4001 has none, and fills the export.
		sh("as 4000 dd if=/dev/zero of=/mnt/b bs=64k count=64 conv=fsync", `Disk quota exceeded`)
		sh("as 4001 dd if=/dev/zero of=/mnt/c bs=64k count=256 conv=fsync", `No space left on device`)
		sh("rm /mnt/a /mnt/b /mnt/c; umount /mnt", `^$`)
	}
}
