package cluster

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"holdfast/internal/base/cause"
	"holdfast/internal/cluster/config"
)

// maxDisks limits the number of named disks of a node.
const maxDisks = 64

// HasDisk reports whether new replicas can be stored on the node's disk with the given name. The
// empty name stands for the data directory.
func (n *Node) HasDisk(name string) bool { return name == "" || slices.Contains(n.Disks, name) }

// setDisks records the usable disks of a node.
func (c *change) setDisks(n *Node, disks []string, encrypted map[string]string) error {
	if len(disks) > maxDisks || (len(disks) > 0 && n.Role != RoleData) {
		return refuse(CodeInvalid, "a data node can have up to %d named disks, and a witness none", maxDisks)
	}
	for _, name := range disks {
		if err := CheckName("disk", name); err != nil {
			return err
		}
	}
	for name, is := range encrypted {
		if n.Role != RoleData || (name != "" && !slices.Contains(disks, name)) || (!config.IsEncrypted(is) && is != config.EncryptedNo) {
			return refuse(CodeInvalid, "the report on encryption must name the disks of a data node")
		}
	}
	n.Disks, n.Encrypted = slices.Clone(disks), maps.Clone(encrypted)
	return nil
}

// checkDisks rejects any change that moves a volume to another disk, or that places a replica on a
// node without the volume's disk or the encryption that it requires.
func (c *change) checkDisks(before *State) error {
	for i := range c.state.Volumes {
		v := &c.state.Volumes[i]
		was := before.VolumeByID(v.ID)
		switch {
		case was != nil && was.Spec.Disk != v.Spec.Disk:
			return refuse(CodeInvalid, "the disk of volume %s cannot be changed; to move the volume, back it up and restore it on the other disk", v.Spec.Name)
		case c.cmd.AddVolume == nil && c.cmd.SetVolume == nil && c.cmd.ApplySpec == nil:
			continue // a replacement node inherits its place in Nodes before it reports its disks
		}
		for _, name := range v.Spec.Nodes {
			n := c.state.NodeNamed(name)
			if n == nil || (was != nil && (slices.Contains(was.Spec.Nodes, name) || slices.Contains(was.Members, n.Number))) {
				continue
			}
			if !n.HasDisk(v.Spec.Disk) {
				return errNoDisk(v, "node "+name+" has no")
			}
			if err := CheckEncryption(&v.Spec, n); err != nil {
				return err
			}
		}
	}
	return nil
}

func errNoDisk(v *Volume, subject string) error {
	fields := cause.Fields{Volume: v.Spec.Name, Disk: v.Spec.Disk}
	return cause.Errorf(cause.Conflict, "volume %s: %s working disk named %s; add it under `disks` in the node's configuration file and restart the node (`holdfast status` lists the disks)",
		v.Spec.Name, subject, v.Spec.Disk).With(fields)
}

// unmetDisk reports a volume that lacks replicas because nodes lack its disk.
func (s *State) unmetDisk(v *Volume) []UnmetSetting {
	if v.Spec.Disk == "" || len(v.DataMembers()) >= v.Spec.Copies {
		return nil
	}
	var without []uint64
	for _, n := range s.candidates(v) {
		if !n.HasDisk(v.Spec.Disk) {
			without = append(without, n.Number)
		}
	}
	if len(without) == 0 {
		return nil
	}
	return []UnmetSetting{{SettingCopies, "there is no working disk named " + v.Spec.Disk + " on " + s.names(without) + "; add it under `disks` in the node's configuration file and restart the node"}}
}

// DiskEncrypted returns the config.Encrypted value of one of the node's disks.
func (n *Node) DiskEncrypted(name string) string {
	return cmp.Or(n.Encrypted[name], config.EncryptedUnknown)
}

// unencrypted says why a replica on a disk would not count as encrypted, or returns "". The data
// directory always counts, because it holds the keys of the cluster and its volumes.
func (n *Node) unencrypted(disk string) string {
	switch {
	case !config.IsEncrypted(n.Encrypted[disk]) && disk != "":
		return Unencrypted("disk "+disk+" of node "+n.Name, n.Encrypted[disk])
	case !config.IsEncrypted(n.Encrypted[""]):
		return Unencrypted("the data directory of node "+n.Name, n.Encrypted[""])
	}
	return ""
}

// Unencrypted describes storage whose config.Encrypted value is no or unknown.
func Unencrypted(storage, is string) string {
	if is == config.EncryptedNo {
		return storage + " is not encrypted"
	}
	return storage + " is not known to be encrypted"
}

// EncryptionRemedy follows the result of Unencrypted.
const EncryptionRemedy = "use dm-crypt there, or if the storage itself encrypts, list the directory under `encrypted` in the node's configuration file and restart the node"

// CheckEncryption returns an error if a volume requires encryption that one of the nodes lacks.
func CheckEncryption(v *config.VolumeSpec, nodes ...*Node) error {
	if why := lacksEncryption(v, nodes); why != "" {
		return refuse(CodeConflict, "volume %s requires encryption, but %s", v.Name, why)
	}
	return nil
}

// lacksEncryption returns the reasons and the remedy, or "". A missing disk is reported elsewhere.
func lacksEncryption(v *config.VolumeSpec, nodes []*Node) string {
	var all []string
	for _, n := range nodes {
		if v.Encryption == config.EncryptionRequired && v.Group == "" && n != nil && n.Role == RoleData && n.HasDisk(v.Disk) && n.unencrypted(v.Disk) != "" {
			all = append(all, n.unencrypted(v.Disk))
		}
	}
	if all == nil {
		return ""
	}
	return strings.Join(all, ", and ") + "; " + EncryptionRemedy
}

// candidates returns the nodes that may hold a replica of a volume, but have none.
func (s *State) candidates(v *Volume) (all []*Node) {
	for i := range s.Nodes {
		if n := &s.Nodes[i]; s.mayHoldReplica(v.Resource(), n) && !slices.Contains(v.Members, n.Number) {
			all = append(all, n)
		}
	}
	return all
}

// unmetEncryption reports the replicas that lack the required encryption, and those that are
// missing for that reason.
func (s *State) unmetEncryption(v *Volume) (all []UnmetSetting) {
	if v.Spec.Encryption != config.EncryptionRequired {
		return nil
	}
	var holders []*Node
	for _, m := range v.ReplicaNodes() {
		holders = append(holders, s.Node(m))
	}
	if why := lacksEncryption(&v.Spec, holders); why != "" {
		all = append(all, UnmetSetting{"encryption", why})
	}
	if why := lacksEncryption(&v.Spec, s.candidates(v)); why != "" && len(v.DataMembers()) < v.Spec.Copies {
		all = append(all, UnmetSetting{SettingEncryptedCopies, why})
	}
	return all
}
