package node

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/admin/peers"
	"holdfast/internal/base/pace"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/server/capacity"
	"holdfast/internal/storage/datadir"
)

// setAside preserves the files of a replica that this node no longer holds, and reports their
// location. volume is the volume's name, and why is the clause that follows "because" in the event.
func (rs *replicas) setAside(disk *dataDisk, dir, volume, why string) error {
	keptDir, err := disk.dir.MoveToKept(dir, rs.clock.Now())
	if err != nil {
		return err
	}

	rs.log.Warn("kept a copy that is no longer in use; delete it when it is no longer needed",
		"volume", volume, "directory", keptDir, "why", why)

	howToRead := fmt.Sprintf("Run `holdfast backup run %s --repository DIR --kept %s` on that node to back it up",
		volume, filepath.Base(keptDir))
	if rs.disks.lacksFastPart(keptDir) {
		howToRead = "It cannot be read without its fast part, which is missing"
	}
	rs.recordEvent(event.Event{
		Kind: event.Member, Volume: volume, Node: rs.id.Name,
		Text: fmt.Sprintf("the former copy on node %s is kept in %s because %s. %s; "+
			"delete the directory once `holdfast volume check %s` has passed and no file is missing",
			rs.id.Name, keptDir, why, howToRead, volume),
	})
	return nil
}

// keptFaults reports the copies that were set aside, and the fast parts that no replica uses.
func (rs *replicas) keptFaults() []api.Fault {
	var dirs []string
	for _, disk := range rs.disks.working() {
		if entries, err := os.ReadDir(disk.dir.Join(datadir.Kept)); err == nil && len(entries) > 0 {
			dirs = append(dirs, disk.dir.Join(datadir.Kept))
		}
	}

	rs.mu.Lock()
	dirs = append(dirs, rs.unusedFast...)
	rs.mu.Unlock()

	if len(dirs) == 0 {
		return nil // the usual case
	}
	return []api.Fault{{Kind: api.FaultKept, Node: rs.id.Name, Detail: api.List(dirs)}}
}

// checkSpaceToKeep refuses to rebuild a replica if there is not enough space for both the old and
// the new copy.
func (n *Node) checkSpaceToKeep(ctx context.Context, rebuild *cluster.RebuildCopy) error {
	node := n.state().NodeNamed(rebuild.Node)
	if node == nil || rebuild.Discard {
		return nil
	}

	limited, cancel := pace.WithTimeout(ctx, peers.AnswerTimeout)
	defer cancel()

	status, err := n.localStatusOf(limited, node.Number)
	if err != nil {
		return nil // the check is skipped for a node that does not respond
	}

	vol := status.Volume(rebuild.Volume)
	nodeStatus := status.NodeNamed(node.Name)
	if vol == nil || nodeStatus == nil {
		return nil
	}
	disk := nodeStatus.Disk(vol.Disk)
	if vol.UsedBytes == 0 || disk.FitsSecondCopy(vol, capacity.KeptFree) {
		return nil
	}

	if !disk.FastPartFits(vol) {
		return api.Errorf(http.StatusConflict,
			"the fast part of node %s has %s free, which is not enough for a second copy of the metadata of "+
				"volume %s: free space there, or delete the old copy immediately with --discard",
			node.Name, humanize.IBytes(disk.Fast.FreeBytes), rebuild.Volume)
	}
	return api.Errorf(http.StatusConflict,
		"node %s has %s free, which is not enough for a second copy of volume %s (%s) next to the copy being "+
			"replaced: free space there, or delete the old copy immediately with --discard",
		node.Name, humanize.IBytes(disk.FreeBytes), rebuild.Volume, humanize.IBytes(vol.UsedBytes))
}

// localStatusOf returns the status as the given node sees it.
func (n *Node) localStatusOf(ctx context.Context, node uint64) (api.Status, error) {
	if node == n.id.Node {
		return n.Status(ctx, true /* local */), nil
	}

	client, err := n.peers.Client(node, "" /* by */)
	if err != nil {
		return api.Status{}, err
	}
	return client.Status(ctx, true /* local */)
}

// whyKept returns the reason, if any, to preserve a node's replica files when the node leaves a
// Raft group. vol is the group's volume, or nil if the volume no longer exists.
func whyKept(state *cluster.State, vol *cluster.Volume, group uint32, node uint64) keepReason {
	if next := state.RecoveredFrom(group); next != nil {
		return keepReason{volume: next.Spec.Name, why: "the volume was recovered without it"}
	}
	if slices.Contains(state.Abandoned, group) {
		return keepReason{why: "the volume was abandoned along with the lost nodes", mayBeLast: true}
	}
	if vol != nil && slices.Contains(vol.Rebuild, node) && !vol.Discard {
		return keepReason{volume: vol.Spec.Name, why: "it was rebuilt"}
	}
	return keepReason{}
}

// keepReason explains why the files of a removed replica are preserved, and names their volume if
// known. If mayBeLast is set, the files are preserved regardless of their contents, because they
// may be the only remaining copy.
type keepReason struct {
	volume, why string
	mayBeLast   bool
}

// preservesFiles reports whether there is a reason. With the zero keepReason, files are deleted.
func (k keepReason) preservesFiles() bool { return k.why != "" }
