package exportfs

import (
	"fmt"
	"github.com/google/go-cmp/cmp"
	"strings"
	"testing"
)

// parseClient parses an entry as exports(5) writes it on one line:
// "10.0.0.0/24(rw,no_root_squash)".
func parseClient(s string) (Client, error) {
	match, list, found := strings.Cut(s, "(")
	var options []string
	if found {
		inner, closed := strings.CutSuffix(list, ")")
		if !closed {
			return Client{}, fmt.Errorf("%q: the list of options has no closing parenthesis", s)
		}
		if inner != "" {
			options = strings.Split(inner, ",")
		}
	}

	m, err := ParseMatch(match)
	if err != nil {
		return Client{}, err
	}
	o, err := ParseOptions(options)
	if err != nil {
		return Client{}, fmt.Errorf("%q: %w", match, err)
	}
	return Client{Match: m, Options: o}, nil
}

func TestParseMatch(t *testing.T) {
	for text, want := range map[string]struct {
		kind      MatchKind
		canonical string
	}{
		"*":                         {MatchAnyone, "*"},
		"10.0.0.1":                  {MatchHost, "10.0.0.1"},
		"::ffff:10.0.0.1":           {MatchHost, "10.0.0.1"},
		"fd00::1":                   {MatchHost, "fd00::1"},
		"10.0.0.0/24":               {MatchNetwork, "10.0.0.0/24"},
		"10.0.0.0/255.255.254.0":    {MatchNetwork, "10.0.0.0/23"},
		"0.0.0.0/0":                 {MatchNetwork, "0.0.0.0/0"},
		"fd00::/64":                 {MatchNetwork, "fd00::/64"},
		"Client.Example.Com.":       {MatchHost, "client.example.com"},
		"client":                    {MatchHost, "client"},
		"*.example.com":             {MatchPattern, "*.example.com"},
		"web?":                      {MatchPattern, "web?"},
		strings.Repeat("a", 63):     {MatchHost, strings.Repeat("a", 63)},
		"under_score.example.com":   {MatchHost, "under_score.example.com"},
		"fd00::/ffff:ffff::":        {},
		"":                          {},
		"@-group":                   {},
		"10.0.0.1/24":               {},
		"10.0.0.0/33":               {},
		"10.0.0.0/255.0.255.0":      {},
		"10.0.0":                    {},
		"10.0.0.256":                {},
		"a..b":                      {},
		"a b":                       {},
		"clïent":                    {},
		"::ffff:10.0.0.0/104":       {},
		strings.Repeat("a", 64):     {},
		strings.Repeat("a.", 127):   {MatchHost, strings.Repeat("a.", 126) + "a"},
		strings.Repeat("a.", 128):   {},
		"10.0.0.0/24/":              {},
		"host/24":                   {},
		"999999999999999999999.1.1": {},
	} {
		m, err := ParseMatch(text)
		if want.kind == 0 {
			if err == nil {
				t.Errorf("ParseMatch(%q): got %+v, want an error", text, m)
			}
			continue
		}

		if err != nil || m.Kind != want.kind || m.String() != want.canonical {
			t.Errorf("ParseMatch(%q): got %q of kind %v, %v, want %+v", text, m, m.Kind, err, want)
		}
		if again, err := ParseMatch(m.String()); err != nil || again != m {
			t.Errorf("%q after a round trip: got %+v, %v, want %+v", text, again, err, m)
		}
	}
}

func TestMatchPattern(t *testing.T) {
	for _, c := range []struct {
		pattern, name string
		want          bool
	}{
		{"*.example.com", "a.example.com", true},
		{"*.example.com", "a.b.example.com", true},
		{"*.example.com", "example.com", false},
		{"*.example.com", "a.example.com.evil.org", false},
		{"web?", "web1", true},
		{"web?", "web", false},
		{"web?", "web12", false},
		{"a*b*c", "aXbXbXc", true},
		{"a*b*c", "aXbXbX", false},
		{"*", "", true},
		{"?", "", false},
	} {
		if got := MatchesPattern(c.pattern, c.name); got != c.want {
			t.Errorf("%s matches %s: got %t, want %t", c.pattern, c.name, got, c.want)
		}
	}
}

