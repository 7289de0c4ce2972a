package volume

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/rpc/rpctest"
	"holdfast/internal/wire/xdr"
)

// opsProgram runs file system operations that are encoded in its calls, so that log entries are
// bytes as in production. It keeps a counter of its own and a set of open files as program state.
type opsProgram struct {
	open map[schema.Ino]bool
}

const opsProg = 0x20000002

// opsStateSpace is where opsProgram keeps its state.
const opsStateSpace = 9

// The operations of opsProgram.
const (
	opsCreate = iota
	opsMkdir
	opsSymlink
	opsLink
	opsRemove
	opsRename
	opsWriteFile
	opsResize
	opsDealloc
	opsAlloc
	opsChmod
	opsOpen
	opsClose
	opsReadFile
	opsLookup
	opsSetXattr
	opsRemoveXattr
	opsXattrs
	opsKinds
)

// opsCall is one operation.
type opsCall struct {
	kind        uint32
	dir, ino    schema.Ino // directory, object
	dir2        schema.Ino
	name, name2 string
	off, length uint64
	data        []byte
}

func (c *opsCall) String() string {
	return fmt.Sprintf("%d(dir %d, ino %d, dir2 %d, %q, %q, %d, %d, %d bytes)",
		c.kind, c.dir, c.ino, c.dir2, c.name, c.name2, c.off, c.length, len(c.data))
}

// xattrMode returns the mode of an opsSetXattr, which is derived from the random offset.
func (c *opsCall) xattrMode() namespace.XattrMode { return namespace.XattrMode(c.off % 3) }

func (c *opsCall) args() []byte {
	var e xdr.Encoder
	e.Uint64(uint64(c.dir))
	e.Uint64(uint64(c.ino))
	e.Uint64(uint64(c.dir2))
	e.String(c.name)
	e.String(c.name2)
	e.Uint64(c.off)
	e.Uint64(c.length)
	e.Opaque(c.data)
	return e.Bytes()
}

func (c *opsCall) decode(req *Request) error {
	d := xdr.NewDecoder(req.Call.Args)
	*c = opsCall{
		kind:   req.Call.Proc,
		dir:    schema.Ino(d.Uint64()),
		ino:    schema.Ino(d.Uint64()),
		dir2:   schema.Ino(d.Uint64()),
		name:   d.String(1000),
		name2:  d.String(5000),
		off:    d.Uint64(),
		length: d.Uint64(),
		data:   d.Opaque(1 << 20),
	}
	return d.Err()
}

func (c *opsCall) entry(now int64) []byte {
	entry := Entry{Kind: EntryCall, Time: now, Call: rpctest.MustParse(callRecord(opsProg, 2, c.kind, c.args()))}
	return entry.Encode()
}

func (p *opsProgram) Number() (uint32, uint32)  { return opsProg, 2 }
func (p *opsProgram) Mutates(*Request) bool     { return true }
func (p *opsProgram) InUse(ino schema.Ino) bool { return p.open[ino] }

func (p *opsProgram) Command(tx *Tx, payload []byte) error {
	tx.Put(opsStateSpace, []byte("command"), payload)
	return nil
}

func (p *opsProgram) Load(tx *Tx) error {
	p.open = map[schema.Ino]bool{}
	return tx.ScanState(opsStateSpace, func(key, _ []byte) error {
		// The key of an open file is its inode number, without a prefix.
		if len(key) == 8 {
			p.open[schema.InoOfKey(append([]byte{0}, key...))] = true
		}
		return nil
	})
}

func (p *opsProgram) Execute(tx *Tx, req *Request, reply *xdr.Encoder) rpc.AcceptStat {
	var call opsCall
	if err := call.decode(req); err != nil {
		return rpc.GarbageArgs
	}

	inode, data, status := p.run(tx, &call)
	reply.Uint32(uint32(status))
	if status == nfsstatus.OK && inode != nil {
		reply.Uint64(uint64(inode.Ino))
		reply.Opaque(schema.EncodeInode(inode))
	}
	reply.Opaque(data)
	return rpc.Success
}

