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
	l := ForTest(t)
	c, guests := startCluster(t, l, 1)
	g := guests[0]
	hosts := make([]string, len(c.Nodes))
	for i, n := range c.Nodes {
		dir := filepath.Join("/etc/netns", n.netns) // "ip netns exec" makes these files visible to programs
		if err := os.MkdirAll(dir, 0o755); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = os.RemoveAll(dir) })
		hosts[i] = filepath.Join(dir, "hosts")
		for name, text := range map[string]string{hosts[i]: "127.0.0.1 localhost\n", filepath.Join(dir, "resolv.conf"): "nameserver 10.94.0.250\n"} {
			if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		if err := errors.Join(n.Process.Kill(), n.Start()); err != nil {
			t.Fatal(err)
		}
		awaitHealthy(t, c)
	}
	e := c.Export()
	e.Path = "/named"
	command(t, c.Nodes[0], "export", "add", clusterVolume, e.Path, "--client", "client.example.org:rw,no_root_squash")
	leader := awaitHealthy(t, c)
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	start := time.Now()
	mounted := make(chan error, 2)
	for _, version := range []string{"3", "4.2"} {
		go func() { mounted <- g.Mount(ctx, e, version, "/named"+version) }()
	}
	awaitLog(ctx, t, leader, 0, "a client is waiting")
	select {
	case err := <-mounted:
		t.Fatalf("a mount has ended although the name is not known: %v", err)
	default:
	}
	for _, name := range hosts {
		if err := os.WriteFile(name, []byte("127.0.0.1 localhost\n10.94.0.51 client.example.org\n"), 0o644); err != nil {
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
		fileStep(t, g, work.FileStep{Path: dir + "/f", Do: "write", Size: 1}, "")
		unmount(t, g, dir)
	}
}
