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
	"time"

	"holdfast/internal/base/clusterversion"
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

var seeds = flag.Uint64("seeds", tier.Size[uint64](4, 32), "number of seeds for the randomized tests of file data")

// testPacks is a log with one pack for every packEntries entries.
type testPacks struct{ released atomic.Uint64 } // the log is gone up to this index

const (
	packEntries   = 8
	packSlotBytes = 1 << 20
)

func (p *testPacks) Holds(pack uint64) bool {
	return !content.IsBundle(pack) && pack*packEntries-1 > p.released.Load()
}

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

// change fails if the log still holds the object, and otherwise drops its reservations in [off,
// end).
func (s *strictStore) change(id uint64, off, end int64) error {
	if pack, ok := content.IsPack(id); ok && s.packs.Holds(pack) {
		return fmt.Errorf("the log still holds pack %d", pack)
	}

	maps.DeleteFunc(s.reserved, func(reserved blockID, _ bool) bool {
		start := int64(reserved.block * content.BlockBytes)
		return reserved.file == id && start >= off && start < end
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
	for done := int64(0); done < length; done += content.BlockBytes {
		s.reserved[blockID{file: id, block: uint64(off+done) / content.BlockBytes}] = true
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
	mem          *strictStore
	packs        *testPacks
	log          []logged      // log[i] is entry i+1
	defragmenter *Defragmenter // see defragmentStep
	idled        time.Duration // is added to the time of entries
}

func newSite(t testing.TB) *site {
	node := &site{packs: &testPacks{}}
	node.mem = &strictStore{
		Mem:      store.NewMem(),
		packs:    node.packs,
		reserved: map[blockID]bool{},
		synced:   map[blockID]bool{},
	}
	node.harness = &harness{t: t, store: node.mem, packs: node.packs}
	node.open()
	return node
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

// propose appends an entry to the log and applies it. If the entry is a call, fn executes it.
func (s *site) propose(entry Entry, fn func(tx *Tx)) (reply []byte) {
	s.t.Helper()
	entry.Time = int64(len(s.log)) + int64(s.idled)
	entry.Room = s.room
	s.log = append(s.log, logged{entry: entry.Encode(), fn: fn})
	return s.follow(s.log, uint64(len(s.log)))
}

// upgrade raises the volume to the newest cluster version.
func (s *site) upgrade() {
	s.t.Helper()
	s.propose(Entry{Kind: EntryVersion, Payload: VersionPayload(clusterversion.Newest, schema.Secret{1})}, nil)
}

func (s *site) call(fn func(tx *Tx)) (reply []byte) {
	s.t.Helper()
	return s.propose(Entry{Kind: EntryCall, Call: rpctest.MustParse(callRecord(harnessProg, 1, 0, nil))}, fn)
}

// on runs an operation on a file as one entry.
func (s *site) on(
	ino schema.Ino, op func(tx *Tx, inode *schema.Inode) (*schema.Inode, nfsstatus.Status),
) (status nfsstatus.Status) {
	s.t.Helper()
	s.call(func(tx *Tx) { _, status = op(tx, s.inodeIn(tx, ino)) })
	return status
}

func (s *site) create(name string) (ino schema.Ino) {
	s.t.Helper()
	s.call(func(tx *Tx) {
		root := s.inodeIn(tx, schema.RootIno)
		ino = must(s.t)(tx.Tree.Create(nil, root, name, schema.TypeFile, namespace.CreateAttr{})).Ino
	})
	return ino
}

func (s *site) remove(name string) {
	s.t.Helper()
	s.call(func(tx *Tx) {
		must(s.t)(nil, tx.Tree.Remove(nil, s.inodeIn(tx, schema.RootIno), name, namespace.RemoveAny))
	})
}

// write writes data that is part of its log entry, as a client's is. With bulk, the entry marks it
// as bulk data.
func (s *site) write(ino schema.Ino, off uint64, data []byte, bulk bool) (status nfsstatus.Status) {
	s.t.Helper()
	entry := Entry{Kind: EntryCall, Call: rpctest.MustParse(callRecord(harnessProg, 1, 0, data))}
	if bulk {
		entry.Bulk = BulkOf(entry.Call.Args, entry.Call.Args, off)
	}

	s.propose(entry, func(tx *Tx) {
		dataInEntry := tx.meta.Entry[len(tx.meta.Entry)-len(data):]
		_, status = tx.Files.Write(nil, s.inodeIn(tx, ino), off, dataInEntry)
	})
	return status
}

func (s *site) truncate(ino schema.Ino, size uint64) nfsstatus.Status {
	return s.on(ino, func(tx *Tx, inode *schema.Inode) (*schema.Inode, nfsstatus.Status) {
		return tx.Tree.SetAttr(nil, inode, namespace.SetAttr{Size: &size}, false /* canWrite */)
	})
}

func (s *site) allocate(ino schema.Ino, off, length uint64) nfsstatus.Status {
	return s.on(ino, func(tx *Tx, inode *schema.Inode) (*schema.Inode, nfsstatus.Status) {
		return tx.Files.Allocate(nil, inode, off, length)
	})
}

func (s *site) punch(ino schema.Ino, off, length uint64) nfsstatus.Status {
	return s.on(ino, func(tx *Tx, inode *schema.Inode) (*schema.Inode, nfsstatus.Status) {
		return tx.Files.Deallocate(nil, inode, off, length)
	})
}

func (s *site) ok(status nfsstatus.Status) {
	s.t.Helper()
	must(s.t)(nil, status)
}

// read returns what a client gets, and the error that tells the node what to repair.
func (h *harness) read(ino schema.Ino, off uint64, length int) (data []byte, status nfsstatus.Status, err error) {
	h.v.View(func(tx *Tx) {
		var count int
		data = make([]byte, length)
		count, _, status = tx.Files.Read(h.inodeIn(tx, ino), off, data)
		data = data[:count]
		err = tx.Files.Failure()
	})
	return data, status, err
}

func (h *harness) wantData(ino schema.Ino, off uint64, want []byte) {
	h.t.Helper()
	got, status, err := h.read(ino, off, len(want))
	if status != nfsstatus.OK || err != nil || !bytes.Equal(got, want) {
		h.t.Fatalf("at %d, %d bytes of inode %d from %d: got %d bytes, equal %t, %v, %v; want all, equal, OK, no error",
			h.v.Applied(), len(want), ino, off, len(got), bytes.Equal(got, want), status, err)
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
	folding, err := s.v.Blocks.Folds(content.Patch{})
	check(s.t, err)
	return folding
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
	s.defragmenter = nil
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
		size, _ := s.mem.ObjectBytes(id)
		total += uint64(size)
		return true
	}))
	return total
}

// wantNoObjects checks that only the bundles that are still being filled are left, and are empty.
func (s *site) wantNoObjects() {
	s.t.Helper()
	check(s.t, s.mem.ListObjects(func(id uint64) bool {
		pack, isPack := content.IsPack(id)
		size, _ := s.mem.ObjectBytes(id)
		if !isPack || !content.IsBundle(pack) || size > 0 {
			s.t.Errorf("object %x is left with %d bytes, want none", id, size)
		}
		return true
	}))
}

// locate returns where the site keeps a block of a file's storage.
func (s *site) locate(ino schema.Ino, block uint64) (object, off uint64) {
	s.t.Helper()
	check(s.t, s.v.Blocks.ViewBlocks(func(records *content.Txn) {
		object, off = records.Plan(content.Range{File: uint64(ino), First: block, End: block + 1}).Locate(block)
	}))
	return object, off
}

// flipBlock damages a block of a file's storage.
func (s *site) flipBlock(ino schema.Ino, block uint64) {
	s.t.Helper()
	object, off := s.locate(ino, block)
	s.mem.FlipObject(object, int64(off), 0)
}

// noise returns random bytes that depend only on the seed.
func noise(seed uint64, length int) []byte {
	data := make([]byte, length)
	_, _ = rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8), byte(seed >> 16)}).Read(data)
	return data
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

