package backupserver

import (
	"context"
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	"holdfast/client/api"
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

// findKept returns the disk that has a kept copy, or nil.
func (b *Server) findKept(directory string) *datadir.Dir {
	for _, name := range append([]string{""}, b.cfg.Disks...) {
		disk, err := b.cfg.Disk(name)
		if err != nil {
			continue
		}
		if _, err := os.Stat(disk.Join(datadir.Kept, directory, volumeserver.MetaFile)); err == nil {
			return disk
		}
	}
	return nil
}

// backupKept writes a backup of a copy that this node has set aside in a directory.
func (b *Server) backupKept(ctx context.Context, name, directory string, w io.Writer) (err error) {
	disk := b.findKept(directory)
	if disk == nil {
		return api.Errorf(http.StatusNotFound, "node %s has no kept copy named %s: `holdfast events` shows where copies are kept", b.cfg.Identity.Name, directory)
	}
	if !b.keptMu.TryLock() {
		return api.Errorf(http.StatusConflict, "a kept copy is already being read: try again when that has finished")
	}
	defer b.keptMu.Unlock()
	c := volumeserver.StoredCopy{Handle: b.handleOf(name, directory), Volume: name, Dir: disk.Join(datadir.Kept, directory), SegmentBytes: b.cfg.SegmentBytes, Log: b.cfg.Log.With("kept", directory)}
	return c.Read(ctx, func(ctx context.Context, v *volume.Volume, until time.Time) error {
		_, err := backup.Write(ctx, v, w, backup.Options{
			Cluster: b.cfg.Identity.ClusterName, ClusterID: b.cfg.Identity.ClusterID, AsIs: asIs(until), After: v.Applied(), SpoolDir: disk.Join(datadir.Spool),
		})
		return err
	})
}
