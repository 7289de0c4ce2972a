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
	"syscall"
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

// memoryBucket is a bucket whose handles can fail or pause.
type memoryBucket struct {
	mu      *sync.Mutex
	objects map[string][]byte
	before  func(op string) error
}

func newMemory() *memoryBucket {
	return &memoryBucket{mu: new(sync.Mutex), objects: map[string][]byte{}}
}

// with returns a handle on the same objects that calls before ahead of each request. An error from
// before fails the request.
func (m *memoryBucket) with(before func(op string) error) *memoryBucket {
	return &memoryBucket{mu: m.mu, objects: m.objects, before: before}
}

// do runs f, the request op, under the lock, unless m.before fails it.
func (m *memoryBucket) do(op string, f func()) error {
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

func (m *memoryBucket) String() string { return "memory" }

func (m *memoryBucket) Put(_ context.Context, name string, data []byte) error {
	return m.do("put", func() { m.objects[name] = data })
}

func (m *memoryBucket) Delete(_ context.Context, name string) error {
	return m.do("delete", func() { delete(m.objects, name) })
}

func (m *memoryBucket) Get(_ context.Context, name string, off, length int64) ([]byte, error) {
	var data []byte
	var found bool
	if err := m.do("get", func() { data, found = m.objects[name] }); err != nil {
		return nil, err
	}
	if !found {
		return nil, fs.ErrNotExist
	}

	if length > 0 {
		size := int64(len(data))
		data = data[min(off, size):min(off+length, size)]
	}
	return data, nil
}

func (m *memoryBucket) List(_ context.Context, dir string) (names []string, err error) {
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

func (m *memoryBucket) size() (n int) {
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

func (m model) apply(change snapdiff.Change) {
	file := m[change.ID]
	switch change.Kind {
	case snapdiff.ChangeInode:
		if file == nil {
			file = &modelFile{entries: map[string]schema.FileID{}}
			m[change.ID] = file
		}
		if change.Fresh {
			file.data = nil
		}
		file.attr = change.Attr

		size := int(change.Attr.Size)
		kept := min(len(file.data), size)
		file.data = append(file.data[:kept], make([]byte, size-kept)...)
	case snapdiff.ChangeData:
		copy(file.data[change.Off:change.Off+uint64(len(change.Data))], change.Data)
	case snapdiff.ChangeZero:
		clear(file.data[change.Off : change.Off+change.Len])
	case snapdiff.ChangeLink:
		file.entries[change.Name] = change.Child
	case snapdiff.ChangeUnlink:
		delete(file.entries, change.Name)
	case snapdiff.ChangeGone:
		delete(m, change.ID)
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
	ends    map[string]int               // by backup ID, the number of changes that it includes
	states  map[string]map[string]string // by backup ID, the model's tree
	sent    int                          // changes that were passed to a session
	early   bool                         // files have neither ACLs nor inode numbers
}

func newHistory(seed uint64) *history {
	h := &history{
		rand:   rand.New(rand.NewPCG(seed, 0)),
		model:  model{},
		ends:   map[string]int{},
		states: map[string]map[string]string{},
	}
	h.do(snapdiff.Change{Kind: snapdiff.ChangeInode, ID: schema.RootID, Attr: snapdiff.FileAttr{Type: schema.TypeDir}})
	return h
}

// do applies changes to the model and records them.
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

// remove deletes a file with all its names.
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

// lastChurnDir is the highest ID that churn gives to a directory. Regular files follow it.
const lastChurnDir = 4

// churn makes random changes. It uses few IDs, so that files return after they were deleted, as
// after a rollback. TestStoredBackups depends on the exact order of its random draws.
func (h *history) churn(steps int) {
	for range steps {
		id := schema.FileID(2 + h.rand.IntN(24))
		dir := schema.FileID(1 + h.rand.IntN(lastChurnDir))
		if h.model[dir] == nil {
			dir = schema.RootID
		}
		attr := h.randomAttr(id)
		name := fmt.Sprint(id, "-", h.rand.IntN(2))
		link := snapdiff.Change{Kind: snapdiff.ChangeLink, ID: dir, Name: name, Child: id}

		file := h.model[id]
		switch choice := h.rand.IntN(20); {
		case file == nil:
			h.do(snapdiff.Change{Kind: snapdiff.ChangeInode, ID: id, Attr: attr}, link)
		case choice == 0 && len(file.entries) == 0:
			h.remove(id)
		case id <= lastChurnDir:
			continue // the remaining changes are for regular files
		case choice == 1:
			h.do(link)
		case choice < 6:
			h.do(snapdiff.Change{Kind: snapdiff.ChangeInode, ID: id, Attr: attr, Fresh: choice == 2})
		default:
			change := snapdiff.Change{Kind: snapdiff.ChangeZero, ID: id, Off: h.rand.Uint64N(file.attr.Size)}
			change.Len = 1 + h.rand.Uint64N(file.attr.Size-change.Off)
			if choice > 8 {
				change.Kind = snapdiff.ChangeData
				change.Data = h.bytes(change.Len)
			}
			h.do(change)
		}
	}
}

// randomAttr returns new attributes for one of churn's files. Files with even IDs have ACLs.
func (h *history) randomAttr(id schema.FileID) snapdiff.FileAttr {
	attr := snapdiff.FileAttr{
		Type:   schema.TypeFile,
		Size:   1 + h.rand.Uint64N(2000),
		Mtime:  int64(len(h.changes)),
		Xattrs: []schema.Xattr{{Name: "x", Value: h.bytes(3)}},
	}
	if id <= lastChurnDir {
		attr.Type = schema.TypeDir
		attr.Size = 0
	}
	if h.early {
		return attr
	}

	attr.Ino = schema.Ino(100 + id)
	attr.Gen = uint32(id)
	if id%2 == 0 {
		attr.ACL, _ = acl.New([]acl.Entry{
			{Tag: acl.Owner},
			{Tag: acl.User, ID: uint32(attr.Mtime)},
			{Tag: acl.OwningGroup},
			{Tag: acl.Mask},
			{Tag: acl.Other},
		})
		if attr.Type == schema.TypeDir {
			attr.DefaultACL = acl.FromMode(uint32(id))
		}
	}
	return attr
}

// snapshot remembers the current state, and returns its ID: b0, b1 and so on.
func (h *history) snapshot() string {
	id := fmt.Sprint("b", len(h.ends))
	h.ends[id] = len(h.changes)
	h.states[id] = h.model.tree()
	return id
}

// export returns the export /x as of a snapshot. Its cursor is an index into h.changes.
func (h *history) export(id string) Export {
	send := func(base string, cursor []byte, yield func([]snapdiff.Change, []byte) error) error {
		next := h.ends[base]
		if cursor != nil {
			_, _ = fmt.Sscan(string(cursor), &next)
		}

		for batch := range slices.Chunk(h.changes[next:h.ends[id]], 5) {
			next += len(batch)
			h.sent += len(batch)
			if err := yield(batch, fmt.Append(nil, next)); err != nil {
				return err
			}
		}
		return nil
	}

	export := Export{Path: "/x", HasBase: true, Send: send}
	for _, file := range h.model {
		export.Usage.Bytes += file.attr.Size
	}
	return export
}

// openSmall opens a repository with tiny limits, so that little data fills many packs and blocks.
func openSmall(ctx context.Context, b bucket.Bucket, key []byte) (*Repository, error) {
	r, err := OpenAs(ctx, b, key, testOwner)
	if err == nil {
		r.limits = limits{frameBytes: 700, blockBytes: 600, packBytes: 3000, memoryBytes: 6000, checkpoint: time.Hour}
	}
	return r, err
}

// claimSmall starts a session in a repository with the limits of openSmall.
func claimSmall(t *testing.T, target bucket.Bucket, key []byte) *Session {
	t.Helper()
	repo := ok(openSmall(t.Context(), target, key))(t)
	return ok(repo.Claim(t.Context()))(t)
}

// save makes a backup unless it exists, and keeps the newest few.
func (h *history) save(ctx context.Context, target bucket.Bucket, key []byte, id string, keep int) error {
	repo, err := openSmall(ctx, target, key)
	if err != nil {
		return err
	}
	session, err := repo.Claim(ctx)
	if err != nil {
		return err
	}

	if _, unfinished := session.Pending(); unfinished != nil {
		if err := session.MakeRoom(ctx, func(Backup) bool { return true }); err != nil {
			return err
		}
	}
	upToDate := func(b Backup) bool { return h.ends[b.ID] >= h.ends[id] }
	if !slices.ContainsFunc(session.Backups(), upToDate) {
		if _, err := session.Save(ctx, Backup{Name: id, ID: id}, new(Source), []Export{h.export(id)}); err != nil {
			return err
		}
	}

	all := session.Backups()
	isRecent := func(b Backup) bool {
		oldestKept := all[max(0, len(all)-keep)]
		return h.ends[b.ID] >= h.ends[oldestKept.ID]
	}
	if err := session.Prune(ctx, isRecent); err != nil {
		return err
	}
	return session.Damage()
}

// ok unwraps the results of a call: ok(f())(t) returns f's value, or ends the test on its error.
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

// restore applies the selected part of the named backup to a model.
func restore(ctx context.Context, repo *Repository, name string, sel Selection, into model) error {
	reader, err := repo.Read(ctx, name)
	if err != nil {
		return err
	}

	return reader.Changes(ctx, sel, func(changes []snapdiff.Change, _ Position) error {
		for _, c := range changes {
			into.apply(c)
		}
		return nil
	})
}

// checkAll restores every backup, and returns their number.
func (h *history) checkAll(t *testing.T, target bucket.Bucket, key []byte) int {
	t.Helper()
	r := ok(openSmall(t.Context(), target, key))(t)
	all, err := r.Backups(t.Context())
	check(t, err)

	for i, backup := range all {
		m := model{}
		check(t, restore(t.Context(), r, backup.Name, Selection{Export: "/x", FilesFirst: i%2 == 0}, m))
		if diff := cmp.Diff(h.states[backup.ID], m.tree()); diff != "" {
			t.Fatalf("backup %s (-want +got):\n%s", backup.Name, diff)
		}
	}
	return len(all)
}

// TestRandomHistories makes backups while the bucket fails at random.
func TestRandomHistories(t *testing.T) {
	for seed := range uint64(2) {
		source := newHistory(seed)
		target := newMemory()
		key := [][]byte{nil, testKey}[seed%2]
		for range 20 {
			source.churn(1 + source.rand.IntN(1+source.rand.IntN(150)))
			id := source.snapshot()

			// Each attempt may make ten more requests than the last before the bucket fails.
			var mu sync.Mutex
			for limit := source.rand.IntN(40); ; limit += 10 {
				left := limit
				failing := target.with(func(string) error {
					mu.Lock()
					defer mu.Unlock()
					left--
					if left < 0 {
						return errAway
					}
					return nil
				})

				err := source.save(t.Context(), failing, key, id, 3)
				if err == nil {
					break
				}
				if !errors.Is(err, errAway) {
					t.Fatalf("seed %d: save: got %v, want success or %v", seed, err, errAway)
				}
			}

			if n := source.checkAll(t, target, key); n != min(3, len(source.ends)) {
				t.Fatalf("seed %d: got %d backups after %s, want %d", seed, n, id, min(3, len(source.ends)))
			}
		}
	}
}

func TestResumesWhereItStopped(t *testing.T) {
	source, target := newHistory(1), newMemory()
	source.churn(600)
	id := source.snapshot()

	export := source.export(id)
	send := export.Send
	export.Send = func(base string, cursor []byte, yield func([]snapdiff.Change, []byte) error) error {
		return send(base, cursor, func(c []snapdiff.Change, cursor []byte) error {
			if source.sent > len(source.changes)*3/4 {
				return errAway
			}
			return yield(c, cursor)
		})
	}

	session := claimSmall(t, target, nil)
	_, err := session.Save(t.Context(), Backup{Name: id, ID: id}, new(Source), []Export{export})
	if !errors.Is(err, errAway) {
		t.Fatalf("interrupted Save: got %v, want %v", err, errAway)
	}
	if n := source.checkAll(t, target, nil); n != 0 {
		t.Fatalf("got %d backups after the interruption, want none", n)
	}

	source.sent = 0
	check(t, source.save(t.Context(), target, nil, id, 1))
	if n := source.checkAll(t, target, nil); n != 1 || source.sent > len(source.changes)/3 {
		t.Errorf("resuming: got %d backups from %d of %d changes, want 1 from at most a third",
			n, source.sent, len(source.changes))
	}
}

// TestFormerWriter pauses a writer at each of its requests, while its successor makes two backups.
func TestFormerWriter(t *testing.T) {
	source, start := newHistory(2), newMemory()
	var ids []string
	for range 3 {
		source.churn(40)
		ids = append(ids, source.snapshot())
	}
	check(t, source.save(t.Context(), start, nil, ids[0], 1))

	for pauseAt, paused := 0, true; paused; pauseAt++ {
		target := newMemory()
		maps.Copy(target.objects, start.objects)

		var mu sync.Mutex
		left := pauseAt
		successor := *source
		paused = false
		pausing := target.with(func(string) error {
			mu.Lock()
			defer mu.Unlock()
			left--
			if left == -1 {
				paused = true
				firstErr := successor.save(t.Context(), target, nil, ids[1], 1)
				secondErr := successor.save(t.Context(), target, nil, ids[2], 1)
				if err := errors.Join(firstErr, secondErr); err != nil {
					t.Errorf("the successor at request %d: %v", pauseAt, err)
				}
			}
			return nil
		})

		// The former writer may fail in any way, but must do no harm.
		_ = source.save(t.Context(), pausing, nil, ids[1], 1)

		if n := source.checkAll(t, target, nil); n != 1 {
			t.Fatalf("got %d backups after a pause at request %d, want 1", n, pauseAt)
		}
		repo := ok(Open(t.Context(), target, nil))(t)
		newest := ok(repo.Read(t.Context(), ""))(t)
		if paused && newest.Name != ids[2] {
			t.Fatalf("the newest backup after a pause at request %d is %s, want %s", pauseAt, newest.Name, ids[2])
		}
	}
}

// TestRetentionFreesSpace deletes most files of every pack.
func TestRetentionFreesSpace(t *testing.T) {
	source, target := newHistory(3), newMemory()
	for id := schema.FileID(2); id < 202; id++ {
		attr := snapdiff.FileAttr{Type: schema.TypeFile, Size: 600}
		source.do(snapdiff.Change{Kind: snapdiff.ChangeInode, ID: id, Attr: attr},
			snapdiff.Change{Kind: snapdiff.ChangeLink, ID: schema.RootID, Name: fmt.Sprint(id), Child: id},
			snapdiff.Change{Kind: snapdiff.ChangeData, ID: id, Data: source.bytes(600)})
	}
	check(t, source.save(t.Context(), target, nil, source.snapshot(), 2))
	full := target.size()

	for id := schema.FileID(2); id < 202; id++ {
		if id%5 != 0 {
			source.remove(id)
		}
	}
	check(t, source.save(t.Context(), target, nil, source.snapshot(), 2))
	source.checkAll(t, target, nil)

	source.remove(5)
	check(t, source.save(t.Context(), target, nil, source.snapshot(), 2))
	source.checkAll(t, target, nil)
	if target.size() > full/3 {
		t.Errorf("%d of %d bytes remain for a fifth of the files, want at most a third", target.size(), full)
	}
}

func TestDamageIsFound(t *testing.T) {
	for _, key := range [][]byte{nil, testKey} {
		source, target := newHistory(4), newMemory()
		attr := snapdiff.FileAttr{Type: schema.TypeFile, Size: 9000}
		source.do(snapdiff.Change{Kind: snapdiff.ChangeInode, ID: 2, Attr: attr},
			snapdiff.Change{Kind: snapdiff.ChangeLink, ID: schema.RootID, Name: "a secret name", Child: 2},
			snapdiff.Change{Kind: snapdiff.ChangeData, ID: 2, Data: source.bytes(9000)})
		check(t, source.save(t.Context(), target, key, source.snapshot(), 1))

		verify := func() error {
			v, _ := verifyAll(t, target, key)
			return errors.Join(v.Damage...)
		}
		check(t, verify())

		plain := false
		for name, intact := range maps.Clone(target.objects) {
			plain = plain || bytes.Contains(intact, source.model[2].data[:32])
			if len(intact) == 0 {
				continue
			}

			flipped := bytes.Clone(intact)
			flipped[len(flipped)/2] ^= 1
			damaged := map[string][]byte{"flipped": flipped, "truncated": intact[:len(intact)-1], "missing": nil}
			for how, bad := range damaged {
				target.objects[name] = bad
				if bad == nil {
					delete(target.objects, name)
				}
				if err := verify(); !errors.Is(err, ErrDamaged) {
					t.Errorf("Verify with %s %s: got %v, want ErrDamaged", how, name, err)
				}
			}
			target.objects[name] = intact
		}
		if plain != (key == nil) {
			t.Errorf("with key %q, plain text is in the bucket: got %t, want %t", key, plain, key == nil)
		}

		packs := ok(target.List(t.Context(), packsDir))(t)
		delete(target.objects, packsDir+"/"+packs[0])
		if err := source.save(t.Context(), target, key, "b0", 1); !errors.Is(err, ErrDamaged) {
			t.Errorf("pruning with a missing pack: got %v, want ErrDamaged", err)
		}

		maps.DeleteFunc(target.objects, func(n string, _ []byte) bool { return strings.HasPrefix(n, catalogsDir) })
		if err := source.save(t.Context(), target, key, "b0", 1); !errors.Is(err, ErrDamaged) {
			t.Errorf("a backup after the catalog was lost: got %v, want ErrDamaged", err)
		}
	}
}

// TestDamagedOldBackup checks that a lost manifest neither stops later backups nor costs any data.
func TestDamagedOldBackup(t *testing.T) {
	source, target := newHistory(7), newMemory()
	source.churn(50)
	check(t, source.save(t.Context(), target, nil, source.snapshot(), 2))

	maps.DeleteFunc(target.objects, func(n string, _ []byte) bool { return strings.HasPrefix(n, manifestsDir) })
	before := maps.Clone(target.objects)
	source.churn(5)
	check(t, source.save(t.Context(), target, nil, source.snapshot(), 2))
	for name := range before {
		if strings.HasPrefix(name, packsDir) && target.objects[name] == nil {
			t.Errorf("%s was deleted, want the packs of the damaged backup kept", name)
		}
	}

	source.churn(5)
	check(t, source.save(t.Context(), target, nil, source.snapshot(), 2))
	source.checkAll(t, target, nil)
}

// TestPassingReadErrors checks that no backup is harmed if a disk fails some reads and then works
// again, although each I/O error counts as damage.
func TestPassingReadErrors(t *testing.T) {
	const keepAll = 100
	source, intact := threeBackups(t, nil)
	source.churn(10)
	next := source.snapshot()

	// Two failures in a row hit an object and its spare copy, and four also their second reading.
	for _, failures := range []int{1, 2, 4} {
		for first, reads := 0, 1; first < reads; first++ {
			target := intact.clone()
			reads = 0
			flaky := target.with(func(op string) error {
				if op != "get" {
					return nil
				}
				reads++
				if reads > first && reads <= first+failures {
					return syscall.EIO
				}
				return nil
			})

			err := source.save(t.Context(), flaky, nil, next, keepAll)
			if left := source.checkAll(t, target, nil); left < 3 {
				t.Fatalf("%d failures after %d reads (%v) have left %d backups, want at least 3",
					failures, first, err, left)
			}
		}
	}
}

// TestLostPack checks that an intact backup does not expire in favor of one that lacks a pack.
func TestLostPack(t *testing.T) {
	source, target := newHistory(8), newMemory()
	source.churn(50)
	check(t, source.save(t.Context(), target, nil, source.snapshot(), 2))
	before := maps.Clone(target.objects)
	source.churn(50)
	check(t, source.save(t.Context(), target, nil, source.snapshot(), 2))

	maps.DeleteFunc(target.objects, func(n string, _ []byte) bool {
		return strings.HasPrefix(n, packsDir) && before[n] == nil
	})
	if err := source.save(t.Context(), target, nil, "b1", 1); !errors.Is(err, ErrDamaged) {
		t.Errorf("pruning without the newest packs: got %v, want ErrDamaged", err)
	}
	check(t, restore(t.Context(), ok(Open(t.Context(), target, nil))(t), "b0", Selection{Export: "/x"}, model{}))

	source.churn(5)
	check(t, source.save(t.Context(), target, nil, source.snapshot(), 1))
	if n := source.checkAll(t, target, nil); n != 1 {
		t.Errorf("got %d backups after a full one, want 1", n)
	}
}

func TestDeepTree(t *testing.T) {
	const depth = 5000
	defer debug.SetMaxStack(debug.SetMaxStack(1 << 20))
	source, target := newHistory(9), newMemory()
	for id := schema.RootID; id <= depth; id++ {
		source.do(snapdiff.Change{
			Kind: snapdiff.ChangeInode,
			ID:   id + 1,
			Attr: snapdiff.FileAttr{Type: schema.TypeDir},
		}, snapdiff.Change{Kind: snapdiff.ChangeLink, ID: id, Name: "d", Child: id + 1})
	}
	source.ends["b"] = len(source.changes)

	r := ok(OpenAs(t.Context(), target, nil, testOwner))(t)
	m := model{}
	session := ok(r.Claim(t.Context()))(t)
	ok(session.Save(t.Context(), Backup{ID: "b"}, new(Source), []Export{source.export("b")}))(t)
	check(t, restore(t.Context(), r, "", Selection{Export: "/x"}, m))
	if len(m) != depth+1 {
		t.Errorf("%d directories were restored, want %d", len(m), depth+1)
	}
}

func TestOpenRefuses(t *testing.T) {
	plain := newMemory()
	sealed := newMemory()
	foreign := newMemory()
	newer := newMemory()
	ok(OpenAs(t.Context(), plain, nil, testOwner))(t)
	ok(OpenAs(t.Context(), sealed, testKey, testOwner))(t)
	foreign.objects["thesis.tex"] = nil
	newer.objects[formatObject] = []byte(`{"holdfast_repository":99}`)

	for _, c := range []struct {
		b     *memoryBucket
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
		_, err := OpenAs(t.Context(), c.b, c.key, c.owner)
		if err == nil || !strings.Contains(err.Error(), c.want) || len(c.b.objects) != before {
			t.Errorf("got %v, want %q and no change", err, c.want)
		}
	}
}

func TestSelection(t *testing.T) {
	source, target := newHistory(5), newMemory()
	source.churn(300)
	check(t, source.save(t.Context(), target, nil, source.snapshot(), 1))
	repo := ok(Open(t.Context(), target, nil))(t)

	for path := range source.states["b0"] {
		got, want := model{}, map[string]string{}
		check(t, restore(t.Context(), repo, "", Selection{Export: "/x", Path: path, As: "it"}, got))
		for p, text := range source.states["b0"] {
			if p == path || strings.HasPrefix(p, path+"/") {
				want[p] = text
			}
		}
		if diff := cmp.Diff(want, got.paths(got[schema.RootID].entries["it"], path, map[string]string{})); diff != "" {
			t.Fatalf("%s (-want +got):\n%s", path, diff)
		}
	}

	missing := Selection{Export: "/x", Path: "none", As: "it"}
	if err := restore(t.Context(), repo, "", missing, model{}); !errors.Is(err, ErrNotFound) {
		t.Errorf("restoring a missing file: got %v, want ErrNotFound", err)
	}

	// A restore stops after 40 changes, and resumes from there.
	half := model{}
	reader := ok(repo.Read(t.Context(), ""))(t)
	check(t, reader.Changes(t.Context(), Selection{Export: "/x"}, func(changes []snapdiff.Change, _ Position) error {
		for _, c := range changes[:40] {
			half.apply(c)
		}
		return nil
	}))
	check(t, restore(t.Context(), repo, "", Selection{Export: "/x", After: Position{Changes: 40}}, half))
	if diff := cmp.Diff(source.states["b0"], half.tree()); diff != "" {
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

			// Mkdir fails for a repository that exists, which is therefore not rewritten.
			write := *update && os.Mkdir(string(dir), 0o755) == nil
			for _, steps := range []int{80, 8} {
				h.churn(steps)
				id := h.snapshot()
				if write {
					repo := ok(OpenAs(t.Context(), dir, testKey, testOwner))(t)
					session := ok(repo.Claim(t.Context()))(t)
					ok(session.Save(t.Context(), Backup{Name: id, ID: id}, source, []Export{h.export(id)}))(t)
				}
			}

			if n := h.checkAll(t, dir, testKey); n != 2 {
				t.Errorf("%d backups, want 2", n)
			}
			if v, _ := verifyAll(t, dir, testKey); len(v.Damage) > 0 {
				t.Errorf("Verify: got the damage %v, want none", v.Damage)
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
		_, errIndex := splitIndex(b)
		_, errFrame := r.openFrame(b, "n", 0)
		for _, err := range []error{errBlock, errIndex, errFrame} {
			if err != nil && !errors.Is(err, ErrDamaged) {
				t.Errorf("decoding: got %v, want success or ErrDamaged", err)
			}
		}
	})
}
