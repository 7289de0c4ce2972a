package config

import (
	"strings"
	"testing"
)

func TestNestingWarnings(t *testing.T) {
	type protection func(v *VolumeSpec, e *Export)
	options := func(list ...string) protection {
		return func(_ *VolumeSpec, e *Export) {
			e.Clients[0].Options = append([]string{"rw", "insecure"}, list...)
		}
	}

	for name, protect := range map[string]protection{
		"audit opens":        func(_ *VolumeSpec, e *Export) { e.Audit = "opens" },
		"limit ops=5":        func(_ *VolumeSpec, e *Export) { e.Limit.Ops = 5 },
		"snapshots daily=7":  func(_ *VolumeSpec, e *Export) { e.Snapshots.Daily = 7 },
		"sec=krb5p for *":    options("sec=krb5p"),
		"xprtsec=mtls for *": options("xprtsec=mtls"),
		"all_squash for *":   options("all_squash"),
		"no_snapdir for *":   options("no_snapdir"),
		"secure for *":       func(_ *VolumeSpec, e *Export) { e.Clients[0].Options = []string{"rw"} },
		"ro for *": func(_ *VolumeSpec, e *Export) {
			e.Clients = append(e.Clients, Client{Match: "10.0.0.7", Options: []string{"insecure"}})
		},
		"admits *": func(_ *VolumeSpec, e *Export) {
			e.Clients[0].Match = "10.0.0.0/24"
		},
		"the quota": func(_ *VolumeSpec, e *Export) {
			e.Quota.Users = []OwnerLimit{{ID: 7, Files: 1}}
		},
		"the mirror": func(v *VolumeSpec, e *Export) {
			v.Mirrors = append(v.Mirrors, Mirror{Export: e.Path})
		},
		"backup job nightly": func(v *VolumeSpec, e *Export) {
			v.Backups[0].Exports = append(v.Backups[0].Exports, e.Path)
		},
	} {
		// The exports whose paths end in + get the protection.
		with := func(paths ...string) *VolumeSpec {
			v := &VolumeSpec{Name: "v", Backups: []Backup{{Name: "nightly", Exports: []string{"/z"}}}}
			for _, marked := range paths {
				e := NewExport(strings.TrimSuffix(marked, "+"))
				e.Clients = []Client{{Match: "*", Options: []string{"rw", "insecure"}}}
				if e.Path != marked {
					protect(v, &e)
				}
				v.Exports = append(v.Exports, e)
			}
			return v
		}

		inward := "of /a do not apply in /a/b/c: " + name + "."
		outward := "of /a/b/c do not apply in /a: " + name + "."
		if client, ok := strings.CutPrefix(name, admits); ok {
			inward = "/a/b/c admits clients that /a does not list: " + client
			outward = "/a admits clients that /a/b/c does not list: " + client
		}
		for change, c := range map[string]struct {
			old, next *VolumeSpec
			want      string
		}{
			"new volume":       {nil, with("/a+", "/a/b/c"), inward},
			"nested":           {with("/a+"), with("/a+", "/a/b/c"), inward},
			"enclosed":         {with("/a/b/c"), with("/a+", "/a/b/c"), inward},
			"turned on":        {with("/a", "/a/b/c"), with("/a+", "/a/b/c"), inward},
			"removed":          {with("/a", "/a/b/c+"), with("/a"), outward},
			"nested and kept":  {with("/a+"), with("/a+", "/a/b/c+"), ""},
			"removed and kept": {with("/a+", "/a/b/c+"), with("/a+"), ""},
			"unrelated":        {with("/a+", "/a/b/c"), with("/a+", "/a/b/c", "/ab"), ""},
		} {
			got := strings.Join(c.next.NestingWarnings(c.old, nil /* sharing */), "\n")
			if !strings.Contains(got, c.want) || (c.want == "" && got != "") {
				t.Errorf("%s, %s: got %q, want %q", name, change, got, c.want)
			}
		}
	}
}

func TestOmissions(t *testing.T) {
	for _, tc := range []struct{ outer, inner, want string }{
		{"rw", "ro", ""},
		{"ro", "rw,no_root_squash,insecure", ""},
		{"sec=krb5p", "rw", "sec=krb5p"},
		{"sec=krb5p", "sec=krb5", ""},
		{"sec=krb5p:sys", "rw", ""},
		{"xprtsec=mtls", "sec=krb5p", "xprtsec=mtls"},
		{"all_squash", "rw", "all_squash"},
		{"no_snapdir", "rw", "no_snapdir"},
		{"sec=krb5,xprtsec=tls", "rw", "sec=krb5,xprtsec=tls"},
	} {
		outer := &Export{Clients: []Client{{Match: "10.0.0.0/24", Options: strings.Split(tc.outer, ",")}}}
		entry := func(more ...string) []Client {
			return []Client{{Match: "10.0.0.7", Options: append(strings.Split(tc.inner, ","), more...)}}
		}

		var keep, drop []string
		for _, omission := range outer.Omissions(entry()) {
			keep = append(keep, omission.Keep)
			drop = append(drop, omission.Drop)
		}
		if got := strings.Join(keep, ","); got != tc.want {
			t.Errorf("%s in %s: got the omissions %q, want %q", tc.inner, tc.outer, got, tc.want)
		}

		for _, advice := range [][]string{keep, drop} {
			if len(parseClientList(entry(advice...))) == 0 || len(outer.Omissions(entry(advice...))) > 0 {
				t.Errorf("%s in %s: adding %q does not help", tc.inner, tc.outer, advice)
			}
		}
	}
}
