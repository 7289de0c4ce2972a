package nfsclient

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"holdfast/internal/base/buffers"
	"holdfast/internal/base/wait"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// V3 is a Client of version 3. It has no state on the server.
type V3 struct {
	*transport
	root      Handle
	readSize  int
	writeSize int
	slots     chan struct{}
	mountd    *transport // only in a Reader
}

var _ Client = (*V3)(nil)

// MountV3 asks the MOUNT program for the export's handle and connects to the server.
func MountV3(ctx context.Context, cfg Config) (*V3, error) {
	cfg.setDefaults()
	v := &V3{transport: newTransport(ctx, cfg, cfg.Address), slots: make(chan struct{}, cfg.Slots)}
	if err := v.mount(ctx); err != nil {
		v.close()
		return nil, fmt.Errorf("mounting %s:%s: %w", cfg.Address, cfg.Export, err)
	}
	return v, nil
}

// mount finds the root of the export and the sizes of READ and WRITE.
func (v *V3) mount(ctx context.Context) error {
	mountd := v.transport
	if v.cfg.MountAddress != v.cfg.Address {
		mountd = newTransport(ctx, v.cfg, v.cfg.MountAddress)
		defer mountd.close()
	}

	var err error
	v.root, err = mountd.mnt(ctx, v.cfg.Export)
	if err != nil {
		return err
	}
	return v.fsInfo(ctx)
}

// mnt asks the MOUNT program for the handle of a directory.
func (t *transport) mnt(ctx context.Context, path string) (_ Handle, err error) {
	ctx, done := t.withCallTimeout(ctx)
	defer done(&err)

	xid := xids.Add(1)
	e := xdr.NewEncoder(make([]byte, 0, 256))
	rpc.AppendCall(e, xid, rpc.ProgMount, mountVersion, procMnt, t.cfg.Auth)
	e.String(path)
	reply, err := t.newInflightCall(xid, e.Bytes()).await(ctx)
	if err != nil {
		return "", err
	}

	d := xdr.NewDecoder(reply)
	status := nfsstatus.Status(d.Uint32())
	if d.Err() == nil && status != nfsstatus.OK {
		return "", &Error{Op: "MNT", Status: status}
	}
	handle := decodeHandle3(d)
	if d.Err() != nil {
		return "", fmt.Errorf("nfsclient: malformed reply to MNT: %w", d.Err())
	}
	return handle, nil
}

// umnt asks the MOUNT program to take this machine's mount of a directory off its list. That list
// is only advisory, so the handles stay valid (RFC 1813 section 5.0).
func (t *transport) umnt(ctx context.Context, path string) error {
	xid := xids.Add(1)
	e := xdr.NewEncoder(nil)
	rpc.AppendCall(e, xid, rpc.ProgMount, mountVersion, procUmnt, t.cfg.Auth)
	e.String(path)
	_, err := t.newInflightCall(xid, e.Bytes()).await(ctx)
	return err
}

// fsInfo asks the server for its largest READ and WRITE, and sets v.readSize and v.writeSize.
func (v *V3) fsInfo(ctx context.Context) error {
	var maxRead, maxWrite uint32
	args := func(e *xdr.Encoder) { e.String(string(v.root)) }
	parse := func(d *xdr.Decoder) {
		skipPostAttr(d)
		maxRead = d.Uint32()
		d.Uint32() // preferred
		d.Uint32() // multiple
		maxWrite = d.Uint32()
	}

	err := v.call(ctx, proc3FSInfo, noPayload, args, parse)

	v.readSize = ioSize(v.cfg.IOBytes, noChannelLimit, uint64(maxRead))
	v.writeSize = ioSize(v.cfg.IOBytes, noChannelLimit, uint64(maxWrite))
	return err
}

// noPayload is the payload size of every procedure but WRITE.
const noPayload = 0

