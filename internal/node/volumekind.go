package node

import (
	"context"
	"io"
	"net/http"
	"path"
	"sync"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/node/backing"
	"holdfast/internal/node/backupserver"
	"holdfast/internal/storage/datadir"
)

// volumeKind holds the operations that depend on where a volume's data is kept. Package backing has
// the facts that need no node.
type volumeKind interface {
	// move makes the named node serve the volume, or the best node if the name is empty.
	move(ctx context.Context, by string, v *cluster.Volume, to string) (api.TransferResult, error)
	// replicate moves the volume's data to the given number of replicas on the nodes' own disks. It
	// runs on the node that serves the volume.
	replicate(ctx context.Context, by string, v *cluster.Volume, copies int) (api.ReplicateResult, error)
	// receive calls store with the directory that is to hold a new volume, and the data from r.
	receive(ctx context.Context, spec *config.VolumeSpec, r io.Reader, store backupserver.StoreFunc) error
}

func (n *Node) kindOf(spec *config.VolumeSpec) volumeKind {
	if backing.Of(spec).Replicated() {
		return replicatedVolume{n}
	}
	return groupVolume{n}
}

// receiveVolume implements backupserver.Config.Receive.
func (n *Node) receiveVolume(ctx context.Context, spec *config.VolumeSpec, r io.Reader, store backupserver.StoreFunc) error {
	return n.kindOf(spec).receive(ctx, spec, r, store)
}

// replicatedVolume is the volumeKind of backing.Replicas.
type replicatedVolume struct{ n *Node }

func (replicatedVolume) replicate(_ context.Context, _ string, v *cluster.Volume, _ int) (api.ReplicateResult, error) {
	return api.ReplicateResult{}, api.Errorf(http.StatusConflict, "volume %s is not on the storage of a failover group: use `holdfast volume set %[1]s --copies N` to change its number of copies", v.Spec.Name)
}

func (k replicatedVolume) receive(ctx context.Context, spec *config.VolumeSpec, r io.Reader, store backupserver.StoreFunc) error {
	dir, err := k.n.diskDir(spec.Disk)
	if err != nil {
		return err
	}
	return store(ctx, dir, r)
}

// groupVolume is the volumeKind of backing.OnGroup.
type groupVolume struct{ n *Node }

func (k groupVolume) replicate(ctx context.Context, by string, v *cluster.Volume, copies int) (api.ReplicateResult, error) {
	spec := v.Spec.Clone()
	spec.Group, spec.Copies = "", copies
	if err := cluster.CheckVolume(&spec); err != nil {
		return api.ReplicateResult{}, api.Errorf(http.StatusBadRequest, "%v", err)
	}
	g := k.n.state().FailoverGroup(v.Spec.Group)
	if g == nil {
		return api.ReplicateResult{}, api.Errorf(http.StatusNotFound, "group %s not found", v.Spec.Group)
	}
	kept := path.Join(g.Spec.VolumesDir(), datadir.Kept)
	return api.ReplicateResult{Volume: v.Spec.Name, Node: k.n.id.Name, Kept: kept}, k.n.groupVolumes.Leave(ctx, by, v, copies)
}

// receive requires the group to be on this node. It reads through a pipe, so that a slow sender
// cannot keep the group from leaving.
func (k groupVolume) receive(ctx context.Context, spec *config.VolumeSpec, r io.Reader, store backupserver.StoreFunc) error {
	from, to := io.Pipe()
	var receiving sync.WaitGroup
	defer receiving.Wait()
	defer from.Close()
	return k.n.groupVolumes.Use(ctx, spec.Group, func(ctx context.Context, dir *datadir.Dir) error {
		receiving.Go(func() {
			_, err := io.Copy(to, r)
			to.CloseWithError(err)
		})
		defer context.AfterFunc(ctx, func() { from.Close() })()
		return store(ctx, dir, from)
	})
}
