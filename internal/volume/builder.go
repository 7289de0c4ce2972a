package volume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/fsck"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/predecessor"
)

// Builder builds a volume's state from existing files. The caller must store the content of each
// nonempty regular file as an object, which is not read. The state is invalid until
// Finish has returned.
type Builder struct {
	metaWriter
	epoch            Epoch
	state            schema.State
	inheritedNumbers schema.State             // its NextIno exceeds the inherited numbers
	hash             func(name string) uint64 // see txn.Base.Hash
	markedUnsealed   bool                     // KeyUnsealed has been set
}

// DataRange is a part of a file that holds data.
type DataRange struct{ From, To uint64 }

// builtIndex is the index of the state that a Builder creates, the lowest possible.
const builtIndex = 1

// ErrOccupied is returned by NewBuilder for a store that holds a volume.
var ErrOccupied = errors.New("volume: a volume already exists")

// NewBuilder returns a Builder for a new, empty volume. The store must not already hold a volume.
func NewBuilder(target store.Store, epoch Epoch) (*Builder, error) {
	if err := checkUnoccupied(target); err != nil {
		return nil, err
	}

	builder := &Builder{
		metaWriter: metaWriter{store: target},
		epoch:      epoch,
		state:      schema.State{Applied: builtIndex, NextIno: schema.RootIno + 1, Version: clusterversion.Oldest},
		hash:       schema.HashName,
	}

	// An earlier attempt may have left records and objects behind. This range covers all keys.
	builder.batch.DeleteRange([]byte{0}, []byte{0xff})
	builder.batch.Set(schema.KeyValid, []byte{invalidMark})
	if err := builder.commit(); err != nil {
		return nil, err
	}
	if err := target.FlushMeta(context.Background()); err != nil {
		return nil, fmt.Errorf("build a volume: %w", err)
	}

	if err := removeAllObjects(target); err != nil {
		return nil, fmt.Errorf("build a volume: remove the remains of another attempt: %w", err)
	}
	return builder, nil
}

// checkUnoccupied returns ErrOccupied if a store holds a state that is not marked as invalid.
func checkUnoccupied(target store.Store) error {
	mark, err := schema.Get(target, schema.KeyValid)
	if err != nil {
		return fmt.Errorf("build a volume: %w", err)
	}
	if marksInvalid(mark) {
		return nil
	}

	state, err := schema.Get(target, schema.KeyState)
	if err != nil {
		return fmt.Errorf("build a volume: %w", err)
	}
	if state != nil {
		return fmt.Errorf("%w: use an empty directory", ErrOccupied)
	}
	return nil
}

func removeAllObjects(target store.Store) error {
	var removeErr error
	listErr := target.ListObjects(func(id uint64) bool {
		removeErr = target.RemoveObject(id)
		return removeErr == nil
	})
	return errors.Join(removeErr, listErr)
}

// AllocateIno allocates an inode number.
func (b *Builder) AllocateIno() schema.Ino {
	b.state.NextIno++
	return b.state.NextIno - 1
}

// Put adds an inode. It computes the generation, the change attribute and the space used; the
// caller sets all other fields. data lists the data ranges of a sparse file, and is nil for a file
// without holes.
func (b *Builder) Put(source *schema.Inode, data []DataRange, xattrs map[string][]byte) error {
	inode := *source
	inode.Gen = schema.RandomGeneration(b.epoch.Random, inode.Ino)
	inode.Change = builtIndex

	switch {
	case inode.Type == schema.TypeSymlink:
		inode.Size = uint64(len(inode.Target))
		inode.Used = uint64(len(inode.Target))
	case inode.Type == schema.TypeFile && inode.Size == 0:
		// An empty file has no object.
		inode.Inline = true
	case inode.Type == schema.TypeFile:
		if data == nil {
			data = []DataRange{{From: 0, To: inode.Size}}
		}
		if err := b.adopt(&inode, data); err != nil {
			return err
		}
	}

	if err := b.putXattrs(&inode, xattrs); err != nil {
		return err
	}

	if !inode.Former.Valid() {
		return errors.New("its handles on the old server cannot be kept")
	}
	b.reindex(inode.Ino, "" /* old */, inode.Former)
	b.inheritedNumbers.ReserveNumber(inode.Former)

	return b.set(schema.InodeKey(inode.Ino), schema.EncodeInode(&inode))
}

// putXattrs stores the extended attributes of an inode, and counts them in it.
func (b *Builder) putXattrs(inode *schema.Inode, xattrs map[string][]byte) error {
	for _, name := range slices.Sorted(maps.Keys(xattrs)) {
		value := xattrs[name]
		if len(name) > schema.MaxXattrNameBytes || len(value) > schema.MaxXattrBytes {
			return fmt.Errorf("the extended attribute %s%s is too large", schema.UserPrefix, name)
		}

		inode.Xattrs.Add(name, value)
		if inode.Xattrs.Bytes > schema.MaxXattrsBytes || inode.Xattrs.List > schema.MaxXattrList {
			return errors.New("it has too many extended attributes")
		}
		if err := b.set(schema.XattrKey(inode.Ino, name), value); err != nil {
			return err
		}
	}
	return nil
}

