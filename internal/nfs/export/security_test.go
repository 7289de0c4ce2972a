package export

import (
	"fmt"
	"strings"
	"testing"

	"holdfast/internal/volume"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
)

func TestSecurity(t *testing.T) {
	// The rights are those of none, sys, krb5, krb5i and krb5p: r or w, then the UID that root
	// gets.
	for options, want := range map[string]struct{ text, rights, transports string }{
		"rw":                            {"rw,root_squash", "w9 w9 - - -", "012"},
		"sec=unix,rw,xprtsec=none:tls":  {"rw,root_squash", "w9 w9 - - -", "012"},
		"sec=none,no_root_squash":       {"sec=none,ro,no_root_squash", "r9 r9 - - -", "012"},
		"rw,sec=krb5p:krb5,xprtsec=tls": {"sec=krb5p:krb5,rw,root_squash,xprtsec=tls", "- - w9 - w9", "12"},
		"sec=krb5i,rw,sec=sys":          {"sec=krb5i:sys,rw,root_squash", "w9 w9 - w9 -", "012"},
		"xprtsec=mtls:none":             {"ro,root_squash,xprtsec=none:mtls", "r9 r9 - - -", "02"},
		"sec=sys,rw,no_root_squash,sec=none,ro": {
			"sec=sys,rw,no_root_squash,sec=none,ro,no_root_squash", "r9 w0 - - -", "012",
		},
		"sec=sys,all_squash,sec=krb5p,rw,no_all_squash,no_root_squash,xprtsec=mtls": {
			"sec=sys,ro,all_squash,sec=krb5p,no_all_squash,rw,no_root_squash,xprtsec=mtls", "r9 r9 - - w0", "2",
		},
	} {
		parsed, err := exportfs.ParseOptions(strings.Split(options, ","))
		again, _ := exportfs.ParseOptions(parsed.Strings())
		text := strings.Join(parsed.Strings(), ",")
		roundTrips := again == parsed && parsed.Covers(again)
		if err != nil || text != want.text || !roundTrips {
			t.Errorf("%s: got %s, %v (parses back: %t); want %s, which does", options, text, err, roundTrips, want.text)
		}

		parsed.AnonUID = 9
		var rights []string
		transports := map[exportfs.Transport]string{}
		for flavor := exportfs.FlavorNone; flavor <= exportfs.FlavorKrb5p; flavor++ {
			right := "-"
			for transport := range exportfs.TransportMutualTLS + 1 {
				req := volume.Request{
					Rules:     []exportfs.Rule{parsed.Rule(1)},
					Transport: transport,
					Call:      rpc.Call{Prog: rpc.ProgNFS, Auth: rpc.Auth{Flavor: flavor.Number()}},
				}
				if flavor.Kerberos() {
					req.Call.Auth.Principal = "root@EXAMPLE.COM"
				}
				rule, ok := req.Rule(1)
				if !ok {
					continue
				}

				access := "w"
				if rule.ReadOnly {
					access = "r"
				}
				right = fmt.Sprint(access, req.Cred(rule).UID)
				transports[transport] = fmt.Sprint(transport)
			}
			rights = append(rights, right)
		}

		got := strings.Join(rights, " ")
		over := transports[0] + transports[1] + transports[2]
		if got != want.rights || over != want.transports {
			t.Errorf("%s grants %s over %s, want %s over %s", options, got, over, want.rights, want.transports)
		}
	}
}

func TestSecurityTakesAccess(t *testing.T) {
	for _, change := range [][2]string{
		{"sec=sys", "sec=krb5"},
		{"sec=krb5:krb5p", "sec=krb5p"},
		{"rw", "rw,xprtsec=tls"},
		{"sec=krb5:sys,rw", "sec=krb5,rw,sec=sys,ro"},
	} {
		old, _ := exportfs.ParseOptions(strings.Split(change[0], ","))
		next, _ := exportfs.ParseOptions(strings.Split(change[1], ","))
		if next.Covers(old) {
			t.Errorf("%s covers %s, although it takes access away", change[1], change[0])
		}
	}
}
