package repository

import (
	"bytes"
	"context"
	"encoding/binary"
	"maps"
	"math"
	"slices"
	"sort"

	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/xdr"
)

// table refers to a sorted run of records.
type table struct {
	Index   place  `json:"index"`
	Records uint64 `json:"records"`
	// Bytes is the length of its extents, without holes.
	Bytes uint64 `json:"bytes"`
	// Spare means that the packs with its records have spare copies, unlike those of early builds.
	Spare bool `json:"spare,omitempty"`
}

// index lists the blocks of a table, and the packs that its extents point into.
type index struct {
	blocks []block
	packs  map[objectID]packUse
}

// block refers to a frame of records.
type block struct {
	first key
	frame place
}

// packUse says how many of a pack's bytes of file data a table refers to.
type packUse struct{ live, total uint64 }

func (x *index) encode() []byte {
	e := xdr.NewEncoder(nil)
	e.Uint32(uint32(len(x.blocks)))
	for i := range x.blocks {
		x.blocks[i].first.encode(e)
		x.blocks[i].frame.encode(e)
	}

	// The packs need no count, because they take the rest of the frame.
	for id, use := range x.packs {
		id.encode(e)
		e.Uint64(use.live)
		e.Uint64(use.total)
	}
	return e.Bytes()
}

// rawIndex is an index whose entries are still encoded, which takes a fraction of the memory.
type rawIndex struct {
	blockCount    uint32
	blocks, packs []byte
}

// splitIndex checks an encoded index, and finds its parts.
func splitIndex(b []byte) (rawIndex, error) {
	const countBytes, packEntryBytes = 4, 28

	d := xdr.NewDecoder(b)
	count := d.Uint32()
	for n := count; n > 0 && d.Err() == nil; n-- {
		decodeKey(d)
		decodePlace(d)
	}
	if d.Err() != nil || d.Remaining()%packEntryBytes != 0 {
		return rawIndex{}, damaged("a table has a malformed index")
	}

	end := len(b) - d.Remaining()
	return rawIndex{blockCount: count, blocks: b[countBytes:end], packs: b[end:]}, nil
}

func (x rawIndex) eachBlock(yield func(block) bool) {
	for d := xdr.NewDecoder(x.blocks); d.Remaining() > 0; {
		if !yield(block{first: decodeKey(d), frame: decodePlace(d)}) {
			return
		}
	}
}

func (x rawIndex) eachPack(yield func(objectID, packUse) bool) {
	for d := xdr.NewDecoder(x.packs); d.Remaining() > 0; {
		if !yield(decodeID(d), packUse{live: d.Uint64(), total: d.Uint64()}) {
			return
		}
	}
}

func (f *frameReader) index(ctx context.Context, t table) (rawIndex, error) {
	frame, err := f.read(ctx, t.Index, f.repo.limits.blockBytes)
	if err != nil {
		return rawIndex{}, err
	}
	return splitIndex(frame)
}

// indexes returns the indexes of tables. Only a merge needs their packs.
func (f *frameReader) indexes(ctx context.Context, tables []table, withPacks bool) ([]*index, error) {
	stack := make([]*index, len(tables))
	for i, table := range tables {
		raw, err := f.index(ctx, table)
		if err != nil {
			return nil, err
		}

		stack[i] = &index{blocks: slices.AppendSeq(make([]block, 0, raw.blockCount), raw.eachBlock)}
		if withPacks {
			stack[i].packs = maps.Collect(raw.eachPack)
		}
	}
	return stack, nil
}

// block returns the records of a frame. They are cached, and must not be modified.
func (f *frameReader) block(ctx context.Context, start place) ([]record, error) {
	if records, ok := f.blocks.get(start); ok {
		return records, nil
	}

	// The length is only a guess for the first request. The frame is compressed.
	frame, err := f.read(ctx, start, f.repo.limits.blockBytes/2)
	if err != nil {
		return nil, err
	}
	records, err := decodeBlock(frame)
	if err != nil {
		return nil, err
	}

	f.blocks.put(start, records, decodedBytes(frame, records))
	return records, nil
}

