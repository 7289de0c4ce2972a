package cluster

import "holdfast/internal/cluster/config"

// Resource is something that nodes keep together and one of them leads, as Plan and Place see it. A
// Volume is one.
type Resource struct {
	*Group
	ID   uint32 // of the raft group
	Name string
	// Copies is how many data nodes shall keep it, Nodes which ones may, unless that is empty, and
	// Barred which ones may not.
	Copies int
	Nodes  []string
	Barred []uint64
	// Prefer names the nodes that should lead, the best first.
	Prefer   []string
	Failback config.Failback
}

// Resource returns the volume as what nodes keep together.
func (v *Volume) Resource() *Resource {
	return &Resource{
		Group: &v.Group, ID: v.ID, Name: v.Spec.Name, Copies: v.Spec.Copies, Nodes: v.Spec.Nodes, Barred: v.Without, Prefer: v.Spec.Prefer, Failback: v.Spec.Failback,
	}
}
