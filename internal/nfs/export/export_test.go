package export

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"holdfast/internal/wire/exportfs"
)

func parse(t testing.TB, path string, clients ...string) exportfs.Export {
	t.Helper()

	export := exportfs.Export{Path: path}
	for _, text := range clients {
		client, err := parseClient(text)
		if err != nil {
			t.Fatal(err)
		}
		export.Clients = append(export.Clients, client)
	}
	return export
}

// TestRules checks the precedence of entries: first by kind, then by order.
func TestRules(t *testing.T) {
	table := NewTable(nil)
	err := table.Set([]exportfs.Export{
		parse(t, "/data", "*(ro)", "10.0.0.0/8(ro,all_squash)",
			"10.1.0.0/16(rw)", "10.1.2.3(rw,no_root_squash)", "10.1.2.3(ro)"),
		parse(t, "/lan", "10.0.0.0/8(rw)", "fd00::/64(rw)"),
	})
	if err != nil {
		t.Fatal(err)
	}

	data := exportfs.ID("/data")
	lan := exportfs.ID("/lan")
	const nobody = 65534
	anyone := exportfs.Rule{Export: data, ReadOnly: true, AnonUID: nobody, AnonGID: nobody}
	onLAN := exportfs.Rule{Export: lan, AnonUID: nobody, AnonGID: nobody}
	network := exportfs.Rule{Export: data, ReadOnly: true, Squash: exportfs.SquashAll, AnonUID: nobody, AnonGID: nobody}
	host := exportfs.Rule{Export: data, Squash: exportfs.SquashNone, AnonUID: nobody, AnonGID: nobody}

	for addr, want := range map[string][]exportfs.Rule{
		"192.0.2.1":       {anyone},
		"10.9.9.9":        {network, onLAN},
		"10.1.9.9":        {network, onLAN}, // the first network listed, not the narrowest
		"10.1.2.3":        {host, onLAN},
		"::ffff:10.1.2.3": {host, onLAN},
		"fd00::7%eth0":    {anyone, onLAN},
	} {
		for range 2 { // computed, then cached
			if diff := cmp.Diff(want, table.Rules(netip.MustParseAddr(addr))); diff != "" {
				t.Errorf("the rules of %s differ (-want +got):\n%s", addr, diff)
			}
		}
	}

	if err := table.Set([]exportfs.Export{parse(t, "/lan", "fd00::/64(ro)")}); err != nil {
		t.Fatal(err)
	}
	if got := table.Rules(netip.MustParseAddr("10.1.2.3")); got != nil {
		t.Errorf("a client of the replaced table has the rules %+v, want none", got)
	}

	if err := table.Set([]exportfs.Export{parse(t, "/x"), parse(t, "/x")}); err == nil {
		t.Error("Set accepted the same export twice, want an error")
	}
	if got := table.Exports(); len(got) != 1 || got[0].Path != "/lan" {
		t.Errorf("exports after a refused Set: got %+v, want only /lan", got)
	}
}

// TestPorts checks unprivileged ports, from which any user on a client can claim to be root.
func TestPorts(t *testing.T) {
	table := NewTable(nil)
	exports := []exportfs.Export{
		parse(t, "/data", "10.0.0.0/8(rw)"),
		parse(t, "/open", "10.0.0.1(rw,insecure)", "*(ro)"),
	}
	if err := table.Set(exports); err != nil {
		t.Fatal(err)
	}

	for client, want := range map[string]int{
		"10.0.0.1:1":     2,
		"10.0.0.1:1023":  2,
		"10.0.0.1:1024":  1,
		"10.0.0.1:0":     1,
		"10.0.0.2:700":   2,
		"10.0.0.2:40000": 0,
	} {
		if got := table.RulesFrom(netip.MustParseAddrPort(client)); len(got) != want {
			t.Errorf("%s: %+v, want %d rules", client, got, want)
		}
	}
}

func TestAnswersAreBounded(t *testing.T) {
	table := NewTable(nil)
	if err := table.Set([]exportfs.Export{parse(t, "/data", "*(ro)")}); err != nil {
		t.Fatal(err)
	}

	addr := netip.MustParseAddr("10.0.0.0")
	for range maxCached + 100 {
		table.Rules(addr)
		addr = addr.Next()
	}

	if n := len(table.answers); n > maxCached {
		t.Errorf("%d answers are remembered, want at most %d", n, maxCached)
	}
}

func BenchmarkRules(b *testing.B) {
	table := NewTable(nil)
	if err := table.Set([]exportfs.Export{parse(b, "/data", "10.0.0.0/8(rw)")}); err != nil {
		b.Fatal(err)
	}
	addr := netip.MustParseAddr("10.0.0.1")

	b.ReportAllocs()
	for b.Loop() {
		table.Rules(addr)
	}
}

// parseClient parses an entry as exports(5) writes it on one line:
// "10.0.0.0/24(rw,no_root_squash)".
func parseClient(text string) (exportfs.Client, error) {
	match, list, found := strings.Cut(text, "(")
	var options []string
	if found {
		inner, closed := strings.CutSuffix(list, ")")
		if !closed {
			return exportfs.Client{}, fmt.Errorf("%q: the list of options has no closing parenthesis", text)
		}
		if inner != "" {
			options = strings.Split(inner, ",")
		}
	}

	m, err := exportfs.ParseMatch(match)
	if err != nil {
		return exportfs.Client{}, err
	}
	o, err := exportfs.ParseOptions(options)
	if err != nil {
		return exportfs.Client{}, fmt.Errorf("%q: %w", match, err)
	}
	return exportfs.Client{Match: m, Options: o}, nil
}
