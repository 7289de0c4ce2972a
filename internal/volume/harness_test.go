package volume

import (
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/rpc/rpctest"
	"holdfast/internal/wire/xdr"
)

// harness drives one volume by closures: each run of do is one log entry, whose command is the
// closure.
type harness struct {
	t      testing.TB
	store  store.Store
	packs  content.Packs
	v      *Volume
	fn     func(tx *Tx)
	inUse  map[schema.Ino]bool
	now    int64
	room   txn.Room
	random uint64
}

const harnessProg = 0x20000001

func (h *harness) Number() (uint32, uint32)  { return harnessProg, 1 }
func (h *harness) Mutates(*Request) bool     { return true }
func (h *harness) Command(*Tx, []byte) error { return nil }
func (h *harness) Load(*Tx) error            { return nil }
func (h *harness) InUse(ino schema.Ino) bool { return h.inUse[ino] }
func (h *harness) inode(ino schema.Ino) (n *schema.Inode) {
	h.v.View(func(tx *Tx) { n, _ = tx.Inode(ino, 0) })
	return n
}
func (h *harness) current(n *schema.Inode) *schema.Inode {
	h.t.Helper()
	return must(h.t)(h.stat(n.Ino))
}
func (h *harness) stat(ino schema.Ino) (*schema.Inode, nfsstatus.Status) {
	n := h.inode(ino)
	if n == nil {
		return nil, nfsstatus.ErrStale
	}
	return n, nfsstatus.OK
}

func (h *harness) Execute(tx *Tx, _ *Request, reply *xdr.Encoder) rpc.AcceptStat {
	h.fn(tx)
	reply.Uint32(1)
	return rpc.Success
}

func newHarness(t testing.TB, s store.Store) *harness {
	t.Helper()
	h := &harness{t: t, store: s, inUse: map[schema.Ino]bool{}, now: 1e18}
	h.open()
	return h
}

func (h *harness) open() {
	h.t.Helper()
	v, err := Open(Config{ID: 7, Name: "test", Store: h.store, Packs: h.packs, Programs: []Program{h}})
	if err != nil {
		h.t.Fatal(err)
	}
	h.v = v
}

// callRecord is a call record of AUTH_NONE.
func callRecord(prog, vers, proc uint32, args []byte) []byte {
	var e xdr.Encoder
	for _, v := range []uint32{99, 0, 2, prog, vers, proc, 0, 0, 0, 0} {
		e.Uint32(v)
	}
	e.Raw(args)
	return e.Bytes()
}

// do runs fn as the next entry, with data at the entry's end.
func (h *harness) do(fn func(tx *Tx)) {
	h.t.Helper()
	h.now += 1e9
	h.fn = fn
	e := Entry{Kind: EntryCall, Time: h.now, Room: h.room, Random: h.random, Call: rpctest.MustParse(callRecord(harnessProg, 1, 0, nil))}
	if _, err := h.v.Apply(h.v.Applied()+1, e.Encode()); err != nil {
		h.t.Fatal(err)
	}
}

func (h *harness) root() *schema.Inode { return h.inode(schema.RootIno) }

// must returns a function that fails the test unless the error is OK.
func must(t testing.TB) func(n *schema.Inode, errno nfsstatus.Status) *schema.Inode {
	return func(n *schema.Inode, errno nfsstatus.Status) *schema.Inode {
		t.Helper()
		if errno != nfsstatus.OK {
			t.Fatal(errno)
		}
		return n
	}
}

func ptr[T any](v T) *T { return &v }

func TestSmoke(t *testing.T) {
	h := newHarness(t, store.NewMem())
	var f *schema.Inode
	root := h.root()
	h.do(func(tx *Tx) {
		d := must(t)(tx.Tree.Mkdir(nil, root, "d", namespace.SetAttr{}))
		f = must(t)(tx.Tree.Create(nil, d, "f", schema.TypeFile, namespace.CreateAttr{}))
		f = must(t)(tx.Files.Write(nil, f, 0, []byte("hello")))
	})
	h.do(func(tx *Tx) { f = must(t)(tx.Files.Write(nil, f, 10000, []byte("world"))) })
	h.v.View(func(tx *Tx) {
		buf := make([]byte, 20000)
		n, eof, errno := tx.Files.Read(f, 0, buf)
		if n != 10005 || !eof || errno != nfsstatus.OK || string(buf[:5]) != "hello" || string(buf[10000:10005]) != "world" {
			t.Fatalf("read %d %v %v", n, eof, errno)
		}
	})
	h.open()
	if got := h.current(f); *got != *f {
		t.Fatalf("after reopening %+v, want %+v", got, f)
	}
}

// scrubAll returns the blocks that a whole pass of the scrub finds damaged.
func scrubAll(t testing.TB, v *Volume) (damaged []content.Range) {
	t.Helper()
	for at := []byte(nil); ; {
		step, err := v.Blocks.Scrub(at)
		check(t, err)
		damaged = append(damaged, step.Damaged...)
		if at = step.Next; at == nil {
			return damaged
		}
	}
}

// wantIntact fails unless v has all of its blocks. Equal digests say nothing about that.
func wantIntact(t testing.TB, v *Volume) {
	t.Helper()
	if damaged := scrubAll(t, v); len(damaged) > 0 || v.Blocks.Missing() > 0 {
		t.Fatalf("at %d, %d bytes are missing and these blocks are damaged: %v", v.Applied(), v.Blocks.Missing(), damaged)
	}
}

func fill(t testing.TB, v, from *Volume) {
	t.Helper()
	check(t, v.Blocks.Fill(t.Context(), from.Blocks, func(uint64) error { return nil }))
}
