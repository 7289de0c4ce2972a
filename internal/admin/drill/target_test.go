package drill

import (
	"net/netip"
	"strings"
	"testing"

	"holdfast/internal/cluster/config"
)

// TestClientSide uses a node that has separate client and peer networks and is currently serving a
// volume.
func TestClientSide(t *testing.T) {
	prefix := netip.MustParsePrefix
	main := config.NewVolume("main")
	lab := config.NewVolume("lab")
	main.Address = config.Address{Kind: config.AddressIP, IP: config.Prefix(prefix("10.77.0.50/24"))}
	lab.Address = config.Address{Kind: config.AddressIP, IP: config.Prefix(prefix("10.77.0.51/24"))}
	main.Listen = "0.0.0.0:2049"
	lab.Listen = "0.0.0.0:2049"
	state := &config.Spec{Volumes: []config.VolumeSpec{main, lab}}

	nodes := prefix("10.78.0.11/24")
	for name, tt := range map[string]struct {
		own  []netip.Prefix
		want string
	}{
		"in the clients' network": {
			[]netip.Prefix{nodes, prefix("10.77.0.50/32"), prefix("10.77.0.51/24"), prefix("10.77.0.11/24")},
			"10.77.0.11",
		},
		"not in it": {[]netip.Prefix{nodes, prefix("10.77.0.50/24")}, "invalid IP"},
	} {
		if got := clientNetworkAddr(state, tt.own, prefix("10.77.0.50/24")); got.String() != tt.want {
			t.Errorf("a node with an address %s asks from %s, want %s", name, got, tt.want)
		}
	}
}

func TestAimAvoidsProtectedExports(t *testing.T) {
	volume := &config.VolumeSpec{Name: "v", Listen: "127.0.0.1:2049"}
	for _, option := range []string{"sec=krb5", "xprtsec=tls", "sec=krb5:sys"} {
		volume.Exports = append(volume.Exports, config.Export{
			Path:    "/" + option,
			Clients: []config.Client{{Match: "*", Options: []string{option}}},
		})
	}

	var cfg Config
	if err := cfg.SetTarget(t.Context(), &config.Spec{}, volume, ""); err != nil || cfg.Export != "/sec=krb5:sys" {
		t.Errorf("the default export: got %q, %v; want /sec=krb5:sys", cfg.Export, err)
	}

	if cfg.Volume != "v" {
		t.Errorf("the volume for suggested commands: got %q, want v", cfg.Volume)
	}

	cfg.Export = "/xprtsec=tls"
	err := cfg.SetTarget(t.Context(), &config.Spec{}, volume, "")
	if err == nil || !strings.Contains(err.Error(), plainOnlyAdvice) {
		t.Errorf("an export with TLS: got %v, want an error with %q", err, plainOnlyAdvice)
	}
}

func TestAimNeedsOneMachineForLoopback(t *testing.T) {
	volume := &config.VolumeSpec{Name: "v", Listen: "127.0.0.1:2049", Exports: []config.Export{{Path: "/data"}}}
	for peer, works := range map[string]bool{
		"127.0.0.2:7420": true,
		"localhost:7420": true,
		"10.0.0.11:7420": false,
		"pod.svc:7420":   false,
	} {
		if err := new(Config).SetTarget(t.Context(), &config.Spec{}, volume, peer); (err == nil) != works {
			t.Errorf("SetTarget on the node at %s: got the error %v, want success: %v", peer, err, works)
		}
	}
}