// run executes an operation, and returns the inode and the data for its reply.
func (p *opsProgram) run(tx *Tx, call *opsCall) (inode *schema.Inode, data []byte, status nfsstatus.Status) {
	switch call.kind {
	case opsCreate, opsMkdir, opsSymlink, opsLookup, opsRemove, opsLink, opsRename:
		dir, status := tx.Inode(call.dir, 0)
		if status != nfsstatus.OK {
			return nil, nil, status
		}
		inode, status = p.runName(tx, call, dir)
		return inode, nil, status
	}

	inode, status = tx.Inode(call.ino, 0)
	if status != nfsstatus.OK {
		return nil, nil, status
	}

	switch call.kind {
	case opsWriteFile:
		inode, status = tx.Files.Write(nil, inode, call.off, call.data)
	case opsResize:
		inode, status = tx.Tree.SetAttr(nil, inode, namespace.SetAttr{Size: &call.length}, false /* canWrite */)
	case opsDealloc:
		inode, status = tx.Files.Deallocate(nil, inode, call.off, call.length)
	case opsAlloc:
		inode, status = tx.Files.Allocate(nil, inode, call.off, call.length)
	case opsChmod:
		inode, status = tx.Tree.SetAttr(nil, inode, namespace.SetAttr{Mode: ptr(uint32(call.length))},
			false /* canWrite */)
	case opsOpen:
		p.open[call.ino] = true
		tx.Put(opsStateSpace, schema.NumberKey(0, uint64(call.ino))[1:], nil)
	case opsClose:
		delete(p.open, call.ino)
		tx.Del(opsStateSpace, schema.NumberKey(0, uint64(call.ino))[1:])
		tx.Tree.ReleaseOrphan(call.ino)
	case opsSetXattr:
		inode, status = tx.Tree.SetXattr(nil, inode, call.name, call.data, call.xattrMode())
	case opsRemoveXattr:
		inode, status = tx.Tree.RemoveXattr(nil, inode, call.name)
	case opsXattrs:
		var names []string
		names, status = tx.Tree.Xattrs(nil, inode)
		data = []byte(strings.Join(names, "\x00"))
	case opsReadFile:
		// A reply may contain only data that is the same on replicas that are catching up.
		buf := make([]byte, min(call.length, 1<<20))
		var count int
		count, _, status = tx.Files.Read(inode, call.off, buf)
		data = []byte(fmt.Sprint(count))
		if inode.Inline {
			data = buf[:count]
		}
	default:
		status = nfsstatus.ErrNotSupp
	}
	return inode, data, status
}

// runName executes an operation on a name in dir.
func (p *opsProgram) runName(tx *Tx, call *opsCall, dir *schema.Inode) (inode *schema.Inode, status nfsstatus.Status) {
	switch call.kind {
	case opsCreate:
		inode, status = tx.Tree.Create(nil, dir, call.name, schema.TypeFile, namespace.CreateAttr{})
	case opsMkdir:
		inode, status = tx.Tree.Mkdir(nil, dir, call.name, namespace.SetAttr{})
	case opsSymlink:
		inode, status = tx.Tree.Create(nil, dir, call.name, schema.TypeSymlink,
			namespace.CreateAttr{Target: call.name2})
	case opsLookup:
		inode, status = tx.Tree.Lookup(nil, dir, call.name)
	case opsRemove:
		status = tx.Tree.Remove(nil, dir, call.name, namespace.RemoveAny)
	case opsLink:
		inode, _ = tx.Inode(call.ino, 0)
		if inode == nil {
			return nil, nfsstatus.ErrStale
		}
		status = tx.Tree.Link(nil, inode, dir, call.name)
	case opsRename:
		to, _ := tx.Inode(call.dir2, 0)
		if to == nil {
			return nil, nfsstatus.ErrStale
		}
		status = tx.Tree.Rename(nil, dir, call.name, to, call.name2)
	}
	return inode, status
}

// collidingHash makes names collide often.
func collidingHash(name string) uint64 { return uint64(len(name)) % 3 * 7 }