// mark extends the file to end, and sets the blocks that [off, end) touches, unless the file is
// inline.
func (f *plainFile) mark(blocks *[modelBlocks]bool, off, end uint64) {
	f.grow(end)
	for block := off / content.BlockBytes; block < content.BlocksTo(end) && !f.inline; block++ {
		blocks[block] = true
	}
}

// drop zeroes [off, end) and frees the whole blocks in it.
func (f *plainFile) drop(off, end uint64) {
	clear(f.bytes[off:end])
	for block := content.BlocksTo(off); block < end/content.BlockBytes; block++ {
		f.data[block] = false
		f.allocated[block] = false
	}
}

// length returns the number of bytes of the window that lie in the file.
func (f *plainFile) length() uint64 { return max(f.size, f.base) - f.base }

// space returns the bytes that the file is charged for, and the bytes of its blocks that hold data.
func (f *plainFile) space() (used, stored uint64) {
	if f.inline {
		return filedata.InlineUsed(f.size), 0
	}

	for block := range modelBlocks {
		if f.data[block] {
			stored += content.BlockBytes
		}
		if f.data[block] || f.allocated[block] {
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
	model := &fileModel{site: newSite(t), rnd: rand.New(rand.NewPCG(seed, 27))}

	// Every fourth seed stays at the cluster version that has no bundles.
	if seed%4 != 3 {
		model.upgrade()
	}
	for i := range model.files {
		model.renew(i)
	}
	return model
}

// renew creates file i and its model. The window of file 0 ends at the largest size that a file can
// grow to.
func (m *fileModel) renew(i int) {
	m.files[i] = &plainFile{ino: m.create(fmt.Sprint(i)), inline: true}
	if i == 0 {
		m.files[i].base = schema.MaxGrowBytes - modelBlocks*content.BlockBytes
	}
}

// span returns a range of the window, often at the boundary of a block, a chunk or the file.
func (m *fileModel) span(file *plainFile) (off, end uint64) {
	const window = modelBlocks * content.BlockBytes
	const chunkBytes = content.ChunkBlocks * content.BlockBytes
	pick := func(near, reach uint64) uint64 {
		offset := near + m.rnd.Uint64N(reach)
		switch m.rnd.IntN(6) {
		case 0, 1:
			return offset / content.BlockBytes * content.BlockBytes
		case 2:
			return offset / chunkBytes * chunkBytes
		default:
			return offset
		}
	}

	nearEnd := file.length() - min(file.length(), 100)
	starts := [...]uint64{pick(0, window), pick(0, window), pick(0, 3*content.BlockBytes), file.length(), nearEnd}
	off = starts[m.rnd.IntN(len(starts))]
	off = min(off, window-1)

	reaches := [...]uint64{200, 200, 3 * content.BlockBytes, 10 * content.BlockBytes, 150 * content.BlockBytes}
	end = pick(off, reaches[m.rnd.IntN(len(reaches))])
	end = max(end, off+1)
	return off, min(end, window)
}

// step makes one change, and returns the file that it may have affected.
func (m *fileModel) step() *plainFile {
	m.t.Helper()
	i := m.rnd.IntN(len(m.files))
	file := m.files[i]
	off, end := m.span(file)

	switch percent := m.rnd.IntN(100); {
	case percent < 55:
		data := noise(m.rnd.Uint64(), int(end-off))
		bulk := percent < 30
		m.ok(m.write(file.ino, file.base+off, data, bulk))
		file.mark(&file.data, off, end)
		copy(file.bytes[off:], data)
	case percent < 67:
		m.ok(m.truncate(file.ino, file.base+off))
		file.grow(off)
		file.drop(off, uint64(len(file.bytes)))
		file.size = file.base + off
		file.inline = file.inline || file.size == 0
	case percent < 78:
		m.ok(m.punch(file.ino, file.base+off, end-off))
		if end >= file.length() {
			end = schema.RoundUp(file.length(), content.BlockBytes)
		}
		if off < file.length() {
			file.drop(off, end)
		}
	case percent < 86:
		m.ok(m.allocate(file.ino, file.base+off, end-off))
		file.mark(&file.allocated, off, end)
	case percent < 88:
		m.remove(fmt.Sprint(i))
		m.renew(i)
	case percent < 92:
		m.fold()
	default:
		// These folds arrive late, after other entries may have changed their blocks.
		fresh := m.folds().Payload
		m.propose(Entry{Kind: EntryFold, Payload: m.stale}, nil)
		m.stale = fresh
	}
	return m.files[i]
}

// compare checks one file of a site that has applied the whole log.
func (m *fileModel) compare(node *site, file *plainFile) {
	m.t.Helper()
	inode := node.inode(file.ino)
	if used, _ := file.space(); inode.Size != file.size || inode.Used != used || inode.Inline != file.inline {
		m.t.Fatalf("at %d: %+v, want size %d, used %d, inline %t",
			node.v.Applied(), inode, file.size, used, file.inline)
	}

	if file.length() == 0 {
		return
	}
	node.wantData(file.ino, file.base, file.bytes[:file.length()])
	off := m.rnd.Uint64N(file.length())
	node.wantData(file.ino, file.base+off, file.bytes[off:min(file.length(), off+5000)])

	if file.inline {
		return
	}
	node.v.View(func(tx *Tx) {
		for _, hole := range []bool{false, true} {
			want := off
			for want < file.length() && file.data[want/content.BlockBytes] == hole {
				want = schema.RoundUp(want+1, content.BlockBytes)
			}
			want = min(file.base+want, file.size)

			if got, _, status := tx.Files.Seek(inode, file.base+off, hole); got != want || status != nfsstatus.OK {
				m.t.Fatalf("at %d: seek from %d, hole %t: %d, %v, want %d",
					tx.meta.Index, file.base+off, hole, got, status, want)
			}
		}
	})

	for block := range uint64(modelBlocks) {
		reserved := node.mem.reserved[blockID{file: uint64(file.ino), block: file.base/content.BlockBytes + block}]
		if file.allocated[block] && !file.data[block] && !reserved {
			m.t.Fatalf("at %d: block %d of inode %d is allocated but not reserved", node.v.Applied(), block, file.ino)
		}
	}
}

// compareAll checks all of a site that has applied the whole log, and returns the bytes of data
// that it must store.
func (m *fileModel) compareAll(node *site) (stored uint64) {
	m.t.Helper()
	want := uint64(schema.InodeCost)
	for _, file := range m.files {
		m.compare(node, file)
		used, data := file.space()
		want += schema.InodeCost + schema.NameCost + used
		stored += data
	}
	if used, _ := node.v.Usage(); used != want {
		m.t.Fatalf("at %d: usage %d, want %d", node.v.Applied(), used, want)
	}

	_, err := fsck.Structure(node.mem, schema.HashName)
	check(m.t, err)
	wantIntact(m.t, node.v)
	return stored
}

// unpack checks that Unpack leaves plain files and nothing else.
func (m *fileModel) unpack() {
	for m.folds().Payload != nil {
		m.fold()
	}

	lost, err := m.v.Unpack(m.t.Context(), func(uint64) {})
	if err != nil || len(lost) > 0 {
		m.t.Fatalf("Unpack: lost %v, error %v; want neither", lost, err)
	}

	for _, file := range m.files {
		got := make([]byte, len(file.bytes))
		check(m.t, m.mem.ReadObject(uint64(file.ino), int64(file.base), got))
		if !file.inline && !bytes.Equal(got, file.bytes[:]) {
			m.t.Errorf("the object of inode %d is not a copy of the file", file.ino)
		}
	}

	stored := m.compareAll(m.site)
	if host := m.hostBytes(); host != stored {
		m.t.Errorf("after unpacking, the host stores %d bytes, want the %d bytes of data", host, stored)
	}
}
