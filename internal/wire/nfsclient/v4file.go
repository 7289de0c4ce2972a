package nfsclient

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"math"

	"holdfast/internal/base/wait"
)

// Values of OPEN's arguments and results (RFC 8881 section 18.16).
const (
	accessRead   = 1
	accessWrite  = 2
	wantNoDeleg  = 0x400
	claimNull    = 0
	delegNone    = 0
	delegNoneExt = 3

	// The reasons for giving no delegation that are followed by a flag.
	whyContention = 1
	whyResource   = 2
)

// V4File is an open file of version 4.1.
type V4File struct {
	client    *V4
	handle    Handle
	openState stateID

	mu    wait.Mutex // guards locks, and is held during each LOCK and LOCKU
	locks map[string]stateID
}

var _ File = (*V4File)(nil)

// Open opens or creates a file. Each open has its own open owner, so closing one does not affect
// the others.
func (v *V4) Open(ctx context.Context, dir Handle, name string, opts OpenOptions) (File, error) {
	file, err := v.OpenFile(ctx, dir, name, opts)
	if err != nil {
		return nil, err // a nil File, not a File holding a nil *V4File
	}
	return file, nil
}

// OpenFile is like Open, for callers that need locks.
func (v *V4) OpenFile(ctx context.Context, dir Handle, name string, opts OpenOptions) (*V4File, error) {
	file := &V4File{client: v, locks: make(map[string]stateID)}
	owner := binary.BigEndian.AppendUint64([]byte("open"), v.ownerCount.Add(1))

	err := v.session.do(ctx, request{
		mutates: true,
		build: func(c *compound) {
			c.putFH(dir)
			c.mainOp(opOpen)
			c.Uint32(0) // seqid: unused in 4.1
			c.Uint32(opts.access() | wantNoDeleg)
			c.Uint32(0) // deny nothing
			c.Uint64(v.session.clientID)
			c.Opaque(owner)

			c.Bool(opts.Create != NoCreate)
			if opts.Create != NoCreate {
				c.Bool(opts.Create == Guarded) // UNCHECKED4 is 0, GUARDED4 is 1
				encodeSetAttr(c.Encoder, opts.attributes())
			}

			c.Uint32(claimNull)
			c.String(name)
			c.op(opGetFH)
		},
		parse: file.parseOpen,
	})
	if err != nil {
		return nil, err
	}
	return file, nil
}

// access returns OPEN's share_access. Setting neither Read nor Write means both.
func (o *OpenOptions) access() uint32 {
	switch {
	case o.Read == o.Write:
		return accessRead | accessWrite
	case o.Read:
		return accessRead
	}
	return accessWrite
}

// attributes returns the attributes of a new file.
func (o *OpenOptions) attributes() *SetAttr {
	mode := cmp.Or(o.Mode, 0o644)
	return &SetAttr{Mode: &mode}
}

// parseOpen reads the results of OpenFile's compound into f.
func (f *V4File) parseOpen(reply *results) {
	reply.expect(opPutFH, opOpen)
	f.openState = decodeStateID(reply.Decoder)
	reply.skipChangeInfo()
	reply.Uint32()              // rflags
	decodeBitmap(reply.Decoder) // the attributes that were set

	switch kind := reply.Uint32(); kind {
	case delegNone:
	case delegNoneExt:
		if why := reply.Uint32(); why == whyContention || why == whyResource {
			reply.Bool() // whether the server will offer a delegation later
		}
	default:
		reply.Fail(fmt.Errorf("OPEN granted an unwanted delegation (type %d)", kind))
	}

	f.handle = reply.getFH()
}

// Handle returns the file's handle.
func (f *V4File) Handle() Handle { return f.handle }

// Close closes the file. The server releases any locks acquired through it.
func (f *V4File) Close(ctx context.Context) error {
	return f.client.session.do(ctx, request{
		mutates: true,
		build: func(c *compound) {
			c.putFH(f.handle)
			c.mainOp(opClose)
			c.Uint32(0) // seqid: unused in 4.1
			f.openState.encode(c.Encoder)
		},
		parse: func(r *results) { r.expect(opPutFH, opClose) },
	})
}

