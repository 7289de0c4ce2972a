package redundancy

import (
	"cmp"
	"fmt"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/durable"
)

// Flaws returns one value for each reason against keeping the copy on the named node, which is true
// if the reason applies. The most serious reason comes first.
func Flaws(status *api.Status, volume *api.VolumeStatus, name string) []bool {
	node := cmp.Or(status.NodeNamed(name), &api.NodeStatus{})
	replica := replicaOn(volume, name)

	faults := slices.Concat(volume.Faults, node.Faults)
	hasFault := func(kinds ...api.FaultKind) bool {
		return slices.ContainsFunc(faults, func(f api.Fault) bool {
			return f.Node == name && slices.Contains(kinds, f.Kind)
		})
	}

	damaged := hasFault(api.FaultDamaged, api.FaultFilesGone, api.FaultRolledBack)
	unable := slices.ContainsFunc(replica.Reasons, func(r api.Reason) bool { return r.Effect == api.EffectUnable })
	full := slices.Contains(volume.Space.LowNodes, name) || hasFault(api.FaultDiskFull, api.FaultNoSpace)

	// As in api.SpaceStatus.Level, a disk is nearly full if less than twice the reserve is free.
	nearlyFull := slices.ContainsFunc(node.Disks, func(d api.DiskStatus) bool {
		return d.Name == volume.DiskOn(name) && d.FreeBytes/2 < volume.Space.ReserveBytes
	})

	// Lagging does not count against a copy, because under load any follower is a few entries
	// behind.
	avoided := slices.ContainsFunc(replica.Reasons, func(r api.Reason) bool { return r.Code != "lagging" })

	return []bool{
		!replica.Active,
		!node.Responds(),
		damaged,
		unable,
		!replica.InSync,
		full,
		node.Standby,
		nearlyFull,
		avoided,
	}
}

// Retiring returns the former members whose copies will be deleted rather than set aside.
func Retiring(state *cluster.State, vol *cluster.Volume) []uint64 {
	var nodes []uint64
	for _, node := range vol.Former {
		hasReplica := state.Node(node) != nil && !durable.IsWitness(node)
		if hasReplica && !isSetAside(vol, node) {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

// JudgeRemaining judges a check's result for the nodes that keep their replicas, whose names are in
// remaining. It returns an error if one of those replicas is damaged or differs from any other
// replica. If one has missed the check or has yet to repair blocks, again says so, and the check
// must be repeated.
func JudgeRemaining(result *api.CheckResult, remaining []string) (again string, _ error) {
	remedy := "run `holdfast volume check " + result.Volume + " --repair`"
	if len(remaining) == 1 {
		remedy = "keep another copy with `holdfast volume set " + result.Volume + " --nodes NAMES`"
	}

	for _, kept := range result.Replicas {
		switch {
		case !slices.Contains(remaining, kept.Node):
			continue
		case kept.Damaged:
			return "", fmt.Errorf("the copy on node %s, which would remain, is damaged: %s", kept.Node, remedy)
		case kept.Digest == "":
			return "node " + kept.Node + " " + kept.Error, nil
		}

		for _, other := range result.Replicas {
			if other.Digest == "" {
				continue // it took no part in the comparison
			}

			switch {
			case other.Digest != kept.Digest && len(remaining) == 1:
				// A leaving replica cannot take over.
				return "", fmt.Errorf("the copies on nodes %s and %s differ: "+
					"undo the change with `holdfast volume set %s --nodes NAMES`, and name the wrong one with "+
					"`holdfast volume check %[3]s --repair --wrong NODE`", kept.Node, other.Node, result.Volume)
			case other.Digest != kept.Digest:
				return "", fmt.Errorf("the copies on nodes %s and %s differ: "+
					"name the wrong one with `holdfast volume check %s --repair --wrong NODE`",
					kept.Node, other.Node, result.Volume)
			case kept.LostBytes > 0 && other.LostBytes == 0:
				again = fmt.Sprintf("node %s has yet to repair its copy from node %s", kept.Node, other.Node)
			}
		}
	}
	return again, nil
}
