package copier

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/test/seed"
)

// node is a file of the fake predecessor.
type node struct {
	nfsclient.Attr
	gen     int
	data    []byte
	entries map[string]*node
	extras  nfsclient.Extras
	denied  bool
	// noV3 hides it from NFSv3, and noACL hides its ACLs.
	noV3, noACL bool
}

// world is a predecessor in memory, and a volume that applies entries at once.
type world struct {
	t    *testing.T
	rand *rand.Rand
	v    *volume.Volume
	spec config.VolumeSpec

	mu           sync.Mutex // guards the predecessor
	root         *node
	nodes        map[uint64]*node
	gens         int
	tick         time.Duration // of its timestamps
	noV3, noV4   bool
	mountInstead string          // the directory that MOUNT returns
	onCall       func()          // is called with mu held
	onList       func(dir *node) // likewise
	repeat       bool            // listings have each name twice

	applyMu wait.Mutex
	onBatch func() error
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newWorld(t *testing.T, exports ...string) *world {
	v, err := volume.Open(volume.Config{ID: 1, Name: "v", Store: store.NewMem()})
	must(t, err)
	w := &world{t: t, rand: seed.Rand(t), v: v, spec: config.NewVolume("v"), nodes: map[uint64]*node{}, tick: time.Millisecond}
	w.root = w.newNode(nfsclient.TypeDir)
	w.apply(volume.EntryVersion, volume.VersionPayload(1, schema.Secret{1}))
	for _, at := range exports {
		w.spec.Exports = append(w.spec.Exports, config.NewExport(at))
		w.mkdir(at)
	}
	w.setQuota(0)
	return w
}

func (w *world) setQuota(bytes uint64) {
	var specs []schema.ExportSpec
	for _, e := range w.spec.Exports {
		specs = append(specs, schema.ExportSpec{Path: e.Path})
		specs[len(specs)-1].Quota.Total.Bytes = bytes
	}
	w.apply(volume.EntryExports, schema.EncodeExports(specs))
}

func (w *world) apply(kind volume.EntryKind, payload []byte) []byte {
	w.applyMu.Lock()
	defer w.applyMu.Unlock()
	one := func(kind volume.EntryKind, payload []byte) []byte {
		e := volume.Entry{Kind: kind, Time: time.Now().UnixNano(), Random: w.v.Applied() * 0x9e3779b97f4a7c15, Payload: payload}
		reply, err := w.v.Apply(w.v.Applied()+1, e.Encode())
		if err != nil {
			w.t.Error(err)
		}
		return bytes.Clone(reply)
	}
	reply := one(kind, payload)
	for w.v.HasWork() {
		one(volume.EntryWork, nil)
	}
	return reply
}

func (w *world) try(q api.CopyRequest) (api.CopyResult, error) {
	var mu wait.Mutex
	q.From = "old"
	return Run(w.t.Context(), Config{
		Volume: w.v, Spec: &w.spec, Say: func(string) {},
		Owner: func(_ context.Context, name string, _ bool) (uint32, bool) { return 1000, name == "ann@example.com" },
		Exec: func(_ context.Context, kind volume.EntryKind, payload []byte) error {
			mu.Lock()
			defer mu.Unlock()
			if w.onBatch != nil {
				if err := w.onBatch(); err != nil {
					return err
				}
			}
			return volume.Outcome(w.apply(kind, payload))
		},
		Connect: func(context.Context, nfsclient.Config) (*nfsclient.Server, error) {
			s := &nfsclient.Server{Scope: []byte("scope"), Close: func() {}}
			if !w.noV3 {
				s.V3 = reader{w, 3}
			}
			if !w.noV4 {
				s.V4 = reader{w, 4}
			}
			return s, nil
		},
	}, q)
}

func (w *world) pass() api.CopyResult {
	w.t.Helper()
	res, err := w.try(api.CopyRequest{})
	must(w.t, err)
	return res
}

// newNode takes the lowest free fileid, as ext4 does.
func (w *world) newNode(typ nfsclient.FileType) *node {
	w.gens++
	n := &node{Attr: nfsclient.Attr{Type: typ, Mode: 0o755, FileID: 2, FSID: [2]uint64{7, 0}}, gen: w.gens}
	for w.nodes[n.FileID] != nil {
		n.FileID++
	}
	w.nodes[n.FileID] = n
	if typ == nfsclient.TypeDir {
		n.entries = map[string]*node{}
	}
	w.touch(n)
	return n
}

func (w *world) touch(n *node) {
	now := time.Now().Truncate(w.tick).UnixNano()
	n.Ctime = now
	n.Mtime = now
	n.Change = uint64(now)
	n.Size = uint64(len(n.data))
}

func (w *world) link(dir *node, name string, n *node) *node {
	n.Nlink++
	w.unlink(dir, name)
	dir.entries[name] = n
	w.touch(dir)
	return n
}

func (w *world) unlink(dir *node, name string) {
	n := dir.entries[name]
	if n == nil {
		return
	}
	delete(dir.entries, name)
	w.touch(dir)
	n.Nlink--
	if n.Nlink == 0 {
		delete(w.nodes, n.FileID)
		for name := range n.entries {
			w.unlink(n, name)
		}
	}
}

func (w *world) rename(from *node, name string, to *node, newName string) {
	if n := from.entries[name]; to.entries[newName] != n {
		n.Ctime = time.Now().Truncate(w.tick).UnixNano()
		w.link(to, newName, n)
		w.unlink(from, name)
	}
}

func (w *world) mkdir(at string) *node {
	if at == "/" {
		return w.root
	}
	dir := w.mkdir(path.Dir(at))
	name := path.Base(at)
	if dir.entries[name] == nil {
		w.link(dir, name, w.newNode(nfsclient.TypeDir))
	}
	return dir.entries[name]
}

func (w *world) put(at string, data []byte) *node {
	n := w.link(w.mkdir(path.Dir(at)), path.Base(at), w.newNode(nfsclient.TypeFile))
	n.data = data
	w.touch(n)
	return n
}

func (w *world) random(size int) []byte {
	b := make([]byte, size)
	rand.NewChaCha8([32]byte{byte(w.rand.Uint32()), byte(w.rand.Uint32())}).Read(b)
	return b
}

// each calls fn for n and all files below it.
func each(n *node, at string, fn func(at string, n *node)) {
	fn(at, n)
	for _, name := range slices.Sorted(maps.Keys(n.entries)) {
		each(n.entries[name], path.Join(at, name), fn)
	}
}

// find returns the volume's file at a path, or nil.
func (w *world) find(at string) (n *schema.Inode) {
	w.v.View(func(tx *volume.Tx) {
		n, _ = tx.Inode(schema.RootIno, 0)
		for name := range strings.SplitSeq(at[1:], "/") {
			if n != nil && name != "" {
				n, _ = tx.Tree.Lookup(nil, n, name)
			}
		}
	})
	return n
}

// same checks that the volume has the files below top, and no others.
func (w *world) same(top string) {
	w.t.Helper()
	must(w.t, w.v.Audit())
	files := map[schema.Ino]bool{}
	each(w.mkdir(top), top, func(at string, want *node) {
		n := w.find(at)
		if n == nil {
			w.t.Fatalf("%s is missing", at)
		}
		files[n.Ino] = true
		data, xattr := []byte(n.Target), []byte(nil)
		w.v.View(func(tx *volume.Tx) {
			if n.Type == schema.TypeFile {
				data = make([]byte, n.Size)
				tx.Files.Read(n, 0, data)
			}
			xattr, _ = tx.Tree.Xattr(nil, n, "x")
		})
		got := fmt.Sprint(n.Type, n.Mode, n.UID, n.Mtime, n.Ctime, n.Rdev, n.Number(), n.Entries, xattr)
		if w.noV4 {
			want.extras.Xattrs = nil
		}
		if text := fmt.Sprint(want.Type, want.Mode, want.UID, want.Mtime, want.Ctime, want.Rdev, want.FileID, len(want.entries), want.extras.Xattrs["x"]); got != text {
			w.t.Fatalf("%s is %s, want %s", at, got, text)
		}
		if !bytes.Equal(data, want.data) {
			w.t.Fatalf("%s has other data", at)
		}
	})
	var inodes uint64
	all, err := w.v.Datasets()
	must(w.t, err)
	for _, d := range all {
		inodes += d.Usage.Files
	}
	if inodes != uint64(len(files)) {
		w.t.Fatalf("the volume has %d inodes for %d files", inodes, len(files))
	}
}

// reader has handles of the form "WAY FILEID GENERATION", like knfsd. The way is "4", or the path
// that was mounted with NFSv3.
type reader struct {
	*world
	version int
}

func handleOf(way string, n *node) nfsclient.Handle {
	return nfsclient.Handle(fmt.Sprint(way, " ", n.FileID, " ", n.gen))
}

func refusal(s nfsstatus.Status) error { return &nfsclient.Error{Op: "OP", Status: s} }

func (r reader) with(h nfsclient.Handle, fn func(way string, n *node) error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.onCall != nil {
		r.onCall()
	}
	var way string
	var id uint64
	var gen int
	fmt.Sscan(string(h), &way, &id, &gen)
	if n := r.nodes[id]; n != nil && n.gen == gen && (way == "4") == (r.version == 4) {
		return fn(way, n)
	}
	return refusal(nfsstatus.ErrStale)
}

func (r reader) attr(n *node) nfsclient.Attr {
	a := n.Attr
	if r.version == 3 {
		a.Change = 0
		a.Owner = ""
	} else if a.Owner != "" {
		a.UID = nfsclient.UnknownID
	}
	return a
}

func (r reader) Top(_ context.Context, at string) (nfsclient.Handle, error) {
	if r.version == 4 {
		return handleOf("4", r.root), nil
	}
	n := r.mkdir(cmp.Or(r.mountInstead, at))
	if n.noV3 {
		return "", refusal(nfsstatus.ErrAccess)
	}
	return handleOf(at, n), nil
}

func (r reader) GetAttr(_ context.Context, h nfsclient.Handle) (a nfsclient.Attr, err error) {
	err = r.with(h, func(_ string, n *node) error { a = r.attr(n); return nil })
	return a, err
}

func (r reader) Lookup(_ context.Context, dir nfsclient.Handle, name string) (h nfsclient.Handle, a nfsclient.Attr, err error) {
	err = r.with(dir, func(way string, n *node) error {
		n = n.entries[name]
		if n == nil || (n.noV3 && r.version == 3) {
			return refusal(nfsstatus.ErrNoEnt)
		}
		h, a = handleOf(way, n), r.attr(n)
		return nil
	})
	return h, a, err
}

func (r reader) List(_ context.Context, dir nfsclient.Handle, fn func(nfsclient.DirEntry) error) error {
	var all []nfsclient.DirEntry
	err := r.with(dir, func(way string, n *node) error {
		if n.denied {
			return refusal(nfsstatus.ErrAccess)
		}
		if r.onList != nil {
			r.onList(n)
		}
		for name, n := range n.entries {
			e := nfsclient.DirEntry{Name: name}
			if n.gen%4 != 0 || r.version == 4 { // a server may omit these
				e.Attr = r.attr(n)
				e.Attr.Handle = handleOf(way, n)
			}
			all = append(all, e)
			if r.repeat && n.entries == nil {
				all = append(all, e)
			}
		}
		return nil
	})
	for i := 0; i < len(all) && err == nil; i++ {
		err = fn(all[i])
	}
	return err
}

func (r reader) ReadAt(_ context.Context, h nfsclient.Handle, p []byte, off uint64) (count int, err error) {
	err = r.with(h, func(_ string, n *node) error {
		if n.denied {
			return refusal(nfsstatus.ErrAccess)
		}
		n.Change++ // as on XFS
		count = copy(p, n.data[min(off, uint64(len(n.data))):])
		return nil
	})
	return count, err
}

func (r reader) ReadLink(_ context.Context, h nfsclient.Handle) (target string, err error) {
	err = r.with(h, func(_ string, n *node) error { target = string(n.data); return nil })
	return target, err
}

func (r reader) NextData(_ context.Context, h nfsclient.Handle, off uint64) (at uint64, err error) {
	at = off
	err = r.with(h, func(_ string, n *node) error {
		for r.version == 4 && at < n.Size && n.data[at] == 0 {
			at++
		}
		return nil
	})
	return at, err
}

func (r reader) Extras(_ context.Context, h nfsclient.Handle, xattrs bool) (x nfsclient.Extras, err error) {
	err = r.with(h, func(_ string, n *node) error {
		x.HasACL = !n.noACL
		x.HasXattrs = r.version == 4
		if r.version == 3 {
			x.POSIX = n.extras.POSIX
			x.Default = n.extras.Default
		} else if x.ACEs = n.extras.ACEs; xattrs {
			x.Xattrs = n.extras.Xattrs
		}
		return nil
	})
	return x, err
}
