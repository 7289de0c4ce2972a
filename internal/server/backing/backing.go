// Package backing describes the two ways in which a volume's data is kept: in replicas on the
// nodes' own disks, or once on the storage of a failover group. The parts of a node ask a volume's
// Kind instead of testing which way it is.
package backing

import (
	"fmt"
	"slices"

	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// Kind is the way in which one volume's data is kept.
type Kind interface {
	// Replicated reports whether the cluster assigns members to the volume, which its leader
	// changes and which recovery can continue from.
	Replicated() bool
	// Members returns the nodes that take part in serving v, including any witness.
	Members(state *cluster.State, v *cluster.Volume) []uint64
	// Candidates returns the nodes that may have to serve the volume, which need not exist yet.
	Candidates(state *cluster.State) []uint64
	// SuppliesAddress reports whether a machine may get the volume's fixed address together with
	// its data, so that it need not have the address beforehand.
	SuppliesAddress() bool
	// WhyPlaced explains what decides where the volume is served, or returns "" if package
	// placement does.
	WhyPlaced() string
	// WhyAbsent explains why a node does not have the volume open.
	WhyAbsent() string
	// WhyUnserved explains that no node serves the volume, and what to do.
	WhyUnserved() string
}

// Of returns the kind of the volume with the given configuration.
func Of(spec *config.VolumeSpec) Kind {
	if spec.Group != "" {
		return OnGroup{spec: spec}
	}
	return Replicas{spec: spec}
}

// Replicas is the Kind of a volume with replicas on the nodes' own disks.
type Replicas struct{ spec *config.VolumeSpec }

// Replicated implements Kind.
func (Replicas) Replicated() bool { return true }

// Members implements Kind.
func (Replicas) Members(_ *cluster.State, v *cluster.Volume) []uint64 { return v.Members }

// Candidates implements Kind.
func (k Replicas) Candidates(state *cluster.State) []uint64 {
	if existing := state.Volume(k.spec.Name); existing != nil {
		return existing.DataMembers()
	}

	var all []uint64
	for i := range state.Nodes {
		node := &state.Nodes[i]
		allowed := len(k.spec.Nodes) == 0 || slices.Contains(k.spec.Nodes, node.Name)
		if node.Role == cluster.RoleData && !node.Leaving && allowed {
			all = append(all, node.Number)
		}
	}
	return all
}

// SuppliesAddress implements Kind.
func (Replicas) SuppliesAddress() bool { return false }

// WhyPlaced implements Kind.
func (Replicas) WhyPlaced() string { return "" }

// WhyAbsent implements Kind.
func (Replicas) WhyAbsent() string { return "this node holds no copy" }

// WhyUnserved implements Kind.
func (k Replicas) WhyUnserved() string {
	return fmt.Sprintf("volume %s has no leader right now: a majority of its nodes must be up", k.spec.Name)
}

// OnGroup is the Kind of a volume on the storage of a failover group.
type OnGroup struct{ spec *config.VolumeSpec }

// Replicated implements Kind.
func (OnGroup) Replicated() bool { return false }

// Members implements Kind.
func (k OnGroup) Members(state *cluster.State, _ *cluster.Volume) []uint64 {
	return state.GroupNodes(k.spec.Group)
}

// Candidates implements Kind. A group that is being created with the volume has no nodes yet, and
// could run on any data node.
func (k OnGroup) Candidates(state *cluster.State) []uint64 {
	if nodes := state.GroupNodes(k.spec.Group); len(nodes) > 0 {
		return nodes
	}
	return Replicas(k).Candidates(state)
}

// SuppliesAddress implements Kind. The address may be one of the group's resources.
func (OnGroup) SuppliesAddress() bool { return true }

// WhyPlaced implements Kind.
func (k OnGroup) WhyPlaced() string {
	return fmt.Sprintf("it is on the storage of group %s: `holdfast explain %[1]s`", k.spec.Group)
}

// WhyAbsent implements Kind.
func (k OnGroup) WhyAbsent() string { return "group " + k.spec.Group + " is not running on this node" }

// WhyUnserved implements Kind.
func (k OnGroup) WhyUnserved() string {
	return fmt.Sprintf("volume %s is not being served right now: `holdfast explain %s` shows why",
		k.spec.Name, k.spec.Group)
}
