package size

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"runtime/debug"
	"slices"
	"time"

	"holdfast/internal/storage/store"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/wal"
	"holdfast/internal/volume"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// FillArgument is the first argument of the process that must call Fill with the second. It is a
// process of its own because the benchmark's serves the disk.
const FillArgument = "fill-volume"

// fillRequest is the argument of Fill.
type fillRequest struct {
	Dir   string // of the volume's only replica
	Shape shape
}

const (
	// writeBytes is the size of the largest write, as for an NFS client.
	writeBytes = 1 << 20
	// checkpointFiles is about the number of tiny files after which a node makes a checkpoint.
	checkpointFiles = 500_000
	// idleGarbage is the fraction of the metadata that an idle node lets be garbage.
	idleGarbage = 1.0 / 8
)

// Fill creates files in a replica whose node is stopped. They take the same path through the state
// machine and the store as those of clients, but bypass NFS and the log.
func Fill(argument string, progress io.Writer) (err error) {
	var request fillRequest
	if err := json.Unmarshal([]byte(argument), &request); err != nil {
		return err
	}
	debug.SetGCPercent(200)

	disk, err := diskstore.Open(filepath.Join(request.Dir, "store"), diskstore.Options{})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, disk.Close()) }()

	log, err := wal.Open(vfs.OS(), filepath.Join(request.Dir, "log"), wal.Options{})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, log.Close()) }()

	f := &filler{shape: request.Shape, store: &fillStore{Disk: disk}}
	f.volume, err = volume.Open(volume.Config{Name: volumeName, Store: f.store, Programs: []volume.Program{f}})
	if err != nil {
		return err
	}
	if err := f.fill(progress); err != nil {
		return err
	}

	// A node would do these compactions once it is idle, and thus during some other step.
	for more := true; more; {
		more, err = disk.Collect(context.Background(), idleGarbage)
		if err != nil {
			return err
		}
	}

	// The replica now looks as if it had logged those entries, and dropped them at a checkpoint.
	return log.Reset(f.volume.Applied(), log.HardState().Term)
}

// fillStore saves the search for each name in a new directory, which is a third of a create.
type fillStore struct {
	*diskstore.Disk
	emptyPrefix []byte // if not nil, no key starts with it
}

// Get implements store.Store.
func (s *fillStore) Get(key []byte) ([]byte, error) {
	if s.emptyPrefix != nil && bytes.HasPrefix(key, s.emptyPrefix) {
		return nil, store.ErrNotFound
	}
	return s.Disk.Get(key)
}

// filler is a volume.Program whose commands create the files.
type filler struct {
	shape  shape
	store  *fillStore
	volume *volume.Volume
	// command is what the next entry does, and status its first failure.
	command func(tx *volume.Tx, data []byte)
	status  nfsstatus.Status
}

func (f *filler) fill(progress io.Writer) error {
	var root, parent *schema.Inode
	err := f.apply(nil /* data */, func(tx *volume.Tx, _ []byte) {
		root, f.status = tx.Inode(tx.Exports()[0].Root, 0 /* gen */)
	})
	if err != nil {
		return err
	}

	for dir := range f.shape.dirs() {
		if dir%dirsPerParent == 0 {
			parent, err = f.mkdir(root, parentName(dir))
			if err != nil {
				return err
			}
		}
		if err := f.addDirectory(parent, dir); err != nil {
			return err
		}

		files := (dir + 1) * filesPerDir
		if files%checkpointFiles == 0 {
			fmt.Fprintf(progress, "bench: %s: created %d\n", f.shape, files)
			if _, err := f.volume.Checkpoint(context.Background()); err != nil {
				return err
			}
		}
	}
	if _, err := f.volume.Checkpoint(context.Background()); err != nil {
		return err
	}

	// ext4 puts each block of this file megabytes from the last. On so small a disk, that would
	// leave no long run of free space for the other files.
	if err := f.addSparseFile(root); err != nil {
		return err
	}
	_, err = f.volume.Checkpoint(context.Background())
	return err
}

