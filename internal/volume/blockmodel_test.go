package volume

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"sync/atomic"
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/fsck"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc/rpctest"
	"holdfast/test/tier"
)

var seeds = flag.Uint64("seeds", tier.Size[uint64](8, 32), "number of seeds for the randomized tests of file data")

// testPacks is a log with one pack for every packEntries entries.
type testPacks struct{ released atomic.Uint64 } // the log is gone up to this index

const (
	packEntries   = 8
	packSlotBytes = 1 << 20
)

func (p *testPacks) Holds(pack uint64) bool { return pack*packEntries-1 > p.released.Load() }
func (p *testPacks) PackPath(uint64) string { return "" }
func (p *testPacks) Locate(index uint64) (pack uint64, off int64, ok bool) {
	pack = index/packEntries + 1
	return pack, int64(index % packEntries * packSlotBytes), p.Holds(pack)
}

type blockID struct{ file, block uint64 }

// strictStore is a Mem that keeps track of reservations, and refuses to change a pack that the log
// holds.
type strictStore struct {
	*store.Mem
	packs            *testPacks
	reserved, synced map[blockID]bool
}

func (s *strictStore) change(id uint64, off, end int64) error {
	if pack, ok := content.IsPack(id); ok && s.packs.Holds(pack) {
		return fmt.Errorf("the log still holds pack %d", pack)
	}
	maps.DeleteFunc(s.reserved, func(b blockID, _ bool) bool {
		return b.file == id && int64(b.block*content.BlockBytes) >= off && int64(b.block*content.BlockBytes) < end
	})
	return nil
}

func (s *strictStore) WriteObject(id uint64, off int64, data []byte) error {
	if err := s.change(id, 0, 0); err != nil {
		return err
	}
	return s.Mem.WriteObject(id, off, data)
}

func (s *strictStore) PunchObject(id uint64, off, length int64) error {
	if err := s.change(id, off, off+length); err != nil {
		return err
	}
	return s.Mem.PunchObject(id, off, length)
}

func (s *strictStore) TruncateObject(id uint64, size int64) error {
	if err := s.change(id, size, schema.MaxFileBytes); err != nil {
		return err
	}
	return s.Mem.TruncateObject(id, size)
}

func (s *strictStore) RemoveObject(id uint64) error {
	if err := s.change(id, 0, schema.MaxFileBytes); err != nil {
		return err
	}
	return s.Mem.RemoveObject(id)
}

func (s *strictStore) AllocateObject(id uint64, off, length int64) error {
	for ; length > 0; off, length = off+content.BlockBytes, length-content.BlockBytes {
		s.reserved[blockID{id, uint64(off) / content.BlockBytes}] = true
	}
	return nil
}

func (s *strictStore) SyncObjects(ctx context.Context) error {
	s.synced = maps.Clone(s.reserved)
	return s.Mem.SyncObjects(ctx)
}

// logged is a log entry, with the closure that executes it if it is a call.
type logged struct {
	entry []byte
	fn    func(tx *Tx)
}

// site is a replica whose log has packs.
type site struct {
	*harness
	mem   *strictStore
	packs *testPacks
	log   []logged // log[i] is entry i+1
}

func newSite(t testing.TB) *site {
	s := &site{packs: &testPacks{}}
	s.mem = &strictStore{store.NewMem(), s.packs, map[blockID]bool{}, map[blockID]bool{}}
	s.harness = &harness{t: t, store: s.mem, packs: s.packs}
	s.open()
	return s
}

// follow applies log up to index.
func (s *site) follow(log []logged, index uint64) (reply []byte) {
	s.t.Helper()
	s.log = log
	for i := s.v.Applied(); i < index; i++ {
		var err error
		s.fn = log[i].fn
		reply, err = s.v.Apply(i+1, log[i].entry)
		check(s.t, err)
	}
	return reply
}

func (s *site) propose(e Entry, fn func(tx *Tx)) (reply []byte) {
	s.t.Helper()
	e.Time = int64(len(s.log))
	e.Room = s.room
	return s.follow(append(s.log, logged{e.Encode(), fn}), uint64(len(s.log)+1))
}

func (s *site) call(fn func(tx *Tx)) (reply []byte) {
	s.t.Helper()
	return s.propose(Entry{Kind: EntryCall, Call: rpctest.MustParse(callRecord(harnessProg, 1, 0, nil))}, fn)
}

