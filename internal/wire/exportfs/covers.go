package exportfs

import "net/netip"

// Covers reports whether o allows clients everything that other allows, and maps their users to the
// same identities.
func (o Options) Covers(other Options) bool {
	refusesMoreTransports := o.Security.Refused&^other.Security.Refused != 0
	if o.grantsLess(other) || refusesMoreTransports {
		return false
	}

	for _, flavor := range other.Security.Flavors() {
		mine, accepted := o.Rule(noExport).For(flavor.Number())
		theirs, _ := other.Rule(noExport).For(flavor.Number())
		deniesWrites := mine.ReadOnly && !theirs.ReadOnly
		squashesMore := squashRank(mine.Squash) > squashRank(theirs.Squash)
		if !accepted || deniesWrites || squashesMore {
			return false
		}

		// A user that both option sets squash must map to the same anonymous identity. This applies
		// even if only root is squashed.
		sameAnonymous := mine.AnonUID == theirs.AnonUID && mine.AnonGID == theirs.AnonGID
		if mine.Squash != SquashNone && !sameAnonymous {
			return false
		}
	}
	return true
}

// squashRank returns a rank for m that is higher the more users m makes anonymous.
func squashRank(m SquashMode) int {
	ranks := [...]int{SquashNone: 0, SquashRoot: 1, SquashAll: 2}
	return ranks[m]
}

// Covers reports whether m is certain to match every client that other matches.
func (m Match) Covers(other Match) bool {
	if m.Kind == MatchAnyone || m == other {
		return true
	}

	switch m.Kind {
	case MatchPattern:
		return other.Kind == MatchHost && other.Name != "" && MatchesPattern(m.Name, other.Name)
	case MatchNetwork:
		if other.Kind == MatchNetwork {
			return m.Network.Bits() <= other.Network.Bits() && m.Network.Contains(other.Network.Addr())
		}
		return other.Addr.IsValid() && m.Network.Contains(other.Addr)
	default:
		return false
	}
}

// Excludes reports whether m is certain to match none of the clients that other matches. That is
// never so for names, which can stand for any address.
func (m Match) Excludes(other Match) bool {
	isNumeric := func(m Match) bool { return m.Addr.IsValid() || m.Kind == MatchNetwork }
	return isNumeric(m) && isNumeric(other) && !m.addresses().Overlaps(other.addresses())
}

// addresses returns the addresses of a match by address or by network.
func (m Match) addresses() netip.Prefix {
	if m.Kind == MatchNetwork {
		return m.Network
	}
	return netip.PrefixFrom(m.Addr, m.Addr.BitLen())
}
