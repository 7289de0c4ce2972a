// Package backupserver is a node's part in backups: it finds the copy that is read, and takes what
// is restored.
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

	"holdfast/internal/admin/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/node/volumeserver"
	"holdfast/internal/raft/replica"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/volume"
	"holdfast/internal/volume/backup"
)

// Server backs volumes up at one node, and restores them there.
type Server struct {
	cfg         Config
	readingKept sync.Mutex // held while a copy that was put aside is read
}

// Config is what a server works with.
type Config struct {
	Identity     *identity.Identity // the node's own
	Folder       *datadir.Folder
	SegmentBytes int64 // of the logs of volumes
	Cluster      Cluster
	Peers        Peers
	Log          *slog.Logger
	// Status tells of the whole cluster.
	Status func(ctx context.Context) api.Status
	// Copy returns this node's copy of a volume, or nil.
	Copy func(volume uint32) *volumeserver.Server
	// OnGroup calls f with the folder of a failover group's volumes, if that is on this node. f's
	// context ends when the group leaves.
	OnGroup func(ctx context.Context, group string, f func(context.Context, *datadir.Folder) error) error
	// CheckListeners checks where a new volume would listen.
	CheckListeners func(cmd *cluster.Command) error
	// NewLife is how a volume goes on whose state may lack what clients know of.
	NewLife func(takeOver bool) volume.Life
}

// Cluster is the cluster's own group at this node.
type Cluster interface {
	// State returns the cluster's state as far as this node knows it.
	State() *cluster.State
	// Volume finds a volume by name.
	Volume(name string) (*cluster.Volume, error)
	// Do has the cluster execute a command for somebody, and returns when this node has applied it.
	Do(ctx context.Context, by string, cmd cluster.Command) (cluster.Result, error)
}

// Peers are the other nodes.
type Peers interface {
	// Client returns a client of a node's API that speaks for somebody.
	Client(node uint64, by string) (*api.Client, error)
}

// New returns the server of a node.
func New(c Config) *Server { return &Server{cfg: c} }

// Backup implements api.Backend. It reads a copy that does not lead, if one is in sync, so that
// clients notice as little as possible.
func (b *Server) Backup(ctx context.Context, by, name string, o api.BackupOptions, w io.Writer) (err error) {
	defer func() {
		if err != nil && ctx.Err() == nil { // a stream that has begun cannot tell why it ends
			b.cfg.Log.Warn("a backup has failed", "volume", name, "err", err)
		}
	}()
	if o.Kept != "" {
		return b.backupKept(ctx, name, filepath.Base(o.Kept), w)
	}
	v, err := b.cfg.Cluster.Volume(name)
	if err != nil {
		return err
	}
	if o.AsIs {
		return b.backupAsIs(ctx, v, w)
	}
	leader, err := b.served(ctx, name)
	if err != nil {
		return err
	}
	if s := b.cfg.Copy(v.ID); s != nil && (s.Name() == leader.Name) && (o.Here || b.bestForBackup(leader) == b.cfg.Identity.Node) {
		return s.Backup(ctx, w, backup.Options{
			Cluster: b.cfg.Identity.ClusterName, ClusterID: b.cfg.Identity.ClusterID, Exports: exportPaths(&v.Spec), Since: o.Since, After: leader.Commit, SpoolDir: b.cfg.Folder.Join(datadir.Spool),
		})
	}
	if o.Here {
		return api.Errorf(http.StatusConflict, "node %s keeps no copy of volume %s any more: try again", b.cfg.Identity.Name, name)
	}
	c, err := b.cfg.Peers.Client(b.bestForBackup(leader), by)
	if err != nil {
		return err
	}
	o.Here = true
	r, err := c.Backup(ctx, name, o)
	if err != nil {
		return err
	}
	defer r.Close()
	_, err = io.Copy(w, r)
	return err
}

// served returns a volume's status as its leader sees it; it waits a little for there to be a
// leader.
func (b *Server) served(ctx context.Context, name string) (*api.VolumeStatus, error) {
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
	return nil, api.Errorf(http.StatusServiceUnavailable, "volume %s has no leader, so that nobody knows what its newest state is. To save what the copy of this node has, which may not be the newest, add --as-is", name)
}

// backupAsIs writes a backup of this node's own copy, where nobody can tell whether it is the
// newest.
func (b *Server) backupAsIs(ctx context.Context, v *cluster.Volume, w io.Writer) error {
	s := b.cfg.Copy(v.ID)
	if s == nil {
		return api.Errorf(http.StatusConflict, "node %s has no copy of volume %s that it could read: ask one of %s", b.cfg.Identity.Name, v.Spec.Name, b.volumeNodes(v))
	}
	if c := s.LastCopy(); c.Problem != "" {
		return api.Errorf(http.StatusConflict, "the copy of volume %s on node %s cannot be read: %s", v.Spec.Name, b.cfg.Identity.Name, c.Problem)
	}
	return s.Backup(ctx, w, backup.Options{
		Cluster: b.cfg.Identity.ClusterName, ClusterID: b.cfg.Identity.ClusterID, Exports: exportPaths(&v.Spec), AsIs: asIs(s.CompleteUntil()), After: s.Volume().Applied(), SpoolDir: b.cfg.Folder.Join(datadir.Spool),
	})
}