// Read reads from the file.
func (f *V4File) Read(ctx context.Context, p []byte, off uint64) (n int, eof bool, err error) {
	return readAll(p, off, f.client.readSize, func(part []byte, off uint64) (count int, eof bool, err error) {
		err = f.client.session.do(ctx, request{
			build: func(c *compound) {
				c.putFH(f.handle)
				c.op(opRead)
				f.openState.encode(c.Encoder)
				c.Uint64(off)
				c.Uint32(uint32(len(part)))
			},
			parse: func(r *results) {
				r.expect(opPutFH, opRead)
				eof = r.Bool()
				count = copy(part, r.Opaque(uint32(len(part))))
			},
		})
		return count, eof, err
	})
}

// Write writes to the file.
func (f *V4File) Write(ctx context.Context, p []byte, off uint64) error {
	return writeAll(p, off, f.client.writeSize, func(part []byte, off uint64) (result writeResult, err error) {
		err = f.client.session.do(ctx, request{
			mutates:      true,
			payloadBytes: len(part),
			build: func(c *compound) {
				c.putFH(f.handle)
				c.mainOp(opWrite)
				f.openState.encode(c.Encoder)
				c.Uint64(off)
				c.Uint32(fileSync)
				c.Opaque(part)
			},
			parse: func(r *results) {
				r.expect(opPutFH, opWrite)
				result.decode(r.Decoder)
			},
		})
		return result, err
	})
}

// LockType is nfs_lock_type4.
type LockType uint32

// The values of LockType.
const (
	ReadLock  LockType = 1
	WriteLock LockType = 2
)

// ToEnd is the length of a range that reaches to the end of the file, however long it grows.
const ToEnd = math.MaxUint64

// Lock acquires a byte-range lock for owner, a name local to this client. It returns ErrDenied if
// another owner holds a conflicting lock.
func (f *V4File) Lock(ctx context.Context, owner string, typ LockType, off, length uint64) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	held, known := f.locks[owner]
	var granted stateID
	err := f.client.session.do(ctx, request{
		mutates: true,
		build: func(c *compound) {
			c.putFH(f.handle)
			c.mainOp(opLock)
			c.Uint32(uint32(typ))
			c.Bool(false) // no reclaim
			c.Uint64(off)
			c.Uint64(length)

			// An owner's first lock refers to the open, and its later ones to its lock state.
			c.Bool(!known)
			if known {
				held.encode(c.Encoder)
				c.Uint32(0) // lock seqid: unused in 4.1
				return
			}
			c.Uint32(0) // open seqid
			f.openState.encode(c.Encoder)
			c.Uint32(0) // lock seqid
			c.Uint64(f.client.session.clientID)
			c.String(owner)
		},
		parse: func(r *results) {
			r.expect(opPutFH, opLock)
			granted = decodeStateID(r.Decoder)
		},
	})
	if err != nil {
		return err
	}

	f.locks[owner] = granted
	return nil
}

// TestLock sends LOCKT. It returns nil if owner could take the lock, and ErrDenied if not. It
// changes nothing.
func (f *V4File) TestLock(ctx context.Context, owner string, typ LockType, off, length uint64) error {
	return f.client.session.do(ctx, request{
		build: func(c *compound) {
			c.putFH(f.handle)
			c.op(opLockT)
			c.Uint32(uint32(typ))
			c.Uint64(off)
			c.Uint64(length)
			c.Uint64(f.client.session.clientID)
			c.String(owner)
		},
		parse: func(r *results) { r.expect(opPutFH, opLockT) },
	})
}

// Unlock releases a range.
func (f *V4File) Unlock(ctx context.Context, owner string, off, length uint64) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	held, known := f.locks[owner]
	if !known {
		return fmt.Errorf("nfsclient: owner %q never locked this file", owner)
	}

	return f.client.session.do(ctx, request{
		mutates: true,
		build: func(c *compound) {
			c.putFH(f.handle)
			c.mainOp(opLockU)
			c.Uint32(uint32(WriteLock)) // the type does not matter
			c.Uint32(0)                 // seqid: unused in 4.1
			held.encode(c.Encoder)
			c.Uint64(off)
			c.Uint64(length)
		},
		parse: func(r *results) { r.expect(opPutFH, opLockU) },
	})
}
