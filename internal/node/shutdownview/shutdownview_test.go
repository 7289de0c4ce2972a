package shutdownview

import (
	"net/netip"
	"testing"

	"holdfast/internal/admin/shutdown"
	"holdfast/internal/cluster/config"
)

// TestMountsThroughNodes finds the mounts that do not name a volume's own address.
func TestMountsThroughNodes(t *testing.T) {
	hosts := []netip.Addr{netip.MustParseAddr("127.0.0.1"), netip.MustParseAddr("10.0.0.12")}
	const table = "localhost:/data /port nfs4 rw,port=30049,addr=127.0.0.1 0 0\n" +
		"b:/data /wildcard nfs4 rw,addr=10.0.0.12 0 0\n" +
		"nas:/data /foreign nfs4 rw,addr=10.0.0.99 0 0\n"

	for point, spec := range map[string]config.VolumeSpec{
		"/port":     {Listen: "127.0.0.2:12049", NodePort: 30049},
		"/wildcard": {Listen: "0.0.0.0:2049"},
	} {
		volume := shutdown.Volume{Name: "v", Servers: serversOf(&spec, hosts)}
		mounts := shutdown.MountsOf(table, []shutdown.Volume{volume})
		if len(mounts) != 1 || mounts[0].Point != point {
			t.Errorf("got the mounts %+v, want only %s", mounts, point)
		}
	}
}
