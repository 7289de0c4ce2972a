package backup

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"slices"
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume"
	"holdfast/internal/volume/audit"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/rpc/rpctest"
	"holdfast/internal/wire/xdr"
)

// Inodes of the sample volume, and offsets in its records (see volume/codec.go).
const (
	inoOuter, inoInner, inoSmall, inoLink, inoLarge = 2, 3, 4, 5, 6

	atType, atMode, atNlink, atSize, atParent, atEntries = 2, 8, 12, 24, 88, 96
	atName                                               = 10
)

// once is a program that runs a function.
type once struct {
	script
	run func(tx *volume.Tx)
}

func (p *once) Execute(tx *volume.Tx, _ *volume.Request, _ *xdr.Encoder) rpc.AcceptStat {
	p.run(tx)
	return rpc.Success
}

func callEntry(seed uint64) []byte {
	var e xdr.Encoder
	for _, v := range []uint32{99, 0, 2, scriptProg, 1, 0, 0, 0, 0, 0} {
		e.Uint32(v)
	}
	e.Uint64(seed)
	return (&volume.Entry{Kind: volume.EntryCall, Call: rpctest.MustParse(e.Bytes())}).Encode()
}

// pieces is the content of a backup, which a test edits.
type pieces []volume.Piece

// sample returns a backup of /outer/inner, /1 (small, with an attribute), /2 (a link) and /3.
func sample(t testing.TB) pieces {
	t.Helper()
	fill := func(tx *volume.Tx) {
		root, _ := tx.Inode(volume.RootIno, 0)
		outer, _ := tx.Tree.Mkdir(nil, root, "outer", namespace.SetAttr{})
		tx.Tree.Mkdir(nil, outer, "inner", namespace.SetAttr{})
		small, _ := tx.Tree.Create(nil, root, "1", volume.TypeFile, namespace.CreateAttr{})
		tx.Files.Write(nil, small, 0, []byte("content"))
		tx.Tree.SetXattr(nil, small, "0", []byte("value"), namespace.XattrEither)
		tx.Tree.Create(nil, root, "2", volume.TypeSymlink, namespace.CreateAttr{Target: "1"})
		large, _ := tx.Tree.Create(nil, root, "3", volume.TypeFile, namespace.CreateAttr{})
		tx.Files.Write(nil, large, 20_000, []byte("content"))
	}
	cfg := config(store.NewMem())
	cfg.Programs = []volume.Program{&once{run: fill}}
	v, err := volume.Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	var b bytes.Buffer
	if _, err = v.Apply(1, callEntry(0)); err == nil {
		_, err = Write(t.Context(), v, &b, Options{Cluster: "c", SpoolDir: t.TempDir()})
	}
	in := NewReader(&b)
	if err == nil {
		_, err = in.Begin()
	}
	var all pieces
	for err == nil {
		var p volume.Piece
		if err = in.Next(&p); err == nil {
			p.Key, p.Data = slices.Clone(p.Key), slices.Clone(p.Data)
			all = append(all, p)
		}
	}
	if err != io.EOF {
		t.Fatal(err)
	}
	return all
}

// restore writes the pieces as a backup with correct checksums, and restores it.
func (ps pieces) restore(t *testing.T) (*volume.Volume, error) {
	var b bytes.Buffer
	w, h := newWriter(&b), Header{Format: formatVersion, Cluster: "c", Volume: "home", VolumeID: testVolume}
	err := w.begin(&h)
	for i := range ps {
		if ps[i].Kind != 0 {
			err = errors.Join(err, w.piece(&ps[i]))
		}
	}
	if err = errors.Join(err, w.end(&Summary{Header: h, Index: 1})); err != nil {
		t.Fatal(err)
	}
	v, _, err := Restore(t.Context(), Target{Config: config(store.NewMem()), Epoch: volume.Epoch{Now: 1e18}}, &b)
	return v, err
}

// record returns an inode's record with the given prefix. For 'd' it returns the entry that names
// the inode.
func (ps pieces) record(prefix byte, ino uint64) *volume.Piece {
	return &ps[slices.IndexFunc(ps, func(p volume.Piece) bool {
		if p.Kind != volume.PieceSet || p.Key[0] != prefix {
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

func TestRestoreChecksStructure(t *testing.T) {
	if _, err := sample(t).restore(t); err != nil {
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
		"entry of another type":    func(ps pieces) { ps.record('d', inoSmall).Data[8] = byte(volume.TypeDir) },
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
			if _, err := ps.restore(t); !errors.Is(err, audit.ErrBadStructure) {
				t.Errorf("restore: %v", err)
			}
		})
	}
}

func (ps pieces) state() []byte {
	return ps[slices.IndexFunc(ps, func(p volume.Piece) bool { return p.Kind == volume.PieceSet && string(p.Key) == "mstate" })].Data
}

// FuzzRestore edits the records of a backup and gives it correct checksums. Either the restore
// refuses it, or the volume works: it can be changed, backed up and restored again.
func FuzzRestore(f *testing.F) {
	base := sample(f)
	for i := range base {
		for op := range byte(6) {
			f.Add([]byte{byte(i), op, 15, 2})
		}
	}
	f.Fuzz(func(t *testing.T, edits []byte) {
		ps := slices.Clone(base)
		for ; len(edits) >= 4 && len(ps) < 100; edits = edits[4:] {
			p, at, value := &ps[int(edits[0])%len(ps)], int(edits[2]), edits[3]
			p.Key, p.Data = slices.Clone(p.Key), slices.Clone(p.Data)
			switch op := edits[1] % 6; {
			case op == 0:
				p.Kind = 0
			case op == 1 && len(p.Data) > 0:
				p.Data[at%len(p.Data)] = value
			case op == 2 && len(p.Key) > 0:
				p.Key[at%len(p.Key)] = value
			case op == 3:
				p.Data = append(p.Data[:at%(len(p.Data)+1)], value)
			case op == 4:
				p.Key = p.Key[:at%(len(p.Key)+1)]
			default:
				ps = append(ps, *p)
			}
		}
		v, err := ps.restore(t)
		if err != nil {
			return
		}
		for seed := range uint64(200) {
			if _, err := v.Apply(v.Applied()+1, callEntry(seed)); err != nil {
				t.Fatalf("the restored volume cannot apply an entry: %v", err)
			}
		}
		var b bytes.Buffer
		if _, err := Write(t.Context(), v, &b, Options{Cluster: "c", SpoolDir: t.TempDir()}); err != nil {
			t.Fatalf("the restored volume cannot be backed up: %v", err)
		}
		if _, _, err := Restore(t.Context(), Target{Config: config(store.NewMem()), Epoch: volume.Epoch{Now: 2e18}}, &b); err != nil {
			t.Fatalf("its backup cannot be restored: %v", err)
		}
	})
}
