package volume

import (
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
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

// inode returns an inode, or nil if it cannot be read.
func (h *harness) inode(ino schema.Ino) (inode *schema.Inode) {
	h.v.View(func(tx *Tx) { inode, _ = tx.Inode(ino, 0) })
	return inode
}

// current returns the present state of an inode, which must still exist.
func (h *harness) current(inode *schema.Inode) *schema.Inode {
	h.t.Helper()
	return must(h.t)(h.stat(inode.Ino))
}

func (h *harness) stat(ino schema.Ino) (*schema.Inode, nfsstatus.Status) {
	inode := h.inode(ino)
	if inode == nil {
		return nil, nfsstatus.ErrStale
	}
	return inode, nfsstatus.OK
}

func (h *harness) Execute(tx *Tx, _ *Request, reply *xdr.Encoder) rpc.AcceptStat {
	h.fn(tx)
	reply.Uint32(1)
	return rpc.Success
}

func newHarness(t testing.TB, s store.Store) *harness {
	t.Helper()
	node := &harness{t: t, store: s, inUse: map[schema.Ino]bool{}, now: 1e18}
	node.open()
	return node
}

// open opens the volume from its store, as a restart does.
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
	const xid, messageCall, rpcVersion = 99, 0, 2

	// The four zeros are the flavor and length of the credential and of the verifier.
	var e xdr.Encoder
	for _, word := range []uint32{xid, messageCall, rpcVersion, prog, vers, proc, 0, 0, 0, 0} {
		e.Uint32(word)
	}
	e.Raw(args)
	return e.Bytes()
}

// do runs fn as the next entry, one second after the last.
func (h *harness) do(fn func(tx *Tx)) {
	h.t.Helper()
	h.now += 1e9
	h.fn = fn

	call := rpctest.MustParse(callRecord(harnessProg, 1, 0, nil))
	entry := Entry{Kind: EntryCall, Time: h.now, Room: h.room, Random: h.random, Call: call}
	if _, err := h.v.Apply(h.v.Applied()+1, entry.Encode()); err != nil {
		h.t.Fatal(err)
	}
}

func (h *harness) root() *schema.Inode { return h.inode(schema.RootIno) }

// must returns a function that fails the test unless the status is OK.
func must(t testing.TB) func(inode *schema.Inode, status nfsstatus.Status) *schema.Inode {
	return func(inode *schema.Inode, status nfsstatus.Status) *schema.Inode {
		t.Helper()
		if status != nfsstatus.OK {
			t.Fatalf("got %v, want OK", status)
		}
		return inode
	}
}

func ptr[T any](v T) *T { return &v }

func TestSmoke(t *testing.T) {
	node := newHarness(t, store.NewMem())
	var file *schema.Inode
	root := node.root()
	node.do(func(tx *Tx) {
		d := must(t)(tx.Tree.Mkdir(nil, root, "d", namespace.SetAttr{}))
		file = must(t)(tx.Tree.Create(nil, d, "f", schema.TypeFile, namespace.CreateAttr{}))
		file = must(t)(tx.Files.Write(nil, file, 0, []byte("hello")))
	})
	node.do(func(tx *Tx) { file = must(t)(tx.Files.Write(nil, file, 10000, []byte("world"))) })

	node.v.View(func(tx *Tx) {
		buf := make([]byte, 20000)
		n, eof, status := tx.Files.Read(file, 0, buf)
		head := string(buf[:5])
		tail := string(buf[10000:10005])
		if n != 10005 || !eof || status != nfsstatus.OK || head != "hello" || tail != "world" {
			t.Fatalf("Read: got %d bytes, eof %t, %v, %q to %q; want 10005, true, OK, hello to world",
				n, eof, status, head, tail)
		}
	})

	node.open()
	if got := node.current(file); *got != *file {
		t.Fatalf("after reopening %+v, want %+v", got, file)
	}
}

// scrubAll returns the blocks that a whole pass of the scrub finds damaged.
func scrubAll(t testing.TB, v *Volume) (damaged []content.Range) {
	t.Helper()
	var cursor []byte
	for {
		step, err := v.Blocks.Scrub(t.Context(), cursor, filedata.ScrubOptions{})
		check(t, err)

		damaged = append(damaged, step.Damaged...)
		if step.Next == nil {
			return damaged
		}
		cursor = step.Next
	}
}

// wantIntact fails unless v has all of its blocks. Equal digests say nothing about that.
func wantIntact(t testing.TB, v *Volume) {
	t.Helper()
	if damaged := scrubAll(t, v); len(damaged) > 0 || v.Blocks.Missing() > 0 {
		t.Fatalf("at %d: got %d missing bytes and the damaged blocks %v, want neither",
			v.Applied(), v.Blocks.Missing(), damaged)
	}
}

// fill fetches the blocks that v lacks from another replica.
func fill(t testing.TB, v, from *Volume) {
	t.Helper()
	check(t, v.Blocks.Fill(t.Context(), from.Blocks, func(uint64) error { return nil }))
}
