package report

import (
	"cmp"
	"slices"

	"holdfast/internal/admin/api"
)

// MergeFaults adds faults to a list. What was found of the same thing by two nodes is there once,
// by the one that has seen it for longer.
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

// FaultAt returns the fault of a kind that a volume's replica has at a node, nil if it has none.
func FaultAt(v *api.VolumeStatus, kind api.FaultKind, node string) *api.Fault {
	at := slices.IndexFunc(v.Faults, func(f api.Fault) bool { return f.Kind == kind && f.Node == node })
	if at < 0 {
		return nil
	}
	return &v.Faults[at]
}

// FillOldLists writes a volume's faults also as the last release did, for its nodes and for
// scripts.
func FillOldLists(v *api.VolumeStatus) {
	v.Problems, v.Gone, v.NoRoom = nil, nil, nil
	for i := range v.Faults {
		f := &v.Faults[i]
		text := "node " + f.Node + ": " + f.Detail
		switch f.Kind {
		case api.FaultFilesGone:
			v.Gone = append(v.Gone, f.Node)
		case api.FaultDamaged:
			v.Problems = append(v.Problems, text)
		case api.FaultNoRoom:
			v.NoRoom = append(v.NoRoom, text)
		}
	}
}

// faultsOf returns what a node said of a volume's replicas. One of the last release has no faults,
// and says of its own replica the same in lists.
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
	if len(v.NoRoom) > 0 && v.Role != "leader" {
		faults = append(faults, api.Fault{Kind: api.FaultNoRoom, Node: node, Detail: v.NoRoom[0]})
	}
	return faults
}
