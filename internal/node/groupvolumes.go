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

// replicate implements api.OpReplicate.
func (n *Node) replicate(s *volumeserver.Server, ctx context.Context, q api.ReplicateRequest) (api.ReplicateResult, error) {
	v := n.state().VolumeByID(s.Number())
	if v == nil {
		return api.ReplicateResult{}, api.Errorf(http.StatusNotFound, "the volume is being deleted")
	}
	if !v.OnGroup() {
		return api.ReplicateResult{}, api.Errorf(http.StatusConflict, "volume %s is not on the storage of a failover group: use `holdfast volume set %[1]s --copies N` to change its number of copies", v.Spec.Name)
	}
	spec := v.Spec.Clone()
	spec.Group = ""
	spec.Copies = q.Copies
	if err := cluster.CheckVolume(&spec); err != nil {
		return api.ReplicateResult{}, api.Errorf(http.StatusBadRequest, "%v", err)
	}
	if err := cluster.CheckEncryption(&spec, n.state().Node(n.id.Node)); err != nil {
		return api.ReplicateResult{}, api.Errorf(http.StatusConflict, "%v", err)
	}
	g := n.state().FailoverGroup(v.Spec.Group)
	if g == nil {
		return api.ReplicateResult{}, api.Errorf(http.StatusNotFound, "group %s not found", v.Spec.Group)
	}
	kept := path.Join(g.Spec.VolumesDir(), datadir.Kept)
	return api.ReplicateResult{Volume: v.Spec.Name, Node: n.id.Name, Kept: kept}, n.groupVolumes.Leave(ctx, apiserver.CallerOf(ctx).Name, v, q.Copies)
}

// groupDevice finds the storage of a group's volumes. dir is where this process sees them, whereas
// the administrator knows the directory in the group's settings.
func (n *Node) groupDevice(group, dir string) atrest.Disk {
	g := n.state().FailoverGroup(group)
	return atrest.Find(n.tuning.Sys, dir, g != nil && n.local.DeclaresEncrypted(g.Spec.VolumesDir()))
}
