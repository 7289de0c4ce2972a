package loadgen

import (
	"context"
	"fmt"
	"strings"
	"sync"

	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
)

// fakeServer is an in-memory NFS server with fault injection and no network.
type fakeServer struct {
	mu      sync.Mutex // guards the fields below
	nodes   map[nfsclient.Handle]*fakeNode
	clients int
	calls   map[string]int // keyed by operation and name, if any

	// fault, if set, is consulted for each call. nth counts the calls of that operation on that
	// name, starting at 1.
	fault func(op, name string, nth int) fault
}

// fault is a way in which a server can misbehave.
type fault uint8

const (
	none    fault = iota
	drop          // acknowledge and do nothing
	twice         // execute twice and return the second reply, like an unrecognized retry
	corrupt       // writes only: flip a bit
	fail          // return an I/O error
	forget        // any operation: release all locks
)

type fakeNode struct {
	typ     nfsclient.FileType
	name    string
	data    []byte
	entries map[string]nfsclient.Handle
	locks   map[uint64]string // owner by start offset
}

func newFakeServer() *fakeServer {
	root := &fakeNode{typ: nfsclient.TypeDir, entries: make(map[string]nfsclient.Handle)}
	return &fakeServer{nodes: map[nfsclient.Handle]*fakeNode{"root": root}, calls: make(map[string]int)}
}

func (s *fakeServer) mount(context.Context) (Client, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clients++
	return &fakeClient{server: s, id: s.clients}, nil
}

