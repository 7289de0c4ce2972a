//go:build clients

package lab

import (
	"testing"

	"holdfast/test/lab/work"
)

// TestExportWithinAnother makes a Linux client enter two subdirectories of its mount that are
// separate exports. One is read-only for this client, and the other allows only other clients.
func TestExportWithinAnother(t *testing.T) {
	t.Parallel()
	lab := ForTest(t)
	cluster, guests := startCluster(t, lab, 1)
	guest := guests[0]
	export := cluster.Export()
	command(t, cluster.Nodes[0], "export", "add", clusterVolume, export.Path+"/ro", "--client", "10.94.0.0/24:ro")
	command(t, cluster.Nodes[0], "export", "add", clusterVolume, export.Path+"/closed", "--client", "10.94.0.250:rw")

	for _, version := range []string{"4.2", "3"} {
		mount(t, guest, export, version, "/mnt")
		if version == "4.2" { // the next leader enforces them too
			if _, err := cluster.Lose(t.Context(), awaitHealthy(t, cluster), LossKill); err != nil {
				t.Fatal(err)
			}
		}

		for path, errno := range map[string]string{"/mnt/f": "", "/mnt/ro/f": "EROFS", "/mnt/closed/f": "EACCES"} {
			fileStep(t, guest, work.FileStep{Path: path, Do: "write", Size: 10}, errno)
		}
		fileStep(t, guest, work.FileStep{Path: "/mnt/ro", Do: "size"}, "")
		unmount(t, guest, "/mnt")
	}
}

// TestNFS4Root mounts one export as / with NFSv4 and by its path with NFSv3, as clients of the
// kernel's server do if the export has fsid=0.
func TestNFS4Root(t *testing.T) {
	t.Parallel()
	lab := ForTest(t)
	cluster, guests := startCluster(t, lab, 1)
	guest := guests[0]
	full := cluster.Export()
	top := full
	top.Path = "/"
	command(t, cluster.Nodes[0], "volume", "set", clusterVolume, "--nfs4-root", full.Path, "--force")

	mount(t, guest, full, "3", "/mnt")
	fileStep(t, guest, work.FileStep{Path: "/mnt/f", Do: "write", Size: 10}, "")
	unmount(t, guest, "/mnt")

	if _, err := cluster.Lose(t.Context(), awaitHealthy(t, cluster), LossKill); err != nil {
		t.Fatal(err)
	}

	mount(t, guest, top, "4.2", "/mnt")
	fileStep(t, guest, work.FileStep{Path: "/mnt/f", Do: "size"}, "")
	fileStep(t, guest, work.FileStep{Path: "/mnt" + full.Path, Do: "size"}, "ENOENT")
	unmount(t, guest, "/mnt")
}
