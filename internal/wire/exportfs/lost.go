package exportfs

import "slices"

// LostIn returns the restrictions of o that other does not have, as export options.
func (o Options) LostIn(other Options) []string {
	var lost []string
	weakest := slices.Min(o.Security.Flavors())
	for _, flavor := range other.Security.Flavors() {
		theirs, _ := other.Rule(0).For(flavor.Number())
		mine, accepted := o.Rule(0).For(flavor.Number())
		if !accepted && flavor < weakest {
			lost = append(lost, "sec="+flavorNames[weakest])
		}
		if mine.ReadOnly && !theirs.ReadOnly {
			lost = append(lost, "ro")
		}
		if squashRank(mine.Squash) > squashRank(theirs.Squash) {
			lost = append(lost, squashNames[mine.Squash])
		}
	}

	if refused := o.Security.Refused; refused&^other.Security.Refused != 0 {
		switch {
		case !refused.Has(TransportPlain): // it demands no protection
		case refused.Has(TransportTLS):
			lost = append(lost, "xprtsec=mtls")
		default:
			lost = append(lost, "xprtsec=tls")
		}
	}
	if !o.Insecure && other.Insecure {
		lost = append(lost, "secure")
	}
	if o.NoSnapshotDir && !other.NoSnapshotDir {
		lost = append(lost, "no_snapdir")
	}

	slices.Sort(lost)
	return slices.Compact(lost)
}
