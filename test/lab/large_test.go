//go:build faults

package lab

import (
	"sync"
	"testing"

	"holdfast/client/api"
)

// TestLargeWritesSurvive kills leaders in the middle of large writes and reads the data back from
// the next leader. It overwrites the same file each time, to expose stale cached pages.
func TestLargeWritesSurvive(t *testing.T) {
	t.Parallel()
	needPrograms(t, "mount.nfs", "dd", "cmp")
	cluster, guests := startCluster(t, ForTest(t), 1)
	guest := guests[0]
	sh(t, guest, "mount -t nfs -o vers=4.2 "+clusterAddr+":/data /mnt")

	for range 3 {
		sh(t, guest, "cat "+randomFile(t, cluster.lab, 48e6)+" >/tmp/data")
		begun := committed(t, cluster)
		var writer sync.WaitGroup
		defer writer.Wait()
		writer.Go(func() { sh(t, guest, "dd if=/tmp/data of=/mnt/data bs=3000001 oflag=direct conv=notrunc") })

		leader, err := cluster.AwaitStatus(t.Context(), "a part to be written", func(s *api.VolumeStatus) bool {
			return s.Raft.Commit > begun+20
		})
		if err != nil {
			t.Fatal(err)
		}
		heal, err := cluster.Lose(t.Context(), leader, LossKill)
		if err != nil {
			t.Fatal(err)
		}

		writer.Wait()
		sh(t, guest, "dd if=/mnt/data bs=1M iflag=direct | cmp - /tmp/data")

		if err := heal(); err != nil {
			t.Fatal(err)
		}
		awaitHealthy(t, cluster)
		checkEqual(t, cluster)
	}
	sh(t, guest, "umount /mnt")
}
