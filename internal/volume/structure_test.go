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
	inoOuter = 2
	inoInner = 3
	inoSmall = 4
	inoLink  = 5
	inoLarge = 6

	atType    = 2
	atMode    = 8
	atNlink   = 12
	atSize    = 24
	atParent  = 88
	atEntries = 96
	atName    = 10
)

// pieces is the metadata of a volume, which a test edits.
type pieces []Piece

// sample returns the records of /outer/inner, /1 (small, with an attribute), /2 (a link) and /3.
func sample(t testing.TB) pieces {
	t.Helper()
	fill := func(tx *Tx) {
		root, _ := tx.Inode(schema.RootIno, 0)
		outer, _ := tx.Tree.Mkdir(nil, root, "outer", namespace.SetAttr{})
		must(t)(tx.Tree.Mkdir(nil, outer, "inner", namespace.SetAttr{}))
		small, _ := tx.Tree.Create(nil, root, "1", schema.TypeFile, namespace.CreateAttr{})
		must(t)(tx.Files.Write(nil, small, 0, []byte("content")))
		must(t)(tx.Tree.SetXattr(nil, small, "0", []byte("value"), namespace.XattrEither))
		must(t)(tx.Tree.Create(nil, root, "2", schema.TypeSymlink, namespace.CreateAttr{Target: "1"}))
		large, _ := tx.Tree.Create(nil, root, "3", schema.TypeFile, namespace.CreateAttr{})
		must(t)(tx.Files.Write(nil, large, 20_000, []byte("content")))
	}

	node := newHarness(t, store.NewMem())
	node.do(fill)

	var all pieces
	check(t, node.store.Scan([]byte{0}, []byte{0xff}, func(key, value []byte) bool {
		all = append(all, Piece{Kind: PieceSet, Key: slices.Clone(key), Data: slices.Clone(value)})
		return true
	}))
	return all
}

// audit checks the structure of the pieces, without those whose Kind was cleared.
func (ps pieces) audit(t *testing.T) error {
	var batch store.Batch
	for _, p := range ps {
		if p.Kind != 0 {
			batch.Set(p.Key, p.Data)
		}
	}

	mem := store.NewMem()
	check(t, mem.Commit(&batch))
	_, err := fsck.Structure(mem, schema.HashName)
	return err
}

// record returns an inode's record with the given prefix. For 'd' it returns the entry that names
// the inode.
func (ps pieces) record(prefix byte, ino uint64) *Piece {
	i := slices.IndexFunc(ps, func(p Piece) bool {
		if p.Kind != PieceSet || p.Key[0] != prefix {
			return false
		}
		if prefix == 'd' {
			return binary.BigEndian.Uint64(p.Data) == ino
		}
		return binary.BigEndian.Uint64(p.Key[1:]) == ino
	})
	return &ps[i]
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
		return func(records pieces) { records.record(prefix, ino).Kind = 0 }
	}
	rename := func(name string) func(pieces) {
		return func(records pieces) {
			p := records.record('d', inoSmall)
			p.Data = append(p.Data[:atName], name...)
		}
	}

	for name, edit := range map[string]func(pieces){
		"content missing":         drop('f', inoSmall),
		"content short":           func(records pieces) { records.record('f', inoSmall).Data = []byte("c") },
		"inode missing":           drop('i', inoLarge),
		"root missing":            drop('i', 1),
		"entry missing":           drop('d', inoLink),
		"attribute missing":       drop('a', inoSmall),
		"attribute too long":      func(records pieces) { records.record('a', inoSmall).Data = make([]byte, 99) },
		"name with slashes":       rename("../../f"),
		"name of dots":            rename(".."),
		"empty name":              rename(""),
		"name in the wrong place": rename("other"),
		"entry of another type": func(records pieces) {
			records.record('d', inoSmall).Data[8] = byte(schema.TypeDir)
		},
		"short key":                func(records pieces) { records.record('i', inoLink).Key = []byte("i") },
		"unknown type":             func(records pieces) { records.record('i', inoLarge).Data[atType] = 9 },
		"invalid mode":             func(records pieces) { records.set32(inoLarge, atMode, 1<<20) },
		"link count too high":      func(records pieces) { records.set32(inoSmall, atNlink, 2) },
		"link count zero":          func(records pieces) { records.set32(inoSmall, atNlink, 0) },
		"directory's link count":   func(records pieces) { records.set32(inoOuter, atNlink, 2) },
		"directory's entry count":  func(records pieces) { records.set64(inoOuter, atEntries, 0) },
		"wrong parent":             func(records pieces) { records.set64(inoInner, atParent, inoInner) },
		"huge small file":          func(records pieces) { records.set64(inoSmall, atSize, 1<<16+7) },
		"negative size":            func(records pieces) { records.set64(inoLarge, atSize, 1<<63) },
		"link's size":              func(records pieces) { records.set64(inoLink, atSize, 5) },
		"number not yet given out": func(records pieces) { records.state()[23] = inoLarge },
		"cycle": func(records pieces) { // outer moves into inner, and all counts agree
			binary.BigEndian.PutUint64(records.record('d', inoOuter).Key[1:], inoInner)
			records.set64(inoOuter, atParent, inoInner)
			records.set64(inoInner, atEntries, 1)
			records.set32(inoInner, atNlink, 3)
			records.set64(1, atEntries, 3)
			records.set32(1, atNlink, 2)
		},
	} {
		t.Run(name, func(t *testing.T) {
			records := sample(t)
			edit(records)
			if err := records.audit(t); !errors.Is(err, fsck.ErrBadStructure) {
				t.Errorf("audit: got %v, want ErrBadStructure", err)
			}
		})
	}
}

func (ps pieces) state() []byte {
	i := slices.IndexFunc(ps, func(p Piece) bool { return p.Kind == PieceSet && string(p.Key) == "mstate" })
	return ps[i].Data
}
