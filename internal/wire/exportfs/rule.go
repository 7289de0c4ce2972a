package exportfs

// SquashMode selects which callers an export maps to its anonymous user.
type SquashMode uint8

// The values of SquashMode.
const (
	SquashRoot SquashMode = iota // uid 0 and gid 0 only: the default
	SquashNone
	SquashAll
)

// Rule describes one client's access to one export, as the leader determined it from the export's
// client list. It is carried in the log entry.
type Rule struct {
	Export           uint32
	ReadOnly         bool
	Squash           SquashMode
	AnonUID, AnonGID uint32
	// NamedGroups means that only the groups listed in a call apply, not the groups that the leader
	// has looked up.
	NamedGroups bool
	// NoSnapshotDir means that the client can reach no snapshot, by name or by handle.
	NoSnapshotDir bool
	// Security can give each flavor its own ReadOnly and Squash. The fields above are then the most
	// permissive of them, until Request.Rule selects those of the caller's flavor.
	Security Security
}

// Flavor is a value of the export option sec=.
type Flavor uint8

// The flavors. The zero value is none of them.
const (
	FlavorNone Flavor = iota + 1
	FlavorSys
	FlavorKrb5
	FlavorKrb5i
	FlavorKrb5p

	// FlavorCount is the number of flavors.
	FlavorCount = int(FlavorKrb5p)
)

// flavorNumbers are from RFC 5531 section 8.2 and RFC 2623 section 4.2.
var flavorNumbers = [...]uint32{
	FlavorNone:  0,
	FlavorSys:   1,
	FlavorKrb5:  390003,
	FlavorKrb5i: 390004,
	FlavorKrb5p: 390005,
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

// isSet reports whether g is a used element of Security.Grants.
func (g Grant) isSet() bool { return g.Flavor != 0 }

// Security is the protection that an export demands of a client's requests. The zero value stands
// for sec=sys on any connection.
type Security struct {
	// Grants lists the accepted flavors, the preferred one first. Unused elements are zero.
	Grants [FlavorCount]Grant
	// Refused holds the transports that are not accepted.
	Refused TransportSet
}

// Flavors returns the accepted flavors, the preferred one first.
func (s Security) Flavors() []Flavor {
	var all []Flavor
	for _, grant := range s.Grants {
		if grant.Flavor != 0 {
			all = append(all, grant.Flavor)
		}
	}

	if all == nil {
		return []Flavor{FlavorSys}
	}
	return all
}

// For returns the rule as it applies to callers with an RPC flavor or pseudo flavor, and false if
// the flavor is not accepted. Neither AUTH_NONE nor AUTH_SYS proves anything, so a rule that
// accepts only one of them also accepts callers with the other, as the anonymous user.
func (r Rule) For(flavor uint32) (Rule, bool) {
	unproved := flavor == FlavorSys.Number() || flavor == FlavorNone.Number()
	if !r.Security.Grants[0].isSet() {
		return r, unproved // no grants means sec=sys
	}

	hasStandIn := false
	for _, grant := range r.Security.Grants {
		exact := grant.isSet() && grant.Flavor.Number() == flavor
		if exact {
			return r.withGrant(grant), true
		}

		// After a stand-in the search goes on, because the flavor's own grant takes precedence.
		grantUnproved := grant.Flavor == FlavorSys || grant.Flavor == FlavorNone
		if unproved && grantUnproved {
			r = r.withGrant(grant)
			hasStandIn = true
		}
	}
	return r, hasStandIn
}

// withGrant returns r with the rights of grant. With sec=none, every caller is anonymous.
func (r Rule) withGrant(grant Grant) Rule {
	r.ReadOnly = grant.ReadOnly
	r.Squash = grant.Squash
	if grant.Flavor == FlavorNone {
		r.Squash = SquashAll
	}
	return r
}
