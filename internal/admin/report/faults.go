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
	for _, f := range more {
		at := slices.IndexFunc(list, func(o api.Fault) bool {
			return o.Kind == f.Kind && o.Node == f.Node && o.Peer == f.Peer && o.Setting == f.Setting
		})
		switch {
		case at < 0:
			list = append(list, f)
		case f.For > list[at].For:
			list[at] = f
		}
	}
	slices.SortFunc(list, func(a, b api.Fault) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Node, b.Node), cmp.Compare(a.Peer, b.Peer), cmp.Compare(a.Setting, b.Setting))
	})
	return list
}