// decodedBytes estimates the memory of a block and its records.
func decodedBytes(block []byte, records []record) int {
	// The block counts twice: the records' strings are copies of it, and their xattr values alias
	// it.
	size := 2*len(block) + cap(records)*recordBytes
	for i := range records {
		if attr := records[i].attr; attr != nil {
			size += attr.Bytes()
		}
	}
	return size
}

// scan returns the records of the files from first to last in a stack of tables.
func (f *frameReader) scan(ctx context.Context, stack []*index, first, last schema.FileID) source {
	var sources []source
	for _, index := range stack {
		sources = append(sources, f.scanTable(ctx, index, first, last))
	}
	return merged(sources)
}

// scanTable is like scan for a single table.
func (f *frameReader) scanTable(ctx context.Context, index *index, first, last schema.FileID) source {
	return f.scanTableFrom(ctx, index, key{id: first, kind: kindInode}, last)
}

// scanTableFrom is like scanTable, and can begin within a file's records.
func (f *frameReader) scanTableFrom(ctx context.Context, index *index, start key, last schema.FileID) source {
	// The scan begins in the last block that does not start after that key.
	after := sort.Search(len(index.blocks), func(i int) bool { return index.blocks[i].first.compare(&start) > 0 })
	blocks := index.blocks[max(0, after-1):]

	var rest []record // of the current block
	return func() (*record, error) {
		for len(rest) == 0 {
			if len(blocks) == 0 || blocks[0].first.id > last {
				return nil, nil
			}
			records, err := f.block(ctx, blocks[0].frame)
			if err != nil {
				return nil, err
			}
			blocks = blocks[1:]
			skip := sort.Search(len(records), func(i int) bool { return records[i].compare(&start) >= 0 })
			rest = records[skip:]
		}

		rec := &rest[0]
		if rec.id > last {
			return nil, nil
		}
		rest = rest[1:]
		return rec, nil
	}
}

// tableWriter collects the records of a new table in blocks, and builds its index.
type tableWriter struct {
	packer packer
	block  *xdr.Encoder
	table  table
	index  *index
}

// add appends a record, which must follow the previous one in order.
func (w *tableWriter) add(ctx context.Context, rec *record) error {
	if len(w.block.Bytes()) == 0 {
		w.index.blocks = append(w.index.blocks, block{first: rec.key, frame: w.packer.nextPlace()})
	}

	w.table.Records++
	// Only an extent with data refers to a pack.
	if rec.frame != (place{}) {
		w.table.Bytes += rec.len
		use := w.index.packs[rec.frame.Pack]
		use.live += rec.len
		w.index.packs[rec.frame.Pack] = use
	}

	rec.encode(w.block)
	if len(w.block.Bytes()) < w.packer.session.repo.limits.blockBytes {
		return nil
	}
	return w.endBlock(ctx)
}

// endBlock passes the collected records to the packer.
func (w *tableWriter) endBlock(ctx context.Context) error {
	encoded := w.block.Bytes()
	w.block = xdr.NewEncoder(encoded[:0])
	if len(encoded) == 0 {
		return nil
	}
	return w.packer.add(ctx, encoded)
}

// finish stores the last block and the index. total returns the bytes of file data in a pack.
func (w *tableWriter) finish(ctx context.Context, total func(objectID) uint64) error {
	if err := w.endBlock(ctx); err != nil {
		return err
	}

	for id, use := range w.index.packs {
		w.index.packs[id] = packUse{live: use.live, total: total(id)}
	}
	w.table.Index = w.packer.nextPlace()
	if err := w.packer.add(ctx, w.index.encode()); err != nil {
		return err
	}
	return w.packer.flush(ctx)
}

