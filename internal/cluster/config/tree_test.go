package config

import (
	"net/netip"
	"slices"
	"testing"
)

func TestTreeForClients(t *testing.T) {
	spec, err := ParseSpec("cluster.yaml", []byte(`
volumes:
  - name: main
    address: {kind: ip, ip: 10.99.0.60/24, also: [{ip: 10.121.2.60/16}]}
    exports:
      - path: /data
        clients:
          - {match: 10.99.0.0/24, options: [rw]}
          - {match: 10.121.0.0/16, options: [rw, sec=krb5p]}
`))
	if err != nil {
		t.Fatal(err)
	}

	for _, test := range []struct {
		clients, source string
		kerberos        bool
	}{
		{"10.99.0.0/24", "10.99.0.60:/data", false},
		{"10.121.0.0/16", "10.121.2.60:/data", true},
		{"10.121.7.7/32", "10.121.2.60:/data", true},
	} {
		part := spec.TreeFor(spec.Volume("main"), netip.MustParsePrefix(test.clients))[0]
		kerberos := slices.Contains(part.Options, "sec=krb5p")
		if part.Source != test.source || kerberos != test.kerberos {
			t.Errorf("%s: got %+v, want %s with kerberos=%v", test.clients, part, test.source, test.kerberos)
		}
	}
}
