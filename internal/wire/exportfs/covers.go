package exportfs

// Covers reports whether o allows clients everything that other allows, and maps their users to the
// same identities.
func (o Options) Covers(other Options) bool {
	if o.grantsLess(other) || o.Security.Refused&^other.Security.Refused != 0 {
		return false
	}
	for _, f := range other.Security.Flavors() {
		mine, ok := o.Rule(0).For(f.Number())
		theirs, _ := other.Rule(0).For(f.Number())
		if !ok || (mine.ReadOnly && !theirs.ReadOnly) || squashRank(mine.Squash) > squashRank(theirs.Squash) {
			return false
		}
		// A user that both option sets squash must map to the same anonymous identity. This applies
		// even if only root is squashed.
		if mine.Squash != SquashNone && (mine.AnonUID != theirs.AnonUID || mine.AnonGID != theirs.AnonGID) {
			return false
		}
	}
	return true
}

// squashRank returns a rank for m that is higher the more users m makes anonymous.
func squashRank(m SquashMode) int {
	return [...]int{SquashNone: 0, SquashRoot: 1, SquashAll: 2}[m]
}

// Covers reports whether m is certain to match every client that other matches.
func (m Match) Covers(other Match) bool {
	switch {
	case m.Kind == MatchAnyone, m == other:
		return true
	case m.Kind == MatchPattern:
		return other.Kind == MatchHost && other.Name != "" && MatchesPattern(m.Name, other.Name)
	case m.Kind != MatchNetwork:
		return false
	case other.Kind == MatchNetwork:
		return m.Network.Bits() <= other.Network.Bits() && m.Network.Contains(other.Network.Addr())
	}
	return other.Addr.IsValid() && m.Network.Contains(other.Addr)
}