// writeTable writes a table. fill must pass its records to add in the order of their keys. total
// returns the bytes of file data in a pack, and is called after fill has returned.
func (s *Session) writeTable(
	ctx context.Context, total func(objectID) uint64, fill func(add func(*record) error) error,
) (table, *index, error) {
	writer := &tableWriter{
		packer: packer{session: s, spare: true},
		block:  xdr.NewEncoder(nil),
		table:  table{Spare: true},
		index:  &index{packs: map[objectID]packUse{}},
	}
	defer writer.packer.abandon()

	add := func(rec *record) error { return writer.add(ctx, rec) }
	if err := fill(add); err != nil {
		return table{}, nil, err
	}
	if err := writer.finish(ctx, total); err != nil {
		return table{}, nil, err
	}
	return writer.table, writer.index, nil
}

// merge replaces tree.Tables[from:] with a single table, and returns its index. If move is not nil,
// the data in the packs for which it reports true is copied to new packs.
func (s *Session) merge(ctx context.Context, tree *tree, from int, move func(objectID) bool) (*index, error) {
	reader := s.repo.newScanReader()
	moved := s.newDataWriter()
	defer moved.abandon()

	stack, err := reader.indexes(ctx, tree.Tables[from:], true /* withPacks */)
	if err != nil {
		return nil, err
	}

	// A pack's total is known either to the writer of the moved data or to the tables that use it.
	total := func(pack objectID) uint64 {
		size := moved.totals[pack]
		for _, index := range stack {
			size = max(size, index.packs[pack].total)
		}
		return size
	}

	fill := func(add func(*record) error) error {
		records := reader.scan(ctx, stack, 0, math.MaxUint64)
		err := records.each(func(rec *record) error {
			// In the oldest table, a tombstone has nothing left to hide.
			if from == 0 && rec.isTombstone() {
				return nil
			}
			mustMove := move != nil && rec.skip != skipLost && move(rec.frame.Pack)
			if !mustMove {
				return add(rec)
			}

			data, err := reader.data(ctx, rec)
			if err != nil {
				return err
			}
			return moved.write(ctx, rec.key, data, func(extent record) error { return add(&extent) })
		})
		if err != nil {
			return err
		}
		return moved.flush(ctx)
	}

	written, index, err := s.writeTable(ctx, total, fill)
	if err != nil {
		return nil, err
	}

	// Clip forces a copy, because the slice may be shared with the tree of the base backup.
	tree.Tables = append(slices.Clip(tree.Tables[:from]), written)
	return index, nil
}

// concatenate is like merge if each table begins after the previous one ends, as those of a full
// backup do. It then writes only an index of their blocks, where merges would copy each record
// about ten times in a hundred million files. It does nothing if the tables overlap.
func (s *Session) concatenate(ctx context.Context, tree *tree, from int) (joined bool, _ error) {
	reader := s.repo.newScanReader()
	result := table{Spare: true}
	var blocks, packs [][]byte
	var blockCount uint32
	var last *record

	for _, part := range tree.Tables[from:] {
		raw, err := reader.index(ctx, part)
		if err != nil || !part.Spare {
			return false, err
		}
		last, err = reader.lastIfAfter(ctx, raw, last)
		if last == nil {
			return false, err
		}

		// The tables of a tree have no pack of file data in common.
		packs = append(packs, raw.packs)
		blocks = append(blocks, raw.blocks)
		blockCount += raw.blockCount
		result.Records += part.Records
		result.Bytes += part.Bytes
	}

	writer := packer{session: s, spare: true}
	defer writer.abandon()
	result.Index = writer.nextPlace()
	header := [][]byte{binary.BigEndian.AppendUint32(nil, blockCount)}
	if err := writer.add(ctx, bytes.Join(slices.Concat(header, blocks, packs), nil)); err != nil {
		return false, err
	}
	if err := writer.flush(ctx); err != nil {
		return false, err
	}

	// Clip forces a copy, because the slice may be shared with the tree of the base backup.
	tree.Tables = append(slices.Clip(tree.Tables[:from]), result)
	return true, nil
}

