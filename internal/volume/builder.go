package volume

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/schema"
)

// Builder builds a volume's state from existing files. The caller must store the content of each
// nonempty regular file as an object, which is not read. As with a Restorer, the state is invalid
// until Finish has returned.
type Builder struct {
	r     *Restorer
	epoch Epoch
	state schema.State
	hash  func(name string) uint64 // see Volume
}

// DataRange is a part of a file that holds data.
type DataRange struct{ From, To uint64 }

// builtIndex is the index of the state that a Builder creates, the lowest possible.
const builtIndex = 1

// NewBuilder returns a Builder for a new, empty volume. The store must not already hold a volume.
func NewBuilder(s store.Store, epoch Epoch) (*Builder, error) {
	r, err := NewRestorer(s)
	if err != nil {
		return nil, err
	}
	return &Builder{r: r, epoch: epoch, state: schema.State{Applied: builtIndex, NextIno: RootIno + 1, Version: clusterversion.Oldest}, hash: schema.HashName}, nil
}

// Next allocates an inode number.
func (b *Builder) Next() Ino {
	b.state.NextIno++
	return b.state.NextIno - 1
}

// Put adds an inode. It computes the generation, the change attribute and the space used; the
// caller sets all other fields. data lists the data ranges of a sparse file, and is nil for a file
// without holes.
func (b *Builder) Put(n *Inode, data []DataRange, xattrs map[string][]byte) error {
	m := *n
	m.Gen, m.Change = schema.RandomGeneration(b.epoch.Random, m.Ino), builtIndex
	switch {
	case m.Type == TypeSymlink:
		m.Size, m.Used = uint64(len(m.Target)), uint64(len(m.Target))
	case m.Type != TypeFile:
	case m.Size == 0:
		m.Inline = true
	default:
		if data == nil {
			data = []DataRange{{0, m.Size}}
		}
		if err := b.r.adopt(&m, data); err != nil {
			return err
		}
	}
	for _, name := range slices.Sorted(maps.Keys(xattrs)) {
		value := xattrs[name]
		if len(name) > schema.MaxXattrNameBytes || len(value) > MaxXattrBytes {
			return fmt.Errorf("the extended attribute %s%s is too large", schema.UserPrefix, name)
		}
		m.Xattrs.Add(name, value)
		if m.Xattrs.Bytes > schema.MaxXattrsBytes || m.Xattrs.List > schema.MaxXattrList {
			return errors.New("it has too many extended attributes")
		}
		if err := b.r.set(schema.XattrKey(m.Ino, name), value); err != nil {
			return err
		}
	}
	return b.r.set(schema.InodeKey(m.Ino), schema.EncodeInode(&m))
}

// PutNames adds all entries of a directory. Their cookies are ignored.
func (b *Builder) PutNames(dir Ino, entries []DirEntry) error {
	byCookie := slices.Clone(entries)
	for i := range byCookie {
		byCookie[i].Cookie = schema.CookieOfHash(b.hash(byCookie[i].Name))
	}
	slices.SortFunc(byCookie, func(x, y DirEntry) int {
		return cmp.Or(cmp.Compare(x.Cookie, y.Cookie), strings.Compare(x.Name, y.Name))
	})
	for i, ordinal := 0, uint64(0); i < len(byCookie); i++ {
		e := &byCookie[i]
		if schema.CheckName(e.Name) != OK || schema.IsDots(e.Name) {
			return fmt.Errorf("%q is not a valid file name", e.Name)
		}
		if ordinal > schema.MaxOrdinal {
			return fmt.Errorf("%q: too many names have the same hash", e.Name)
		}
		same := i+1 < len(byCookie) && byCookie[i+1].Cookie == e.Cookie
		d := schema.Dirent{Ino: e.Ino, Typ: e.Type, Name: e.Name, More: same && ordinal == 0}
		if err := b.r.set(schema.DirentKey(dir, e.Cookie+ordinal), d.Encode()); err != nil {
			return err
		}
		if ordinal++; !same {
			ordinal = 0
		}
	}
	return nil
}

// Finish makes the state valid and durable, as Restorer.Finish does.
func (b *Builder) Finish(cfg Config) (*Volume, error) {
	if err := b.r.set(schema.KeyState, b.state.Encode()); err != nil {
		return nil, err
	}
	if err := b.r.EndPart(builtIndex); err != nil {
		return nil, err
	}
	b.r.hash = b.hash
	return b.r.finish(cfg, b.epoch, nil)
}