// call executes a procedure. args appends the arguments, and results decodes the data after an OK
// status. bytes is the payload size, used to size the record. The call waits for a free slot, and
// is repeated for as long as the server answers JUKEBOX.
func (v *V3) call(
	ctx context.Context, proc uint32, bytes int, args func(e *xdr.Encoder), results func(d *xdr.Decoder),
) (err error) {
	select {
	case v.slots <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	defer func() { <-v.slots }()

	ctx, done := v.withCallTimeout(ctx)
	defer done(&err)

	for {
		err := v.callOnce(ctx, proc, bytes, args, results)
		switch {
		case errors.Is(err, nfsstatus.ErrDelay):
			v.delays.Add(1)
		case errors.Is(err, nfsstatus.ErrStale):
			v.lostState.Add(1)
			return err
		default:
			return err
		}

		if !wait.Pause(ctx, retryDelay) {
			return ctx.Err()
		}
	}
}

// callOnce is like call, but does not repeat a call that the server has answered with JUKEBOX.
func (v *V3) callOnce(
	ctx context.Context, proc uint32, bytes int, args func(e *xdr.Encoder), results func(d *xdr.Decoder),
) error {
	// The high bits of proc hold the program, unless that is NFS. See procGetACL.
	prog := cmp.Or(proc>>8, rpc.ProgNFS)
	xid := xids.Add(1)
	e := xdr.NewEncoder(buffers.Get(callBytes + bytes)[:0])
	rpc.AppendCall(e, xid, prog, nfsVersion3, proc&0xff, v.cfg.Auth)
	args(e)

	call := v.newInflightCall(xid, e.Bytes())
	reply, err := call.await(ctx)
	if err != nil {
		if call.pending != nil {
			call.pending.Forget()
		}
		return err
	}
	defer call.done()

	d := xdr.NewDecoder(reply)
	status := nfsstatus.Status(d.Uint32())
	if d.Err() == nil && status != nfsstatus.OK {
		return &Error{Op: procNames[proc], Status: status}
	}

	results(d)
	if d.Err() != nil {
		return fmt.Errorf("nfsclient: malformed reply to %s: %w", procNames[proc], d.Err())
	}
	return nil
}

// Root returns the handle of the export.
func (v *V3) Root() Handle { return v.root }

// Stats returns the client's counters.
func (v *V3) Stats() Stats { return v.stats() }

// Close closes the connection.
func (v *V3) Close(context.Context) error {
	v.close()
	return nil
}

// dirOp returns a function that appends a diropargs3.
func dirOp(dir Handle, name string) func(e *xdr.Encoder) {
	return func(e *xdr.Encoder) {
		e.String(string(dir))
		e.String(name)
	}
}

// GetAttr returns a file's attributes.
func (v *V3) GetAttr(ctx context.Context, handle Handle) (attr Attr, err error) {
	args := func(e *xdr.Encoder) { e.String(string(handle)) }
	parse := func(d *xdr.Decoder) { decodeFattr3(d, &attr) }
	err = v.call(ctx, proc3GetAttr, noPayload, args, parse)
	return attr, err
}

// SetAttr changes attributes.
func (v *V3) SetAttr(ctx context.Context, handle Handle, set SetAttr) error {
	args := func(e *xdr.Encoder) {
		e.String(string(handle))
		encodeSattr3(e, &set)
		e.Bool(false) // no guard
	}
	return v.call(ctx, proc3SetAttr, noPayload, args, skipWCC)
}

// Lookup finds a name in a directory.
func (v *V3) Lookup(ctx context.Context, dir Handle, name string) (handle Handle, attr Attr, err error) {
	present := false
	err = v.call(ctx, proc3Lookup, noPayload, dirOp(dir, name), func(d *xdr.Decoder) {
		handle = decodeHandle3(d)
		present = decodePostAttr(d, &attr)
	})

	// The attributes are optional in the reply.
	if err == nil && !present {
		attr, err = v.GetAttr(ctx, handle)
	}
	return handle, attr, err
}

// Open looks a file up or creates it.
func (v *V3) Open(ctx context.Context, dir Handle, name string, opts OpenOptions) (File, error) {
	var handle Handle
	var err error
	if opts.Create == NoCreate {
		handle, _, err = v.Lookup(ctx, dir, name)
	} else {
		handle, err = v.createEntry(ctx, proc3Create, dir, name, func(e *xdr.Encoder) {
			e.Bool(opts.Create == Guarded) // UNCHECKED is 0, GUARDED is 1
			encodeSattr3(e, opts.attributes())
		})
	}
	if err != nil {
		return nil, err
	}
	return &v3File{client: v, handle: handle}, nil
}

// createEntry creates a file or directory. how encodes the arguments after the name.
func (v *V3) createEntry(
	ctx context.Context, proc uint32, dir Handle, name string, how func(e *xdr.Encoder),
) (handle Handle, err error) {
	args := func(e *xdr.Encoder) {
		dirOp(dir, name)(e)
		how(e)
	}
	parse := func(d *xdr.Decoder) {
		if hasHandle := d.Bool(); hasHandle {
			handle = decodeHandle3(d)
		}
		skipPostAttr(d)
		skipWCC(d)
	}

	err = v.call(ctx, proc, noPayload, args, parse)

	// The handle is optional in the reply.
	if err == nil && handle == "" {
		handle, _, err = v.Lookup(ctx, dir, name)
	}
	return handle, err
}

// Mkdir creates a directory.
func (v *V3) Mkdir(ctx context.Context, dir Handle, name string, mode uint32) (Handle, error) {
	return v.createEntry(ctx, proc3Mkdir, dir, name, func(e *xdr.Encoder) { encodeSattr3(e, &SetAttr{Mode: &mode}) })
}

// Remove removes a file.
func (v *V3) Remove(ctx context.Context, dir Handle, name string) error {
	return v.call(ctx, proc3Remove, noPayload, dirOp(dir, name), skipWCC)
}

// Rename renames an entry, replacing any existing target.
func (v *V3) Rename(ctx context.Context, from Handle, oldName string, to Handle, newName string) error {
	args := func(e *xdr.Encoder) {
		dirOp(from, oldName)(e)
		dirOp(to, newName)(e)
	}
	parse := func(d *xdr.Decoder) {
		skipWCC(d) // of the source directory
		skipWCC(d) // of the target directory
	}

	return v.call(ctx, proc3Rename, noPayload, args, parse)
}

// ReadDir lists a directory.
func (v *V3) ReadDir(ctx context.Context, dir Handle, attrs bool, fn func(DirEntry) error) error {
	var verifier [verifierBytes]byte
	return listAll(fn, func(cookie uint64) ([]DirEntry, bool, error) {
		return v.readDirOnce(ctx, dir, attrs, cookie, &verifier)
	})
}

// readDirOnce reads the entries after cookie that fit into one reply, and updates verifier.
func (v *V3) readDirOnce(
	ctx context.Context, dir Handle, attrs bool, cookie uint64, verifier *[verifierBytes]byte,
) (batch []DirEntry, eof bool, err error) {
	proc := uint32(proc3ReadDir)
	if attrs {
		proc = proc3ReadDirPlus
	}
	size := uint32(min(readDirBytes, v.readSize))

	args := func(e *xdr.Encoder) {
		e.String(string(dir))
		e.Uint64(cookie)
		e.Fixed(verifier[:])
		e.Uint32(size)
		if attrs {
			e.Uint32(size) // READDIRPLUS has two limits, dircount and maxcount
		}
	}
	parse := func(d *xdr.Decoder) {
		skipPostAttr(d)
		copy(verifier[:], d.Fixed(verifierBytes))

		for d.Bool() {
			entry := v.decodeEntry(d, attrs)
			if d.Err() != nil {
				return
			}
			batch = append(batch, entry)
		}
		eof = d.Bool()
	}

	err = v.call(ctx, proc, noPayload, args, parse)
	return batch, eof, err
}

// decodeEntry reads an entry3 or, if attrs is set, an entryplus3.
func (v *V3) decodeEntry(d *xdr.Decoder, attrs bool) DirEntry {
	var entry DirEntry
	entry.FileID = d.Uint64()
	entry.Name = d.String(maxNameBytes)
	entry.Cookie = d.Uint64()
	if !attrs {
		return entry
	}

	hasAttrs := decodePostAttr(d, &entry.Attr)
	hasHandle := d.Bool()
	if !hasHandle {
		return entry
	}

	handle := decodeHandle3(d)
	isReader := v.mountd != nil
	if hasAttrs && isReader {
		entry.Attr.Handle = handle
	}
	return entry
}

// v3File is an NFSv3 File. It is only a handle, because version 3 has no open state.
type v3File struct {
	client *V3
	handle Handle
}

func (f *v3File) Handle() Handle { return f.handle }

func (f *v3File) Close(context.Context) error { return nil }

func (f *v3File) Read(ctx context.Context, p []byte, off uint64) (n int, eof bool, err error) {
	return readAll(p, off, f.client.readSize, func(part []byte, off uint64) (count int, eof bool, err error) {
		args := func(e *xdr.Encoder) {
			e.String(string(f.handle))
			e.Uint64(off)
			e.Uint32(uint32(len(part)))
		}
		parse := func(d *xdr.Decoder) {
			skipPostAttr(d)
			d.Uint32() // count, repeated in the data
			eof = d.Bool()
			count = copy(part, d.Opaque(uint32(len(part))))
		}

		err = f.client.call(ctx, proc3Read, noPayload, args, parse)
		return count, eof, err
	})
}

func (f *v3File) Write(ctx context.Context, p []byte, off uint64) error {
	return writeAll(p, off, f.client.writeSize, func(part []byte, off uint64) (result writeResult, err error) {
		args := func(e *xdr.Encoder) {
			e.String(string(f.handle))
			e.Uint64(off)
			e.Uint32(uint32(len(part)))
			e.Uint32(fileSync)
			e.Opaque(part)
		}
		parse := func(d *xdr.Decoder) {
			skipWCC(d)
			result.decode(d)
		}

		err = f.client.call(ctx, proc3Write, len(part), args, parse)
		return result, err
	})
}
