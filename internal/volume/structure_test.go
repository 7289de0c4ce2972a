package volume

import (
	"encoding/binary"
	"errors"
	"slices"
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/fsck"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
)

// Inodes of the sample volume, and offsets in its records (see schema/codec.go).
const (
	inoOuter, inoInner, inoSmall, inoLink, inoLarge = 2, 3, 4, 5, 6

	atType, atMode, atNlink, atSize, atParent, atEntries = 2, 8, 12, 24, 88, 96
	atName                                               = 10
)

// pieces is the metadata of a volume, which a test edits.
type pieces []Piece

// sample returns the records of /outer/inner, /1 (small, with an attribute), /2 (a link) and /3.
func sample(t testing.TB) pieces {
	t.Helper()
	fill := func(tx *Tx) {
		root, _ := tx.Inode(schema.RootIno, 0)
		outer, _ := tx.Tree.Mkdir(nil, root, "outer", namespace.SetAttr{})
		tx.Tree.Mkdir(nil, outer, "inner", namespace.SetAttr{})
		small, _ := tx.Tree.Create(nil, root, "1", schema.TypeFile, namespace.CreateAttr{})
		tx.Files.Write(nil, small, 0, []byte("content"))
		tx.Tree.SetXattr(nil, small, "0", []byte("value"), namespace.XattrEither)
		tx.Tree.Create(nil, root, "2", schema.TypeSymlink, namespace.CreateAttr{Target: "1"})
		large, _ := tx.Tree.Create(nil, root, "3", schema.TypeFile, namespace.CreateAttr{})
		tx.Files.Write(nil, large, 20_000, []byte("content"))
	}
	h := newHarness(t, store.NewMem())
	h.do(fill)
	var all pieces
	check(t, h.store.Scan([]byte{0}, []byte{0xff}, func(key, value []byte) bool {
		all = append(all, Piece{Kind: PieceSet, Key: slices.Clone(key), Data: slices.Clone(value)})
		return true
	}))
	return all
}

// audit checks the structure of the pieces.
func (ps pieces) audit(t *testing.T) error {
	var b store.Batch
	for _, p := range ps {
		if p.Kind != 0 {
			b.Set(p.Key, p.Data)
		}
	}
	s := store.NewMem()
	check(t, s.Commit(&b))
	_, err := fsck.Structure(s, schema.HashName)
	return err
}

// record returns an inode's record with the given prefix. For 'd' it returns the entry that names
// the inode.
func (ps pieces) record(prefix byte, ino uint64) *Piece {
	return &ps[slices.IndexFunc(ps, func(p Piece) bool {
		if p.Kind != PieceSet || p.Key[0] != prefix {
			return false
		}
		if prefix == 'd' {
			return binary.BigEndian.Uint64(p.Data) == ino
		}
		return binary.BigEndian.Uint64(p.Key[1:]) == ino
	})]
}

func (ps pieces) set32(ino uint64, at int, v uint32) {
	binary.BigEndian.PutUint32(ps.record('i', ino).Data[at:], v)
}

func (ps pieces) set64(ino uint64, at int, v uint64) {
	binary.BigEndian.PutUint64(ps.record('i', ino).Data[at:], v)
}

func TestStructure(t *testing.T) {
	if err := sample(t).audit(t); err != nil {
		t.Fatalf("the sample itself: %v", err)
	}
	drop := func(prefix byte, ino uint64) func(pieces) {
		return func(ps pieces) { ps.record(prefix, ino).Kind = 0 }
	}
	rename := func(name string) func(pieces) {
		return func(ps pieces) {
			p := ps.record('d', inoSmall)
			p.Data = append(p.Data[:atName], name...)
		}
	}
	for name, edit := range map[string]func(pieces){
		"content missing":          drop('f', inoSmall),
		"content short":            func(ps pieces) { ps.record('f', inoSmall).Data = []byte("c") },
		"inode missing":            drop('i', inoLarge),
		"root missing":             drop('i', 1),
		"entry missing":            drop('d', inoLink),
		"attribute missing":        drop('a', inoSmall),
		"attribute too long":       func(ps pieces) { ps.record('a', inoSmall).Data = make([]byte, 99) },
		"name with slashes":        rename("../../f"),
		"name of dots":             rename(".."),
		"empty name":               rename(""),
		"name in the wrong place":  rename("other"),
		"entry of another type":    func(ps pieces) { ps.record('d', inoSmall).Data[8] = byte(schema.TypeDir) },
		"short key":                func(ps pieces) { ps.record('i', inoLink).Key = []byte("i") },
		"unknown type":             func(ps pieces) { ps.record('i', inoLarge).Data[atType] = 9 },
		"invalid mode":             func(ps pieces) { ps.set32(inoLarge, atMode, 1<<20) },
		"link count too high":      func(ps pieces) { ps.set32(inoSmall, atNlink, 2) },
		"link count zero":          func(ps pieces) { ps.set32(inoSmall, atNlink, 0) },
		"directory's link count":   func(ps pieces) { ps.set32(inoOuter, atNlink, 2) },
		"directory's entry count":  func(ps pieces) { ps.set64(inoOuter, atEntries, 0) },
		"wrong parent":             func(ps pieces) { ps.set64(inoInner, atParent, inoInner) },
		"huge small file":          func(ps pieces) { ps.set64(inoSmall, atSize, 1<<16+7) },
		"negative size":            func(ps pieces) { ps.set64(inoLarge, atSize, 1<<63) },
		"link's size":              func(ps pieces) { ps.set64(inoLink, atSize, 5) },
		"number not yet given out": func(ps pieces) { ps.state()[23] = inoLarge },
		"cycle": func(ps pieces) { // outer moves into inner, and all counts agree
			binary.BigEndian.PutUint64(ps.record('d', inoOuter).Key[1:], inoInner)
			ps.set64(inoOuter, atParent, inoInner)
			ps.set64(inoInner, atEntries, 1)
			ps.set32(inoInner, atNlink, 3)
			ps.set64(1, atEntries, 3)
			ps.set32(1, atNlink, 2)
		},
	} {
		t.Run(name, func(t *testing.T) {
			ps := sample(t)
			edit(ps)
			if err := ps.audit(t); !errors.Is(err, fsck.ErrBadStructure) {
				t.Errorf("audit: %v", err)
			}
		})
	}
}

func (ps pieces) state() []byte {
	return ps[slices.IndexFunc(ps, func(p Piece) bool { return p.Kind == PieceSet && string(p.Key) == "mstate" })].Data
}
