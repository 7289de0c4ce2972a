package exportfs

import (
	"fmt"
	"slices"
	"strings"
)

var (
	flavorNames = [...]string{
		FlavorNone: "none", FlavorSys: "sys", FlavorKrb5: "krb5", FlavorKrb5i: "krb5i", FlavorKrb5p: "krb5p",
	}
	transportNames = [...]string{TransportPlain: "none", TransportTLS: "tls", TransportMutualTLS: "mtls"}
	squashNames    = [...]string{SquashRoot: "root_squash", SquashNone: "no_root_squash", SquashAll: "all_squash"}
)

// ParseFlavor returns the flavor with a name that exports(5) allows.
func ParseFlavor(name string) (Flavor, bool) {
	switch name {
	case "unix":
		return FlavorSys, true
	case "null":
		return FlavorNone, true
	}
	i := slices.Index(flavorNames[1:], name)
	return Flavor(i + 1), i >= 0
}

func (p *parser) setFlavors(list string) error {
	p.current = nil
	for name := range strings.SplitSeq(list, ":") {
		f, ok := ParseFlavor(name)
		if !ok {
			return fmt.Errorf("sec=%s: unknown flavor %q; the flavors are %s", list, name, strings.Join(flavorNames[1:], ", "))
		}
		p.current = append(p.current, f)
		if !slices.ContainsFunc(p.grants, func(g Grant) bool { return g.Flavor == f }) {
			p.grants = append(p.grants, Grant{Flavor: f, ReadOnly: p.ReadOnly, Squash: p.Squash})
		}
	}
	return nil
}

func (p *parser) setTransports(list string) error {
	refused := TransportSet(1<<len(transportNames) - 1)
	for name := range strings.SplitSeq(list, ":") {
		t := slices.Index(transportNames[:], name)
		if t < 0 {
			return fmt.Errorf("xprtsec=%s: unknown value %q; the values are %s", list, name, strings.Join(transportNames[:], ", "))
		}
		refused &^= 1 << t
	}
	if !refused.Has(TransportTLS) { // a certificate does no harm where none is needed
		refused &^= 1 << TransportMutualTLS
	}
	p.Security.Refused = refused
	return nil
}

// SetGrants sets the flavors and their rights. No flavor may appear twice. An empty list changes
// nothing.
func (o *Options) SetGrants(grants []Grant) {
	if len(grants) == 0 {
		return
	}
	o.ReadOnly = true
	o.Squash = SquashAll
	o.Security.Grants = [Flavors]Grant{}
	for _, g := range grants {
		o.ReadOnly = o.ReadOnly && g.ReadOnly
		if squashRank(g.Squash) < squashRank(o.Squash) {
			o.Squash = g.Squash
		}
	}
	if len(grants) > 1 || grants[0].Flavor != FlavorSys { // the default has one form, so that options compare
		copy(o.Security.Grants[:], grants)
	}
}

// securityStrings returns the options for flavors, their rights and transports.
func (o Options) securityStrings() (s []string) {
	rights := func(readOnly bool, squash SquashMode) []string {
		return []string{map[bool]string{true: "ro", false: "rw"}[readOnly], squashNames[squash]}
	}
	var last Grant
	list := 0 // the index of the last sec=
	for _, g := range o.Security.Grants {
		switch {
		case g.Flavor == 0:
			continue
		case last.Flavor != 0 && g.ReadOnly == last.ReadOnly && g.Squash == last.Squash:
			s[list] += ":" + flavorNames[g.Flavor]
		default:
			list = len(s)
			s = append(s, "sec="+flavorNames[g.Flavor])
			if last.Squash == SquashAll && g.Squash != SquashAll {
				s = append(s, "no_all_squash")
			}
			s = append(s, rights(g.ReadOnly, g.Squash)...)
		}
		last = g
	}
	if s == nil {
		s = rights(o.ReadOnly, o.Squash)
	}
	if refused := o.Security.Refused; refused != 0 {
		var names []string
		for t, name := range transportNames {
			if implied := name == "mtls" && !refused.Has(TransportTLS); !refused.Has(Transport(t)) && !implied {
				names = append(names, name)
			}
		}
		s = append(s, "xprtsec="+strings.Join(names, ":"))
	}
	return s
}

// Demands describes in the syntax of exports(5) what a rule demands of requests.
func Demands(r Rule) string {
	var flavors []string
	for _, f := range r.Security.Flavors() {
		flavors = append(flavors, flavorNames[f])
	}
	transports := Options{Security: Security{Refused: r.Security.Refused}}.securityStrings()[2:]
	return strings.Join(append([]string{"sec=" + strings.Join(flavors, ":")}, transports...), ",")
}

// Describe returns the mount options that result in an RPC flavor or pseudo flavor and a transport.
func Describe(flavor uint32, t Transport) string {
	name := flavorNames[FlavorNone]
	for f := FlavorNone; int(f) <= Flavors; f++ {
		if f.Number() == flavor {
			name = flavorNames[f]
		}
	}
	return "sec=" + name + ",xprtsec=" + transportNames[t]
}

// AdmitsUnprotected reports whether o accepts requests that have neither Kerberos nor TLS.
func (o Options) AdmitsUnprotected() bool { return o.MountOptions() == nil }

// MountOptions returns the options without which a client cannot mount.
func (o Options) MountOptions() (options []string) {
	if _, ok := o.Rule(0).For(FlavorSys.Number()); !ok {
		options = append(options, "sec="+flavorNames[o.Security.Grants[0].Flavor])
	}
	switch refused := o.Security.Refused; {
	case !refused.Has(TransportPlain):
	case !refused.Has(TransportTLS):
		options = append(options, "xprtsec=tls")
	default:
		options = append(options, "xprtsec=mtls")
	}
	return options
}

// NeedsKerberos reports whether o accepts any Kerberos flavor.
func (o Options) NeedsKerberos() bool {
	return slices.ContainsFunc(o.Security.Flavors(), Flavor.Kerberos)
}
