package volume

import "holdfast/internal/wire/rpc"

// Flavor is a value of the export option sec=.
type Flavor uint8

// The flavors. The zero value is none of them.
const (
	FlavorNone Flavor = iota + 1
	FlavorSys
	FlavorKrb5
	FlavorKrb5i
	FlavorKrb5p

	// Flavors is the number of flavors.
	Flavors = int(FlavorKrb5p)
)

var flavorNumbers = [...]uint32{
	FlavorNone: rpc.AuthNone, FlavorSys: rpc.AuthSys, FlavorKrb5: rpc.AuthKrb5, FlavorKrb5i: rpc.AuthKrb5i, FlavorKrb5p: rpc.AuthKrb5p,
}

// Number returns the RPC flavor or pseudo flavor.
func (f Flavor) Number() uint32 { return flavorNumbers[f] }

// Kerberos reports whether f is krb5, krb5i or krb5p.
func (f Flavor) Kerberos() bool { return f >= FlavorKrb5 }

// Transport is the protection of a connection, a value of the export option xprtsec=.
type Transport uint8

// The transports.
const (
	TransportPlain Transport = iota
	TransportTLS
	TransportMutualTLS // the client has presented a valid certificate
	TransportUDP       // only for the side protocols; the source address may be forged
)

// TransportSet has the bit 1<<t for each Transport t in the set.
type TransportSet uint8

// Has reports whether t is in s. UDP counts as TransportPlain.
func (s TransportSet) Has(t Transport) bool {
	if t == TransportUDP {
		t = TransportPlain
	}
	return s&(1<<t) != 0
}

// Grant is the access that callers with one flavor have.
type Grant struct {
	Flavor   Flavor
	ReadOnly bool
	Squash   SquashMode
}

// Security is the protection that an export demands of a client's requests. The zero value stands
// for sec=sys on any connection.
type Security struct {
	// Grants lists the accepted flavors, the preferred one first. Unused elements are zero.
	Grants [Flavors]Grant
	// Refused holds the transports that are not accepted.
	Refused TransportSet
}

// Flavors returns the accepted flavors, the preferred one first.
func (s Security) Flavors() []Flavor {
	var all []Flavor
	for _, g := range s.Grants {
		if g.Flavor != 0 {
			all = append(all, g.Flavor)
		}
	}
	if all == nil {
		return []Flavor{FlavorSys}
	}
	return all
}

// For returns the rule as it applies to callers with an RPC flavor or pseudo flavor, and false if
// the flavor is not accepted. Neither AUTH_NONE nor AUTH_SYS proves anything, so each stands in for
// the other, as the anonymous user.
func (r Rule) For(flavor uint32) (Rule, bool) {
	unproved := flavor == rpc.AuthSys || flavor == rpc.AuthNone
	if r.Security.Grants[0].Flavor == 0 {
		return r, unproved
	}
	found := false
	for _, g := range r.Security.Grants {
		exact := g.Flavor != 0 && g.Flavor.Number() == flavor
		if !exact && !(unproved && (g.Flavor == FlavorSys || g.Flavor == FlavorNone)) {
			continue
		}
		if r.ReadOnly, r.Squash, found = g.ReadOnly, g.Squash, true; g.Flavor == FlavorNone {
			r.Squash = SquashAll
		}
		if exact {
			break
		}
	}
	return r, found
}

// Rule returns the rule for an export, and false if the client has no access to it or the request
// lacks the protection that the export demands.
func (r *Request) Rule(export uint32) (Rule, bool) {
	listed, ok := r.Listed(export)
	if !ok {
		return Rule{}, false
	}
	return r.Apply(listed)
}

// Apply returns a result of Listed as it applies to the request, and false if the request lacks the
// protection that it demands.
func (r *Request) Apply(listed Rule) (Rule, bool) {
	if rule, ok := listed.For(r.Call.Auth.Flavor); ok && !listed.Security.Refused.Has(r.Transport) {
		return rule, true
	}
	return Rule{}, false
}

// Listed returns the rule for an export whose client list has the client, regardless of the
// request's protection. It gives no right to the export's files. A long list of rules must be
// sorted by export, as the leader's are.
func (r *Request) Listed(export uint32) (Rule, bool) {
	rules := r.Rules
	for len(rules) > 16 {
		if half := len(rules) / 2; rules[half].Export <= export {
			rules = rules[half:]
		} else {
			rules = rules[:half]
		}
	}
	for i := range rules {
		if rules[i].Export == export {
			return rules[i], true
		}
	}
	return Rule{}, false
}