// lastIfAfter returns the last record of a table, or nil unless the table lies wholly after
// previous. previous may be nil.
func (f *frameReader) lastIfAfter(ctx context.Context, raw rawIndex, previous *record) (*record, error) {
	var lastBlock block
	for lastBlock = range raw.eachBlock {
		if previous != nil && !previous.precedes(&lastBlock.first) {
			return nil, nil
		}
	}
	if raw.blockCount == 0 {
		return nil, nil
	}

	records, err := f.block(ctx, lastBlock.frame)
	if len(records) == 0 {
		return nil, err
	}
	return &records[len(records)-1], nil
}

// mergeSimilar merges the newest tables until each is more than twice as large as all newer ones
// together. It never touches the oldest table, which only compact merges.
func (s *Session) mergeSimilar(ctx context.Context, tree *tree) error {
	from := len(tree.Tables)
	var newerRecords uint64
	for from > 1 {
		records := tree.Tables[from-1].Records
		dwarfsNewer := newerRecords > 0 && records > 2*newerRecords
		if dwarfsNewer {
			break
		}
		newerRecords += records
		from--
	}

	if len(tree.Tables[from:]) < 2 {
		return nil
	}

	joined, err := s.concatenate(ctx, tree, from)
	if joined || err != nil {
		return err
	}
	_, err = s.merge(ctx, tree, from, nil /* move */)
	return err
}

// compact merges all tables of a tree, if worthMerging finds that enough of their content seems to
// be deleted or overwritten. usage is the number of bytes that the export uses in the volume.
func (s *Session) compact(ctx context.Context, tree *tree, usage uint64) error {
	if len(tree.Tables) == 0 {
		return nil
	}
	if len(tree.Tables) == 1 {
		// A single table hides nothing, so it sets the baseline for worthMerging.
		tree.Excess = int64(tree.Tables[0].Bytes - usage)
		return nil
	}
	slack := s.repo.limits.slackBytes
	if !tree.worthMerging(usage, slack) {
		return nil
	}

	joined, err := s.concatenate(ctx, tree, 0 /* from */)
	if err != nil {
		return err
	}
	if joined {
		tree.Excess = int64(tree.Tables[0].Bytes - usage)
		return nil
	}

	index, err := s.merge(ctx, tree, 0 /* from */, nil /* move */)
	if err != nil {
		return err
	}
	live := tree.Tables[0].Bytes
	tree.Excess = int64(live - usage)

	// Only the merged index tells which packs are mostly dead. A second pass copies the rest of
	// their data, if that frees more than a tenth of the live bytes plus the slack.
	mostlyDead := func(pack objectID) bool { return index.packs[pack].live < index.packs[pack].total/2 }
	var dead uint64
	for pack, use := range index.packs {
		if mostlyDead(pack) {
			dead += use.total - use.live
		}
	}
	tolerated := live/10 + uint64(slack)
	if dead <= tolerated {
		return nil
	}
	_, err = s.merge(ctx, tree, 0 /* from */, mostlyDead)
	return err
}

// worthMerging reports whether more than a fifth of the tables' data seems to be hidden by newer
// records, or the tables have far outgrown the oldest one. usage is the number of bytes that the
// export uses in the volume, and slack is the number of hidden bytes that are never worth a merge.
func (t *tree) worthMerging(usage uint64, slack int64) bool {
	var records, held uint64
	for _, table := range t.Tables {
		records += table.Records
		held += table.Bytes
	}

	// What the tables hold beyond the usage was deleted or overwritten, apart from the excess that
	// they had even right after a merge.
	hidden := int64(held-usage) - t.Excess
	muchHidden := hidden > int64(held/5)+slack

	// The usage of sparse files may mislead, so growth beyond the oldest table counts too.
	oldest := t.Tables[0]
	dataGrown := held > 2*oldest.Bytes+uint64(slack)
	recordsGrown := records > oldest.Records*3/2
	return muchHidden || dataGrown || recordsGrown
}

// memtable collects changes as the records of a table.
type memtable struct {
	files map[schema.FileID]*fileRecords
	bytes int
}

