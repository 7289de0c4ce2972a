// Package backupserver handles backups on a node. It selects the replica to read, and receives the
// data to restore.
package backupserver

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/clock"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
	"holdfast/internal/node/capacity"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/node/volumeserver"
	"holdfast/internal/raft/replica"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/volume"
	"holdfast/internal/volume/backup"
)

// Server backs up and restores volumes on one node.
type Server struct {
	cfg    Config
	keptMu sync.Mutex // held while a copy that was set aside is being read
}

// Config configures a Server.
type Config struct {
	Identity     *identity.Identity // this node's identity
	SegmentBytes int64              // segment size of the volumes' logs
	Cluster      Cluster
	Peers        Peers
	Log          *slog.Logger
	// Disk returns the directory of a working disk. The empty name stands for the data directory,
	// and Disks lists the other names.
	Disk  func(name string) (*datadir.Dir, error)
	Disks []string
	// Status returns the status of the whole cluster.
	Status func(ctx context.Context) api.Status
	// Copy returns this node's replica of a volume, or nil.
	Copy func(volume uint32) *volumeserver.Server
	// Receive calls store with the directory that is to hold a new volume, and the data from r.
	Receive func(ctx context.Context, spec *config.VolumeSpec, r io.Reader, store StoreFunc) error
	// CheckListeners checks the addresses that a new volume would listen on.
	CheckListeners func(cmd *cluster.Command) error
	// NewEpoch returns a new epoch for a volume whose state may be missing changes that clients
	// have seen.
	NewEpoch func(takeOver bool) volume.Epoch
}

// StoreFunc stores a new volume in dir. ctx is canceled if dir is about to go away.
type StoreFunc func(ctx context.Context, dir *datadir.Dir, r io.Reader) error

// Cluster is this node's member of the cluster's Raft group.
type Cluster interface {
	// State returns this node's view of the cluster state.
	State() *cluster.State
	// Volume finds a volume by name.
	Volume(name string) (*cluster.Volume, error)
	// Do executes a cluster command on behalf of a user, and returns when this node has applied it.
	Do(ctx context.Context, by string, cmd cluster.Command) (cluster.Result, error)
}

// Peers provides access to the other nodes.
type Peers interface {
	// BulkClient returns a client for a node's API that acts on behalf of the user named in by.
	BulkClient(node uint64, by string) (*peerapi.Client, error)
}

// New returns a node's backup server.
func New(c Config) *Server { return &Server{cfg: c} }

// Backup implements publicapi.Backups. It reads from a follower if one is in sync, to minimize the
// impact on clients.
func (b *Server) Backup(ctx context.Context, by, name string, o api.SaveOptions, w io.Writer) (err error) {
	defer func() {
		if err != nil && ctx.Err() == nil { // log it, because the error cannot be sent once streaming has started
			b.cfg.Log.Warn("backup failed", "volume", name, "err", err)
		}
	}()
	if o.KeptDir != "" {
		return b.backupKept(ctx, name, filepath.Base(o.KeptDir), w)
	}
	v, err := b.cfg.Cluster.Volume(name)
	if err != nil {
		return err
	}
	if o.AsIs {
		return b.backupAsIs(ctx, v, w)
	}
	leader, err := b.awaitServed(ctx, name)
	if err != nil {
		return err
	}
	if s := b.cfg.Copy(v.ID); s != nil && (s.Name() == leader.Name) && (o.Here || b.bestForBackup(leader) == b.cfg.Identity.Node) {
		return b.backupCopy(ctx, v, s, w, backup.Options{
			Cluster: b.cfg.Identity.ClusterName, ClusterID: b.cfg.Identity.ClusterID, Exports: exportPaths(&v.Spec), NFS4Root: v.Spec.NFS4Root, After: leader.Raft.Commit,
		})
	}
	if o.Here {
		return api.Errorf(http.StatusConflict, "node %s no longer holds a copy of volume %s: try again", b.cfg.Identity.Name, name)
	}
	c, err := b.cfg.Peers.BulkClient(b.bestForBackup(leader), by)
	if err != nil {
		return err
	}
	o.Here = true
	r, err := c.SaveVolume(ctx, name, o)
	if err != nil {
		return err
	}
	defer r.Close()
	_, err = io.Copy(w, r)
	return err
}

