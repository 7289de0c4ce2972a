package commands

import (
	"context"
	"net/http"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/admin/peers"
	"holdfast/internal/base/pace"
	"holdfast/internal/cluster"
	"holdfast/internal/server/capacity"
)

// checkSpaceToKeep refuses to rebuild a replica if there is not enough space for both the old and
// the new copy.
func (s *Submitter) checkSpaceToKeep(ctx context.Context, rebuild *cluster.RebuildCopy) error {
	node := s.cfg.Cluster.State().NodeNamed(rebuild.Node)
	if node == nil || rebuild.Discard {
		return nil
	}

	limited, cancel := pace.WithTimeout(ctx, peers.AnswerTimeout)
	defer cancel()

	status, err := s.localStatusOf(limited, node.Number)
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
func (s *Submitter) localStatusOf(ctx context.Context, node uint64) (api.Status, error) {
	if node == s.cfg.Self {
		return s.cfg.Status(ctx, true /* local */), nil
	}

	client, err := s.cfg.Peers.Client(node, "" /* by */)
	if err != nil {
		return api.Status{}, err
	}
	return client.Status(ctx, true /* local */)
}
