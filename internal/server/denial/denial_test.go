package denial

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/internal/nfs/export"
	"holdfast/internal/volume"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
)

// tableOf returns a table in which /data has the given clients.
func tableOf(t *testing.T, entries ...string) *export.Table {
	t.Helper()
	data := config.NewExport("/data")
	for _, text := range entries {
		client, err := config.ParseClient(text)
		if err != nil {
			t.Fatalf("parse %s: %v", text, err)
		}
		data.Clients = append(data.Clients, client)
	}

	spec := config.VolumeSpec{Exports: []config.Export{data}}
	exports, err := spec.Table()
	if err != nil {
		t.Fatal(err)
	}
	table := export.NewTable(nil /* resolver */)
	if err := table.Set(exports); err != nil {
		t.Fatal(err)
	}
	return table
}

func TestCommandAdmits(t *testing.T) {
	for _, tt := range []struct {
		entry        string
		client       string
		kind         volume.DenialKind
		flavor       uint32
		unprivileged bool
		reason, want string
	}{
		{"10.1.0.0/24:rw,no_root_squash", "10.0.0.7", volume.DeniedEntry, rpc.AuthSys, false, "unlisted", "rw,root_s"},
		{"10.1.0.0/24:ro", "fd00::7", volume.DeniedEntry, rpc.AuthSys, true, "unlisted", "ro,root_squash,insecure"},
		{"10.1.0.0/24:sec=krb5,rw", "10.0.0.7", volume.DeniedEntry, rpc.AuthKrb5, false, "unlisted", "sec=krb5,rw"},
		{"*:rw,anonuid=7", "10.0.0.7", volume.DeniedEntry, rpc.AuthSys, true, "port", "anonuid=7,insecure"},
		{"*:sec=krb5p,rw", "10.0.0.7", volume.DeniedEntry, rpc.AuthSys, false, "security", "sec=krb5p:sys,rw"},
		{"*:rw", "10.0.0.7", volume.DeniedEntry, rpc.AuthKrb5, false, "security", "sec=sys:krb5,rw"},
		{"*:rw,xprtsec=tls", "10.0.0.7", volume.DeniedEntry, rpc.AuthSys, false, "security", "rw"},
		{"*:ro,no_snapdir", "10.0.0.7", volume.DeniedChange, rpc.AuthSys, false, "read-only", "no_snapdir"},
		{"*:sec=sys,ro,sec=krb5,rw", "10.0.0.7", volume.DeniedChange, rpc.AuthSys, false, "read-only", "rw"},
		{"*:rw", "10.0.0.7", volume.DeniedRootChange, rpc.AuthSys, false, "root-squash", "rw,no_root_squash"},
	} {
		record := Record{Attempt: Attempt{
			Denial:       volume.Denial{Kind: tt.kind, Export: exportfs.ID("/data")},
			Client:       netip.MustParseAddr(tt.client),
			Flavor:       tt.flavor,
			Unprivileged: tt.unprivileged,
		}}
		refused, _ := record.Explain("main", tableOf(t, tt.entry))
		added, isCommand := strings.CutPrefix(refused.Command, "holdfast export set main /data --add-client ")
		if refused.Reason != tt.reason || !isCommand || !strings.Contains(added, tt.want) {
			t.Errorf("%s: got %+v, want the reason %s and an entry with %s", tt.entry, refused, tt.reason, tt.want)
			continue
		}

		if again, still := record.Explain("main", tableOf(t, tt.entry, strings.Trim(added, "'"))); still {
			t.Errorf("%s: after adding %s: got %+v, want no refusal", tt.entry, added, again)
		}
	}
}

