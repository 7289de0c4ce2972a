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
	epoch    Epoch
	state    schema.State
	taken    schema.State             // its NextIno exceeds the inherited numbers
	hash     func(name string) uint64 // see Volume
	unsealed bool                     // KeyUnsealed has been set
}

// DataRange is a part of a file that holds data.
type DataRange struct{ From, To uint64 }

// builtIndex is the index of the state that a Builder creates, the lowest possible.
const builtIndex = 1

// ErrOccupied is returned by NewBuilder for a store that holds a volume.
var ErrOccupied = errors.New("volume: a volume already exists")

// NewBuilder returns a Builder for a new, empty volume. The store must not already hold a volume.
func NewBuilder(s store.Store, epoch Epoch) (*Builder, error) {
	valid, err := schema.Get(s, schema.KeyValid)
	if err != nil {
		return nil, fmt.Errorf("build a volume: %w", err)
	}
	if len(valid) != 1 || valid[0] != 0 {
		some, err := schema.Get(s, schema.KeyState)
		if err != nil {
			return nil, fmt.Errorf("build a volume: %w", err)
		}
		if some != nil {
			return nil, fmt.Errorf("%w: use an empty directory", ErrOccupied)
		}
	}
	b := &Builder{metaWriter: metaWriter{store: s}, epoch: epoch, state: schema.State{Applied: builtIndex, NextIno: schema.RootIno + 1, Version: clusterversion.Oldest}, hash: schema.HashName}
	b.batch.DeleteRange([]byte{0}, []byte{0xff})
	b.batch.Set(schema.KeyValid, []byte{0})
	if err := b.commit(); err != nil {
		return nil, err
	}
	if err := s.FlushMeta(context.Background()); err != nil {
		return nil, fmt.Errorf("build a volume: %w", err)
	}
	var failed error
	err = s.ListObjects(func(id uint64) bool {
		failed = s.RemoveObject(id)
		return failed == nil
	})
	err = errors.Join(failed, err)
	if err != nil {
		return nil, fmt.Errorf("build a volume: remove the remains of another attempt: %w", err)
	}
	return b, nil
}

// Next allocates an inode number.
func (b *Builder) Next() schema.Ino {
	b.state.NextIno++
	return b.state.NextIno - 1
}

// Put adds an inode. It computes the generation, the change attribute and the space used; the
// caller sets all other fields. data lists the data ranges of a sparse file, and is nil for a file
// without holes.
func (b *Builder) Put(n *schema.Inode, data []DataRange, xattrs map[string][]byte) error {
	m := *n
	m.Gen = schema.RandomGeneration(b.epoch.Random, m.Ino)
	m.Change = builtIndex
	switch {
	case m.Type == schema.TypeSymlink:
		m.Size = uint64(len(m.Target))
		m.Used = uint64(len(m.Target))
	case m.Type != schema.TypeFile:
	case m.Size == 0:
		m.Inline = true
	default:
		if data == nil {
			data = []DataRange{{0, m.Size}}
		}
		if err := b.adopt(&m, data); err != nil {
			return err
		}
	}
	for _, name := range slices.Sorted(maps.Keys(xattrs)) {
		value := xattrs[name]
		if len(name) > schema.MaxXattrNameBytes || len(value) > schema.MaxXattrBytes {
			return fmt.Errorf("the extended attribute %s%s is too large", schema.UserPrefix, name)
		}
		m.Xattrs.Add(name, value)
		if m.Xattrs.Bytes > schema.MaxXattrsBytes || m.Xattrs.List > schema.MaxXattrList {
			return errors.New("it has too many extended attributes")
		}
		if err := b.set(schema.XattrKey(m.Ino, name), value); err != nil {
			return err
		}
	}
	if !m.Former.Valid() {
		return errors.New("its handles on the old server cannot be kept")
	}
	b.reindex(m.Ino, "", m.Former)
	b.taken.Avoid(m.Former)
	return b.set(schema.InodeKey(m.Ino), schema.EncodeInode(&m))
}

// Inherit makes the volume the successor of a server, in its grace period. It is required if any
// inode has a Former.
func (b *Builder) Inherit(s *predecessor.Server) error {
	if err := s.Check(); err != nil {
		return err
	}
	return cmp.Or(b.set(schema.KeyPredecessor, schema.MustMarshal(s)), b.set(schema.KeySwitch, schema.MustMarshal(schema.Switch{Stage: predecessor.Grace})))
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
	for i, ordinal := 0, uint64(0); i < len(byCookie); i++ {
		e := &byCookie[i]
		if schema.CheckName(e.Name) != nfsstatus.OK || schema.IsDots(e.Name) {
			return fmt.Errorf("%q is not a valid file name", e.Name)
		}
		if ordinal > schema.MaxOrdinal {
			return fmt.Errorf("%q: too many names have the same hash", e.Name)
		}
		same := i+1 < len(byCookie) && byCookie[i+1].Cookie == e.Cookie
		d := schema.Dirent{Ino: e.Ino, Typ: e.Type, Name: e.Name, More: same && ordinal == 0}
		if err := b.set(schema.DirentKey(dir, e.Cookie+ordinal), d.Encode()); err != nil {
			return err
		}
		ordinal++
		if !same {
			ordinal = 0
		}
	}
	return nil
}

// adoptStep is the amount of data whose records are committed together.
const adoptStep = 256 << 20

// adopt records that the object of n holds data in the given ranges, which must be sorted.
func (b *Builder) adopt(n *schema.Inode, data []DataRange) error {
	f := content.File{ID: uint64(n.Ino), Size: n.Size}
	var t content.Txn
	t.Begin(b.store, content.NoPacks{}, builtIndex, 0)
	publish := func() error {
		before := len(b.batch.Ops)
		t.Publish(&b.batch)
		for _, op := range b.batch.Ops[before:] {
			b.bytes += len(op.Key) + len(op.Value)
		}
		return t.Err()
	}
	for _, d := range data {
		for from, to := d.From, min(d.To, n.Size); from < to; from += adoptStep {
			t.Adopt(&f, from, min(from+adoptStep, to))
			if t.Changes() < installChanges {
				continue
			}
			if err := cmp.Or(publish(), b.commit()); err != nil {
				return err
			}
			t.Begin(b.store, content.NoPacks{}, builtIndex, 0)
		}
	}
	n.SetFile(&f)
	if !b.unsealed && f.Blocks > 0 {
		b.unsealed = true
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
	v, err := open(cfg, true)
	if err == nil {
		err = v.StartEpoch(builtIndex, b.epoch)
	}
	if err != nil {
		return nil, err
	}
	return v, v.validate(v.Applied())
}

// countUsage checks the records, and stores their totals.
func (b *Builder) countUsage() error {
	b.state.NextIno = max(b.state.NextIno, b.taken.NextIno)
	if err := cmp.Or(b.set(schema.KeyState, b.state.Encode()), b.commit()); err != nil {
		return err
	}
	checked, err := fsck.Structure(b.store, b.hash)
	if err != nil {
		return err
	}
	for key, u := range checked.Counters {
		key.Set(&b.batch, u)
	}
	return cmp.Or(b.set(schema.KeyState, checked.State.Encode()), b.commit())
}