// replica is a volume with an opsProgram.
type replica struct {
	t     testing.TB
	store store.Store
	ops   *opsProgram
	v     *Volume
}

func newReplica(t testing.TB, s store.Store) *replica {
	node := &replica{t: t, store: s}
	node.reopen()
	return node
}

func (r *replica) reopen() {
	r.t.Helper()
	r.ops = &opsProgram{}
	v, err := Open(Config{ID: 7, Name: "test", Store: r.store, Programs: []Program{r.ops}})
	if err != nil {
		r.t.Fatal(err)
	}

	v.base.Hash = collidingHash
	r.v = v
}

func (r *replica) apply(entry []byte) []byte {
	r.t.Helper()
	entry = slices.Clone(entry)
	defer clear(entry) // a node reuses the buffer

	reply, err := r.v.Apply(r.v.Applied()+1, entry)
	if err != nil {
		r.t.Fatal(err)
	}
	return reply
}

func (r *replica) checksum() Digest {
	r.t.Helper()
	wantIntact(r.t, r.v)
	_, sum, err := r.v.Checksum(context.Background())
	if err != nil {
		r.t.Fatal(err)
	}
	return sum
}

// result is a decoded reply of opsProgram.
type result struct {
	status nfsstatus.Status
	inode  *schema.Inode
	data   []byte
}

func decodeResult(t testing.TB, kind uint32, reply []byte) result {
	t.Helper()
	const rpcHeaderWords = 6
	d := xdr.NewDecoder(reply)
	for range rpcHeaderWords {
		d.Uint32()
	}

	res := result{status: nfsstatus.Status(d.Uint32())}
	returnsInode := kind != opsRemove && kind != opsRename
	if res.status == nfsstatus.OK && returnsInode && d.Remaining() > 4 {
		ino := schema.Ino(d.Uint64())
		inode, err := schema.DecodeInode(ino, d.Opaque(10000))
		if err != nil {
			t.Fatal(err)
		}
		res.inode = inode
	}

	res.data = d.Opaque(1 << 20)
	check(t, d.Err())
	return res
}

// randomOps generates operations from known inode numbers and a few names, so that most of them hit
// existing files.
type randomOps struct {
	rnd  *rand.Rand
	inos []schema.Ino
}

func newRandomOps(seed uint64) *randomOps {
	return &randomOps{rnd: rand.New(rand.NewPCG(seed, 7)), inos: []schema.Ino{schema.RootIno}}
}

// ino returns the root or one of the newest inodes.
func (g *randomOps) ino() schema.Ino {
	if g.rnd.IntN(4) == 0 {
		return schema.RootIno
	}
	age := g.rnd.IntN(25)
	return g.inos[max(0, len(g.inos)-1-age)]
}

func (g *randomOps) name() string {
	return pick(g.rnd, []string{"a", "b", "cc", "dd", "e", "ffff", "long name", "x\xff"})
}

func (g *randomOps) offset() uint64 {
	base := pick(g.rnd, []uint64{0, 0, 4096, 8192, 20000})
	return base + uint64(g.rnd.IntN(3000))
}

func (g *randomOps) next() *opsCall {
	call := &opsCall{
		kind: uint32(g.rnd.IntN(opsKinds)), dir: g.ino(), ino: g.ino(), dir2: g.ino(), name: g.name(), name2: g.name(),
		off: g.offset(), length: g.offset(),
	}
	if g.rnd.IntN(3) == 0 {
		call.kind = opsWriteFile
	}

	switch call.kind {
	case opsWriteFile:
		call.data = bytes.Repeat([]byte{byte(1 + g.rnd.IntN(255))}, 1+g.rnd.IntN(6000))
	case opsSetXattr:
		call.data = bytes.Repeat([]byte{byte(g.rnd.Uint32())}, g.rnd.IntN(200))
	case opsChmod:
		call.length &= 0o7777
	}
	return call
}

// seen adds the inode that an operation created to the known inodes.
func (g *randomOps) seen(res result) {
	if res.inode != nil && res.inode.Ino > g.inos[len(g.inos)-1] {
		g.inos = append(g.inos, res.inode.Ino)
	}
}
