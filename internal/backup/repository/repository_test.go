package repository

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"net/netip"
	"os"
	"reflect"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"holdfast/internal/backup/bucket"
	"holdfast/internal/volume"
	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/xdr"
)

var (
	testKey   = []byte("0123456789abcdef0123456789abcdef\n")
	testOwner = Owner{ID: "1", Name: "the test"}
	errAway   = errors.New("the bucket is away")
)

// memory is a bucket whose handles can fail or pause.
type memory struct {
	mu      *sync.Mutex
	objects map[string][]byte
	before  func(op string) error
}

func newMemory() *memory { return &memory{mu: new(sync.Mutex), objects: map[string][]byte{}} }

func (m *memory) with(before func(op string) error) *memory { return &memory{m.mu, m.objects, before} }

func (m *memory) do(op string, f func()) error {
	if m.before != nil {
		if err := m.before(op); err != nil {
			return err
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	f()
	return nil
}

func (m *memory) String() string { return "memory" }

func (m *memory) Put(_ context.Context, name string, data []byte) error {
	return m.do("put", func() { m.objects[name] = data })
}

func (m *memory) Delete(_ context.Context, name string) error {
	return m.do("delete", func() { delete(m.objects, name) })
}

func (m *memory) Get(_ context.Context, name string, off, n int64) (b []byte, err error) {
	var ok bool
	if err = m.do("get", func() { b, ok = m.objects[name] }); err == nil && !ok {
		err = fs.ErrNotExist
	}
	if n > 0 {
		b = b[min(off, int64(len(b))):min(off+n, int64(len(b)))]
	}
	return b, err
}

func (m *memory) List(_ context.Context, dir string) (names []string, err error) {
	err = m.do("list", func() {
		for name := range m.objects {
			if rest, ok := strings.CutPrefix(name, dir+"/"); ok || dir == "" {
				rest, _, _ = strings.Cut(rest, "/")
				names = append(names, rest)
			}
		}
	})
	slices.Sort(names)
	return names, err
}

func (m *memory) size() (n int) {
	for _, b := range m.objects {
		n += len(b)
	}
	return n
}

// model is a dataset to which changes are applied in the plainest way.
type model map[schema.FileID]*modelFile

type modelFile struct {
	attr    snapdiff.FileAttr
	data    []byte
	entries map[string]schema.FileID
}

func (m model) apply(c snapdiff.Change) {
	f := m[c.ID]
	switch c.Kind {
	case snapdiff.ChangeInode:
		if f == nil {
			f = &modelFile{entries: map[string]schema.FileID{}}
			m[c.ID] = f
		}
		if c.Fresh {
			f.data = nil
		}
		f.attr = c.Attr
		f.data = append(f.data[:min(len(f.data), int(c.Attr.Size))], make([]byte, max(0, int(c.Attr.Size)-len(f.data)))...)
	case snapdiff.ChangeData:
		copy(f.data[c.Off:c.Off+uint64(len(c.Data))], c.Data)
	case snapdiff.ChangeZero:
		clear(f.data[c.Off : c.Off+c.Len])
	case snapdiff.ChangeLink:
		f.entries[c.Name] = c.Child
	case snapdiff.ChangeUnlink:
		delete(f.entries, c.Name)
	case snapdiff.ChangeGone:
		delete(m, c.ID)
	}
}

// paths describes each name below a file.
func (m model) paths(id schema.FileID, path string, into map[string]string) map[string]string {
	f := m[id]
	into[path] = fmt.Sprintf("%v %x", f.attr, checksum(nil, f.data)[:6])
	for name, child := range f.entries {
		m.paths(child, path+"/"+name, into)
	}
	return into
}

func (m model) tree() map[string]string { return m.paths(schema.RootID, "", map[string]string{}) }

// history makes random changes to a model, and remembers the state at each backup.
type history struct {
	rand    *rand.Rand
	model   model
	changes []snapdiff.Change
	ends    map[string]int
	states  map[string]map[string]string
	sent    int  // changes that were passed to a session
	early   bool // files have neither ACLs nor inode numbers
}

func newHistory(seed uint64) *history {
	h := &history{rand: rand.New(rand.NewPCG(seed, 0)), model: model{}, ends: map[string]int{}, states: map[string]map[string]string{}}
	h.do(snapdiff.Change{Kind: snapdiff.ChangeInode, ID: schema.RootID, Attr: snapdiff.FileAttr{Type: schema.TypeDir}})
	return h
}

func (h *history) do(changes ...snapdiff.Change) {
	for _, c := range changes {
		h.model.apply(c)
		h.changes = append(h.changes, c)
	}
}

func (h *history) bytes(n uint64) []byte {
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(h.rand.Uint32())
	}
	return b
}

func (h *history) remove(id schema.FileID) {
	for _, dir := range slices.Sorted(maps.Keys(h.model)) {
		for _, name := range slices.Sorted(maps.Keys(h.model[dir].entries)) {
			if h.model[dir].entries[name] == id {
				h.do(snapdiff.Change{Kind: snapdiff.ChangeUnlink, ID: dir, Name: name})
			}
		}
	}
	h.do(snapdiff.Change{Kind: snapdiff.ChangeGone, ID: id})
}

// churn uses few IDs, so that files return after they were deleted, as after a rollback.
func (h *history) churn(steps int) {
	for range steps {
		id, dir := schema.FileID(2+h.rand.IntN(24)), schema.FileID(1+h.rand.IntN(4))
		if h.model[dir] == nil {
			dir = schema.RootID
		}
		attr := snapdiff.FileAttr{Type: schema.TypeFile, Size: 1 + h.rand.Uint64N(2000), Mtime: int64(len(h.changes)), Xattrs: []schema.Xattr{{Name: "x", Value: h.bytes(3)}}}
		link := snapdiff.Change{Kind: snapdiff.ChangeLink, ID: dir, Name: fmt.Sprint(id, "-", h.rand.IntN(2)), Child: id}
		if id <= 4 {
			attr.Type = schema.TypeDir
			attr.Size = 0
		}
		if !h.early {
			attr.Ino = schema.Ino(100 + id)
			attr.Gen = uint32(id)
		}
		if id%2 == 0 && !h.early {
			attr.ACL, _ = acl.New([]acl.Entry{
				{Tag: acl.Owner}, {Tag: acl.User, ID: uint32(attr.Mtime)}, {Tag: acl.OwningGroup}, {Tag: acl.Mask}, {Tag: acl.Other},
			})
			if attr.Type == schema.TypeDir {
				attr.DefaultACL = acl.FromMode(uint32(id))
			}
		}
		f := h.model[id]
		switch choice := h.rand.IntN(20); {
		case f == nil:
			h.do(snapdiff.Change{Kind: snapdiff.ChangeInode, ID: id, Attr: attr}, link)
		case choice == 0 && len(f.entries) == 0:
			h.remove(id)
		case id <= 4:
		case choice == 1:
			h.do(link)
		case choice < 6:
			h.do(snapdiff.Change{Kind: snapdiff.ChangeInode, ID: id, Attr: attr, Fresh: choice == 2})
		default:
			c := snapdiff.Change{Kind: snapdiff.ChangeZero, ID: id, Off: h.rand.Uint64N(f.attr.Size)}
			c.Len = 1 + h.rand.Uint64N(f.attr.Size-c.Off)
			if choice > 8 {
				c.Kind, c.Data = snapdiff.ChangeData, h.bytes(c.Len)
			}
			h.do(c)
		}
	}
}

func (h *history) snapshot() string {
	id := fmt.Sprint("b", len(h.ends))
	h.ends[id], h.states[id] = len(h.changes), h.model.tree()
	return id
}

func (h *history) export(id string) Export {
	x := Export{Path: "/x", HasBase: true, Send: func(base string, cursor []byte, yield func([]snapdiff.Change, []byte) error) error {
		at := h.ends[base]
		if cursor != nil {
			fmt.Sscan(string(cursor), &at)
		}
		for batch := range slices.Chunk(h.changes[at:h.ends[id]], 5) {
			at = at + len(batch)
			h.sent = h.sent + len(batch)
			if err := yield(batch, fmt.Append(nil, at)); err != nil {
				return err
			}
		}
		return nil
	}}
	for _, f := range h.model {
		x.Usage.Bytes += f.attr.Size
	}
	return x
}

func openSmall(ctx context.Context, b bucket.Bucket, key []byte) (*Repository, error) {
	r, err := OpenAs(ctx, b, key, testOwner)
	if err == nil {
		r.limits = limits{frame: 700, block: 600, pack: 3000, memory: 6000, checkpoint: time.Hour}
	}
	return r, err
}

// save makes a backup unless it exists, and keeps the newest few.
func (h *history) save(ctx context.Context, b bucket.Bucket, key []byte, id string, keep int) error {
	r, err := openSmall(ctx, b, key)
	if err != nil {
		return err
	}
	s, err := r.Claim(ctx)
	if err != nil {
		return err
	}
	if _, unfinished := s.Pending(); unfinished != nil {
		if err := s.MakeRoom(ctx, func(Backup) bool { return true }); err != nil {
			return err
		}
	}
	if all := s.Backups(); !slices.ContainsFunc(all, func(b Backup) bool { return h.ends[b.ID] >= h.ends[id] }) {
		if _, err := s.Save(ctx, Backup{Name: id, ID: id}, new(Source), []Export{h.export(id)}); err != nil {
			return err
		}
	}
	all := s.Backups()
	if err := s.Prune(ctx, func(b Backup) bool { return h.ends[b.ID] >= h.ends[all[max(0, len(all)-keep)].ID] }); err != nil {
		return err
	}
	return s.Damage()
}

func ok[T any](v T, err error) func(testing.TB) T {
	return func(t testing.TB) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

func check(t testing.TB, err error) {
	t.Helper()
	ok(0, err)(t)
}

func restore(ctx context.Context, r *Repository, name string, sel Selection, m model) error {
	rd, err := r.Read(ctx, name)
	if err != nil {
		return err
	}
	return rd.Changes(ctx, sel, func(changes []snapdiff.Change, _ Position) error {
		for _, c := range changes {
			m.apply(c)
		}
		return nil
	})
}

// checkAll restores every backup, and returns their number.
func (h *history) checkAll(t *testing.T, b bucket.Bucket, key []byte) int {
	t.Helper()
	r := ok(openSmall(t.Context(), b, key))(t)
	all, err := r.Backups(t.Context())
	check(t, err)
	for _, b := range all {
		m := model{}
		check(t, restore(t.Context(), r, b.Name, Selection{Export: "/x"}, m))
		if diff := cmp.Diff(h.states[b.ID], m.tree()); diff != "" {
			t.Fatalf("backup %s (-want +got):\n%s", b.Name, diff)
		}
	}
	return len(all)
}

// TestRandomHistories makes backups while the bucket fails at random.
func TestRandomHistories(t *testing.T) {
	for seed := range uint64(2) {
		h := newHistory(seed)
		b := newMemory()
		key := [][]byte{nil, testKey}[seed%2]
		for range 20 {
			h.churn(1 + h.rand.IntN(1+h.rand.IntN(150)))
			id := h.snapshot()
			var mu sync.Mutex
			for limit := h.rand.IntN(40); ; limit += 10 {
				left := limit
				err := h.save(t.Context(), b.with(func(string) error {
					mu.Lock()
					defer mu.Unlock()
					left--
					if left < 0 {
						return errAway
					}
					return nil
				}), key, id, 3)
				if err == nil {
					break
				} else if !errors.Is(err, errAway) {
					t.Fatalf("seed %d: %v", seed, err)
				}
			}
			if n := h.checkAll(t, b, key); n != min(3, len(h.ends)) {
				t.Fatalf("seed %d: %d backups after %s", seed, n, id)
			}
		}
	}
}

func TestResumesWhereItStopped(t *testing.T) {
	h, b := newHistory(1), newMemory()
	h.churn(600)
	id := h.snapshot()
	x := h.export(id)
	send := x.Send
	x.Send = func(base string, cursor []byte, yield func([]snapdiff.Change, []byte) error) error {
		return send(base, cursor, func(c []snapdiff.Change, cursor []byte) error {
			if h.sent > len(h.changes)*3/4 {
				return errAway
			}
			return yield(c, cursor)
		})
	}
	s := ok(ok(openSmall(t.Context(), b, nil))(t).Claim(t.Context()))(t)
	if _, err := s.Save(t.Context(), Backup{Name: id, ID: id}, new(Source), []Export{x}); !errors.Is(err, errAway) || h.checkAll(t, b, nil) != 0 {
		t.Fatalf("an interrupted backup: %v", err)
	}
	h.sent = 0
	check(t, h.save(t.Context(), b, nil, id, 1))
	if h.checkAll(t, b, nil) != 1 || h.sent > len(h.changes)/3 {
		t.Errorf("%d of %d changes were sent after the interruption", h.sent, len(h.changes))
	}
}

// TestFormerWriter pauses a writer at each of its requests, while its successor makes two backups.
func TestFormerWriter(t *testing.T) {
	h, start := newHistory(2), newMemory()
	var ids []string
	for range 3 {
		h.churn(40)
		ids = append(ids, h.snapshot())
	}
	check(t, h.save(t.Context(), start, nil, ids[0], 1))
	for at, paused := 0, true; paused; at++ {
		b := newMemory()
		maps.Copy(b.objects, start.objects)
		var mu sync.Mutex
		left, successor := at, *h
		paused = false
		// The former writer may fail in any way, but must do no harm.
		_ = h.save(t.Context(), b.with(func(string) error {
			mu.Lock()
			defer mu.Unlock()
			left--
			if left == -1 {
				paused = true
				if err := errors.Join(successor.save(t.Context(), b, nil, ids[1], 1), successor.save(t.Context(), b, nil, ids[2], 1)); err != nil {
					t.Errorf("the successor at request %d: %v", at, err)
				}
			}
			return nil
		}), nil, ids[1], 1)
		if h.checkAll(t, b, nil) != 1 {
			t.Fatalf("no single backup after a pause at request %d", at)
		}
		if rd := ok(ok(Open(t.Context(), b, nil))(t).Read(t.Context(), ""))(t); paused && rd.Name != ids[2] {
			t.Fatalf("the newest backup after a pause at request %d is %s", at, rd.Name)
		}
	}
}

// TestRetentionFreesSpace deletes most files of every pack.
func TestRetentionFreesSpace(t *testing.T) {
	h, b := newHistory(3), newMemory()
	for id := schema.FileID(2); id < 202; id++ {
		h.do(snapdiff.Change{Kind: snapdiff.ChangeInode, ID: id, Attr: snapdiff.FileAttr{Type: schema.TypeFile, Size: 600}},
			snapdiff.Change{Kind: snapdiff.ChangeLink, ID: schema.RootID, Name: fmt.Sprint(id), Child: id},
			snapdiff.Change{Kind: snapdiff.ChangeData, ID: id, Data: h.bytes(600)})
	}
	check(t, h.save(t.Context(), b, nil, h.snapshot(), 2))
	full := b.size()
	for id := schema.FileID(2); id < 202; id++ {
		if id%5 != 0 {
			h.remove(id)
		}
	}
	check(t, h.save(t.Context(), b, nil, h.snapshot(), 2))
	h.checkAll(t, b, nil)
	h.remove(5)
	check(t, h.save(t.Context(), b, nil, h.snapshot(), 2))
	h.checkAll(t, b, nil)
	if b.size() > full/3 {
		t.Errorf("%d of %d bytes remain for a fifth of the files", b.size(), full)
	}
}

func TestDamageIsFound(t *testing.T) {
	for _, key := range [][]byte{nil, testKey} {
		h, b := newHistory(4), newMemory()
		h.do(snapdiff.Change{Kind: snapdiff.ChangeInode, ID: 2, Attr: snapdiff.FileAttr{Type: schema.TypeFile, Size: 9000}},
			snapdiff.Change{Kind: snapdiff.ChangeLink, ID: schema.RootID, Name: "a secret name", Child: 2},
			snapdiff.Change{Kind: snapdiff.ChangeData, ID: 2, Data: h.bytes(9000)})
		check(t, h.save(t.Context(), b, key, h.snapshot(), 1))
		verify := func() error {
			v, _ := verifyAll(t, b, key)
			return errors.Join(v.Damage...)
		}
		check(t, verify())
		plain := false
		for name, intact := range maps.Clone(b.objects) {
			plain = plain || bytes.Contains(intact, h.model[2].data[:32])
			if len(intact) == 0 {
				continue
			}
			flipped := bytes.Clone(intact)
			flipped[len(flipped)/2] ^= 1
			for how, bad := range map[string][]byte{"flipped": flipped, "truncated": intact[:len(intact)-1], "missing": nil} {
				b.objects[name] = bad
				if bad == nil {
					delete(b.objects, name)
				}
				if err := verify(); !errors.Is(err, ErrDamaged) {
					t.Errorf("%s %s: %v", how, name, err)
				}
			}
			b.objects[name] = intact
		}
		if plain != (key == nil) {
			t.Errorf("with key %q, plain text in the bucket: %v", key, plain)
		}
		delete(b.objects, slices.Min(slices.DeleteFunc(slices.Collect(maps.Keys(b.objects)), func(n string) bool { return !strings.HasPrefix(n, packsDir) })))
		if err := h.save(t.Context(), b, key, "b0", 1); !errors.Is(err, ErrDamaged) {
			t.Errorf("pruning with a missing pack: %v", err)
		}
		maps.DeleteFunc(b.objects, func(n string, _ []byte) bool { return strings.HasPrefix(n, catalogsDir) })
		if err := h.save(t.Context(), b, key, "b0", 1); !errors.Is(err, ErrDamaged) {
			t.Errorf("a backup after the catalog was lost: %v", err)
		}
	}
}

// TestDamagedOldBackup checks that a lost manifest neither stops later backups nor costs any data.
func TestDamagedOldBackup(t *testing.T) {
	h, b := newHistory(7), newMemory()
	h.churn(50)
	check(t, h.save(t.Context(), b, nil, h.snapshot(), 2))
	maps.DeleteFunc(b.objects, func(n string, _ []byte) bool { return strings.HasPrefix(n, manifestsDir) })
	before := maps.Clone(b.objects)
	h.churn(5)
	check(t, h.save(t.Context(), b, nil, h.snapshot(), 2))
	for name := range before {
		if strings.HasPrefix(name, packsDir) && b.objects[name] == nil {
			t.Errorf("%s was deleted", name)
		}
	}
	h.churn(5)
	check(t, h.save(t.Context(), b, nil, h.snapshot(), 2))
	h.checkAll(t, b, nil)
}

// TestLostPack checks that an intact backup does not expire in favor of one that lacks a pack.
func TestLostPack(t *testing.T) {
	h, b := newHistory(8), newMemory()
	h.churn(50)
	check(t, h.save(t.Context(), b, nil, h.snapshot(), 2))
	before := maps.Clone(b.objects)
	h.churn(50)
	check(t, h.save(t.Context(), b, nil, h.snapshot(), 2))
	maps.DeleteFunc(b.objects, func(n string, _ []byte) bool { return strings.HasPrefix(n, packsDir) && before[n] == nil })
	if err := h.save(t.Context(), b, nil, "b1", 1); !errors.Is(err, ErrDamaged) {
		t.Errorf("pruning: %v", err)
	}
	check(t, restore(t.Context(), ok(Open(t.Context(), b, nil))(t), "b0", Selection{Export: "/x"}, model{}))
	h.churn(5)
	check(t, h.save(t.Context(), b, nil, h.snapshot(), 1))
	if n := h.checkAll(t, b, nil); n != 1 {
		t.Errorf("%d backups after a full one", n)
	}
}

func TestDeepTree(t *testing.T) {
	const depth = 5000
	defer debug.SetMaxStack(debug.SetMaxStack(1 << 20))
	h, b := newHistory(9), newMemory()
	for id := schema.RootID; id <= depth; id++ {
		h.do(snapdiff.Change{Kind: snapdiff.ChangeInode, ID: id + 1, Attr: snapdiff.FileAttr{Type: schema.TypeDir}}, snapdiff.Change{Kind: snapdiff.ChangeLink, ID: id, Name: "d", Child: id + 1})
	}
	h.ends["b"] = len(h.changes)
	r := ok(OpenAs(t.Context(), b, nil, testOwner))(t)
	m := model{}
	ok(ok(r.Claim(t.Context()))(t).Save(t.Context(), Backup{ID: "b"}, new(Source), []Export{h.export("b")}))(t)
	check(t, restore(t.Context(), r, "", Selection{Export: "/x"}, m))
	if len(m) != depth+1 {
		t.Errorf("%d directories were restored", len(m))
	}
}

func TestOpenRefuses(t *testing.T) {
	plain := newMemory()
	sealed := newMemory()
	foreign := newMemory()
	newer := newMemory()
	ok(OpenAs(t.Context(), plain, nil, testOwner))(t)
	ok(OpenAs(t.Context(), sealed, testKey, testOwner))(t)
	foreign.objects["thesis.tex"], newer.objects[formatObject] = nil, []byte(`{"holdfast_repository":99}`)
	for _, c := range []struct {
		b     *memory
		key   []byte
		owner Owner
		want  string
	}{
		{plain, testKey, testOwner, "is not encrypted"},
		{plain, nil, Owner{ID: "2"}, "belongs to another job or volume (the test)"},
		{sealed, nil, testOwner, "is encrypted"},
		{sealed, bytes.ToUpper(testKey), testOwner, "wrong key"},
		{newMemory(), []byte{}, testOwner, "shorter than"},
		{foreign, nil, testOwner, "neither empty nor"},
		{newer, nil, testOwner, "newer release"},
	} {
		before := len(c.b.objects)
		if _, err := OpenAs(t.Context(), c.b, c.key, c.owner); err == nil || !strings.Contains(err.Error(), c.want) || len(c.b.objects) != before {
			t.Errorf("got %v, want %q and no change", err, c.want)
		}
	}
}

func TestSelection(t *testing.T) {
	h, b := newHistory(5), newMemory()
	h.churn(300)
	check(t, h.save(t.Context(), b, nil, h.snapshot(), 1))
	r := ok(Open(t.Context(), b, nil))(t)
	for path := range h.states["b0"] {
		got, want := model{}, map[string]string{}
		check(t, restore(t.Context(), r, "", Selection{Export: "/x", Path: path, As: "it"}, got))
		for p, text := range h.states["b0"] {
			if p == path || strings.HasPrefix(p, path+"/") {
				want[p] = text
			}
		}
		if diff := cmp.Diff(want, got.paths(got[schema.RootID].entries["it"], path, map[string]string{})); diff != "" {
			t.Fatalf("%s (-want +got):\n%s", path, diff)
		}
	}
	if err := restore(t.Context(), r, "", Selection{Export: "/x", Path: "none", As: "it"}, model{}); !errors.Is(err, ErrNotFound) {
		t.Errorf("a missing file: %v", err)
	}
	half := model{}
	check(t, ok(r.Read(t.Context(), ""))(t).Changes(t.Context(), Selection{Export: "/x"}, func(changes []snapdiff.Change, _ Position) error {
		for _, c := range changes[:40] {
			half.apply(c)
		}
		return nil
	}))
	check(t, restore(t.Context(), r, "", Selection{Export: "/x", After: Position{Changes: 40}}, half))
	if diff := cmp.Diff(h.states["b0"], half.tree()); diff != "" {
		t.Errorf("a resumed restore (-want +got):\n%s", diff)
	}
}

var update = flag.Bool("update", false, "write the repositories that testdata lacks")

// TestStoredBackups reads repositories that earlier builds wrote. They are never rewritten: when
// the format grows, add a case and run the test with -update.
func TestStoredBackups(t *testing.T) {
	for name, source := range map[string]*Source{
		"format1": nil,
		"format1-source": {Settings: []byte(`{"name":"v"}`), Identity: volume.Identity{
			ID: 1, Secret: schema.Secret{2, 3}, Applied: 4, NextIno: 500,
			Exports: []volume.ExportIdentity{{Path: "/x", Root: 6, Since: 7}},
			Clients: []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:700")},
		}},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHistory(6)
			dir := bucket.Dir("testdata/" + name)
			h.early = source == nil
			write := *update && os.Mkdir(string(dir), 0o755) == nil
			for _, steps := range []int{80, 8} {
				h.churn(steps)
				if id := h.snapshot(); write {
					s := ok(ok(OpenAs(t.Context(), dir, testKey, testOwner))(t).Claim(t.Context()))(t)
					ok(s.Save(t.Context(), Backup{Name: id, ID: id}, source, []Export{h.export(id)}))(t)
				}
			}
			if n := h.checkAll(t, dir, testKey); n != 2 {
				t.Errorf("%d backups, want 2", n)
			}
			if v, _ := verifyAll(t, dir, testKey); len(v.Damage) > 0 {
				t.Error(v.Damage)
			}
			r := ok(Open(t.Context(), dir, testKey))(t)
			if got := ok(r.Read(t.Context(), ""))(t).Source; !reflect.DeepEqual(got, source) {
				t.Errorf("the source is %+v, want %+v", got, source)
			}
		})
	}
}

func FuzzDecode(f *testing.F) {
	e := xdr.NewEncoder(nil)
	(&record{key: key{id: 1, kind: kindInode}, attr: &snapdiff.FileAttr{Xattrs: []schema.Xattr{{Name: "a"}}}}).encode(e)
	(&record{key: key{id: 1, kind: kindEntry, name: "a"}, child: 2}).encode(e)
	(&record{key: key{id: 2, kind: kindExtent}, len: 5}).encode(e)
	r := ok(newRepository(newMemory(), format{}, nil))(f)
	f.Add(e.Bytes())
	f.Add((&index{blocks: []block{{}}, packs: map[objectID]packUse{{}: {}}}).encode())
	f.Add(r.appendFrame(nil, "n", []byte("text")))
	f.Fuzz(func(t *testing.T, b []byte) {
		_, errBlock := decodeBlock(b)
		_, errIndex := decodeIndex(b)
		_, errFrame := r.openFrame(b, "n", 0)
		for _, err := range []error{errBlock, errIndex, errFrame} {
			if err != nil && !errors.Is(err, ErrDamaged) {
				t.Error(err)
			}
		}
	})
}