// on runs an operation on a file as one entry.
func (s *site) on(ino schema.Ino, op func(tx *Tx, n *schema.Inode) (*schema.Inode, nfsstatus.Status)) (errno nfsstatus.Status) {
	s.t.Helper()
	s.call(func(tx *Tx) { _, errno = op(tx, s.inodeIn(tx, ino)) })
	return errno
}

func (s *site) create(name string) (ino schema.Ino) {
	s.t.Helper()
	s.call(func(tx *Tx) {
		ino = must(s.t)(tx.Tree.Create(nil, s.inodeIn(tx, schema.RootIno), name, schema.TypeFile, namespace.CreateAttr{})).Ino
	})
	return ino
}

func (s *site) remove(name string) {
	s.t.Helper()
	s.call(func(tx *Tx) {
		must(s.t)(nil, tx.Tree.Remove(nil, s.inodeIn(tx, schema.RootIno), name, namespace.RemoveAny))
	})
}

func (s *site) write(ino schema.Ino, off uint64, data []byte, bulk bool) (errno nfsstatus.Status) {
	s.t.Helper()
	e := Entry{Kind: EntryCall, Call: rpctest.MustParse(callRecord(harnessProg, 1, 0, data))}
	if bulk {
		e.Bulk = BulkOf(e.Call.Args, e.Call.Args, off)
	}
	s.propose(e, func(tx *Tx) {
		_, errno = tx.Files.Write(nil, s.inodeIn(tx, ino), off, tx.meta.Entry[len(tx.meta.Entry)-len(data):])
	})
	return errno
}

func (s *site) truncate(ino schema.Ino, size uint64) nfsstatus.Status {
	return s.on(ino, func(tx *Tx, n *schema.Inode) (*schema.Inode, nfsstatus.Status) {
		return tx.Tree.SetAttr(nil, n, namespace.SetAttr{Size: &size}, false)
	})
}

func (s *site) allocate(ino schema.Ino, off, length uint64) nfsstatus.Status {
	return s.on(ino, func(tx *Tx, n *schema.Inode) (*schema.Inode, nfsstatus.Status) {
		return tx.Files.Allocate(nil, n, off, length)
	})
}

func (s *site) punch(ino schema.Ino, off, length uint64) nfsstatus.Status {
	return s.on(ino, func(tx *Tx, n *schema.Inode) (*schema.Inode, nfsstatus.Status) {
		return tx.Files.Deallocate(nil, n, off, length)
	})
}

func (s *site) ok(errno nfsstatus.Status) { s.t.Helper(); must(s.t)(nil, errno) }

// read returns what a client gets, and the error that tells the node what to repair.
func (h *harness) read(ino schema.Ino, off uint64, length int) (data []byte, errno nfsstatus.Status, err error) {
	h.v.View(func(tx *Tx) {
		var count int
		data = make([]byte, length)
		count, _, errno = tx.Files.Read(h.inodeIn(tx, ino), off, data)
		data, err = data[:count], tx.Files.Failure()
	})
	return data, errno, err
}

func (h *harness) wantData(ino schema.Ino, off uint64, want []byte) {
	h.t.Helper()
	if got, errno, err := h.read(ino, off, len(want)); errno != nfsstatus.OK || err != nil || !bytes.Equal(got, want) {
		h.t.Fatalf("at %d, %d bytes of inode %d from %d: got %d, equal %t, %v, %v", h.v.Applied(), len(want), ino, off, len(got), bytes.Equal(got, want), errno, err)
	}
}

func (h *harness) digest() Digest {
	h.t.Helper()
	_, sum, err := h.v.Checksum(h.t.Context())
	check(h.t, err)
	return sum
}

func (s *site) folds() filedata.Folding {
	s.t.Helper()
	f, err := s.v.Blocks.Folds(content.Patch{})
	check(s.t, err)
	return f
}

func (s *site) fold() { s.propose(Entry{Kind: EntryFold, Payload: s.folds().Payload}, nil) }

// checkpoint makes a checkpoint and truncates the log.
func (s *site) checkpoint() {
	s.t.Helper()
	index, err := s.v.Checkpoint(s.t.Context())
	check(s.t, err)
	s.packs.released.Store(max(s.packs.released.Load(), index))
}

// sweep releases all packs, and frees their dead ranges.
func (s *site) sweep() {
	s.t.Helper()
	s.checkpoint()
	s.packs.released.Add(packEntries)
	s.checkpoint()
}

