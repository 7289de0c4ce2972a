package export

import (
	"context"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/wire/exportfs"
)

func TestNetgroupMembers(t *testing.T) {
	for triples, want := range map[string]bool{
		"g (web.example.org,,)": true,
		"g (x,,) (WEB,-,nis)":   true,
		"g (10.0.0.1,,)":        true,
		"g ( ,alice,)":          true,
		"g (-,web,web)":         false,
		"web":                   false,
		"g (web.example.com,,)": false,
		"g (web.example,,)":     false,
		"g (10,,)":              false,
		"g (*,,)":               false,
	} {
		var g netgroup
		g.answer = parseTriples(triples)
		if got := g.has(netip.MustParseAddr("10.0.0.1"), []string{"web.example.org"}); got != want {
			t.Errorf("the client is a member of %q: got %t, want %t", triples, got, want)
		}
	}
}

func FuzzParseTriples(f *testing.F) {
	f.Add("g (a,b,c) ( ,u,) (-,,)")
	f.Fuzz(func(t *testing.T, text string) {
		if hosts := parseTriples(text); !slices.IsSorted(hosts) || slices.Contains(hosts, "-") {
			t.Errorf("got the hosts %q, want them sorted and without a lone hyphen", hosts)
		}
	})
}

func TestNetgroups(t *testing.T) {
	file := filepath.Join(t.TempDir(), "names")
	synctest.Test(t, func(t *testing.T) {
		// Each entry has its index as AnonUID, so that a rule shows which entry has matched.
		var clients []exportfs.Client
		for i, text := range []string{"*", "@Desks", "*.lab.org"} {
			m, err := exportfs.ParseMatch(text)
			if err != nil || m.String() != text {
				t.Fatalf("ParseMatch: got %v, %v; want %s", m, err, text)
			}
			clients = append(clients, exportfs.Client{Match: m, Options: exportfs.Options{AnonUID: uint32(i)}})
		}

		var gone atomic.Bool
		start := func(mute bool) (table *Table, stop func()) {
			table = NewTable(&fakeResolver{
				mute:  mute,
				hosts: map[string][]string{"a.org": {"10.0.0.1"}, "b.lab.org": {"10.0.0.2"}},
				names: map[string][]string{"10.0.0.1": {"a.org"}, "10.0.0.2": {"b.lab.org"}, "10.0.0.3": {"a.org"}},
			})
			table.names.netgroup = func(ctx context.Context, name string) ([]string, error) {
				switch {
				case mute:
					<-ctx.Done()
					return nil, ctx.Err()
				case gone.Load() || name != "Desks":
					return nil, errNoNetgroup
				}
				return []string{"a", "b"}, nil
			}

			if err := table.Remember(file, slog.Default()); err != nil {
				t.Fatal(err)
			}
			if err := table.Set([]exportfs.Export{{Path: "/x", Clients: clients}}); err != nil {
				t.Fatal(err)
			}

			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan struct{})
			go func() {
				defer close(done)
				table.Run(ctx)
			}()
			return table, func() {
				cancel()
				<-done
			}
		}

		expect := func(table *Table, addr string, entry uint32, unresolved int) {
			t.Helper()
			from := netip.MustParseAddrPort(addr + ":700")
			table.RulesFrom(from)
			time.Sleep(2 * time.Minute)

			got := table.RulesFrom(from)
			open := table.UnresolvedRules(from)
			if got[0].AnonUID != entry || len(open) != unresolved {
				t.Errorf("%s has entry %d and %d unresolved rules, want %d and %d",
					addr, got[0].AnonUID, len(open), entry, unresolved)
			}
		}

		table, stop := start(true /* mute */)
		expect(table, "10.0.0.1", 0, 2)
		stop()

		table, stop = start(false /* mute */)
		expect(table, "10.0.0.1", 1, 0)
		expect(table, "10.0.0.2", 2, 0) // a pattern precedes a netgroup
		expect(table, "10.0.0.3", 0, 0) // its name does not resolve back to it
		stop()

		// The members are remembered across a restart.
		table, stop = start(true /* mute */)
		expect(table, "10.0.0.1", 1, 0)
		stop()

		// A netgroup that has vanished keeps its members for a while.
		gone.Store(true)
		table, stop = start(false /* mute */)
		defer stop()
		expect(table, "10.0.0.1", 1, 0)
		if got := table.UnknownHosts(); !slices.Equal(got, []string{"@Desks"}) {
			t.Errorf("unknown names: got %q, want only @Desks", got)
		}

		time.Sleep(vanishedGrace)
		expect(table, "10.0.0.1", 0, 0)
	})
}
