//go:build clients

package lab

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"holdfast/test/lab/work"
)

// TestUnknownHostName makes Linux mount an export that allows it only by a host name that the nodes
// cannot resolve at first. The client waits and then succeeds.
func TestUnknownHostName(t *testing.T) {
	t.Parallel()
	lab := ForTest(t)
	cluster, guests := startCluster(t, lab, 1)
	guest := guests[0]

	// Restart each node with a hosts file that lacks the client, and with no working name server.
	hosts := make([]string, len(cluster.Nodes))
	for i, node := range cluster.Nodes {
		dir := filepath.Join("/etc/netns", node.netns) // "ip netns exec" makes these files visible to programs
		if err := os.MkdirAll(dir, 0o755); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = os.RemoveAll(dir) })

		hosts[i] = filepath.Join(dir, "hosts")
		files := map[string]string{
			hosts[i]:                          "127.0.0.1 localhost\n",
			filepath.Join(dir, "resolv.conf"): "nameserver 10.94.0.250\n",
		}
		for name, text := range files {
			if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}

		if err := errors.Join(node.Process.Kill(), node.Start()); err != nil {
			t.Fatal(err)
		}
		awaitHealthy(t, cluster)
	}

	export := cluster.Export()
	export.Path = "/named"
	command(t, cluster.Nodes[0], "export", "add", clusterVolume, export.Path, "--client",
		"client.example.org:rw,no_root_squash")
	leader := awaitHealthy(t, cluster)

	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	start := time.Now()
	mounted := make(chan error, 2)
	for _, version := range []string{"3", "4.2"} {
		go func() { mounted <- guest.Mount(ctx, export, version, "/named"+version) }()
	}
	awaitLog(ctx, t, leader, 0, "a client is waiting")
	select {
	case err := <-mounted:
		t.Fatalf("a mount returned %v, want it to wait while the client's name is unknown", err)
	default:
	}

	const withClient = "127.0.0.1 localhost\n10.94.0.51 client.example.org\n"
	for _, name := range hosts {
		if err := os.WriteFile(name, []byte(withClient), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for range cap(mounted) {
		if err := <-mounted; err != nil {
			t.Error(err)
		}
		t.Logf("mounted after %v", round(time.Since(start)))
	}

	for _, dir := range []string{"/named3", "/named4.2"} {
		fileStep(t, guest, work.FileStep{Path: dir + "/f", Do: "write", Size: 1}, "")
		unmount(t, guest, dir)
	}
}
