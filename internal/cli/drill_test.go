package cli

import (
	"net/netip"
	"strings"
	"testing"

	"holdfast/client"
	"holdfast/internal/cli/drill"
	"holdfast/internal/cluster/config"
)

func TestPrintDrill(t *testing.T) {
	res := drill.Result{Address: "10.0.0.50:2049", Export: "/data", Writes: 1234, TypicalMS: 1.25, Reconnects: 1, Outages: []drill.Outage{{From: "a", To: "b", MoveMS: 31.2, OutageMS: 88.8}}}
	bad := res
	bad.Failures = []string{"a lock was lost: another client could take it"}
	var out strings.Builder
	o := &options{out: &out}
	printDrill(o, res)
	printDrill(o, bad)
	golden(t, "drill.txt", out.String())
}

// TestClientSide uses a node that has separate client and peer networks and is currently serving a
// volume.
func TestClientSide(t *testing.T) {
	prefix := netip.MustParsePrefix
	main, lab := config.NewVolume("main"), config.NewVolume("lab")
	main.Address = config.Address{Kind: config.AddressIP, IP: config.Prefix(prefix("10.77.0.50/24"))}
	lab.Address = config.Address{Kind: config.AddressIP, IP: config.Prefix(prefix("10.77.0.51/24"))}
	main.Listen, lab.Listen = "0.0.0.0:2049", "0.0.0.0:2049"
	state := &config.Spec{Volumes: []config.VolumeSpec{main, lab}}
	nodes := prefix("10.78.0.11/24")
	for name, tt := range map[string]struct {
		own  []netip.Prefix
		want string
	}{
		"in the clients' network": {[]netip.Prefix{nodes, prefix("10.77.0.50/32"), prefix("10.77.0.51/24"), prefix("10.77.0.11/24")}, "10.77.0.11"},
		"not in it":               {[]netip.Prefix{nodes, prefix("10.77.0.50/24")}, "invalid IP"},
	} {
		if got := clientNetworkAddr(state, tt.own, prefix("10.77.0.50/24")); got.String() != tt.want {
			t.Errorf("a node with an address %s asks from %s, want %s", name, got, tt.want)
		}
	}
}

// TestMoves moves a volume there and back.
func TestMoves(t *testing.T) {
	f := newFake(t)
	s := newSession(f)
	s.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")
	var got []string
	for _, move := range moves(client.Local(s.dir), "main", "c", true) {
		from, to, err := move(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, from+to)
	}
	if strings.Join(got, " ") != "ac ca" {
		t.Error(got)
	}
}