// addDirectory creates a directory with its files. One entry has the first writes of all files.
func (f *filler) addDirectory(parent *schema.Inode, number int) error {
	dir, err := f.mkdir(parent, dirName(number))
	if err != nil {
		return err
	}

	first := number * filesPerDir
	var names []string
	var heads [][]byte
	for file := first; file < first+filesPerDir; file++ {
		names = append(names, fileName(file))
		heads = append(heads, content(file, 0, min(f.shape.fileBytes(file), writeBytes)))
	}

	f.store.emptyPrefix = schema.NumberKey(schema.PrefixDirent, uint64(dir.Ino))
	inodes, err := f.create(dir, names, heads)
	f.store.emptyPrefix = nil
	if err != nil {
		return err
	}

	for i, inode := range inodes {
		size := f.shape.fileBytes(first + i)
		for offset := writeBytes; offset < size; offset += writeBytes {
			data := content(first+i, uint64(offset), min(size-offset, writeBytes))
			if err := f.write(inode, uint64(offset), data); err != nil {
				return err
			}
		}
	}
	return nil
}

func (f *filler) addSparseFile(root *schema.Inode) error {
	files, err := f.create(root, []string{sparseName}, [][]byte{content(0, 0, blockBytes)})
	for block := 1; block < sparseBlocks && err == nil; block++ {
		offset := sparseOffset(block)
		err = f.write(files[0], offset, content(0, offset, blockBytes))
	}
	return err
}

func (f *filler) mkdir(parent *schema.Inode, name string) (dir *schema.Inode, err error) {
	err = f.apply(nil /* data */, func(tx *volume.Tx, _ []byte) {
		dir, f.status = tx.Tree.Mkdir(new(schema.Cred), parent, name, namespace.SetAttr{})
	})
	return dir, err
}

// create creates files with the given contents in one entry.
func (f *filler) create(dir *schema.Inode, names []string, contents [][]byte) (files []*schema.Inode, err error) {
	files = make([]*schema.Inode, len(names))
	err = f.apply(slices.Concat(contents...), func(tx *volume.Tx, data []byte) {
		for i, name := range names {
			tx.Tick() // Equal times would compress better than those of real files.
			files[i], f.status = tx.Tree.Create(new(schema.Cred), dir, name, schema.TypeFile, namespace.CreateAttr{})
			if f.status != nfsstatus.OK {
				return
			}

			size := len(contents[i])
			_, f.status = tx.Files.Write(nil /* cred */, files[i], 0, data[:size])
			if f.status != nfsstatus.OK {
				return
			}
			data = data[size:]
		}
	})
	return files, err
}

func (f *filler) write(file *schema.Inode, offset uint64, data []byte) error {
	return f.apply(data, func(tx *volume.Tx, data []byte) {
		_, f.status = tx.Files.Write(nil /* cred */, file, offset, data)
	})
}

// apply applies an entry that runs command with the entry's copy of data. Data from elsewhere would
// also be stored in the metadata, for the replay after a crash.
func (f *filler) apply(data []byte, command func(tx *volume.Tx, data []byte)) error {
	f.command = command
	index := f.volume.Applied() + 1
	program, version := f.Number()
	entry := volume.Entry{
		Kind:    volume.EntryCommand,
		Time:    time.Now().UnixNano(),
		Random:  scramble(int(index)),
		Payload: volume.CommandPayload(program, version, data),
	}
	_, err := f.volume.Apply(index, entry.Encode())
	return err
}

// Command implements volume.Program.
func (f *filler) Command(tx *volume.Tx, data []byte) error {
	f.command(tx, data)
	if f.status != nfsstatus.OK {
		return fmt.Errorf("the volume has refused a change with status %v", f.status)
	}
	return nil
}

// The rest of volume.Program: a filler has neither calls nor state.

func (*filler) Number() (prog, vers uint32)  { return 0x20000000, 1 }
func (*filler) Mutates(*volume.Request) bool { return false }
func (*filler) Load(*volume.Tx) error        { return nil }
func (*filler) InUse(schema.Ino) bool        { return false }

func (*filler) Execute(*volume.Tx, *volume.Request, *xdr.Encoder) rpc.AcceptStat {
	return rpc.ProcUnavail
}
