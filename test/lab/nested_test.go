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
	l := ForTest(t)
	c, guests := startCluster(t, l, 1)
	g, e := guests[0], c.Export()
	command(t, c.Nodes[0], "export", "add", clusterVolume, e.Path+"/ro", "--client", "10.94.0.0/24:ro")
	command(t, c.Nodes[0], "export", "add", clusterVolume, e.Path+"/closed", "--client", "10.94.0.250:rw")
	for _, version := range []string{"4.2", "3"} {
		mount(t, g, e, version, "/mnt")
		if version == "4.2" { // the next leader enforces them too
			if _, err := c.Lose(t.Context(), awaitHealthy(t, c), LossKill); err != nil {
				t.Fatal(err)
			}
		}
		for path, errno := range map[string]string{"/mnt/f": "", "/mnt/ro/f": "EROFS", "/mnt/closed/f": "EACCES"} {
			fileStep(t, g, work.FileStep{Path: path, Do: "write", Size: 10}, errno)
		}
		fileStep(t, g, work.FileStep{Path: "/mnt/ro", Do: "size"}, "")
		unmount(t, g, "/mnt")
	}
}

// TestNFS4Root mounts one export as / with NFSv4 and by its path with NFSv3, as clients of the
// kernel's server do if the export has fsid=0.
func TestNFS4Root(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	c, guests := startCluster(t, l, 1)
	g, full := guests[0], c.Export()
	top := full
	top.Path = "/"
	command(t, c.Nodes[0], "volume", "set", clusterVolume, "--nfs4-root", full.Path, "--force")
	mount(t, g, full, "3", "/mnt")
	fileStep(t, g, work.FileStep{Path: "/mnt/f", Do: "write", Size: 10}, "")
	unmount(t, g, "/mnt")
	if _, err := c.Lose(t.Context(), awaitHealthy(t, c), LossKill); err != nil {
		t.Fatal(err)
	}
	mount(t, g, top, "4.2", "/mnt")
	fileStep(t, g, work.FileStep{Path: "/mnt/f", Do: "size"}, "")
	fileStep(t, g, work.FileStep{Path: "/mnt" + full.Path, Do: "size"}, "ENOENT")
	unmount(t, g, "/mnt")
}
