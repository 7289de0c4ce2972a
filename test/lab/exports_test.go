//go:build clients

package lab

import (
	"net/netip"
	"testing"
	"time"

	"holdfast/test/lab/work"
)

// TestExportsAtRunTime changes exports, sizes and volumes under a client that has them mounted.
func TestExportsAtRunTime(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	cluster, guests := startCluster(t, l, 1)
	guest := guests[0]
	node := cluster.Nodes[1] // any node will do
	write := func(path string, size int64, errno string) work.FileOutcome {
		t.Helper()
		return fileStep(t, guest, work.FileStep{Path: path, Do: "write", Size: size}, errno)
	}

	t.Run("export", func(t *testing.T) {
		const client = "10.94.0.0/24"
		export := cluster.Export()
		export.Path = "/more"
		command(t, node, "export", "add", clusterVolume, export.Path, "--client", client+":rw,no_root_squash")
		mount(t, guest, export, "4.2", "/more")
		write("/more/f", 100<<10, "")

		start := time.Now()
		command(t, node, "export", "set", clusterVolume, export.Path, "--client", client+":ro")
		took := time.Since(start)
		write("/more/g", 1, "EROFS")
		write("/more/f", 1, "EROFS")
		fileStep(t, guest, work.FileStep{Path: "/more/f", Do: "digest"}, "")

		command(t, node, "export", "set", clusterVolume, export.Path, "--client", client+":rw,no_root_squash")
		write("/more/g", 1, "")

		command(t, node, "export", "remove", clusterVolume, export.Path)
		var outcome work.FileOutcome
		err := guest.Run(t.Context(), "file", work.FileStep{Path: "/more/h", Do: "write", Size: 1}, &outcome)
		if err != nil || outcome.Errno == "" {
			t.Errorf("a write to a removed export: got %+v and error %v, want an errno", outcome, err)
		}

		command(t, node, "export", "add", clusterVolume, export.Path, "--client", client+":rw,no_root_squash")
		write("/more/g", 2, "") // the same mount, since file handles are stable
		unmount(t, guest, "/more")
		t.Logf("read-only took %v; once removed, clients see %s", round(took), outcome.Errno)
	})

	t.Run("size", func(t *testing.T) {
		mount(t, guest, cluster.Export(), "4.2", "/mnt")
		defer unmount(t, guest, "/mnt")
		space := func() work.FileOutcome {
			t.Helper()
			return fileStep(t, guest, work.FileStep{Path: "/mnt", Do: "space"}, "")
		}

		command(t, node, "volume", "set", clusterVolume, "--size", "20MiB")
		if got := space(); got.Total != 20<<20 || got.Free > got.Total {
			t.Errorf("df: got %+v, want a total of 20 MiB and at most that much free", got)
		}

		outcome := write("/mnt/big", 30<<20, "ENOSPC")
		fileStep(t, guest, work.FileStep{Path: "/mnt/big", Do: "size"}, "")
		full := space()
		if full.Free > 1<<20 {
			t.Errorf("after ENOSPC: got %d bytes free, want at most 1 MiB", full.Free)
		}

		command(t, node, "volume", "set", clusterVolume, "--size", "50MiB")
		if got := space(); got.Total != 50<<20 {
			t.Errorf("df: got %+v, want a total of 50 MiB", got)
		}
		write("/mnt/big", 30<<20, "")

		fileStep(t, guest, work.FileStep{Path: "/mnt/big", Do: "remove"}, "")
		freed := space()
		if freed.Free < 40<<20 {
			t.Errorf("df after the removal: got %+v, want at least 40 MiB free", freed)
		}

		command(t, node, "volume", "set", clusterVolume, "--size", "none")
		t.Logf("refused after %d bytes of the client's, %d free; after removal %d free",
			outcome.Size, full.Free, freed.Free)
	})

	t.Run("second volume", func(t *testing.T) {
		mount(t, guest, cluster.Export(), "4.2", "/mnt")
		defer unmount(t, guest, "/mnt")

		export := cluster.Export()
		export.Addr = "10.94.0.101"
		export.Path = "/two"
		addVolume(t, node, "second", export)
		mount(t, guest, export, "4.2", "/two")
		defer unmount(t, guest, "/two")

		write("/two/f", 1<<20, "")
		fileStep(t, guest, work.FileStep{Path: "/mnt/f", Do: "size"}, "ENOENT")

		// With a different leader, this volume stays available when the first volume's leader is
		// lost.
		leader := awaitHealthy(t, cluster)
		command(t, node, "move", "second", "--to", other(t, cluster, leader).Name)
		if err := leader.Process.Kill(); err != nil {
			t.Fatal(err)
		}

		start := time.Now()
		write("/two/f", 1<<20, "")
		second := time.Since(start)
		write("/mnt/f", 1<<20, "")
		t.Logf("when the first volume's leader is lost, 1 MiB is written to the second in %v, to the first within %v",
			round(second), round(time.Since(start)))

		if err := leader.Start(); err != nil {
			t.Fatal(err)
		}
		awaitHealthy(t, cluster)
	})

	t.Run("deleted", func(t *testing.T) {
		command(t, node, "volume", "delete", "second", "--yes=second")
		export := cluster.Export()
		export.Addr = "10.94.0.101"
		export.Path = "/two"
		addVolume(t, node, "second", export)

		mount(t, guest, export, "4.2", "/two")
		fileStep(t, guest, work.FileStep{Path: "/two/f", Do: "size"}, "ENOENT")
		unmount(t, guest, "/two")
	})
}

// TestIPv6 mounts a volume that has an IPv6 address, moves it, and loses its leader.
func TestIPv6(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	booted := startGuests(t, l, 1)
	cluster, err := l.FormNodes(t.Context(), ClusterOptions{Binary: holdfastBinary(t), Roles: DataNodes(3)})
	if err != nil {
		t.Fatal(err)
	}
	checkLogs(t, cluster)

	guest := booted()[0]
	export := Export{Addr: "fd94::100", Path: "/data", Port: clusterNFSPort, MountPort: clusterNFSPort}
	addVolume(t, cluster.Nodes[0], clusterVolume, export)

	for _, version := range []string{"4.2", "3"} {
		mount(t, guest, export, version, "/mnt")
		load, err := guest.StartLoad(t.Context(), work.LoadArgs{Dir: "/mnt", ProbeOnly: true, Name: "v" + version})
		if err != nil {
			t.Fatal(err)
		}

		for _, how := range []Loss{LossTransfer, LossKill, LossLink} {
			gap := loseLeader(t, cluster, []*Load{load}, how)
			t.Logf("version %s, %s: longest gap %v", version, how, gap)
		}

		stopProbe(t, load)
		unmount(t, guest, "/mnt")
	}
}

// addVolume creates a volume with one export at an address.
func addVolume(t *testing.T, n *Node, name string, export Export) {
	t.Helper()
	bits, clients := "/24", "10.94.0.0/24"
	if netip.MustParseAddr(export.Addr).Is6() {
		bits, clients = "/64", "fd94::/64"
	}
	command(t, n, "volume", "create", name, "--address", export.Addr+bits, "--reserve", "64MiB",
		"--export", export.Path, "--client", clients+":rw,no_root_squash")
}
