package idmap

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"

	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
)

func TestIdentify(t *testing.T) {
	var rules []exportfs.Principal
	for _, text := range []string{
		"host/*.example.com@EXAMPLE.COM=backup", "*/admin@EXAMPLE.COM=*", "*@PARTNER.COM=*", "kiosk@*=7:8",
	} {
		rule, err := exportfs.ParsePrincipal(text)
		if err != nil {
			t.Fatal(err)
		}
		rules = append(rules, rule)
	}
	users := map[string][]uint32{
		"root":              {0, 0},
		"0":                 {0, 0},
		"alice":             {1, 2, 2, 3},
		"alice@TRUSTED.COM": {4, 5},
		"backup":            {34, 34},
	}

	synctest.Test(t, func(t *testing.T) {
		table := New(slog.New(slog.DiscardHandler))
		table.lookup = func(_ context.Context, q query) ([]uint32, error) {
			if q.alias == "slow" {
				return nil, errors.New("timed out")
			}
			if ids := users[q.name]; ids != nil {
				return ids, nil
			}
			return users[q.alias], nil
		}
		go table.Run(t.Context())

		for principal, want := range map[string]string{
			"alice@EXAMPLE.COM":                "1:2 [2 3]",
			"alice/admin@EXAMPLE.COM":          "1:2 [2 3]",
			"alice@PARTNER.COM":                "1:2 [2 3]",
			"alice@TRUSTED.COM":                "4:5 []",
			"host/a.example.com@EXAMPLE.COM":   "34:34 []",
			"kiosk@ANY":                        "7:8 []",
			"root@OTHER.COM":                   "anonymous",
			"root/a.example.com@EXAMPLE.COM":   "anonymous",
			"alice/x@PARTNER.COM":              "anonymous",
			"0@EXAMPLE.COM":                    "anonymous",
			"0@PARTNER.COM":                    "anonymous",
			"bob@EXAMPLE.COM":                  "anonymous",
			`root@OTHER.COM\@PARTNER.COM`:      "anonymous",
			"host/a.example.com@EXAMPLE.COM.X": "anonymous",
			"slow@EXAMPLE.COM":                 "not known",
		} {
			auth := rpc.Auth{UID: rpc.NoID, GID: rpc.NoID, Principal: principal}
			known, pending := table.Identify(netip.Addr{}, rules, "EXAMPLE.COM", &auth)
			if pending != nil {
				<-pending
				known, _ = table.Identify(netip.Addr{}, rules, "EXAMPLE.COM", &auth)
			}

			got := fmt.Sprintf("%d:%d %v", auth.UID, auth.GID, auth.Groups)
			if !known {
				got = "not known"
			} else if !auth.HasUser() {
				got = "anonymous"
			}
			if got != want {
				t.Errorf("%s is %s, want %s", principal, got, want)
			}
		}
	})
}

func TestLookupAccount(t *testing.T) {
	ids, err := lookupAccount(t.Context(), query{name: "root@EXAMPLE.COM", alias: "root"})
	if err != nil || !slices.Equal(ids[:3], []uint32{0, 0, 0}) {
		t.Errorf("root: got %v, %v; want IDs that begin with 0 0 0", ids, err)
	}

	if ids, err := lookupAccount(t.Context(), query{name: "--no-such-user"}); err != nil || ids != nil {
		t.Errorf("an unknown user: got %v, %v; want no IDs and no error", ids, err)
	}
}

func FuzzParsePrincipal(f *testing.F) {
	for _, bad := range []string{"", "alice=bob", "a@B=", "a@B=0", "a@B=1:x", "[@B=c", "a@B=4294967295:1", "a@B = c"} {
		if _, err := exportfs.ParsePrincipal(bad); err == nil {
			f.Errorf("%q was accepted, want an error", bad)
		}
		f.Add(bad)
	}

	f.Fuzz(func(t *testing.T, text string) {
		if r, err := exportfs.ParsePrincipal(text); err == nil && r.User != "" && !exportfs.IsUserName(r.User) {
			t.Errorf("%q names the user %q, want a valid user name or an error", text, r.User)
		}
	})
}