func exportPaths(spec *config.VolumeSpec) (paths []string) {
	for i := range spec.Exports {
		paths = append(paths, spec.Exports[i].Path)
	}
	return paths
}

// asIs is a backup's mark that it may not be the newest, and is complete until then.
func asIs(until time.Time) time.Time {
	if until.IsZero() {
		return time.Unix(0, 0) // nothing is certain
	}
	return until
}

// volumeNodes names the nodes that keep a volume's data.
func (b *Server) volumeNodes(v *cluster.Volume) string {
	var names []string
	for _, m := range b.cfg.Cluster.State().Servers(v) {
		names = append(names, b.cfg.Cluster.State().NodeName(m))
	}
	return strings.Join(names, ", ")
}

// bestForBackup is the node whose copy is read: one that is in sync and does not lead, this one if
// it is among them, else the leader.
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

// Restore implements api.Backend.
func (b *Server) Restore(ctx context.Context, by string, spec config.VolumeSpec, o api.RestoreOptions, r io.Reader) error {
	if err := cluster.CheckVolume(&spec); err != nil {
		return api.Errorf(http.StatusBadRequest, "%v", err)
	}
	if replica.IsWitness(b.cfg.Identity.Node) {
		return api.Errorf(http.StatusConflict, "node %s is a witness and keeps no data: restore on a data node", b.cfg.Identity.Name)
	}
	state := b.cfg.Cluster.State()
	if state.Volume(spec.Name) != nil {
		return api.Errorf(http.StatusConflict, "there is a volume %s already: restore under another name, or delete it first", spec.Name)
	}
	cmd := cluster.Command{AddVolume: &cluster.AddVolume{Spec: spec}}
	if err := b.cfg.CheckListeners(&cmd); err != nil {
		return api.Errorf(http.StatusConflict, "%v", err)
	}
	// The header says what number the file handles should have; what was read for it is read again.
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
	add := cluster.AddVolume{Spec: spec, Restored: b.cfg.Folder.Clock.ID(), On: b.cfg.Identity.Node, Handle: handle}
	life, all := b.cfg.NewLife(o.TakeOver), io.MultiReader(&read, r)
	if spec.Group == "" {
		return b.restoreIn(ctx, by, b.cfg.Folder, &add, life, all)
	}
	// Through a pipe, so that a slow sender does not keep the group from leaving.
	from, to := io.Pipe()
	var receiving sync.WaitGroup
	defer receiving.Wait()
	defer from.Close()
	return b.cfg.OnGroup(ctx, spec.Group, func(ctx context.Context, folder *datadir.Folder) error {
		receiving.Go(func() {
			_, err := io.Copy(to, all)
			to.CloseWithError(err)
		})
		defer context.AfterFunc(ctx, func() { from.Close() })()
		return b.restoreIn(ctx, by, folder, &add, life, from)
	})
}

// restoreIn reads backups into a folder, and has the cluster make a volume of them.
func (b *Server) restoreIn(ctx context.Context, by string, folder *datadir.Folder, add *cluster.AddVolume, life volume.Life, r io.Reader) error {
	dir := folder.Join(datadir.Restored, add.Restored)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("make a folder for what is restored: %w", err)
	}
	summary, err := volumeserver.Restore(ctx, dir, add.Handle, add.Spec.Name, life, r)
	if err != nil {
		return errors.Join(err, discard(ctx, folder, dir))
	}
	b.cfg.Log.Info("a backup is restored", "volume", add.Spec.Name, "backup", summary.String())
	return b.propose(ctx, by, add, dir)
}

// propose has the cluster make a volume of what is in dir. That is deleted only if the cluster says
// no: a command without an answer may take effect later.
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
	return fmt.Errorf("%w. The volume may still be made. If `holdfast volume list` does not show it when the cluster works again, delete %s and restore again", err, dir)
}

// discard removes what was restored in part: later, if somebody may be waiting for the disk.
func discard(ctx context.Context, folder *datadir.Folder, dir string) error {
	if ctx.Err() != nil {
		return folder.ToTrash(dir, filepath.Base(dir))
	}
	return os.RemoveAll(dir)
}

// canTakeOver reports why what is restored cannot take the place of the volume that was backed up.
// Clients also know that by its number, which no two volumes have.
func canTakeOver(state *cluster.State, backup *backup.Header) error {
	for i := range state.Volumes {
		if v := &state.Volumes[i]; v.Handle == backup.VolumeID {
			return api.Errorf(http.StatusConflict,
				"volume %s has the number that clients know the backed-up volume by (%d): delete it first, or restore without --take-over, and let clients mount anew", v.Spec.Name, v.Handle)
		}
	}
	return nil
}
