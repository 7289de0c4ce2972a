package report

import (
	"cmp"
	"slices"

	"holdfast/internal/admin/api"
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

// FaultAt returns the fault of the given kind for a volume's replica on a node, or nil if there is
// none.
func FaultAt(v *api.VolumeStatus, kind api.FaultKind, node string) *api.Fault {
	at := slices.IndexFunc(v.Faults, func(f api.Fault) bool { return f.Kind == kind && f.Node == node })
	if at < 0 {
		return nil
	}
	return &v.Faults[at]
}

// FillOldLists also stores a volume's faults in the previous release's format, for nodes running
// that release and for scripts.
func FillOldLists(v *api.VolumeStatus) {
	v.Problems, v.Gone, v.NoSpace = nil, nil, nil
	for i := range v.Faults {
		f := &v.Faults[i]
		text := "node " + f.Node + ": " + f.Detail
		switch f.Kind {
		case api.FaultFilesGone:
			v.Gone = append(v.Gone, f.Node)
		case api.FaultDamaged:
			v.Problems = append(v.Problems, text)
		case api.FaultNoSpace:
			v.NoSpace = append(v.NoSpace, text)
		}
	}
}

// faultsOf returns the faults that a node reported for a volume's replicas. A node running the
// previous release sends no faults and describes its own replica in the old lists instead.
func faultsOf(node string, v *api.VolumeStatus) []api.Fault {
	if len(v.Faults) > 0 {
		return v.Faults
	}
	var faults []api.Fault
	if slices.Contains(v.Gone, node) {
		faults = append(faults, api.Fault{Kind: api.FaultFilesGone, Node: node})
	}
	for _, text := range v.Problems {
		faults = append(faults, api.Fault{Kind: api.FaultDamaged, Node: node, Detail: text})
	}
	if len(v.NoSpace) > 0 && v.Role != "leader" {
		faults = append(faults, api.Fault{Kind: api.FaultNoSpace, Node: node, Detail: v.NoSpace[0]})
	}
	return faults
}
