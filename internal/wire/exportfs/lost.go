package exportfs

import "slices"

// LostIn returns the restrictions of o that other does not have, as export options.
func (o Options) LostIn(other Options) []string {
	var lost []string
	weakest := slices.Min(o.Security.Flavors()) // the flavors are numbered by strength
	for _, flavor := range other.Security.Flavors() {
		theirs, _ := other.Rule(noExport).For(flavor.Number())
		mine, accepted := o.Rule(noExport).For(flavor.Number())
		admitsWeakerFlavor := !accepted && flavor < weakest
		if admitsWeakerFlavor {
			lost = append(lost, "sec="+flavorNames[weakest])
		}
		if mine.ReadOnly && !theirs.ReadOnly {
			lost = append(lost, "ro")
		}
		if squashRank(mine.Squash) > squashRank(theirs.Squash) {
			lost = append(lost, squashNames[mine.Squash])
		}
	}

	refused := o.Security.Refused
	refusesMoreTransports := refused&^other.Security.Refused != 0
	demandsTLS := refused.Has(TransportPlain)
	if refusesMoreTransports && demandsTLS {
		if refused.Has(TransportTLS) {
			lost = append(lost, "xprtsec=mtls")
		} else {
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