// Inherit makes the volume the successor of a server. The volume starts in the grace period, in
// which that server's clients reclaim their state. The call is required if any inode has a Former.
func (b *Builder) Inherit(server *predecessor.Server) error {
	if err := server.Check(); err != nil {
		return err
	}

	serverErr := b.set(schema.KeyPredecessor, schema.MustMarshal(server))
	switchErr := b.set(schema.KeySwitch, schema.MustMarshal(schema.Switch{Stage: predecessor.Grace}))
	if serverErr != nil {
		return serverErr
	}
	return switchErr
}

// PutNames adds all entries of a directory. Their cookies are ignored.
func (b *Builder) PutNames(dir schema.Ino, entries []schema.DirEntry) error {
	byCookie := slices.Clone(entries)
	for i := range byCookie {
		byCookie[i].Cookie = schema.CookieOfHash(b.hash(byCookie[i].Name))
	}

	slices.SortFunc(byCookie, func(x, y schema.DirEntry) int {
		return cmp.Or(cmp.Compare(x.Cookie, y.Cookie), strings.Compare(x.Name, y.Name))
	})

	// Names with the same hash get consecutive cookies. The first of them says that more follow.
	ordinal := uint64(0)
	for i := range byCookie {
		entry := &byCookie[i]
		if schema.CheckName(entry.Name) != nfsstatus.OK || schema.IsDots(entry.Name) {
			return fmt.Errorf("%q is not a valid file name", entry.Name)
		}
		if ordinal > schema.MaxOrdinal {
			return fmt.Errorf("%q: too many names have the same hash", entry.Name)
		}

		nextCollides := i+1 < len(byCookie) && byCookie[i+1].Cookie == entry.Cookie
		dirent := schema.Dirent{Ino: entry.Ino, Typ: entry.Type, Name: entry.Name, More: nextCollides && ordinal == 0}
		if err := b.set(schema.DirentKey(dir, entry.Cookie+ordinal), dirent.Encode()); err != nil {
			return err
		}

		ordinal++
		if !nextCollides {
			ordinal = 0
		}
	}
	return nil
}

// adoptStepBytes is the amount of data whose records are committed together.
const adoptStepBytes = 256 << 20

// adopt records that the object of inode holds data in the given ranges, which must be sorted.
func (b *Builder) adopt(inode *schema.Inode, data []DataRange) error {
	file := content.File{ID: uint64(inode.Ino), Size: inode.Size}
	var blocks content.Txn
	blocks.Begin(b.store, content.NoPacks{}, builtIndex, 0 /* missing */)

	// publish moves the records of the blocks to the batch, and counts them in b.batchBytes.
	publish := func() error {
		before := len(b.batch.Ops)
		blocks.Publish(&b.batch)
		for _, op := range b.batch.Ops[before:] {
			b.batchBytes += len(op.Key) + len(op.Value)
		}
		return blocks.Err()
	}

	for _, span := range data {
		end := min(span.To, inode.Size)
		for from := span.From; from < end; from += adoptStepBytes {
			blocks.Adopt(&file, from, min(from+adoptStepBytes, end))
			if blocks.Changes() < recordsPerCommit {
				continue
			}

			// A large file has too many records for one batch.
			publishErr := publish()
			commitErr := b.commit()
			if publishErr != nil {
				return publishErr
			}
			if commitErr != nil {
				return commitErr
			}
			blocks.Begin(b.store, content.NoPacks{}, builtIndex, 0 /* missing */)
		}
	}

	inode.SetFile(&file)
	if !b.markedUnsealed && file.Blocks > 0 {
		// The data was not read, so it has no checksums. This flag has the leader compute them.
		b.markedUnsealed = true
		b.batch.Set(schema.KeyUnsealed, []byte{1})
	}
	return publish()
}

// Finish makes the state valid and durable, and returns the volume. The log of its replicas must
// start at Applied. Finish fails with fsck.ErrBadStructure unless the state is a consistent file
// system.
func (b *Builder) Finish(cfg Config) (*Volume, error) {
	if err := b.countUsage(); err != nil {
		return nil, fmt.Errorf("build volume %s: %w", cfg.Name, err)
	}

	cfg.Store = b.store
	volume, err := open(cfg, true /* restoring */)
	if err != nil {
		return nil, err
	}
	if err := volume.StartEpoch(builtIndex, b.epoch); err != nil {
		return nil, err
	}

	err = volume.validate(volume.Applied())
	return volume, err
}

// countUsage checks that the records form a file system, and stores the usage counters and the
// state's totals that the check has added up.
func (b *Builder) countUsage() error {
	// New files must not get the numbers that inherited files show to clients.
	b.state.NextIno = max(b.state.NextIno, b.inheritedNumbers.NextIno)
	if err := b.commitWithState(b.state.Encode()); err != nil {
		return err
	}

	checked, err := fsck.Structure(b.store, b.hash)
	if err != nil {
		return err
	}

	for key, usage := range checked.Counters {
		key.Set(&b.batch, usage)
	}
	return b.commitWithState(checked.State.Encode())
}

// commitWithState commits the pending records together with an encoded schema.State.
func (b *Builder) commitWithState(state []byte) error {
	setErr := b.set(schema.KeyState, state)
	commitErr := b.commit()
	if setErr != nil {
		return setErr
	}
	return commitErr
}
