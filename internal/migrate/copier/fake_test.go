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

	env := &world{
		t:     t,
		rand:  seed.Rand(t),
		v:     v,
		spec:  config.NewVolume("v"),
		nodes: map[uint64]*node{},
		tick:  time.Millisecond,
	}
	env.root = env.newNode(nfsclient.TypeDir)
	env.apply(volume.EntryVersion, volume.VersionPayload(1, schema.Secret{1}))

	for _, exportPath := range exports {
		env.spec.Exports = append(env.spec.Exports, config.NewExport(exportPath))
		env.mkdir(exportPath)
	}
	env.setQuota(0)
	return env
}

// setQuota gives the volume the exports of w.spec, each with a quota of bytes. Zero means none.
func (w *world) setQuota(bytes uint64) {
	var specs []schema.ExportSpec
	for _, e := range w.spec.Exports {
		spec := schema.ExportSpec{Path: e.Path}
		spec.Quota.Total.Bytes = bytes
		specs = append(specs, spec)
	}
	w.apply(volume.EntryExports, schema.EncodeExports(specs))
}

// apply applies an entry and all the work that it leaves, and returns the entry's reply.
func (w *world) apply(kind volume.EntryKind, payload []byte) []byte {
	w.applyMu.Lock()
	defer w.applyMu.Unlock()

	applyOne := func(kind volume.EntryKind, payload []byte) []byte {
		e := volume.Entry{
			Kind:    kind,
			Time:    time.Now().UnixNano(),
			Random:  w.v.Applied() * 0x9e3779b97f4a7c15,
			Payload: payload,
		}
		reply, err := w.v.Apply(w.v.Applied()+1, e.Encode())
		if err != nil {
			w.t.Error(err)
		}
		return bytes.Clone(reply)
	}

	reply := applyOne(kind, payload)
	for w.v.HasWork() {
		applyOne(volume.EntryWork, nil)
	}
	return reply
}

// try runs a pass that may fail.
func (w *world) try(request api.CopyRequest) (api.CopyResult, error) {
	var mu wait.Mutex
	request.From = "old"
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
			server := &nfsclient.Server{Scope: []byte("scope"), Close: func() {}}
			if !w.noV3 {
				server.V3 = reader{world: w, version: 3}
			}
			if !w.noV4 {
				server.V4 = reader{world: w, version: 4}
			}
			return server, nil
		},
	}, request)
}

// pass runs a pass that must succeed.
func (w *world) pass() api.CopyResult {
	w.t.Helper()
	result, err := w.try(api.CopyRequest{})
	must(w.t, err)
	return result
}

// newNode takes the lowest free fileid, as ext4 does.
func (w *world) newNode(typ nfsclient.FileType) *node {
	w.gens++
	file := &node{Attr: nfsclient.Attr{Type: typ, Mode: 0o755, FileID: 2, FSID: [2]uint64{7, 0}}, gen: w.gens}
	for w.nodes[file.FileID] != nil {
		file.FileID++
	}

	w.nodes[file.FileID] = file
	if typ == nfsclient.TypeDir {
		file.entries = map[string]*node{}
	}
	w.touch(file)
	return file
}

// touch updates a file's attributes after a change.
func (w *world) touch(n *node) {
	now := time.Now().Truncate(w.tick).UnixNano()
	n.Ctime = now
	n.Mtime = now
	n.Change = uint64(now)
	n.Size = uint64(len(n.data))
}

// link gives n a name in dir, in place of any file with that name, and returns n.
func (w *world) link(dir *node, name string, n *node) *node {
	n.Nlink++
	w.unlink(dir, name)
	dir.entries[name] = n
	w.touch(dir)
	return n
}