func TestParseOptions(t *testing.T) {
	nobody := DefaultOptions()
	for text, want := range map[string]Options{
		"":                               nobody,
		"rw":                             {ReadOnly: false, AnonUID: 65534, AnonGID: 65534},
		"rw,ro":                          nobody,
		"no_root_squash":                 {ReadOnly: true, Squash: SquashNone, AnonUID: 65534, AnonGID: 65534},
		"all_squash,anonuid=1,anongid=2": {ReadOnly: true, Squash: SquashAll, AnonUID: 1, AnonGID: 2},
		"sec=none,rw": {
			Security: Security{Grants: [FlavorCount]Grant{{Flavor: FlavorNone}}},
			AnonUID:  65534,
			AnonGID:  65534,
		},
		"sync,no_subtree_check,secure":        nobody,
		"insecure":                            {ReadOnly: true, AnonUID: 65534, AnonGID: 65534, Insecure: true},
		"insecure,secure":                     nobody,
		"no_manage_gids":                      {ReadOnly: true, AnonUID: 65534, AnonGID: 65534, NamedGroups: true},
		"no_manage_gids,manage_gids":          nobody,
		"no_root_squash,root_squash,sec=sys":  nobody,
		"all_squash,no_root_squash":           {ReadOnly: true, Squash: SquashAll, AnonUID: 65534, AnonGID: 65534},
		"all_squash,no_all_squash":            nobody,
		"async,fsid=7,crossmnt,nohide,no_acl": nobody,
		"anonuid=4294967295":                  {ReadOnly: true, AnonUID: 4294967295, AnonGID: 65534},
		"sec=sys,sec=sys,all_squash,ro,ro,ro": {ReadOnly: true, Squash: SquashAll, AnonUID: 65534, AnonGID: 65534},
	} {
		var list []string
		if text != "" {
			list = strings.Split(text, ",")
		}

		got, err := ParseOptions(list)
		if err != nil || got != want {
			t.Errorf("ParseOptions(%q): got %+v, %v, want %+v", text, got, err, want)
		}
		if again, err := ParseOptions(got.Strings()); err != nil || again != got {
			t.Errorf("%q after a round trip: got %+v, %v, want %+v", text, again, err, got)
		}
	}

	for _, text := range []string{
		"fsid=0", "fsid=root", "refer=/a@b", "xprtsec=ssl", "xprtsec=", "sec=krb4", "sec=sys:", "no_rot_squash",
		"anonuid=-1", "anongid=4294967296", "anonuid", "", "RW",
	} {
		if o, err := ParseOptions([]string{"rw", text}); err == nil {
			t.Errorf("ParseOptions(%q): got %+v, want an error", text, o)
		}
	}

	_, err := ParseOptions([]string{"x", "y"})
	if err == nil || !strings.Contains(err.Error(), `"x"`) || !strings.Contains(err.Error(), `"y"`) {
		t.Errorf("two unknown options: got %v, want an error that names x and y", err)
	}
}

func TestParseClient(t *testing.T) {
	for text, want := range map[string]string{
		"10.0.0.0/24(rw,no_root_squash)": "10.0.0.0/24(rw,no_root_squash)",
		"*":                              "*(ro,root_squash)",
		"*()":                            "*(ro,root_squash)",
	} {
		c, err := parseClient(text)
		if err != nil || c.String() != want {
			t.Errorf("parseClient(%q): got %s, %v, want %s", text, c, err, want)
		}
	}

	for _, text := range []string{"", "*(rw", "10.0.0.0/24 (rw)", "*(what)", "(rw)"} {
		if c, err := parseClient(text); err == nil {
			t.Errorf("parseClient(%q): got %s, want an error", text, c)
		}
	}
}

