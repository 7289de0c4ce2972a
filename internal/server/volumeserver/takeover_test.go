package volumeserver

import (
	"net/netip"
	"testing"
)

func TestConnectsTo(t *testing.T) {
	for _, tt := range []struct {
		local, at string
		want      bool
	}{
		{"10.0.0.9:2049", "10.0.0.9:2049", true},
		{"10.0.0.1:2049", "0.0.0.0:2049", true},
		{"10.0.0.1:2049", "10.0.0.9:2049", false},
		{"10.0.0.1:30001", "0.0.0.0:2049", false}, // a node port
	} {
		if got := connectsTo(netip.MustParseAddrPort(tt.local), netip.MustParseAddrPort(tt.at)); got != tt.want {
			t.Errorf("connectsTo(%s, %s): got %v, want %v", tt.local, tt.at, got, tt.want)
		}
	}
}