// call executes fn under the server's lock, as many times as the fault dictates.
func (s *fakeServer) call(ctx context.Context, op, name string, fn func() error) error {
	if err := ctx.Err(); err != nil {
		return err
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	key := op + " " + name
	s.calls[key]++
	injected := none
	if s.fault != nil {
		injected = s.fault(op, name, s.calls[key])
	}

	switch injected {
	case drop:
		return nil
	case twice:
		_ = fn()
	case fail:
		return &nfsclient.Error{Op: op, Status: nfsstatus.ErrIO}
	case forget:
		for _, node := range s.nodes {
			clear(node.locks)
		}
	}
	return fn()
}

type fakeClient struct {
	server *fakeServer
	id     int
}

func (c *fakeClient) Root() nfsclient.Handle      { return "root" }
func (c *fakeClient) Stats() nfsclient.Stats      { return nfsclient.Stats{} }
func (c *fakeClient) Close(context.Context) error { return nil }

func (c *fakeClient) GetAttr(ctx context.Context, handle nfsclient.Handle) (attr nfsclient.Attr, err error) {
	err = c.server.call(ctx, "GETATTR", "", func() error {
		node := c.server.nodes[handle]
		attr = nfsclient.Attr{Type: node.typ, Size: uint64(len(node.data))}
		return nil
	})
	return attr, err
}

func (c *fakeClient) SetAttr(context.Context, nfsclient.Handle, nfsclient.SetAttr) error { return nil }

func (c *fakeClient) Lookup(
	ctx context.Context, dir nfsclient.Handle, name string,
) (handle nfsclient.Handle, attr nfsclient.Attr, err error) {
	err = c.server.call(ctx, "LOOKUP", name, func() error {
		found, ok := c.server.nodes[dir].entries[name]
		if !ok {
			return &nfsclient.Error{Op: "LOOKUP", Status: nfsstatus.ErrNoEnt}
		}
		handle = found
		attr = nfsclient.Attr{Type: c.server.nodes[found].typ}
		return nil
	})
	return handle, attr, err
}

// create returns the handle for a name, after creating the file or directory if mode asks for that.
func (c *fakeClient) create(
	ctx context.Context,
	op string,
	dir nfsclient.Handle,
	name string,
	typ nfsclient.FileType,
	mode nfsclient.CreateMode,
) (handle nfsclient.Handle, err error) {
	err = c.server.call(ctx, op, name, func() error {
		found, exists := c.server.nodes[dir].entries[name]
		mustBeNew := mode != nfsclient.NoCreate && mode != nfsclient.Unchecked
		switch {
		case exists && mustBeNew:
			return &nfsclient.Error{Op: op, Status: nfsstatus.ErrExist}
		case exists:
			handle = found
			return nil
		case mode == nfsclient.NoCreate:
			return &nfsclient.Error{Op: op, Status: nfsstatus.ErrNoEnt}
		}

		handle = nfsclient.Handle(fmt.Sprint("h", len(c.server.nodes)))
		c.server.nodes[handle] = &fakeNode{
			typ:     typ,
			name:    name,
			entries: make(map[string]nfsclient.Handle),
			locks:   make(map[uint64]string),
		}
		c.server.nodes[dir].entries[name] = handle
		return nil
	})
	return handle, err
}

func (c *fakeClient) Open(
	ctx context.Context, dir nfsclient.Handle, name string, o nfsclient.OpenOptions,
) (nfsclient.File, error) {
	return c.OpenLocker(ctx, dir, name, o)
}

func (c *fakeClient) OpenLocker(
	ctx context.Context, dir nfsclient.Handle, name string, o nfsclient.OpenOptions,
) (Locker, error) {
	handle, err := c.create(ctx, "OPEN", dir, name, nfsclient.TypeFile, o.Create)
	if err != nil {
		return nil, err
	}
	return &fakeFile{client: c, handle: handle}, nil
}

func (c *fakeClient) Mkdir(ctx context.Context, dir nfsclient.Handle, name string, _ uint32) (nfsclient.Handle, error) {
	return c.create(ctx, "MKDIR", dir, name, nfsclient.TypeDir, nfsclient.Guarded)
}

func (c *fakeClient) Remove(ctx context.Context, dir nfsclient.Handle, name string) error {
	return c.server.call(ctx, "REMOVE", name, func() error {
		if _, ok := c.server.nodes[dir].entries[name]; !ok {
			return &nfsclient.Error{Op: "REMOVE", Status: nfsstatus.ErrNoEnt}
		}
		delete(c.server.nodes[dir].entries, name)
		return nil
	})
}

func (c *fakeClient) Rename(
	ctx context.Context, from nfsclient.Handle, oldName string, to nfsclient.Handle, newName string,
) error {
	return c.server.call(ctx, "RENAME", newName, func() error {
		handle, ok := c.server.nodes[from].entries[oldName]
		if !ok {
			return &nfsclient.Error{Op: "RENAME", Status: nfsstatus.ErrNoEnt}
		}
		delete(c.server.nodes[from].entries, oldName)
		c.server.nodes[to].entries[newName] = handle
		return nil
	})
}

func (c *fakeClient) ReadDir(
	ctx context.Context, dir nfsclient.Handle, _ bool, fn func(nfsclient.DirEntry) error,
) error {
	var names []string
	err := c.server.call(ctx, "READDIR", "", func() error {
		for name := range c.server.nodes[dir].entries {
			names = append(names, name)
		}
		return nil
	})
	if err != nil {
		return err
	}

	for _, name := range names {
		if err := fn(nfsclient.DirEntry{Name: name}); err != nil {
			return err
		}
	}
	return nil
}

type fakeFile struct {
	client *fakeClient
	handle nfsclient.Handle
}

func (f *fakeFile) Handle() nfsclient.Handle    { return f.handle }
func (f *fakeFile) Close(context.Context) error { return nil }

// node returns the file. The caller must hold the server's lock.
func (f *fakeFile) node() *fakeNode { return f.client.server.nodes[f.handle] }

func (f *fakeFile) name() string {
	f.client.server.mu.Lock()
	defer f.client.server.mu.Unlock()
	return f.node().name
}

func (f *fakeFile) Read(ctx context.Context, p []byte, off uint64) (n int, eof bool, err error) {
	err = f.client.server.call(ctx, "READ", f.name(), func() error {
		data := f.node().data
		if off < uint64(len(data)) {
			n = copy(p, data[off:])
		}
		eof = off+uint64(n) >= uint64(len(data))
		return nil
	})
	return n, eof, err
}

func (f *fakeFile) Write(ctx context.Context, p []byte, off uint64) error {
	name := f.name()
	return f.client.server.call(ctx, "WRITE", name, func() error {
		node := f.node()
		if need := int(off) + len(p); need > len(node.data) {
			node.data = append(node.data, make([]byte, need-len(node.data))...)
		}
		copy(node.data[off:], p)

		server := f.client.server
		if server.fault != nil && server.fault("WRITE", name, server.calls["WRITE "+name]) == corrupt {
			node.data[int(off)+len(p)/2] ^= 1
		}
		return nil
	})
}

func (f *fakeFile) owner(owner string) string { return fmt.Sprint(f.client.id, "/", owner) }

// heldByOther reports whether another owner has a lock that starts in the range. That is sufficient
// for the workload.
func (f *fakeFile) heldByOther(owner string, off, length uint64) bool {
	for at, lockHolder := range f.node().locks {
		if at >= off && at < off+length && lockHolder != f.owner(owner) {
			return true
		}
	}
	return false
}

func (f *fakeFile) Lock(ctx context.Context, owner string, _ nfsclient.LockType, off, length uint64) error {
	return f.client.server.call(ctx, "LOCK", f.name(), func() error {
		if f.heldByOther(owner, off, length) {
			return &nfsclient.Error{Op: "LOCK", Status: nfsstatus.ErrDenied}
		}
		f.node().locks[off] = f.owner(owner)
		return nil
	})
}

func (f *fakeFile) TestLock(ctx context.Context, owner string, _ nfsclient.LockType, off, length uint64) error {
	return f.client.server.call(ctx, "LOCKT", f.name(), func() error {
		if f.heldByOther(owner, off, length) {
			return &nfsclient.Error{Op: "LOCKT", Status: nfsstatus.ErrDenied}
		}
		return nil
	})
}

func (f *fakeFile) Unlock(ctx context.Context, owner string, off, _ uint64) error {
	return f.client.server.call(ctx, "LOCKU", f.name(), func() error {
		if f.node().locks[off] == f.owner(owner) {
			delete(f.node().locks, off)
		}
		return nil
	})
}

// on returns a fault that occurs at the nth call of an operation on a name. A name that ends in "*"
// matches by prefix.
func on(op, name string, nth int, f fault) func(string, string, int) fault {
	return func(gotOp, gotName string, n int) fault {
		match := gotName == name
		if prefix, ok := strings.CutSuffix(name, "*"); ok {
			match = strings.HasPrefix(gotName, prefix)
		}
		if gotOp == op && match && n == nth {
			return f
		}
		return none
	}
}
