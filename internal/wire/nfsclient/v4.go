package nfsclient

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/wire/xdr"
)

// readDirBytes is how much of a directory one READDIR asks for.
const readDirBytes = 128 << 10

// V4 is a Client of version 4.1.
type V4 struct {
	session    *session
	root       Handle
	readSize   int
	writeSize  int
	attrs      bitmap // those that GetAttr and Lookup ask for
	lease      time.Duration
	ownerCount atomic.Uint64 // number of open owners allocated

	stopRenewal context.CancelFunc // stops lease renewal
	renewing    sync.WaitGroup
}

var _ Client = (*V4)(nil)

// MountV4 connects to a version 4.1 server and looks the export up.
func MountV4(ctx context.Context, cfg Config) (*V4, error) {
	cfg.setDefaults()
	t := newTransport(ctx, cfg, cfg.Address)
	v, err := mountV4(ctx, t, 1 /* minor */)
	if err != nil {
		t.close()
		return nil, fmt.Errorf("mounting %s:%s: %w", cfg.Address, cfg.Export, err)
	}
	return v, nil
}

// mountV4 creates a session on t, looks the export up, and starts to renew the lease.
func mountV4(ctx context.Context, t *transport, minor uint32) (*V4, error) {
	session, channel, err := newSession(ctx, t, minor)
	if err != nil {
		return nil, err
	}

	// A client must say that it has nothing to reclaim before it may open files (RFC 8881 section
	// 18.51).
	if minor > 0 {
		err = session.do(ctx, request{
			mutates: true,
			build: func(c *compound) {
				c.mainOp(opReclaimComplete)
				c.Bool(false) // for all file systems
			},
			parse: func(r *results) { r.expect(opReclaimComplete) },
		})
		if err != nil {
			return nil, err
		}
	}

	client := &V4{session: session, attrs: attrsFull}
	var limits serverLimits
	client.root, limits, err = client.walk(ctx, t.cfg.Export)
	if err != nil {
		return nil, err
	}
	client.readSize = ioSize(t.cfg.IOBytes, channel.maxReplyBytes, limits.maxRead)
	client.writeSize = ioSize(t.cfg.IOBytes, channel.maxRequestBytes, limits.maxWrite)

	// The renewal outlives the mount call, and ends with Close.
	renewCtx, stop := context.WithCancel(context.WithoutCancel(ctx))
	client.stopRenewal = stop
	client.lease = time.Duration(max(limits.leaseSeconds, 1)) * time.Second
	client.renewing.Go(func() { session.renew(renewCtx, client.lease) })
	return client, nil
}

// noChannelLimit stands for the size limit of a session's channel where there is no session.
const noChannelLimit = 1 << 30

// ioSize returns the largest payload that the client's configuration (want), the session (channel)
// and the server (limit, or 0 if it has none) all allow.
func ioSize(want int, channel uint32, limit uint64) int {
	const headerBytes, minBytes = 1024, 512
	size := min(want, int(channel)-headerBytes)
	if limit > 0 && limit < uint64(size) {
		size = int(limit)
	}
	return max(size, minBytes)
}

// walk looks up a path from the pseudo-root, and asks for the server's limits there.
func (v *V4) walk(ctx context.Context, path string) (handle Handle, limits serverLimits, err error) {
	err = v.session.do(ctx, request{
		build: func(c *compound) {
			c.op(opPutRootFH)
			c.op(opGetFH)
		},
		parse: func(r *results) {
			r.expect(opPutRootFH)
			handle = r.getFH()
		},
	})
	if err != nil {
		return "", limits, err
	}

	for name := range strings.SplitSeq(path, "/") {
		if name == "" {
			continue
		}
		handle, _, err = v.Lookup(ctx, handle, name)
		if err != nil {
			return "", limits, err
		}
	}

	err = v.session.do(ctx, request{
		build: func(c *compound) {
			c.putFH(handle)
			c.getAttr(attrsServer)
		},
		parse: func(r *results) {
			r.expect(opPutFH, opGetAttr)
			decodeAttr(r.Decoder, new(Attr), &limits)
		},
	})
	return handle, limits, err
}

// Root returns the handle of the export.
func (v *V4) Root() Handle { return v.root }

// Stats returns the client's counters.
func (v *V4) Stats() Stats { return v.session.stats() }

// Close destroys the session and the client id.
func (v *V4) Close(ctx context.Context) error {
	v.stopRenewal()
	v.renewing.Wait()
	err := v.session.destroy(ctx)
	v.session.close()
	return err
}

// GetAttr returns a file's attributes.
func (v *V4) GetAttr(ctx context.Context, handle Handle) (attr Attr, err error) {
	err = v.session.do(ctx, request{
		build: func(c *compound) {
			c.putFH(handle)
			c.getAttr(v.attrs)
		},
		parse: func(r *results) {
			r.expect(opPutFH)
			r.getAttr(&attr)
		},
	})
	return attr, err
}

// Available returns how many more bytes and files the export has room for, as df(1) would show.
func (v *V4) Available(ctx context.Context) (bytes, files uint64, err error) {
	var limits serverLimits
	err = v.session.do(ctx, request{
		build: func(c *compound) {
			c.putFH(v.root)
			c.getAttr(attrsSpace)
		},
		parse: func(r *results) {
			r.expect(opPutFH, opGetAttr)
			decodeAttr(r.Decoder, new(Attr), &limits)
		},
	})
	return limits.availableBytes, limits.availableFiles, err
}

