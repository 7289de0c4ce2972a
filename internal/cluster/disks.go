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

// setDisks records the usable disks of a node. encrypted holds a value such as config.EncryptedYes
// under each disk's name, which is empty for the data directory.
func (c *change) setDisks(node *Node, disks []string, encrypted map[string]string) error {
	witnessWithDisks := len(disks) > 0 && node.Role != RoleData
	if len(disks) > maxDisks || witnessWithDisks {
		return refuse(CodeInvalid, "a data node can have up to %d named disks, and a witness none", maxDisks)
	}
	for _, name := range disks {
		if err := CheckName("disk", name); err != nil {
			return err
		}
	}

	for name, encryption := range encrypted {
		knownDisk := name == "" || slices.Contains(disks, name)
		knownValue := config.IsEncrypted(encryption) || encryption == config.EncryptedNo
		if node.Role != RoleData || !knownDisk || !knownValue {
			return refuse(CodeInvalid, "the report on encryption must name the disks of a data node")
		}
	}

	node.Disks = slices.Clone(disks)
	node.Encrypted = maps.Clone(encrypted)
	return nil
}

// checkDisks rejects any change that places a replica on a node without the volume's disk or the
// encryption that it requires. It also records the replicas that must move to another disk.
func (c *change) checkDisks(before *State) error {
	configuresVolumes := c.cmd.AddVolume != nil || c.cmd.SetVolume != nil || c.cmd.ApplySpec != nil
	for i := range c.state.Volumes {
		volume := &c.state.Volumes[i]
		old := before.VolumeByID(volume.ID)
		if old != nil && old.Spec.Disk != volume.Spec.Disk {
			if err := c.checkNewDisk(volume); err != nil {
				return err
			}
			volume.trackMoves(old.ReplicaNodes(), old.DiskOn)
		} else if len(volume.MovingFrom) > 0 {
			volume.trackMoves(volume.ReplicaNodes(), volume.DiskOn) // a node may have lost its replica
		}

		// Other commands are exempt, because a replacement node inherits its place in Spec.Nodes
		// before it reports its disks.
		if configuresVolumes {
			if err := c.checkAddedNodes(old, volume); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkAddedNodes checks the disk and the encryption of the nodes that are new in a volume's list
// of allowed nodes. old is the volume before the change, or nil if it did not exist.
func (c *change) checkAddedNodes(old, volume *Volume) error {
	for _, name := range volume.Spec.Nodes {
		node := c.state.NodeNamed(name)
		if node == nil {
			continue
		}
		wasAllowed := old != nil && slices.Contains(old.Spec.Nodes, name)
		wasMember := old != nil && slices.Contains(old.Members, node.Number)
		if wasAllowed || wasMember {
			continue
		}

		if !node.HasDisk(volume.Spec.Disk) {
			return errNoDisk(volume, "node "+name+" has no working disk")
		}
		if err := CheckEncryption(&volume.Spec, node); err != nil {
			return err
		}
	}
	return nil
}

// errNoDisk returns the refusal for a missing disk. The disk's name and the remedy are appended to
// problem, which reads like "node a has no working disk".
func errNoDisk(volume *Volume, problem string) error {
	fields := cause.Fields{Volume: volume.Spec.Name, Disk: volume.Spec.Disk}
	return cause.Errorf(cause.Conflict,
		"volume %s: %s named %s; %s (`holdfast status` lists the disks)",
		volume.Spec.Name, problem, volume.Spec.Disk, DiskRemedy(volume.Spec.Disk)).With(fields)
}

// unmetDisk reports a volume that lacks replicas because nodes lack its disk.
func (s *State) unmetDisk(volume *Volume) []UnmetSetting {
	if volume.Spec.Disk == "" || len(volume.DataMembers()) >= volume.Spec.Copies {
		return nil
	}

	var without []uint64
	for _, node := range s.candidates(volume) {
		if !node.HasDisk(volume.Spec.Disk) {
			without = append(without, node.Number)
		}
	}
	if len(without) == 0 {
		return nil
	}

	why := "there is no working disk named " + volume.Spec.Disk + " on " + s.joinNodeNames(without) +
		"; " + DiskRemedy(volume.Spec.Disk)
	return []UnmetSetting{{Setting: SettingCopies, Why: why}}
}

// DiskEncryption returns what the node has reported about the encryption of the named disk, such as
// config.EncryptedYes. Without a report, that is config.EncryptedUnknown.
func (n *Node) DiskEncryption(name string) string {
	return cmp.Or(n.Encrypted[name], config.EncryptedUnknown)
}

// whyUnencrypted says why a replica on a disk would not count as encrypted, or returns "". The data
// directory must be encrypted even if the replica is on another disk, because it holds the keys of
// the cluster and its volumes.
func (n *Node) whyUnencrypted(disk string) string {
	const dataDir = "" // its name among the disks
	switch {
	case !config.IsEncrypted(n.Encrypted[disk]) && disk != dataDir:
		return DescribeUnencrypted("disk "+disk+" of node "+n.Name, n.Encrypted[disk])
	case !config.IsEncrypted(n.Encrypted[dataDir]):
		return DescribeUnencrypted("the data directory of node "+n.Name, n.Encrypted[dataDir])
	}
	return ""
}

// DescribeUnencrypted returns a clause which says that storage, such as "disk a of node b", is not
// encrypted. Unless encryption is config.EncryptedNo, the clause says only that it is not known to
// be.
func DescribeUnencrypted(storage, encryption string) string {
	if encryption == config.EncryptedNo {
		return storage + " is not encrypted"
	}
	return storage + " is not known to be encrypted"
}

// EncryptionRemedy is the advice that a message gives after the result of DescribeUnencrypted.
const EncryptionRemedy = "use dm-crypt there, or if the storage itself encrypts, " +
	"list the directory under `encrypted` in the node's configuration file and restart the node"

// CheckEncryption returns an error if a volume requires encryption that one of the nodes lacks.
func CheckEncryption(spec *config.VolumeSpec, nodes ...*Node) error {
	if why := encryptionProblem(spec, nodes); why != "" {
		return refuse(CodeConflict, "volume %s requires encryption, but %s", spec.Name, why)
	}
	return nil
}

// encryptionProblem says which of the nodes lack the encryption that a volume requires, and what to
// do about it, or returns "". It ignores a volume on a group's storage, which does not use the
// nodes' disks, and nodes without the volume's disk, which are reported elsewhere.
func encryptionProblem(spec *config.VolumeSpec, nodes []*Node) string {
	if spec.Encryption != config.EncryptionRequired || spec.Group != "" {
		return ""
	}

	var reasons []string
	for _, node := range nodes {
		if node == nil || node.Role != RoleData || !node.HasDisk(spec.Disk) {
			continue
		}
		if why := node.whyUnencrypted(spec.Disk); why != "" {
			reasons = append(reasons, why)
		}
	}

	if reasons == nil {
		return ""
	}
	return strings.Join(reasons, ", and ") + "; " + EncryptionRemedy
}

// candidates returns the nodes that may hold a replica of a volume, but have none.
func (s *State) candidates(volume *Volume) (all []*Node) {
	for i := range s.Nodes {
		node := &s.Nodes[i]
		if s.mayHoldReplica(volume.Resource(), node) && !slices.Contains(volume.Members, node.Number) {
			all = append(all, node)
		}
	}
	return all
}

// unmetEncryption reports the replicas that lack the required encryption, and the replicas that
// cannot be created because the remaining nodes lack it.
func (s *State) unmetEncryption(volume *Volume) (unmet []UnmetSetting) {
	if volume.Spec.Encryption != config.EncryptionRequired {
		return nil
	}

	var holders []*Node
	for _, number := range volume.ReplicaNodes() {
		holders = append(holders, s.Node(number))
	}
	if why := encryptionProblem(&volume.Spec, holders); why != "" {
		unmet = append(unmet, UnmetSetting{Setting: "encryption", Why: why})
	}

	lacksCopies := len(volume.DataMembers()) < volume.Spec.Copies
	if why := encryptionProblem(&volume.Spec, s.candidates(volume)); why != "" && lacksCopies {
		unmet = append(unmet, UnmetSetting{Setting: SettingEncryptedCopies, Why: why})
	}
	return unmet
}