func TestCheck(t *testing.T) {
	for _, c := range []struct {
		paths []string
		want  string // substring of the error; empty for no error
	}{
		{[]string{"/a", "/b", "/ab", "/c/d", "/c/e"}, ""},
		{[]string{"/"}, ""},
		{[]string{"/", "/a", "/a/b"}, ""},
		{[]string{"/a", "/b", "/a"}, "export /a is listed twice"},
		{[]string{"a"}, "slash"},
		{[]string{"/a/"}, `written as "/a"`},
		{[]string{"/a/../b"}, `written as "/b"`},
		{[]string{"/a\x00"}, "NUL"},
		{[]string{"/" + strings.Repeat("x", 256)}, "component"},
		{[]string{strings.Repeat("/x", 513)}, "at most 1024"},
	} {
		var exports []Export
		for _, p := range c.paths {
			exports = append(exports, Export{Path: p})
		}

		err := Check(exports)
		wrongMessage := err != nil && !strings.Contains(err.Error(), c.want)
		if (err == nil) != (c.want == "") || wrongMessage {
			t.Errorf("%.40q: %v, want %q", c.paths, err, c.want)
		}
	}
}

func FuzzParseClient(f *testing.F) {
	for _, s := range []string{
		"10.0.0.0/24(rw,no_root_squash)", "*", "*.example.com(all_squash,anonuid=7)", "fd00::1(sec=none)",
		"10.0.0.0/255.0.0.0",
	} {
		f.Add(s)
	}

	f.Fuzz(func(t *testing.T, s string) {
		c, err := parseClient(s)
		if err != nil {
			return
		}

		again, err := parseClient(c.String())
		if err != nil || again != c {
			t.Errorf("%q after a round trip as %q: got %+v, %v, want %+v", s, c.String(), again, err, c)
		}
	})
}

func TestDropIgnored(t *testing.T) {
	rest, notes := DropIgnored([]string{"rw", "sync", "no_wdelay", "fsid=3", "no_root_squash"})
	if want := []string{"rw", "no_root_squash"}; !cmp.Equal(rest, want) {
		t.Errorf("%q are left, want %q", rest, want)
	}
	if len(notes) != 2 || !strings.HasPrefix(notes[0], "no_wdelay has no effect here: ") ||
		!strings.HasPrefix(notes[1], "fsid=3 ") {
		t.Errorf("got the notes %q, want one about no_wdelay and one about fsid=3", notes)
	}
}

func TestEntriesThatMatchNoClient(t *testing.T) {
	for s, remedy := range map[string]string{
		"10.0.1.*":        "write 10.0.1.0/24",
		"10.0.*.*":        "write 10.0.0.0/16",
		"10.*":            "write 10.0.0.0/8",
		"10.0.1.*.":       "write 10.0.1.0/24",
		"10.0.1.1?":       "a network",
		"10.0.1*":         "a network",
		"10.*.1.5":        "a network",
		"fd00::*":         "a network",
		"ws*.10.0.0.1":    "a network",
		"0.0.0.0":         "* for all clients",
		"::":              "* for all clients",
		"0.0.0.0/32":      "* for all clients",
		"255.255.255.255": "a network",
		"224.0.0.1":       "a network",
		"239.0.0.0/8":     "a network",
		"ff02::/16":       "a network",
	} {
		if _, err := ParseMatch(s); err == nil || !strings.Contains(err.Error(), remedy) {
			t.Errorf("%s: %v, want an error that says %q", s, err, remedy)
		}
	}

	for _, s := range []string{
		"*.*", "ws1*", "*1", "10-0-1-*.example.com", "*.10.example.com", "0.0.0.0/0", "::/0", "224.0.0.0/3",
	} {
		if _, err := ParseMatch(s); err != nil {
			t.Errorf("%s: %v", s, err)
		}
	}
}
