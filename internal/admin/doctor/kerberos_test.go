package doctor

import (
	"context"
	"net/netip"
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/wire/krb5"
)

// oneRecord resolves files.example.com to 10.0.0.50, and every address to its own value.
type oneRecord string

func (oneRecord) LookupNetIP(_ context.Context, _, host string) ([]netip.Addr, error) {
	if host != "files.example.com" {
		return nil, nil
	}
	return []netip.Addr{netip.MustParseAddr("10.0.0.50")}, nil
}

func (r oneRecord) LookupAddr(context.Context, string) ([]string, error) {
	return []string{string(r)}, nil
}

func TestKerberos(t *testing.T) {
	for _, tt := range []struct {
		change func(*Config, *KerberosVolume)
		status api.FindingStatus
		found  string
	}{
		{func(*Config, *KerberosVolume) {}, api.FindingOK, "has a key for nfs/files.example.com"},
	} {
		cfg := Config{Resolver: oneRecord("Files.example.com."), Kerberos: []KerberosVolume{
			{
				Name:      "main",
				Addresses: []netip.Addr{netip.MustParseAddr("10.0.0.50")},
				Keys:      []krb5.Key{{Host: "files.example.com"}},
			},
		}}
		tt.change(&cfg, &cfg.Kerberos[0])

		var result api.Finding
		summarize(&result, checkKerberos(t.Context(), nil, &cfg))
		if result.Status != tt.status || !strings.Contains(result.Found, tt.found) {
			t.Errorf("%s: %s; want %s: %s", result.Status, result.Found, tt.status, tt.found)
		}
	}
}
