package export

import (
	"fmt"
	"net"
	"net/netip"
	"testing"

	"holdfast/internal/volume"
	"holdfast/internal/wire/exportfs"
)

// TestManyExports checks that clients with the same rights share their rules, and only those.
func TestManyExports(t *testing.T) {
	anyone := exportfs.Client{Match: exportfs.Match{Kind: exportfs.MatchAnyone}, Options: exportfs.DefaultOptions()}
	owner := exportfs.Client{Match: exportfs.Match{Kind: exportfs.MatchHost, Addr: netip.MustParseAddr("10.0.0.1")}}
	exports := make([]exportfs.Export, 5000)
	for i := range exports {
		clients := []exportfs.Client{anyone}
		if i%2 == 1 {
			clients = append(clients, owner)
		}
		exports[i] = exportfs.Export{Path: fmt.Sprint("/", i), Clients: clients}
	}

	table := NewTable(net.DefaultResolver)
	if err := table.Set(exports); err != nil {
		t.Fatal(err)
	}

	a := table.Rules(netip.MustParseAddr("10.0.0.2"))
	b := table.Rules(netip.MustParseAddr("10.0.0.3"))
	if len(a) != len(exports) || &a[0] != &b[0] {
		t.Errorf("two clients have %d and %d rules, want one shared slice of %d", len(a), len(b), len(exports))
	}

	req := volume.Request{Rules: table.Rules(owner.Match.Addr)}
	for i, e := range exports {
		if rule, ok := req.Rule(exportfs.ID(e.Path)); !ok || rule.ReadOnly != (i%2 == 0) {
			t.Fatalf("%s: got the rule %+v (found: %t), want one with ReadOnly %t", e.Path, rule, ok, i%2 == 0)
		}
	}
}