// crash cuts the power, and recovers to the index that the metadata has kept.
func (s *site) crash(rnd *rand.Rand) {
	s.t.Helper()
	s.mem.Crash(rnd)
	s.mem.reserved = maps.Clone(s.mem.synced)
	s.open()
	for i := s.v.ReplayFrom(); i <= s.v.Applied(); i++ {
		check(s.t, s.v.Redo(i, s.log[i-1].entry))
	}
}

// hostBytes returns the space that all objects take, without reservations.
func (s *site) hostBytes() (total uint64) {
	check(s.t, s.mem.ListObjects(func(id uint64) bool {
		n, _ := s.mem.ObjectBytes(id)
		total += uint64(n)
		return true
	}))
	return total
}

func noise(seed uint64, length int) []byte {
	b := make([]byte, length)
	_, _ = rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8), byte(seed >> 16)}).Read(b)
	return b
}

// plainFile is the model of a file that is only changed in a window of modelBlocks from base.
type plainFile struct {
	ino             schema.Ino
	base, size      uint64
	inline          bool
	bytes           [modelBlocks * content.BlockBytes]byte
	data, allocated [modelBlocks]bool
}

const modelBlocks = 3*content.ChunkBlocks + 8

// grow extends the file to at least end, an offset in the window.
func (f *plainFile) grow(end uint64) {
	if f.inline && f.base+end > schema.InlineBytes {
		f.inline = false
		f.data[0] = f.size > 0
	}
	f.size = max(f.size, f.base+end)
}

func (f *plainFile) mark(blocks *[modelBlocks]bool, off, end uint64) {
	f.grow(end)
	for b := off / content.BlockBytes; b < content.BlocksTo(end) && !f.inline; b++ {
		blocks[b] = true
	}
}

// drop zeroes [off, end) and frees the whole blocks in it.
func (f *plainFile) drop(off, end uint64) {
	clear(f.bytes[off:end])
	for b := content.BlocksTo(off); b < end/content.BlockBytes; b++ {
		f.data[b], f.allocated[b] = false, false
	}
}

// length returns the number of bytes of the window that lie in the file.
func (f *plainFile) length() uint64 { return max(f.size, f.base) - f.base }

func (f *plainFile) space() (used, stored uint64) {
	if f.inline {
		return filedata.InlineUsed(f.size), 0
	}
	for b := range modelBlocks {
		if f.data[b] {
			stored += content.BlockBytes
		}
		if f.data[b] || f.allocated[b] {
			used += content.BlockBytes
		}
	}
	return used, stored
}

// fileModel makes random changes to the files of a site and to their models.
type fileModel struct {
	*site
	rnd   *rand.Rand
	files [4]*plainFile
	stale []byte // folds that were read some entries ago
}

func newFileModel(t testing.TB, seed uint64) *fileModel {
	m := &fileModel{site: newSite(t), rnd: rand.New(rand.NewPCG(seed, 27))}
	for i := range m.files {
		m.renew(i)
	}
	return m
}

func (m *fileModel) renew(i int) {
	m.files[i] = &plainFile{ino: m.create(fmt.Sprint(i)), inline: true}
	if i == 0 {
		m.files[i].base = schema.MaxGrowBytes - modelBlocks*content.BlockBytes
	}
}

// span returns a range of the window, often at the boundary of a block, a chunk or the file.
func (m *fileModel) span(f *plainFile) (off, end uint64) {
	const window = modelBlocks * content.BlockBytes
	pick := func(near, reach uint64) uint64 {
		switch at := near + m.rnd.Uint64N(reach); m.rnd.IntN(6) {
		case 0, 1:
			return at / content.BlockBytes * content.BlockBytes
		case 2:
			return at / (content.ChunkBlocks * content.BlockBytes) * (content.ChunkBlocks * content.BlockBytes)
		default:
			return at
		}
	}
	off = [...]uint64{pick(0, window), pick(0, window), pick(0, 3*content.BlockBytes), f.length(), f.length() - min(f.length(), 100)}[m.rnd.IntN(5)]
	off = min(off, window-1)
	end = pick(off, [...]uint64{200, 200, 3 * content.BlockBytes, 10 * content.BlockBytes, 150 * content.BlockBytes}[m.rnd.IntN(5)])
	return off, min(max(end, off+1), window)
}

