package node

import (
	"context"
	"net/http"
	"path"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/cluster"
	"holdfast/internal/node/atrest"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
)

// replicate implements api.OpReplicate. It moves a volume from a failover group's storage to the
// nodes' own disks.
//
//nolint:revive // leader.Handle passes the server first, to accept method expressions too.
func (n *Node) replicate(
	server *volumeserver.Server, ctx context.Context, request api.ReplicateRequest,
) (api.ReplicateResult, error) {
	vol := n.state().VolumeByID(server.Number())
	if vol == nil {
		return api.ReplicateResult{}, api.Errorf(http.StatusNotFound, "the volume is being deleted")
	}
	if !vol.OnGroup() {
		return api.ReplicateResult{}, api.Errorf(http.StatusConflict,
			"volume %s is not on the storage of a failover group: use `holdfast volume set %[1]s --copies N` to "+
				"change its number of copies", vol.Spec.Name)
	}

	// Check the configuration that the volume will have, before anything is copied.
	spec := vol.Spec.Clone()
	spec.Group = ""
	spec.Copies = request.Copies
	if err := cluster.CheckVolume(&spec); err != nil {
		return api.ReplicateResult{}, api.Errorf(http.StatusBadRequest, "%v", err)
	}
	if err := cluster.CheckEncryption(&spec, n.state().Node(n.id.Node)); err != nil {
		return api.ReplicateResult{}, api.Errorf(http.StatusConflict, "%v", err)
	}

	group := n.state().FailoverGroup(vol.Spec.Group)
	if group == nil {
		return api.ReplicateResult{}, api.Errorf(http.StatusNotFound, "group %s not found", vol.Spec.Group)
	}

	// The old files will be set aside on the group's storage.
	kept := path.Join(group.Spec.VolumesDir(), datadir.Kept)
	err := n.groupVolumes.Leave(ctx, apiserver.CallerOf(ctx).Name, vol, request.Copies)
	return api.ReplicateResult{Volume: vol.Spec.Name, Node: n.id.Name, Kept: kept}, err
}

// groupDevice finds the storage of a group's volumes. dir is where this process sees them, whereas
// the administrator knows the directory in the group's settings.
func (n *Node) groupDevice(name, dir string) atrest.Disk {
	group := n.state().FailoverGroup(name)
	declaredEncrypted := group != nil && n.local.DeclaresEncrypted(group.Spec.VolumesDir())
	return atrest.Find(n.tuning.Sys, dir, declaredEncrypted)
}
