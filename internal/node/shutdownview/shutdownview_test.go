package shutdownview

import (
	"net/netip"
	"slices"
	"testing"

	"holdfast/internal/admin/shutdown"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/transport"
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

func TestVotersOf(t *testing.T) {
	nodes := []cluster.Node{{Number: 1, Name: "a"}, {Number: 2, Name: "b"}, {Number: 3, Name: "c"}}
	state := &cluster.State{Nodes: nodes}
	volume := &cluster.Volume{Group: cluster.Group{Members: []uint64{2, 3}, Former: []uint64{1}}}
	old, next := []transport.MemberID{1, 2}, []transport.MemberID{2, 3}

	tests := []struct {
		name string
		raft core.Status
		want []string
	}{
		{"no open replica", core.Status{}, []string{"b", "c"}},
		{"the new member is catching up", core.Status{Voters: old}, []string{"a", "b"}},
		{"joint consensus", core.Status{Voters: next, Outgoing: old, Joint: true}, []string{"a", "b", "c"}},
	}
	for _, test := range tests {
		got, joint := votersOf(state, volume, test.raft)
		if !slices.Equal(got, test.want) || joint != test.raft.Joint {
			t.Errorf("%s: the voters are %q, joint %t; want %q", test.name, got, joint, test.want)
		}
	}
}