// awaitServed returns the leader's view of a volume's status. It waits briefly for a leader.
func (b *Server) awaitServed(ctx context.Context, name string) (*api.VolumeStatus, error) {
	limited, cancel := context.WithTimeout(ctx, clustergroup.LeaderTimeout)
	defer cancel()
	for limited.Err() == nil {
		status := b.cfg.Status(limited)
		at := slices.IndexFunc(status.Volumes, func(s api.VolumeStatus) bool { return s.Name == name })
		if at >= 0 && status.Volumes[at].Serving {
			return &status.Volumes[at], nil
		}
		wait.Pause(limited, clustergroup.LeaderPoll)
	}
	return nil, api.Errorf(http.StatusServiceUnavailable, "volume %s has no leader, so its newest state is unknown. To back up this node's copy, which may not be the newest, add --as-is", name)
}

// backupAsIs writes a backup of this node's replica without checking that the replica is up to
// date.
func (b *Server) backupAsIs(ctx context.Context, v *cluster.Volume, w io.Writer) error {
	s := b.cfg.Copy(v.ID)
	if s == nil {
		return api.Errorf(http.StatusConflict, "node %s has no readable copy of volume %s: use one of %s", b.cfg.Identity.Name, v.Spec.Name, b.volumeNodes(v))
	}
	if c := s.LastCopy(); c.Problem != "" {
		return api.Errorf(http.StatusConflict, "the copy of volume %s on node %s cannot be read: %s", v.Spec.Name, b.cfg.Identity.Name, c.Problem)
	} else if c.MissingBytes > 0 {
		return api.Errorf(http.StatusConflict, "the copy of volume %s on node %s has not received all file data: use another node, or run `holdfast recover` and copy the readable files from a client", v.Spec.Name, b.cfg.Identity.Name)
	}
	return b.backupCopy(ctx, v, s, w, backup.Options{
		Cluster: b.cfg.Identity.ClusterName, ClusterID: b.cfg.Identity.ClusterID, Exports: exportPaths(&v.Spec), NFS4Root: v.Spec.NFS4Root, AsIs: asIs(s.CompleteUntil()), After: s.Volume().Applied(),
	})
}

// backupCopy writes a backup of this node's replica, and spools on the volume's disk.
func (b *Server) backupCopy(ctx context.Context, v *cluster.Volume, s *volumeserver.Server, w io.Writer, o backup.Options) error {
	disk, err := b.cfg.Disk(v.Spec.Disk)
	if err != nil {
		return err
	}
	o.SpoolDir = disk.Join(datadir.Spool)
	return s.Backup(ctx, w, o)
}

func exportPaths(spec *config.VolumeSpec) (paths []string) {
	for i := range spec.Exports {
		paths = append(paths, spec.Exports[i].Path)
	}
	return paths
}

// asIs returns the value for backup.Options.AsIs, which marks a backup as possibly outdated and
// complete only up to the given time.
func asIs(until time.Time) time.Time {
	if until.IsZero() {
		return time.Unix(0, 0) // no data is known to be complete
	}
	return until
}

// volumeNodes lists the nodes that hold a volume's data.
func (b *Server) volumeNodes(v *cluster.Volume) string {
	var names []string
	for _, m := range b.cfg.Cluster.State().Servers(v) {
		names = append(names, b.cfg.Cluster.State().NodeName(m))
	}
	return strings.Join(names, ", ")
}

// bestForBackup returns the node whose replica is read. It chooses an in-sync follower, preferably
// this node, and falls back to the leader.
func (b *Server) bestForBackup(v *api.VolumeStatus) uint64 {
	best, leader := uint64(0), uint64(0)
	for _, r := range v.Replicas {
		switch {
		case r.Role == "leader":
			leader = r.ID
		case r.InSync && !r.Witness && !r.Learner && (best == 0 || r.ID == b.cfg.Identity.Node):
			best = r.ID
		}
	}
	if best == 0 {
		return leader
	}
	return best
}

