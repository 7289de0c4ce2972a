package node

import (
	"context"
	"io"
	"net/http"
	"path"
	"sync"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/node/backupserver"
	"holdfast/internal/node/volumeserver"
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
	spec.Group, spec.Copies = "", q.Copies
	if err := cluster.CheckVolume(&spec); err != nil {
		return api.ReplicateResult{}, api.Errorf(http.StatusBadRequest, "%v", err)
	}
	g := n.state().FailoverGroup(v.Spec.Group)
	if g == nil {
		return api.ReplicateResult{}, api.Errorf(http.StatusNotFound, "group %s not found", v.Spec.Group)
	}
	kept := path.Join(g.Spec.VolumesDir(), datadir.Kept)
	return api.ReplicateResult{Volume: v.Spec.Name, Node: n.id.Name, Kept: kept}, n.groupVolumes.Leave(ctx, apiserver.CallerOf(ctx).Name, v, q.Copies)
}

// receiveVolume implements backupserver.Config.Receive. For a volume on a group's storage, the
// group must be on this node.
func (n *Node) receiveVolume(ctx context.Context, spec *config.VolumeSpec, r io.Reader, store backupserver.StoreFunc) error {
	if spec.Group == "" {
		dir, err := n.disks.dir(spec.Disk)
		if err != nil {
			return err
		}
		return store(ctx, dir, r)
	}
	// With a pipe in between, a slow sender cannot keep the group from leaving.
	from, to := io.Pipe()
	var receiving sync.WaitGroup
	defer receiving.Wait()
	defer from.Close()
	return n.groupVolumes.Use(ctx, spec.Group, func(ctx context.Context, dir *datadir.Dir) error {
		receiving.Go(func() {
			_, err := io.Copy(to, r)
			to.CloseWithError(err)
		})
		defer context.AfterFunc(ctx, func() { from.Close() })()
		return store(ctx, dir, from)
	})
}
