package backupserver

import (
	"context"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/node/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/volume"
	"holdfast/internal/volume/backup"
)

// handleOf returns the volume number used in the file handles of the copy in dir. If the cluster
// does not know the volume, as with a directory copied from a dead machine's disk, handleOf takes
// the number from the directory's name. The two numbers differ only for restored or recovered
// volumes.
func (b *Server) handleOf(volume, dir string) uint32 {
	if v := b.cfg.Cluster.State().Volume(volume); v != nil {
		return v.Handle
	}
	number, _, _ := strings.Cut(strings.TrimPrefix(dir, volume+"-"), ".")
	handle, err := strconv.ParseUint(number, 10, 32)
	if err != nil {
		return b.cfg.Cluster.State().NextVolume
	}
	return uint32(handle)
}

// backupKept writes a backup of a copy that this node has set aside in a directory.
func (b *Server) backupKept(ctx context.Context, name, directory string, w io.Writer) (err error) {
	dir := b.cfg.Dir.Join(datadir.Kept, directory)
	if _, err := os.Stat(filepath.Join(dir, volumeserver.MetaFile)); err != nil {
		return api.Errorf(http.StatusNotFound, "node %s has no kept copy in %s: `holdfast events` shows where copies are kept", b.cfg.Identity.Name, dir)
	}
	if !b.keptMu.TryLock() {
		return api.Errorf(http.StatusConflict, "a kept copy is already being read: try again when that has finished")
	}
	defer b.keptMu.Unlock()
	c := volumeserver.StoredCopy{Handle: b.handleOf(name, directory), Volume: name, Dir: dir, SegmentBytes: b.cfg.SegmentBytes, Log: b.cfg.Log.With("kept", directory)}
	return c.Read(ctx, func(ctx context.Context, v *volume.Volume, until time.Time) error {
		_, err := backup.Write(ctx, v, w, backup.Options{
			Cluster: b.cfg.Identity.ClusterName, ClusterID: b.cfg.Identity.ClusterID, AsIs: asIs(until), After: v.Applied(), SpoolDir: b.cfg.Dir.Join(datadir.Spool),
		})
		return err
	})
}
