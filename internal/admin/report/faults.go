package report

import (
	"cmp"
	"slices"

	"holdfast/client/api"
)

// MergeFaults adds faults to a list. If two nodes report the same fault, it keeps the report of the
// node that has observed it longer.
func MergeFaults(list, more []api.Fault) []api.Fault {
	list = slices.Clone(list)
	for _, fault := range more {
		i := slices.IndexFunc(list, func(known api.Fault) bool { return compareFaults(known, fault) == 0 })
		switch {
		case i < 0:
			list = append(list, fault)
		case fault.For > list[i].For:
			list[i] = fault
		}
	}

	slices.SortFunc(list, compareFaults)
	return list
}

// compareFaults orders faults by the fields that identify them. Two reports of one fault are equal.
func compareFaults(a, b api.Fault) int {
	return cmp.Or(
		cmp.Compare(a.Kind, b.Kind),
		cmp.Compare(a.Node, b.Node),
		cmp.Compare(a.Peer, b.Peer),
		cmp.Compare(a.Setting, b.Setting),
	)
}