// Restore implements publicapi.Backups.
func (b *Server) Restore(ctx context.Context, by string, spec config.VolumeSpec, o api.RestoreOptions, r io.Reader) error {
	if err := cluster.CheckVolume(&spec); err != nil {
		return api.Errorf(http.StatusBadRequest, "%v", err)
	}
	if replica.IsWitness(b.cfg.Identity.Node) {
		return api.Errorf(http.StatusConflict, "node %s is a witness and holds no data: restore on a data node", b.cfg.Identity.Name)
	}
	state := b.cfg.Cluster.State()
	if state.Volume(spec.Name) != nil {
		return api.Errorf(http.StatusConflict, "volume %s already exists: restore under another name, or delete it first", spec.Name)
	}
	cmd := cluster.Command{AddVolume: &cluster.AddVolume{Spec: spec}}
	if err := b.cfg.CheckListeners(&cmd); err != nil {
		return api.Errorf(http.StatusConflict, "%v", err)
	}
	// Read the header first, because it contains the volume number used in file handles. The bytes
	// consumed here are replayed below.
	var read bytes.Buffer
	header, err := backup.NewReader(io.TeeReader(r, &read)).Begin()
	if err != nil {
		return api.Errorf(http.StatusBadRequest, "%v", err)
	}
	if o.TakeOver {
		if err := canTakeOver(state, &header); err != nil {
			return err
		}
	}
	handle := state.FreeHandle(header.VolumeID)
	add := cluster.AddVolume{Spec: spec, Restored: clock.ID(), On: b.cfg.Identity.Node, Handle: handle}
	epoch, all := b.cfg.NewEpoch(o.TakeOver), io.MultiReader(&read, r)
	return b.cfg.Receive(ctx, &spec, all, func(ctx context.Context, dir *datadir.Dir, from io.Reader) error {
		return b.restoreIn(ctx, by, dir, &add, epoch, from)
	})
}

// restoreIn restores backups into a directory and asks the cluster to create a volume from it.
func (b *Server) restoreIn(ctx context.Context, by string, directory *datadir.Dir, add *cluster.AddVolume, epoch volume.Epoch, r io.Reader) error {
	dir := directory.Join(datadir.Restored, add.Restored)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("create the restore directory: %w", err)
	}
	// As for any new copy, half of the reserve is enough: the backup may be of a full volume.
	guard := &capacity.Guard{Disk: &capacity.Disk{Data: dir}, Reserve: uint64(add.Spec.Reserve) / 2}
	summary, err := volumeserver.Restore(ctx, dir, add.Handle, add.Spec.Name, epoch, io.TeeReader(r, guard))
	if err != nil {
		return errors.Join(err, discard(ctx, directory, dir))
	}
	b.cfg.Log.Info("backup restored", "volume", add.Spec.Name, "backup", summary.String())
	return b.propose(ctx, by, add, dir)
}

// propose asks the cluster to create a volume from dir. It deletes dir only if the cluster refuses,
// because a command that got no response may still take effect.
func (b *Server) propose(ctx context.Context, by string, add *cluster.AddVolume, dir string) error {
	result, err := b.cfg.Cluster.Do(ctx, by, cluster.Command{AddVolume: add})
	if err == nil {
		err = result.Err()
	}
	var refused *cluster.Error
	switch {
	case err == nil:
		return nil
	case errors.As(err, &refused):
		return errors.Join(err, os.RemoveAll(dir))
	}
	return fmt.Errorf("%w. The volume may still be created. If `holdfast volume list` does not show it when the cluster is working again, delete %s and restore again", err, dir)
}

// discard removes a partial restore. It defers the deletion if another operation may be waiting for
// the disk.
func discard(ctx context.Context, directory *datadir.Dir, dir string) error {
	if ctx.Err() != nil {
		return directory.ToTrash(dir, filepath.Base(dir))
	}
	return os.RemoveAll(dir)
}

// canTakeOver returns an error if the restored volume cannot replace the volume that was backed up.
// To replace it, the restored volume needs the same number, by which clients identify it, so no
// other volume may be using that number.
func canTakeOver(state *cluster.State, backup *backup.Header) error {
	for i := range state.Volumes {
		if v := &state.Volumes[i]; v.Handle == backup.VolumeID {
			return api.Errorf(http.StatusConflict,
				"volume %s has the number by which clients know the backed-up volume (%d): delete it first, or restore without --take-over and remount the clients", v.Spec.Name, v.Handle)
		}
	}
	return nil
}
