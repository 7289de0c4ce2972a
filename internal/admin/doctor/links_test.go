package doctor

import (
	"slices"
	"strings"
	"testing"
)

func TestLinks(t *testing.T) {
	large, none, oneWay := Link{Kind: LinkLarge, From: "a", To: "b"}, Link{Kind: LinkNone, From: "a", To: "b"}, Link{Kind: LinkOneWay, From: "b", To: "a"}
	back := func(l Link) Link { l.From, l.To = l.To, l.From; return l }
	loss := func(percent int) Link { return Link{LinkLossy, "a", "c", percent} }
	for name, test := range map[string]struct{ found, want []Link }{
		"nothing":                     {nil, nil},
		"both say the same":           {[]Link{back(large), large}, []Link{large}},
		"one hears, the other one no": {[]Link{none, oneWay}, []Link{oneWay}},
		"in any order":                {[]Link{oneWay, back(none)}, []Link{oneWay}},
		"the larger loss counts":      {[]Link{loss(3), back(loss(12)), loss(5)}, []Link{loss(12)}},
		"the worst comes first":       {[]Link{loss(3), large}, []Link{large, loss(3)}},
		"large ones by chance, too":   {[]Link{{LinkLossy, "a", "b", 5}, large}, []Link{large}},
	} {
		if got := Links(test.found); !slices.Equal(got, test.want) {
			t.Errorf("%s: %v, want %v", name, got, test.want)
		}
	}
}

func TestCheckLinks(t *testing.T) {
	for name, test := range map[string]struct {
		cfg    Config
		status Status
		found  string
	}{
		"before the node runs": {Config{}, Skipped, "needs a running node"},
		"all is well":          {Config{LinksKnown: true}, OK, "is getting through"},
		"sizes":                {Config{LinksKnown: true, Links: []Link{{LinkLarge, "b", "a", 0}}}, Problem, "Large packets are lost between a and b: MTU."},
		"one way":              {Config{LinksKnown: true, Links: []Link{{LinkOneWay, "b", "a", 0}}}, Problem, "Packets from b do not reach a."},
		"chance":               {Config{LinksKnown: true, Links: []Link{{LinkLossy, "a", "b", 12}}}, Problem, "12 % of packets are lost between a and b."},
		"a little of it":       {Config{LinksKnown: true, Links: []Link{{LinkLossy, "a", "b", 4}}}, Warning, "4 %"},
	} {
		var r Result
		summarize(&r, checkLinks(t.Context(), nil, &test.cfg))
		if r.Status != test.status || !strings.Contains(r.Found, test.found) || (r.Advice == "") != (r.Status == OK || r.Status == Skipped) {
			t.Errorf("%s: %+v", name, r)
		}
	}
}
