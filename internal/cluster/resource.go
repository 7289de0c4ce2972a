package cluster

import "holdfast/internal/cluster/config"

// Resource describes an object, such as a Volume, that several nodes replicate and one node leads.
// It is the input to Plan and Place, which also treats a whole failover group as a Resource. It is
// unrelated to the resources within a failover group (config.GroupResource).
type Resource struct {
	*Group
	ID   uint32 // the Raft group's ID
	Name string
	// Copies is the number of data nodes that should hold a replica. Nodes lists the allowed nodes
	// (all if empty), and Barred lists the nodes that must first set aside an old replica
	// (Volume.Excluded).
	Copies int
	Nodes  []string
	Barred []uint64
	// Disk names the disk that a node needs to receive a replica.
	Disk string
	// NeedsEncryption means that a node needs encrypted storage to receive a replica.
	NeedsEncryption bool
	// Prefer names the preferred leaders, best first.
	Prefer   []string
	Failback config.Failback
	// ranking lists the members to keep if there are too many, best first. Only MembersKeeping sets
	// it.
	ranking []uint64
}

// Resource returns the volume as a Resource.
func (v *Volume) Resource() *Resource {
	return &Resource{
		Group:           &v.Group,
		ID:              v.ID,
		Name:            v.Spec.Name,
		Copies:          v.Spec.Copies,
		Nodes:           v.Spec.Nodes,
		Barred:          v.Excluded,
		Disk:            v.Spec.Disk,
		Prefer:          v.Spec.Prefer,
		Failback:        v.Spec.Failback,
		NeedsEncryption: v.Spec.Encryption == config.EncryptionRequired,
	}
}
