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

	// No flavor has the value 0.
	i := slices.Index(flavorNames[1:], name)
	return Flavor(i + 1), i >= 0
}

// setFlavors applies the value of sec=. The options that follow apply to the flavors in list only.
// A flavor that is named for the first time starts with the options for writing and squashing that
// have been parsed so far.
func (p *parser) setFlavors(list string) error {
	p.currentFlavors = nil
	for name := range strings.SplitSeq(list, ":") {
		flavor, ok := ParseFlavor(name)
		if !ok {
			return fmt.Errorf("sec=%s: unknown flavor %q; the flavors are %s",
				list, name, strings.Join(flavorNames[1:], ", "))
		}

		p.currentFlavors = append(p.currentFlavors, flavor)
		if !slices.ContainsFunc(p.grants, func(g Grant) bool { return g.Flavor == flavor }) {
			p.grants = append(p.grants, Grant{Flavor: flavor, ReadOnly: p.ReadOnly, Squash: p.Squash})
		}
	}
	return nil
}

// setTransports applies the value of xprtsec=.
func (p *parser) setTransports(list string) error {
	const allTransports TransportSet = 1<<len(transportNames) - 1
	refused := allTransports
	for name := range strings.SplitSeq(list, ":") {
		transport := slices.Index(transportNames[:], name)
		if transport < 0 {
			return fmt.Errorf("xprtsec=%s: unknown value %q; the values are %s",
				list, name, strings.Join(transportNames[:], ", "))
		}
		refused &^= 1 << transport
	}

	// Accepting tls implies accepting mtls, because a client certificate does no harm where none is
	// needed.
	if !refused.Has(TransportTLS) {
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

	// ReadOnly and Squash become the most permissive values of any grant.
	o.ReadOnly = true
	o.Squash = SquashAll
	o.Security.Grants = [FlavorCount]Grant{}
	for _, grant := range grants {
		o.ReadOnly = o.ReadOnly && grant.ReadOnly
		if squashRank(grant.Squash) < squashRank(o.Squash) {
			o.Squash = grant.Squash
		}
	}

	// The default, sec=sys, is always stored as no grants, so that options can be compared.
	isDefault := len(grants) == 1 && grants[0].Flavor == FlavorSys
	if !isDefault {
		copy(o.Security.Grants[:], grants)
	}
}

// securityStrings returns the options for flavors, their rights and transports.
func (o Options) securityStrings() []string {
	var options []string
	var previous Grant
	secIndex := 0 // the index of the last sec= in options
	for _, grant := range o.Security.Grants {
		if !grant.isSet() {
			continue
		}

		// Adjacent flavors with the same rights share one sec=.
		sameRights := grant.ReadOnly == previous.ReadOnly && grant.Squash == previous.Squash
		if previous.isSet() && sameRights {
			options[secIndex] += ":" + flavorNames[grant.Flavor]
		} else {
			secIndex = len(options)
			options = append(options, "sec="+flavorNames[grant.Flavor])
			if previous.Squash == SquashAll && grant.Squash != SquashAll {
				// The parser carries all_squash over to the next sec=, and only this option undoes
				// it.
				options = append(options, "no_all_squash")
			}
			options = append(options, rightsStrings(grant.ReadOnly, grant.Squash)...)
		}
		previous = grant
	}

	if options == nil {
		options = rightsStrings(o.ReadOnly, o.Squash)
	}
	if o.Security.Refused != 0 {
		options = append(options, transportOption(o.Security.Refused))
	}
	return options
}

// rightsStrings returns the options for writing and squashing.
func rightsStrings(readOnly bool, squash SquashMode) []string {
	if readOnly {
		return []string{"ro", squashNames[squash]}
	}
	return []string{"rw", squashNames[squash]}
}

// transportOption returns the option xprtsec= that accepts all transports but the refused ones.
func transportOption(refused TransportSet) string {
	var names []string
	for transport, name := range transportNames {
		if refused.Has(Transport(transport)) {
			continue
		}
		impliedByTLS := name == "mtls" && !refused.Has(TransportTLS)
		if impliedByTLS {
			continue
		}
		names = append(names, name)
	}
	return "xprtsec=" + strings.Join(names, ":")
}

// Demands describes in the syntax of exports(5) what a rule demands of requests.
func Demands(r Rule) string {
	var flavors []string
	for _, f := range r.Security.Flavors() {
		flavors = append(flavors, flavorNames[f])
	}

	demands := "sec=" + strings.Join(flavors, ":")
	if r.Security.Refused != 0 {
		demands += "," + transportOption(r.Security.Refused)
	}
	return demands
}

// Describe returns the mount options that result in an RPC flavor or pseudo flavor and a transport.
func Describe(flavor uint32, t Transport) string {
	name := flavorNames[FlavorNone]
	for f := FlavorNone; int(f) <= FlavorCount; f++ {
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
	if _, acceptsSys := o.Rule(noExport).For(FlavorSys.Number()); !acceptsSys {
		options = append(options, "sec="+flavorNames[o.Security.Grants[0].Flavor])
	}

	refused := o.Security.Refused
	switch {
	case !refused.Has(TransportPlain):
		return options
	case !refused.Has(TransportTLS):
		return append(options, "xprtsec=tls")
	default:
		return append(options, "xprtsec=mtls")
	}
}

// AcceptsKerberos reports whether o accepts any Kerberos flavor.
func (o Options) AcceptsKerberos() bool {
	return slices.ContainsFunc(o.Security.Flavors(), Flavor.Kerberos)
}