type fileRecords struct {
	inode   *record
	entries map[string]schema.FileID
	extents []record // sorted
}

// file returns the records of a file, and accounts for the memory of a change to them.
func (m *memtable) file(id schema.FileID) *fileRecords {
	m.bytes += 2 * recordBytes

	file := m.files[id]
	if file == nil {
		file = new(fileRecords)
		if m.files == nil {
			m.files = map[schema.FileID]*fileRecords{}
		}
		m.files[id] = file
	}
	return file
}

// setInode records a ChangeInode or a ChangeGone.
func (m *memtable) setInode(change *snapdiff.Change) {
	file := m.file(change.ID)
	inode := &record{key: key{id: change.ID, kind: kindInode}, wipe: change.Kind == snapdiff.ChangeGone}
	if inode.wipe {
		file.entries = nil
	} else {
		// The record outlives the change, so it gets its own copy of the attributes.
		inode.attr = cloneAttr(&change.Attr)
		m.bytes += change.Attr.Bytes()

		// The old data remains up to the new size. A fresh or deleted file keeps none, so its cut
		// is 0.
		if !change.Fresh {
			inode.cut = change.Attr.Size
		}
	}

	// The inode hides only what is in older tables, so the extents in this one must be cut here. If
	// this table already has an inode record for the file, the new record must also hide everything
	// that the earlier one hid.
	file.replace(inode.cut, math.MaxUint64)
	if file.inode != nil {
		inode.cut = min(inode.cut, file.inode.cut)
		inode.wipe = inode.wipe || file.inode.wipe
	}
	file.inode = inode
}

// cloneAttr returns a copy of attributes that shares no bytes with them.
func cloneAttr(attr *snapdiff.FileAttr) *snapdiff.FileAttr {
	clone := new(*attr)
	clone.Xattrs = slices.Clone(attr.Xattrs)
	for i, xattr := range attr.Xattrs {
		clone.Xattrs[i].Value = bytes.Clone(xattr.Value)
	}
	return clone
}

// setEntry records a directory entry, or its removal if child is 0.
func (m *memtable) setEntry(dir schema.FileID, name string, child schema.FileID) {
	file := m.file(dir)
	if file.entries == nil {
		file.entries = map[string]schema.FileID{}
	}
	file.entries[name] = child
	m.bytes += len(name)
}

// setExtent records an extent. It never fails, and returns an error only to fit dataWriter.write.
func (m *memtable) setExtent(extent record) error {
	if extent.len > 0 {
		m.file(extent.id).replace(extent.off, extent.end(), extent)
	}
	return nil
}

// replace removes the extents in [from, to), and puts the given ones, if any, in their place.
func (f *fileRecords) replace(from, to uint64, with ...record) {
	extents := f.extents
	first := sort.Search(len(extents), func(i int) bool { return extents[i].end() > from })
	end := sort.Search(len(extents), func(i int) bool { return extents[i].off >= to })

	// The extents at the edges keep their parts outside the range.
	if first < end {
		if head := &extents[first]; head.off < from {
			with = slices.Insert(with, 0, head.clip(0, from))
		}
		if tail := &extents[end-1]; tail.end() > to {
			with = append(with, tail.clip(to, math.MaxUint64))
		}
	}
	f.extents = slices.Replace(extents, first, end, with...)
}

// each yields the records in order.
func (m *memtable) each(yield func(*record) error) error {
	for _, id := range slices.Sorted(maps.Keys(m.files)) {
		file := m.files[id]
		if file.inode != nil {
			if err := yield(file.inode); err != nil {
				return err
			}
		}

		for _, name := range slices.Sorted(maps.Keys(file.entries)) {
			rec := &record{key: key{id: id, kind: kindEntry, name: name}, child: file.entries[name]}
			if err := yield(rec); err != nil {
				return err
			}
		}

		for i := range file.extents {
			if err := yield(&file.extents[i]); err != nil {
				return err
			}
		}
	}
	return nil
}