func TestAdviceGrantsNoMoreThanNeeded(t *testing.T) {
	for _, tt := range []struct {
		entries      []string
		attempt      Attempt
		want, unwant string
	}{
		{[]string{"10.1.0.1:rw", "10.1.0.0/24:ro"}, Attempt{}, "10.0.0.7:ro", "10.0.0.7:rw"},
		{[]string{"*:rw,xprtsec=mtls"}, Attempt{Transport: exportfs.TransportTLS}, "xprtsec=tls", "xprtsec=none"},
		{[]string{"*:rw,no_root_squash"}, Attempt{Unprivileged: true}, "act as root", "each other"},
	} {
		record := Record{Attempt: tt.attempt}
		record.Denial = volume.Denial{Kind: volume.DeniedEntry, Export: exportfs.ID("/data")}
		record.Client = netip.MustParseAddr("10.0.0.7")
		record.Flavor = rpc.AuthSys

		refused, _ := record.Explain("main", tableOf(t, tt.entries...))
		got := refused.Text + " " + refused.Command
		if !strings.Contains(got, tt.want) || strings.Contains(got, tt.unwant) {
			t.Errorf("%v: got %q, want %q and not %q", tt.entries, got, tt.want, tt.unwant)
		}
	}
}

func TestFloodIsBounded(t *testing.T) {
	var log Log
	honest := Attempt{Client: netip.MustParseAddr("10.0.0.7")}
	log.Add(honest, 0 /* usable */)

	for i := range 10_000 {
		log.Add(Attempt{Client: netip.MustParseAddr(fmt.Sprintf("fd00::%x", i))}, 0 /* usable */)
	}
	if !slices.ContainsFunc(log.Records(), func(r Record) bool { return r.Attempt == honest }) {
		t.Error("a flood from one network has displaced the record of another")
	}

	for i := range 10_000 {
		log.Add(Attempt{Client: netip.MustParseAddr(fmt.Sprintf("fd00:%x::1", i))}, 0 /* usable */)
	}
	if got := len(log.Records()); got != MaxRecords {
		t.Errorf("got %d records, want %d", got, MaxRecords)
	}
}

func TestEventsAreBounded(t *testing.T) {
	var events []event.Event
	now := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	offer := func(address string) {
		now = now.Add(time.Minute)
		if note, due := Event("main", &api.RefusedClient{Address: address}, events, now); due {
			note.Time = now
			events = append(events, note)
		}
	}

	for range 100 {
		offer("10.0.0.7")
	}
	if len(events) != 1 {
		t.Errorf("one client: got %d events, want 1", len(events))
	}
	for i := range 1300 {
		offer(fmt.Sprint("fd00::", i))
	}
	if len(events) != maxEventsPerDay {
		t.Errorf("many clients: got %d events in a day, want %d", len(events), maxEventsPerDay)
	}
}

func TestClientOfEnclosingExport(t *testing.T) {
	outer := config.NewExport("/data")
	outer.Clients = []config.Client{{Match: "10.0.0.0/24", Options: []string{"rw", "no_root_squash"}}}
	inner := config.NewExport("/data/web")
	inner.Clients = []config.Client{{Match: "10.1.0.80", Options: []string{"ro"}}}
	spec := config.VolumeSpec{Exports: []config.Export{outer, inner}}
	exports, err := spec.Table()
	if err != nil {
		t.Fatal(err)
	}
	table := export.NewTable(nil /* resolver */)
	if err := table.Set(exports); err != nil {
		t.Fatal(err)
	}

	record := Record{Attempt: Attempt{
		Denial: volume.Denial{Kind: volume.DeniedEntry, Export: exportfs.ID(inner.Path)},
		Client: netip.MustParseAddr("10.0.0.7"),
		Flavor: rpc.AuthSys,
	}}
	refused, _ := record.Explain("main", table)
	if want := "10.0.0.0/24:rw,no_root_squash of /data"; !strings.Contains(refused.Text, want) {
		t.Errorf("got the text %q, want %q in it", refused.Text, want)
	}
	if want := "10.0.0.7:ro,root_squash"; !strings.Contains(refused.Command, want) {
		t.Errorf("got the command %q, want %q in it", refused.Command, want)
	}
}