// unlink removes a name if it exists. A directory's contents go with its last name.
func (w *world) unlink(dir *node, name string) {
	file := dir.entries[name]
	if file == nil {
		return
	}

	delete(dir.entries, name)
	w.touch(dir)

	file.Nlink--
	if file.Nlink == 0 {
		delete(w.nodes, file.FileID)
		for name := range file.entries {
			w.unlink(file, name)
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

// mkdir returns the directory at a path, and creates it and its parents if they are missing.
func (w *world) mkdir(dirPath string) *node {
	if dirPath == "/" {
		return w.root
	}

	dir := w.mkdir(path.Dir(dirPath))
	name := path.Base(dirPath)
	if dir.entries[name] == nil {
		w.link(dir, name, w.newNode(nfsclient.TypeDir))
	}
	return dir.entries[name]
}

// put creates or replaces a regular file.
func (w *world) put(filePath string, data []byte) *node {
	file := w.link(w.mkdir(path.Dir(filePath)), path.Base(filePath), w.newNode(nfsclient.TypeFile))
	file.data = data
	w.touch(file)
	return file
}

func (w *world) random(size int) []byte {
	key := [32]byte{byte(w.rand.Uint32()), byte(w.rand.Uint32())}
	data := make([]byte, size)
	_, _ = rand.NewChaCha8(key).Read(data) // never fails
	return data
}

// each calls fn for top and all files below it.
func each(top *node, topPath string, fn func(filePath string, file *node)) {
	fn(topPath, top)
	for _, name := range slices.Sorted(maps.Keys(top.entries)) {
		each(top.entries[name], path.Join(topPath, name), fn)
	}
}

// find returns the volume's file at a path, or nil.
func (w *world) find(filePath string) (inode *schema.Inode) {
	w.v.View(func(tx *volume.Tx) {
		inode, _ = tx.Inode(schema.RootIno, 0)
		for name := range strings.SplitSeq(filePath[1:], "/") {
			if inode != nil && name != "" {
				inode, _ = tx.Tree.Lookup(nil, inode, name)
			}
		}
	})
	return inode
}

// same checks that the volume has the files below top, and no others.
func (w *world) same(top string) {
	w.t.Helper()
	must(w.t, w.v.CheckRecords())

	files := map[schema.Ino]bool{}
	each(w.mkdir(top), top, func(filePath string, want *node) {
		inode := w.find(filePath)
		if inode == nil {
			w.t.Fatalf("%s is missing from the volume", filePath)
		}
		files[inode.Ino] = true
		w.sameFile(filePath, inode, want)
	})

	var inodes uint64
	all, err := w.v.Datasets()
	must(w.t, err)
	for _, d := range all {
		inodes += d.Usage.Files
	}
	if inodes != uint64(len(files)) {
		w.t.Fatalf("the volume has %d inodes, want %d", inodes, len(files))
	}
}

// sameFile checks that an inode has the attributes and the data of the predecessor's file.
func (w *world) sameFile(filePath string, inode *schema.Inode, want *node) {
	data := []byte(inode.Target)
	var xattr []byte
	w.v.View(func(tx *volume.Tx) {
		if inode.Type == schema.TypeFile {
			data = make([]byte, inode.Size)
			_, _, _ = tx.Files.Read(inode, 0, data) // the data is compared below
		}
		xattr, _ = tx.Tree.Xattr(nil, inode, "x")
	})

	// NFSv3 has no extended attributes.
	if w.noV4 {
		want.extras.Xattrs = nil
	}

	gotAttrs := fmt.Sprint(inode.Type, inode.Mode, inode.UID, inode.Mtime, inode.Ctime, inode.Rdev,
		inode.Number(), inode.Entries, xattr)
	wantAttrs := fmt.Sprint(want.Type, want.Mode, want.UID, want.Mtime, want.Ctime, want.Rdev,
		want.FileID, len(want.entries), want.extras.Xattrs["x"])
	if gotAttrs != wantAttrs {
		w.t.Fatalf("%s is %s, want %s", filePath, gotAttrs, wantAttrs)
	}
	if !bytes.Equal(data, want.data) {
		w.t.Fatalf("%s has %d bytes that differ, want the predecessor's %d", filePath, len(data), len(want.data))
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

// with calls fn under the lock with a handle's way and file, unless the handle is stale.
func (r reader) with(handle nfsclient.Handle, fn func(way string, n *node) error) error {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.onCall != nil {
		r.onCall()
	}

	var way string
	var id uint64
	var gen int
	_, _ = fmt.Sscan(string(handle), &way, &id, &gen) // a malformed handle matches no file

	file := r.nodes[id]
	sameVersion := (way == "4") == (r.version == 4)
	if file == nil || file.gen != gen || !sameVersion {
		return refusal(nfsstatus.ErrStale)
	}
	return fn(way, file)
}

// attr returns a file's attributes as the reader's version of NFS shows them.
func (r reader) attr(n *node) nfsclient.Attr {
	attr := n.Attr
	if r.version == 3 {
		attr.Change = 0
		attr.Owner = ""
	} else if attr.Owner != "" {
		attr.UID = nfsclient.UnknownID
	}
	return attr
}

func (r reader) Top(_ context.Context, exportPath string) (nfsclient.Handle, error) {
	if r.version == 4 {
		return handleOf("4", r.root), nil
	}

	n := r.mkdir(cmp.Or(r.mountInstead, exportPath))
	if n.noV3 {
		return "", refusal(nfsstatus.ErrAccess)
	}
	return handleOf(exportPath, n), nil
}

func (r reader) GetAttr(_ context.Context, h nfsclient.Handle) (attr nfsclient.Attr, err error) {
	err = r.with(h, func(_ string, file *node) error {
		attr = r.attr(file)
		return nil
	})
	return attr, err
}

func (r reader) Lookup(
	_ context.Context, dir nfsclient.Handle, name string,
) (handle nfsclient.Handle, attr nfsclient.Attr, err error) {
	err = r.with(dir, func(way string, parent *node) error {
		file := parent.entries[name]
		if file == nil || (file.noV3 && r.version == 3) {
			return refusal(nfsstatus.ErrNoEnt)
		}

		handle = handleOf(way, file)
		attr = r.attr(file)
		return nil
	})
	return handle, attr, err
}

func (r reader) List(_ context.Context, dir nfsclient.Handle, fn func(nfsclient.DirEntry) error) error {
	var all []nfsclient.DirEntry
	err := r.with(dir, func(way string, parent *node) error {
		if parent.denied {
			return refusal(nfsstatus.ErrAccess)
		}
		if r.onList != nil {
			r.onList(parent)
		}

		for name, file := range parent.entries {
			entry := nfsclient.DirEntry{Name: name}
			if file.gen%4 != 0 || r.version == 4 { // a server may omit these
				entry.Attr = r.attr(file)
				entry.Attr.Handle = handleOf(way, file)
			}
			all = append(all, entry)
			if r.repeat && file.entries == nil {
				all = append(all, entry)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}

	for _, entry := range all {
		if err := fn(entry); err != nil {
			return err
		}
	}
	return nil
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
	err = r.with(h, func(_ string, symlink *node) error {
		target = string(symlink.data)
		return nil
	})
	return target, err
}

func (r reader) NextData(_ context.Context, h nfsclient.Handle, off uint64) (next uint64, err error) {
	next = off
	err = r.with(h, func(_ string, n *node) error {
		for r.version == 4 && next < n.Size && n.data[next] == 0 {
			next++
		}
		return nil
	})
	return next, err
}

func (r reader) Extras(_ context.Context, h nfsclient.Handle, xattrs bool) (extras nfsclient.Extras, err error) {
	err = r.with(h, func(_ string, file *node) error {
		extras.HasACL = !file.noACL
		extras.HasXattrs = r.version == 4
		if r.version == 3 {
			extras.POSIX = file.extras.POSIX
			extras.Default = file.extras.Default
			return nil
		}

		extras.ACEs = file.extras.ACEs
		if xattrs {
			extras.Xattrs = file.extras.Xattrs
		}
		return nil
	})
	return extras, err
}
