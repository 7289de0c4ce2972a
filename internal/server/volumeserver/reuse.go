package volumeserver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/fastpart"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/wal"
)

// Reuse prepares the closed replica in stored.Dir, whose node has left the cluster, to be opened by
// a new member of the same Raft group. owner names that group and member. After a crash, Reuse can
// be called again.
//
// The new member is then like one that has been away: the leader sends it the entries or the
// metadata that it lacks. But all of its blocks are missing, so it counts as a copy only once it
// has verified or fetched each of them (filedata.Blocks.Recheck). What the former member has
// promised does not bind it, and it has no vote until it is complete.
func Reuse(ctx context.Context, stored *StoredReplica, owner durable.Files) (err error) {
	if err := checkReusable(stored.Dir, owner); err != nil {
		return err
	}

	// These files come from a machine that has died, and must not take this one with them.
	defer func() {
		if p := recover(); p != nil {
			err = panicked(p)
		}
	}()

	var files ReplicaFiles
	defer func() { err = errors.Join(err, files.close(ctx, false /* checkpoint */)) }()
	options := fileOptions{
		log:    wal.Options{SegmentBytes: stored.SegmentBytes},
		volume: offlineVolume(stored.Handle, stored.Volume, nil /* storage */),
	}
	if err := files.open(stored.Dir, options); err != nil {
		return err
	}
	if err := files.Volume.Blocks.DoubtAll(ctx); err != nil {
		return err
	}

	// The files change hands last, so that no member can open them with unverified blocks.
	meta, err := files.meta().Load()
	if err != nil {
		return err
	}
	meta.Files = owner
	return files.meta().Save(meta)
}

// checkReusable returns an error if Reuse must leave the replica in dir as it is.
func checkReusable(dir string, owner durable.Files) error {
	reasons := []struct{ file, why string }{
		{fastpart.Pointer, "its log and metadata were on a fast part"},
		{damageFile, "it is damaged"},
		{datadir.ReleaseMark, "it was being released"},
	}
	for _, reason := range reasons {
		_, err := os.Lstat(filepath.Join(dir, reason.file))
		if err == nil {
			return errors.New(reason.why)
		}
		if !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}

	meta, err := durable.MetaFile{FS: vfs.OS(), Name: filepath.Join(dir, MetaFile)}.Load()
	switch {
	case err != nil:
		return err
	case meta == nil:
		return durable.ErrNoMeta
	case meta.Group != owner.Group:
		return fmt.Errorf("it belongs to the group %s", meta.Group)
	case meta.Buffering != "":
		// Such a member may have applied entries that its group has lost.
		return errors.New("it had acknowledged writes that were only in memory")
	}
	return nil
}
