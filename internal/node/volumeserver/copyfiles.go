package volumeserver

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"

	"holdfast/internal/admin/api"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/raft/replica"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/wal"
	"holdfast/internal/volume"
	"holdfast/internal/volume/backup"
)

// CopyFiles are the files of a volume's copy, open, before its group is.
type CopyFiles struct {
	dir    string
	Log    *wal.Log
	Volume *volume.Volume
}

// meta is where the replica's metadata are.
func (f *CopyFiles) meta() replica.MetaFile {
	return replica.MetaFile{FS: vfs.OS(), Name: filepath.Join(f.dir, MetaFile)}
}

// BeginLog makes the log and the membership with which a volume begins a new life, in a group that
// has those voters only.
func (f *CopyFiles) BeginLog(voters []replica.MemberID, files replica.Files) error {
	index := f.Volume.Applied()
	if err := f.Log.Reset(index, f.Log.HardState().Term+1); err != nil {
		return fmt.Errorf("begin its log anew: %w", err)
	}
	return f.meta().Save(&replica.Meta{Conf: replica.ConfState{Voters: replica.RaftIDs(voters)}, ConfIndex: index, Files: files})
}

// HasMember reports whether the copy has ever been that of a member of a group.
func (f *CopyFiles) HasMember() (bool, error) {
	meta, err := f.meta().Load()
	return meta != nil, err
}

// GoOnWhole is for a copy that has all that was acknowledged: clients notice the pause, and nothing
// else.
func (f *CopyFiles) GoOnWhole(files replica.Files) error {
	return replica.GoOnAlone(f.Log, stateMachine{f.Volume}, f.meta(), files)
}

// GoOnAnew is for a copy that may lack what clients and backups know of: the volume begins a new
// life, like one that is restored and takes over.
func (f *CopyFiles) GoOnAnew(voters []replica.MemberID, files replica.Files, life volume.Life) error {
	if err := replica.ApplyLog(f.Log, stateMachine{f.Volume}, f.meta()); err != nil {
		return err
	}
	if err := f.Volume.BeginAnew(f.Log.LastIndex(), life); err != nil {
		return err
	}
	return f.BeginLog(voters, files)
}

// Restore makes the store of a volume's copy in a folder, of backups. handle is the number in its
// file handles.
func Restore(ctx context.Context, dir string, handle uint32, name string, life volume.Life, r io.Reader) (summary backup.Summary, err error) {
	st, err := diskstore.Open(filepath.Join(dir, storeDir), diskstore.Options{})
	if err != nil {
		return summary, fmt.Errorf("make a store for what is restored: %w", err)
	}
	defer func() { err = errors.Join(err, st.Close()) }()
	_, programs := newPrograms(nfs4.Config{}, nil)
	_, summary, err = backup.Restore(ctx, backup.Target{
		Config: volume.Config{ID: handle, Name: name, Store: st, Programs: programs},
		Life:   life,
	}, r)
	if err != nil {
		return summary, api.Errorf(http.StatusBadRequest, "%v", err)
	}
	return summary, nil
}

// Build makes the store of a volume's copy in a folder, of files that are there already: fill puts
// them in. handle is the number in its file handles.
func Build(dir string, handle uint32, name string, life volume.Life, fill func(st *diskstore.Disk, b *volume.Builder) error) (err error) {
	st, err := diskstore.Open(filepath.Join(dir, storeDir), diskstore.Options{})
	if err != nil {
		return fmt.Errorf("make a store for what is taken over: %w", err)
	}
	defer func() { err = errors.Join(err, st.Close()) }()
	b, err := volume.NewBuilder(st, life)
	if err != nil {
		return err
	}
	if err := fill(st, b); err != nil {
		return err
	}
	_, programs := newPrograms(nfs4.Config{}, nil)
	_, err = b.Finish(volume.Config{ID: handle, Name: name, Store: st, Programs: programs})
	return err
}

// storeDir is the folder of a volume's state within its folder.
const storeDir = "store"

// MetaFile holds a replica's metadata within the volume's folder.
const MetaFile = "replica.json"
