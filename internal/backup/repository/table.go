package repository

import (
	"bytes"
	"context"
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

type block struct {
	first key
	at    place
}

// packUse says how many of a pack's bytes of file data a table refers to.
type packUse struct{ live, total uint64 }

func (x *index) encode() []byte {
	e := xdr.NewEncoder(nil)
	e.Uint32(uint32(len(x.blocks)))
	for i := range x.blocks {
		x.blocks[i].first.encode(e)
		x.blocks[i].at.encode(e)
	}
	for id, use := range x.packs {
		id.encode(e)
		e.Uint64(use.live)
		e.Uint64(use.total)
	}
	return e.Bytes()
}

func decodeIndex(b []byte) (*index, error) {
	d := xdr.NewDecoder(b)
	x := &index{packs: map[objectID]packUse{}}
	for n := d.Uint32(); n > 0 && d.Err() == nil; n-- {
		x.blocks = append(x.blocks, block{decodeKey(d), decodePlace(d)})
	}
	for d.Remaining() > 0 && d.Err() == nil {
		id := decodeID(d)
		x.packs[id] = packUse{d.Uint64(), d.Uint64()}
	}
	if d.Err() != nil {
		return nil, damaged("a table has a malformed index")
	}
	return x, nil
}

func (f *frameReader) index(ctx context.Context, t table) (*index, error) {
	b, err := f.read(ctx, t.Index, f.r.limits.block)
	if err != nil {
		return nil, err
	}
	return decodeIndex(b)
}

func (f *frameReader) indexes(ctx context.Context, tables []table) (all []*index, err error) {
	all = make([]*index, len(tables))
	for i := 0; i < len(tables) && err == nil; i++ {
		all[i], err = f.index(ctx, tables[i])
	}
	return all, err
}

func (f *frameReader) block(ctx context.Context, at place) ([]record, error) {
	all, ok := f.blocks.get(at)
	if ok {
		return all, nil
	}
	b, err := f.read(ctx, at, f.r.limits.block/2)
	if err == nil {
		all, err = decodeBlock(b)
	}
	if err == nil {
		f.blocks.put(at, all, decodedBytes(b, all))
	}
	return all, err
}

// decodedBytes estimates the memory of a block and its records.
func decodedBytes(block []byte, records []record) int {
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
	for _, x := range stack {
		start := key{id: first, kind: kindInode}
		blocks := x.blocks[max(0, sort.Search(len(x.blocks), func(i int) bool { return x.blocks[i].first.compare(&start) > 0 })-1):]
		var rest []record
		sources = append(sources, func() (_ *record, err error) {
			for len(rest) == 0 {
				if len(blocks) == 0 || blocks[0].first.id > last {
					return nil, nil
				}
				if rest, err = f.block(ctx, blocks[0].at); err != nil {
					return nil, err
				}
				blocks, rest = blocks[1:], rest[sort.Search(len(rest), func(i int) bool { return rest[i].id >= first }):]
			}
			r := &rest[0]
			if r.id > last {
				return nil, nil
			}
			rest = rest[1:]
			return r, nil
		})
	}
	return merged(sources)
}

// writeTable writes the records that fill adds. total returns the bytes of file data in a pack, and
// is called after fill has returned.
func (s *Session) writeTable(ctx context.Context, total func(objectID) uint64, fill func(add func(*record) error) error) (t table, _ *index, err error) {
	p, x, e := packer{s: s, spare: true}, &index{packs: map[objectID]packUse{}}, xdr.NewEncoder(nil)
	defer p.wait() // flush reports it, unless there is another error
	endBlock := func() error {
		b := e.Bytes()
		e = xdr.NewEncoder(b[:0])
		if len(b) == 0 {
			return nil
		}
		return p.add(ctx, b)
	}
	err = fill(func(r *record) error {
		if len(e.Bytes()) == 0 {
			x.blocks = append(x.blocks, block{r.key, p.next()})
		}
		t.Records++
		if r.at != (place{}) {
			t.Bytes += r.len
			x.packs[r.at.Pack] = packUse{live: x.packs[r.at.Pack].live + r.len}
		}
		r.encode(e)
		if len(e.Bytes()) < s.r.limits.block {
			return nil
		}
		return endBlock()
	})
	if err == nil {
		err = endBlock()
	}
	if err != nil {
		return t, nil, err
	}
	for id, use := range x.packs {
		x.packs[id] = packUse{use.live, total(id)}
	}
	t.Index = p.next()
	t.Spare = true
	if err := p.add(ctx, x.encode()); err != nil {
		return t, nil, err
	}
	return t, x, p.flush(ctx)
}

// merge replaces the tables of a tree from a position on by one. The data in the packs for which
// move reports true is copied.
func (s *Session) merge(ctx context.Context, t *tree, from int, move func(objectID) bool) (*index, error) {
	f := s.r.newFrameReader()
	data := s.newDataWriter()
	defer data.wait() // flush reports it, unless there is another error
	stack, err := f.indexes(ctx, t.Tables[from:])
	if err != nil {
		return nil, err
	}
	total := func(id objectID) uint64 {
		n := data.totals[id]
		for _, x := range stack {
			n = max(n, x.packs[id].total)
		}
		return n
	}
	one, x, err := s.writeTable(ctx, total, func(add func(*record) error) error {
		err := f.scan(ctx, stack, 0, math.MaxUint64).each(func(r *record) error {
			switch {
			case from == 0 && r.isTombstone():
				return nil
			case move == nil || r.skip == skipLost || !move(r.at.Pack):
				return add(r)
			}
			b, err := f.data(ctx, r)
			if err != nil {
				return err
			}
			return data.write(ctx, r.key, b, func(e record) error { return add(&e) })
		})
		if err != nil {
			return err
		}
		return data.flush(ctx)
	})
	if err == nil {
		t.Tables = append(t.Tables[:from:from], one)
	}
	return x, err
}

// mergeSimilar merges the newest tables until each is more than twice as large as all newer ones
// together. It leaves the oldest table to compact.
func (s *Session) mergeSimilar(ctx context.Context, t *tree) error {
	from, above := len(t.Tables), uint64(0)
	for from > 1 && (above == 0 || t.Tables[from-1].Records <= 2*above) {
		from--
		above += t.Tables[from].Records
	}
	if from >= len(t.Tables)-1 {
		return nil
	}
	_, err := s.merge(ctx, t, from, nil)
	return err
}

// compact drops what is hidden in a tree, if that seems to be a fair part of it. usage is the
// export's number of bytes.
func (s *Session) compact(ctx context.Context, t *tree, usage uint64) error {
	if len(t.Tables) < 2 {
		if len(t.Tables) == 1 {
			t.Excess = int64(t.Tables[0].Bytes - usage)
		}
		return nil
	}
	var records, held uint64
	for _, x := range t.Tables {
		records = records + x.Records
		held = held + x.Bytes
	}
	// The usage reveals deleted files. The other tests are for sparse files, whose usage may
	// mislead.
	base, slack := t.Tables[0], s.r.limits.slack
	if hidden := int64(held-usage) - t.Excess; hidden <= int64(held/5)+slack && held <= 2*base.Bytes+uint64(slack) && records <= base.Records*3/2 {
		return nil
	}
	x, err := s.merge(ctx, t, 0, nil)
	if err != nil {
		return err
	}
	t.Excess = int64(t.Tables[0].Bytes - usage)
	sparse := func(id objectID) bool { return x.packs[id].live < x.packs[id].total/2 }
	var dead uint64
	for id, use := range x.packs {
		if sparse(id) {
			dead += use.total - use.live
		}
	}
	if dead > t.Tables[0].Bytes/10+uint64(slack) {
		_, err = s.merge(ctx, t, 0, sparse)
	}
	return err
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

func (m *memtable) file(id schema.FileID) *fileRecords {
	m.bytes += 2 * recordBytes
	f := m.files[id]
	if f == nil {
		f = new(fileRecords)
		if m.files == nil {
			m.files = map[schema.FileID]*fileRecords{}
		}
		m.files[id] = f
	}
	return f
}

// setInode records a ChangeInode or a ChangeGone.
func (m *memtable) setInode(c *snapdiff.Change) {
	f := m.file(c.ID)
	r := &record{key: key{id: c.ID, kind: kindInode}, wipe: c.Kind == snapdiff.ChangeGone}
	if r.wipe {
		f.entries = nil
	} else {
		r.attr = new(c.Attr)
		r.attr.Xattrs = slices.Clone(c.Attr.Xattrs)
		for i, x := range c.Attr.Xattrs {
			r.attr.Xattrs[i].Value = bytes.Clone(x.Value)
		}
		m.bytes += c.Attr.Bytes()
		if !c.Fresh {
			r.cut = c.Attr.Size
		}
	}
	f.replace(r.cut, math.MaxUint64)
	if f.inode != nil {
		r.cut = min(r.cut, f.inode.cut)
		r.wipe = r.wipe || f.inode.wipe
	}
	f.inode = r
}

func (m *memtable) setEntry(dir schema.FileID, name string, child schema.FileID) {
	f := m.file(dir)
	if f.entries == nil {
		f.entries = map[string]schema.FileID{}
	}
	f.entries[name] = child
	m.bytes += len(name)
}

func (m *memtable) setExtent(e record) error {
	if e.len > 0 {
		m.file(e.id).replace(e.off, e.end(), e)
	}
	return nil
}

// replace replaces the extents in a range.
func (f *fileRecords) replace(from, to uint64, with ...record) {
	all := f.extents
	i := sort.Search(len(all), func(i int) bool { return all[i].end() > from })
	j := sort.Search(len(all), func(i int) bool { return all[i].off >= to })
	if i < j && all[i].off < from {
		with = slices.Insert(with, 0, all[i].clip(0, from))
	}
	if i < j && all[j-1].end() > to {
		with = append(with, all[j-1].clip(to, math.MaxUint64))
	}
	f.extents = slices.Replace(all, i, j, with...)
}

// each yields the records in order.
func (m *memtable) each(yield func(*record) error) (err error) {
	for _, id := range slices.Sorted(maps.Keys(m.files)) {
		f := m.files[id]
		if f.inode != nil && err == nil {
			err = yield(f.inode)
		}
		for _, name := range slices.Sorted(maps.Keys(f.entries)) {
			if err == nil {
				err = yield(&record{key: key{id: id, kind: kindEntry, name: name}, child: f.entries[name]})
			}
		}
		for i := 0; i < len(f.extents) && err == nil; i++ {
			err = yield(&f.extents[i])
		}
	}
	return err
}