// step makes one change, and returns the file that it may have affected.
func (m *fileModel) step() *plainFile {
	m.t.Helper()
	i := m.rnd.IntN(len(m.files))
	f := m.files[i]
	off, end := m.span(f)
	switch k := m.rnd.IntN(100); {
	case k < 55:
		data := noise(m.rnd.Uint64(), int(end-off))
		m.ok(m.write(f.ino, f.base+off, data, k < 30))
		f.mark(&f.data, off, end)
		copy(f.bytes[off:], data)
	case k < 67:
		m.ok(m.truncate(f.ino, f.base+off))
		f.grow(off)
		f.drop(off, uint64(len(f.bytes)))
		f.size = f.base + off
		f.inline = f.inline || f.size == 0
	case k < 78:
		m.ok(m.punch(f.ino, f.base+off, end-off))
		if end >= f.length() {
			end = schema.RoundUp(f.length(), content.BlockBytes)
		}
		if off < f.length() {
			f.drop(off, end)
		}
	case k < 86:
		m.ok(m.allocate(f.ino, f.base+off, end-off))
		f.mark(&f.allocated, off, end)
	case k < 88:
		m.remove(fmt.Sprint(i))
		m.renew(i)
	case k < 92:
		m.fold()
	default:
		fresh := m.folds().Payload
		m.propose(Entry{Kind: EntryFold, Payload: m.stale}, nil)
		m.stale = fresh
	}
	return m.files[i]
}

// compare checks one file of a site that has applied the whole log.
func (m *fileModel) compare(s *site, f *plainFile) {
	m.t.Helper()
	n := s.inode(f.ino)
	if used, _ := f.space(); n.Size != f.size || n.Used != used || n.Inline != f.inline {
		m.t.Fatalf("at %d: %+v, want size %d, used %d, inline %t", s.v.Applied(), n, f.size, used, f.inline)
	}
	if f.length() == 0 {
		return
	}
	s.wantData(f.ino, f.base, f.bytes[:f.length()])
	off := m.rnd.Uint64N(f.length())
	s.wantData(f.ino, f.base+off, f.bytes[off:min(f.length(), off+5000)])
	if f.inline {
		return
	}
	s.v.View(func(tx *Tx) {
		for _, hole := range []bool{false, true} {
			want := off
			for want < f.length() && f.data[want/content.BlockBytes] == hole {
				want = schema.RoundUp(want+1, content.BlockBytes)
			}
			want = min(f.base+want, f.size)
			if at, _, errno := tx.Files.Seek(n, f.base+off, hole); at != want || errno != nfsstatus.OK {
				m.t.Fatalf("at %d: seek from %d, hole %t: %d, %v, want %d", tx.meta.Index, f.base+off, hole, at, errno, want)
			}
		}
	})
	for b := range uint64(modelBlocks) {
		if f.allocated[b] && !f.data[b] && !s.mem.reserved[blockID{uint64(f.ino), f.base/content.BlockBytes + b}] {
			m.t.Fatalf("at %d: block %d of inode %d is allocated but not reserved", s.v.Applied(), b, f.ino)
		}
	}
}

// compareAll checks all of a site that has applied the whole log, and returns the bytes of data
// that it must store.
func (m *fileModel) compareAll(s *site) (stored uint64) {
	m.t.Helper()
	want := uint64(schema.InodeCost)
	for _, f := range m.files {
		m.compare(s, f)
		used, data := f.space()
		want = want + schema.InodeCost + schema.NameCost + used
		stored = stored + data
	}
	if used, _ := s.v.Usage(); used != want {
		m.t.Fatalf("at %d: usage %d, want %d", s.v.Applied(), used, want)
	}
	_, err := fsck.Structure(s.mem, schema.HashName)
	check(m.t, err)
	wantIntact(m.t, s.v)
	return stored
}

// unpack checks that Unpack leaves plain files and nothing else.
func (m *fileModel) unpack() {
	for m.folds().Payload != nil {
		m.fold()
	}
	lost, err := m.v.Unpack(m.t.Context(), func(uint64) {})
	if err != nil || len(lost) > 0 {
		m.t.Fatalf("unpack: lost %v, %v", lost, err)
	}
	for _, f := range m.files {
		got := make([]byte, len(f.bytes))
		check(m.t, m.mem.ReadObject(uint64(f.ino), int64(f.base), got))
		if !f.inline && !bytes.Equal(got, f.bytes[:]) {
			m.t.Errorf("the object of inode %d is not a copy of the file", f.ino)
		}
	}
	if stored, host := m.compareAll(m.site), m.hostBytes(); host != stored {
		m.t.Errorf("after unpacking, the host stores %d bytes for %d bytes of data", host, stored)
	}
}
