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

// handleOf returns the number in the file handles of a volume, of which there is a copy in a
// folder. Where the cluster does not know it, as with a folder that somebody has brought from the
// disk of a dead machine, it is that in the folder's name: only volumes that were restored or
// recovered have another.
func (b *Server) handleOf(volume, folder string) uint32 {
	if v := b.cfg.Cluster.State().Volume(volume); v != nil {
		return v.Handle
	}
	number, _, _ := strings.Cut(strings.TrimPrefix(folder, volume+"-"), ".")
	handle, err := strconv.ParseUint(number, 10, 32)
	if err != nil {
		return b.cfg.Cluster.State().NextVolume
	}
	return uint32(handle)
}

// backupKept writes a backup of a copy of a volume that this node keeps in a folder.
func (b *Server) backupKept(ctx context.Context, name, folder string, w io.Writer) (err error) {
	dir := b.cfg.Folder.Join(datadir.Kept, folder)
	if _, err := os.Stat(filepath.Join(dir, volumeserver.MetaFile)); err != nil {
		return api.Errorf(http.StatusNotFound, "node %s keeps no copy in %s: `holdfast events` says where one is", b.cfg.Identity.Name, dir)
	}
	if !b.readingKept.TryLock() {
		return api.Errorf(http.StatusConflict, "a copy that is kept is being read already: try again when that has ended")
	}
	defer b.readingKept.Unlock()
	c := volumeserver.StoredCopy{Handle: b.handleOf(name, folder), Volume: name, Dir: dir, SegmentBytes: b.cfg.SegmentBytes, Log: b.cfg.Log.With("kept", folder)}
	return c.Read(ctx, func(ctx context.Context, v *volume.Volume, until time.Time) error {
		_, err := backup.Write(ctx, v, w, backup.Options{
			Cluster: b.cfg.Identity.ClusterName, ClusterID: b.cfg.Identity.ClusterID, AsIs: asIs(until), After: v.Applied(), SpoolDir: b.cfg.Folder.Join(datadir.Spool),
		})
		return err
	})
}