// SetAttr changes attributes, without an open.
func (v *V4) SetAttr(ctx context.Context, handle Handle, set SetAttr) error {
	return v.session.do(ctx, request{
		mutates: true,
		build: func(c *compound) {
			c.putFH(handle)
			c.mainOp(opSetAttr)
			anonymousState.encode(c.Encoder)
			encodeSetAttr(c.Encoder, &set)
		},
		parse: func(r *results) { r.expect(opPutFH, opSetAttr) },
	})
}

// Do sends a mutating operation of NFSv4.2 for which there is no method, with the given saved and
// current file handles. args encodes its arguments. Only the status of the result is decoded.
func (v *V4) Do(ctx context.Context, saved, current Handle, op uint32, args func(e *xdr.Encoder)) error {
	return v.session.do(ctx, request{
		mutates: true,
		build: func(c *compound) {
			// Overwrite the minor version, which precedes the number of operations.
			c.PutUint32(c.opsAt-4, 2)
			c.putFH(saved)
			c.op(opSaveFH)
			c.putFH(current)
			c.mainOp(op)
			args(c.Encoder)
		},
		parse: func(r *results) { r.expect(opPutFH, opSaveFH, opPutFH, op) },
	})
}

// Lookup finds a name in a directory.
func (v *V4) Lookup(ctx context.Context, dir Handle, name string) (handle Handle, attr Attr, err error) {
	err = v.session.do(ctx, request{
		build: func(c *compound) {
			c.putFH(dir)
			c.op(opLookup)
			c.String(name)
			c.op(opGetFH)
			c.getAttr(v.attrs)
		},
		parse: func(r *results) {
			r.expect(opPutFH, opLookup)
			handle = r.getFH()
			r.getAttr(&attr)
		},
	})
	return handle, attr, err
}

// Mkdir creates a directory.
func (v *V4) Mkdir(ctx context.Context, dir Handle, name string, mode uint32) (handle Handle, err error) {
	err = v.session.do(ctx, request{
		mutates: true,
		build: func(c *compound) {
			c.putFH(dir)
			c.mainOp(opCreate)
			c.Uint32(uint32(TypeDir))
			c.String(name)
			encodeSetAttr(c.Encoder, &SetAttr{Mode: &mode})
			c.op(opGetFH)
		},
		parse: func(r *results) {
			r.expect(opPutFH, opCreate)
			r.skipChangeInfo()
			decodeBitmap(r.Decoder) // the attributes that were set
			handle = r.getFH()
		},
	})
	return handle, err
}

// Remove removes a file or an empty directory. Version 4 has a single operation for both.
func (v *V4) Remove(ctx context.Context, dir Handle, name string) error {
	return v.session.do(ctx, request{
		mutates: true,
		build: func(c *compound) {
			c.putFH(dir)
			c.mainOp(opRemove)
			c.String(name)
		},
		parse: func(r *results) { r.expect(opPutFH, opRemove) },
	})
}

// Rename renames an entry, replacing any existing target.
func (v *V4) Rename(ctx context.Context, from Handle, oldName string, to Handle, newName string) error {
	return v.session.do(ctx, request{
		mutates: true,
		build: func(c *compound) {
			c.putFH(from)
			c.op(opSaveFH)
			c.putFH(to)
			c.mainOp(opRename)
			c.String(oldName)
			c.String(newName)
		},
		parse: func(r *results) { r.expect(opPutFH, opSaveFH, opPutFH, opRename) },
	})
}

// ReadDir lists a directory.
func (v *V4) ReadDir(ctx context.Context, dir Handle, attrs bool, fn func(DirEntry) error) error {
	var verifier [verifierBytes]byte
	mask := attrsName
	if attrs {
		mask = attrsList
	}

	return listAll(fn, func(cookie uint64) ([]DirEntry, bool, error) {
		return v.readDirOnce(ctx, dir, mask, cookie, &verifier)
	})
}

// readDirOnce reads the entries after cookie that fit into one reply, and updates verifier.
func (v *V4) readDirOnce(
	ctx context.Context, dir Handle, mask bitmap, cookie uint64, verifier *[verifierBytes]byte,
) (batch []DirEntry, eof bool, err error) {
	err = v.session.do(ctx, request{
		build: func(c *compound) {
			size := uint32(min(readDirBytes, v.readSize))
			c.putFH(dir)
			c.op(opReadDir)
			c.Uint64(cookie)
			c.Fixed(verifier[:])
			c.Uint32(size) // dircount
			c.Uint32(size) // maxcount
			mask.encode(c.Encoder)
		},
		parse: func(r *results) {
			r.expect(opPutFH, opReadDir)
			if r.Err() == nil { // a retry needs the former verifier
				copy(verifier[:], r.Fixed(verifierBytes))
			}
			batch, eof = decodeEntries(r.Decoder)
		},
	})
	return batch, eof, err
}

// decodeEntries reads a dirlist4.
func decodeEntries(d *xdr.Decoder) (batch []DirEntry, eof bool) {
	for d.Bool() {
		var entry DirEntry
		entry.Cookie = d.Uint64()
		entry.Name = d.String(maxNameBytes)
		decodeAttr(d, &entry.Attr, nil /* limits */)
		if d.Err() != nil {
			return nil, false
		}

		entry.FileID = entry.Attr.FileID
		batch = append(batch, entry)
	}

	eof = d.Bool()
	return batch, eof
}
