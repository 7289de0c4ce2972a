package nfsclient

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// Reader reads any export of a server with one version of the protocol. It can change nothing, and
// opens no files. All methods are safe for concurrent use.
type Reader interface {
	// Top returns the handle that a client gets by mounting a path. With version 4, the path must
	// be "/".
	Top(ctx context.Context, path string) (Handle, error)
	GetAttr(ctx context.Context, handle Handle) (Attr, error)
	Lookup(ctx context.Context, dir Handle, name string) (Handle, Attr, error)
	// List is like Client.ReadDir with attributes. The names are not checked.
	List(ctx context.Context, dir Handle, fn func(DirEntry) error) error
	// ReadAt is like File.Read.
	ReadAt(ctx context.Context, handle Handle, p []byte, off uint64) (n int, err error)
	ReadLink(ctx context.Context, handle Handle) (string, error)
	// NextData returns the offset of the first data at or after off, or math.MaxUint64 if only a
	// hole follows. It returns off if the server cannot find holes.
	NextData(ctx context.Context, handle Handle, off uint64) (uint64, error)
	// Extras returns a file's ACLs and, if requested, its extended attributes.
	Extras(ctx context.Context, handle Handle, xattrs bool) (Extras, error)
}

// Extras holds the attributes of a file that Attr does not.
type Extras struct {
	// HasACL reports whether the server returns ACLs with this version: ACEs with version 4, and
	// POSIX and Default with version 3. NFS-Ganesha sends empty ACLs if it cannot provide them.
	HasACL         bool
	ACEs           []ACE
	POSIX, Default []POSIXEntry
	Xattrs         map[string][]byte
	// HasXattrs reports whether the server lists extended attributes. XattrsLost means that some
	// could not be read, or that there are too many.
	HasXattrs, XattrsLost bool
}

// ACE is nfsace4 (RFC 8881 section 6.2.1).
type ACE struct {
	Type, Flags, Access uint32
	Principal           string
}

// POSIXEntry is an entry of a POSIX ACL, with the numbers of NFSACL.
type POSIXEntry struct{ Tag, ID, Perm uint32 }

// Server is what a server offers. At least one of the readers is not nil.
type Server struct {
	V3, V4 Reader
	// Refusal4 is the reason why V4 is nil: the server's answer to the highest minor version that
	// it has.
	Refusal4 error
	// Versions lists the protocol versions of the readers, such as "4.2" and "3".
	Versions []string
	// Scope is the server scope, or nil without version 4.1 or later. Lease is the lease time, or 0
	// without version 4.
	Scope []byte
	Lease time.Duration
	// Mounts are the addresses of the other clients that the MOUNT program lists. The list may be
	// incomplete or out of date.
	Mounts []netip.Addr
	// Source is the address from which this machine reaches the server.
	Source netip.Addr
	// Close ends the session and the connections.
	Close func()
}

// probeTimeout limits a call to a program that a firewall may hide.
const probeTimeout = 3 * time.Second

// Connect connects to the server at cfg.Address with version 3 and with the highest minor version
// of 4 that it offers. A version counts as absent only if the server refuses it.
func Connect(ctx context.Context, cfg Config) (*Server, error) {
	cfg.setDefaults()
	var closers []func()
	server := &Server{}
	server.Close = func() {
		for _, closer := range closers {
			closer()
		}
	}

	_, source, err3 := callAlone(ctx, &cfg, cfg.Address, rpc.ProgNFS, nfsVersion3, procNull, nil)
	if err3 != nil && !isRefusal(err3) {
		return nil, err3
	}
	server.Source = source
	if err3 == nil {
		var client *V3
		client, err3 = server.connectV3(ctx, cfg)
		if err3 == nil {
			closers = append(closers, client.close, client.mountd.close)
		}
	}

	cfg.Export = "/"
	var refusal error
	for _, minor := range []uint32{2, 1, 0} {
		client, err4 := server.connectV4(ctx, cfg, minor)
		if err4 == nil {
			closers = append(closers, func() {
				// Server.Close may be called after the context of Connect has ended.
				ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), probeTimeout)
				defer cancel()
				_ = client.Close(ctx) // the lease will expire
			})
			return server, nil
		}

		if !isRefusal(err4) {
			server.Close()
			return nil, fmt.Errorf("NFSv4.%d: %w", minor, errors.Join(err4, err3))
		}
		// Keep the refusal of the highest minor version that the server has.
		if refusal == nil || errors.Is(refusal, nfsstatus.ErrMinorVersMismatch) {
			refusal = fmt.Errorf("NFSv4.%d: %w", minor, err4)
		}
	}

	server.Refusal4 = refusal
	if server.V3 == nil {
		return nil, errors.Join(refusal, err3)
	}
	return server, nil
}

// connectV3 adds version 3 to s. The caller must close both transports of the result.
func (s *Server) connectV3(ctx context.Context, cfg Config) (*V3, error) {
	mountd, err := findMountd(ctx, &cfg)
	if err != nil {
		return nil, err
	}

	client := &V3{
		transport: newTransport(ctx, cfg, cfg.Address),
		mountd:    newTransport(ctx, cfg, mountd),
		slots:     make(chan struct{}, cfg.Slots),
	}
	s.V3 = &reader3{V3: client}
	s.Versions = []string{"3"}

	// The list of mounts is only a hint, so it stays empty if the call fails.
	const procDump = 2
	reply, _, _ := callAlone(ctx, &cfg, mountd, rpc.ProgMount, mountVersion, procDump, nil)
	mounts := decodeMounts(xdr.NewDecoder(reply))
	s.Mounts = slices.DeleteFunc(mounts, func(addr netip.Addr) bool { return addr == s.Source })
	return client, nil
}

// connectV4 adds a minor version of 4 to s. The caller must close the result.
func (s *Server) connectV4(ctx context.Context, cfg Config, minor uint32) (*V4, error) {
	t := newTransport(ctx, cfg, cfg.Address)
	client, err := mountV4(ctx, t, minor)
	if err != nil {
		t.close()
		return nil, err
	}
	client.attrs = attrsCopy

	s.V4 = &reader4{V4: client}
	s.Scope = client.session.scope
	s.Lease = client.lease
	s.Versions = slices.Insert(s.Versions, 0, fmt.Sprint("4.", minor))
	return client, nil
}

// decodeMounts returns the addresses in a mountlist, each once.
func decodeMounts(d *xdr.Decoder) (all []netip.Addr) {
	for d.Bool() {
		host := d.String(maxOpaqueLimit)
		d.Opaque(maxOpaqueLimit) // directory
		if addr, err := netip.ParseAddr(host); err == nil {
			all = append(all, addr.Unmap())
		}
	}

	slices.SortFunc(all, netip.Addr.Compare)
	return slices.Compact(all)
}

// isRefusal reports whether the server has answered that it does not offer something to this
// client.
func isRefusal(err error) bool {
	if _, rejected := errors.AsType[*rpc.ReplyError](err); rejected {
		return true
	}

	status, _ := errors.AsType[nfsstatus.Status](err)
	switch status {
	case nfsstatus.ErrMinorVersMismatch, nfsstatus.ErrNotSupp, nfsstatus.ErrOpIllegal,
		nfsstatus.ErrPerm, nfsstatus.ErrAccess, nfsstatus.ErrNoEnt, nfsstatus.ErrWrongSec:
		return true
	}
	return false
}

// callAlone makes one attempt at a call, on a connection of its own. source is the local address of
// that connection.
func callAlone(
	ctx context.Context, cfg *Config, address string, prog, vers, proc uint32, args []byte,
) (results []byte, source netip.Addr, err error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	conn, err := rpc.DialReserved(ctx, cfg.From, address, rpc.ConnConfig{Log: cfg.Log, MaxRecord: 4 << 20})
	if err != nil {
		return nil, source, err
	}
	stop := conn.Go()
	defer stop()

	results, err = conn.Call(ctx, prog, vers, proc, cfg.Auth, args)
	return results, conn.LocalAddr().Addr().Unmap(), err
}

// findMountd returns the address of the MOUNT program. It tries the port of NFS first, because the
// portmapper knows only one server of its machine.
func findMountd(ctx context.Context, cfg *Config) (string, error) {
	answers := func(address string) bool {
		_, _, err := callAlone(ctx, cfg, address, rpc.ProgMount, mountVersion, procNull, nil)
		return err == nil
	}
	if answers(cfg.Address) {
		return cfg.Address, nil
	}

	host, _, _ := net.SplitHostPort(cfg.Address)
	port := mountdPort(ctx, cfg, host)
	address := net.JoinHostPort(host, strconv.Itoa(int(port)))
	if port != 0 && answers(address) {
		return address, nil
	}
	return "", errors.New("the MOUNT program of NFSv3 cannot be reached")
}

// mountdPort asks the port mapper of host for the TCP port of the MOUNT program, which is 0 if the
// program is not registered. If the call fails, it returns the usual port.
func mountdPort(ctx context.Context, cfg *Config, host string) uint32 {
	const (
		portmapVersion = 2
		procGetPort    = 3
		protoTCP       = 6
		usualPort      = 20048
	)

	e := xdr.NewEncoder(nil)
	e.Uint32(rpc.ProgMount)
	e.Uint32(mountVersion)
	e.Uint32(protoTCP)
	e.Uint32(0) // port, ignored

	mapper := net.JoinHostPort(host, "111")
	reply, _, err := callAlone(ctx, cfg, mapper, rpc.ProgPortmap, portmapVersion, procGetPort, e.Bytes())
	if err != nil {
		return usualPort
	}
	return xdr.NewDecoder(reply).Uint32()
}

// Limits of the replies to a Reader.
const (
	maxLinkBytes   = 64 << 10
	maxACLEntries  = 1 << 16
	maxXattrsBytes = 1 << 20
	xattrListBytes = 64 << 10
)

type reader3 struct {
	*V3
	noACL atomic.Bool
}

// Top implements Reader. It must not be called at the same time as other methods.
func (v *reader3) Top(ctx context.Context, path string) (handle Handle, err error) {
	handle, err = v.mountd.mnt(ctx, path)
	if err != nil {
		return handle, err
	}

	// A reader is not one of the server's clients, and may die before it can say so. If the call
	// fails, the server lists one client too many.
	limited, cancel := context.WithTimeout(ctx, probeTimeout)
	_ = v.mountd.umnt(limited, path)
	cancel()

	// The first export decides the sizes of READ and WRITE.
	if v.root == "" {
		v.root = handle
		err = v.fsInfo(ctx)
	}
	return handle, err
}

func (v *reader3) List(ctx context.Context, dir Handle, fn func(DirEntry) error) error {
	err := v.ReadDir(ctx, dir, true /* attrs */, fn)
	if isUnsupported(err) {
		// The server refuses READDIRPLUS, as it does with the export option nordirplus.
		return v.ReadDir(ctx, dir, false /* attrs */, fn)
	}
	return err
}

// isUnsupported reports whether the server does not know a procedure or an operation.
func isUnsupported(err error) bool {
	if reply, rejected := errors.AsType[*rpc.ReplyError](err); rejected && !reply.Denied {
		switch reply.Stat {
		case rpc.ProgUnavail, rpc.ProgMismatch, rpc.ProcUnavail:
			return true
		}
	}
	return errors.Is(err, nfsstatus.ErrNotSupp) || errors.Is(err, nfsstatus.ErrOpIllegal)
}

func (v *reader3) ReadAt(ctx context.Context, handle Handle, p []byte, off uint64) (int, error) {
	file := &v3File{client: v.V3, handle: handle}
	n, _, err := file.Read(ctx, p, off)
	return n, err
}

func (v *reader3) ReadLink(ctx context.Context, handle Handle) (target string, err error) {
	args := func(e *xdr.Encoder) { e.String(string(handle)) }
	parse := func(d *xdr.Decoder) {
		skipPostAttr(d)
		target = d.String(maxLinkBytes)
	}
	err = v.call(ctx, proc3ReadLink, noPayload, args, parse)
	return target, err
}

// NextData implements Reader. Version 3 cannot find holes.
func (v *reader3) NextData(_ context.Context, _ Handle, off uint64) (uint64, error) { return off, nil }

// Extras implements Reader with GETACL of the NFSACL program. Version 3 has no extended attributes.
func (v *reader3) Extras(ctx context.Context, handle Handle, _ bool) (extras Extras, err error) {
	if v.noACL.Load() {
		return extras, nil
	}

	args := func(e *xdr.Encoder) {
		e.String(string(handle))
		e.Uint32(0xf) // the entries and counts of both ACLs
	}
	parse := func(d *xdr.Decoder) {
		skipPostAttr(d)
		d.Uint32() // mask
		extras.POSIX = decodePOSIXACL(d)
		extras.Default = decodePOSIXACL(d)
		extras.HasACL = extras.POSIX != nil
	}

	err = v.call(ctx, procGetACL, noPayload, args, parse)

	if isUnsupported(err) {
		// NOTSUPP is about one file system. The other errors mean that the server has no NFSACL.
		v.noACL.Store(!errors.Is(err, nfsstatus.ErrNotSupp))
		return Extras{}, nil
	}
	return extras, err
}

// decodePOSIXACL reads one ACL of a GETACL reply.
func decodePOSIXACL(d *xdr.Decoder) (entries []POSIXEntry) {
	const defaultTag = 0x1000 // marks the entries of a default ACL
	const entryBytes = 12

	d.Uint32() // count, repeated in the array
	for range d.Count(maxACLEntries, entryBytes) {
		var entry POSIXEntry
		entry.Tag = d.Uint32() &^ defaultTag
		entry.ID = d.Uint32()
		entry.Perm = d.Uint32()
		entries = append(entries, entry)
	}
	return entries
}

type reader4 struct{ *V4 }

func (v *reader4) Top(context.Context, string) (Handle, error) { return v.root, nil }

// doOnFile executes one operation on a file.
func (v *reader4) doOnFile(
	ctx context.Context, handle Handle, op uint32, args func(c *compound), parse func(d *xdr.Decoder),
) error {
	return v.session.do(ctx, request{
		build: func(c *compound) {
			c.putFH(handle)
			c.op(op)
			args(c)
		},
		parse: func(r *results) {
			r.expect(opPutFH, op)
			parse(r.Decoder)
		},
	})
}

func (v *reader4) List(ctx context.Context, dir Handle, fn func(DirEntry) error) error {
	var verifier [verifierBytes]byte
	return listAll(fn, func(cookie uint64) ([]DirEntry, bool, error) {
		return v.readDirOnce(ctx, dir, attrsCopyList, cookie, &verifier)
	})
}

func (v *reader4) ReadAt(ctx context.Context, handle Handle, p []byte, off uint64) (int, error) {
	total, _, err := readAll(p, off, v.readSize, func(part []byte, off uint64) (count int, eof bool, err error) {
		args := func(c *compound) {
			anonymousState.encode(c.Encoder)
			c.Uint64(off)
			c.Uint32(uint32(len(part)))
		}
		parse := func(d *xdr.Decoder) {
			eof = d.Bool()
			count = copy(part, d.Opaque(uint32(len(part))))
		}

		err = v.doOnFile(ctx, handle, opRead, args, parse)
		return count, eof, err
	})
	return total, err
}

func (v *reader4) ReadLink(ctx context.Context, handle Handle) (target string, err error) {
	args := func(*compound) {}
	parse := func(d *xdr.Decoder) { target = d.String(maxLinkBytes) }
	err = v.doOnFile(ctx, handle, opReadLink, args, parse)
	return target, err
}

// NextData implements Reader with SEEK, which exists since version 4.2.
func (v *reader4) NextData(ctx context.Context, handle Handle, off uint64) (dataStart uint64, err error) {
	if v.session.minor < 2 {
		return off, nil
	}

	args := func(c *compound) {
		anonymousState.encode(c.Encoder)
		c.Uint64(off)
		c.Uint32(0) // NFS4_CONTENT_DATA
	}
	parse := func(d *xdr.Decoder) {
		d.Bool() // servers disagree on what the end of the file means here
		dataStart = d.Uint64()
	}

	err = v.doOnFile(ctx, handle, opSeek, args, parse)
	if errors.Is(err, nfsstatus.ErrNXIO) {
		// No data follows off.
		return math.MaxUint64, nil
	}
	if _, refused := errors.AsType[*Error](err); refused {
		// READ will tell whether the refusal matters.
		return off, nil
	}
	return max(dataStart, off), err
}

func (v *reader4) Extras(ctx context.Context, handle Handle, xattrs bool) (extras Extras, err error) {
	names, err := v.readACLAndXattrNames(ctx, handle, xattrs, &extras)
	if err == nil {
		err = v.readXattrs(ctx, handle, names, &extras)
	}

	// The ACL is of use even if the server refuses the extended attributes.
	if isXattrError(err) {
		extras.XattrsLost = !isUnsupported(err)
		return extras, nil
	}
	return extras, err
}

// isXattrError reports whether err is the status of an operation on extended attributes.
func isXattrError(err error) bool {
	failed, ok := errors.AsType[*Error](err)
	if !ok {
		return false
	}
	return failed.Op == opNames[opListXattrs] || failed.Op == opNames[opGetXattr]
}

// readACLAndXattrNames reads a file's ACL into extras. If xattrs is set, the same calls list the
// names of its extended attributes.
func (v *reader4) readACLAndXattrNames(
	ctx context.Context, handle Handle, xattrs bool, extras *Extras,
) ([]string, error) {
	// Extended attributes exist since version 4.2.
	list := xattrList{more: xattrs && v.session.minor >= 2}
	mask := makeBitmap(attrACL)
	req := request{
		build: func(c *compound) {
			c.putFH(handle)
			c.getAttr(mask)
			if list.more {
				c.op(opListXattrs)
				c.Uint64(list.cookie)
				c.Uint32(xattrListBytes)
			}
		},
		parse: func(r *results) {
			r.expect(opPutFH, opGetAttr)
			decodeACLAttr(r.Decoder, extras)
			if list.more {
				list.parsePage(r, extras)
			}
		},
	}

	for {
		err := v.session.do(ctx, req)
		if errors.Is(err, nfsstatus.ErrAttrNotSupp) && mask != nil {
			// The server should have omitted the ACL. Go on without asking for it.
			mask = nil
			err = nil
		}
		if err != nil || !list.more {
			return list.names, err
		}
	}
}

// xattrList collects the names of a file's extended attributes.
type xattrList struct {
	names  []string
	cookie uint64
	more   bool // another LISTXATTRS is needed
}

// parsePage reads the result of one LISTXATTRS. It notes in extras that the server has extended
// attributes, and whether the listing had to be cut short.
func (l *xattrList) parsePage(reply *results, extras *Extras) {
	reply.expect(opListXattrs)
	if reply.Err() != nil {
		return
	}
	extras.HasXattrs = true

	const minNameBytes = 4
	l.cookie = reply.Uint64()
	count := reply.Count(xattrListBytes, minNameBytes)
	for range count {
		l.names = append(l.names, reply.String(maxOpaqueLimit))
	}
	eof := reply.Bool()
	l.more = !eof

	// A faulty server must not keep the listing going forever.
	endless := count == 0 || len(l.names) > xattrListBytes
	if l.more && endless {
		extras.XattrsLost = true
		l.more = false
	}
}

// readXattrs reads the named extended attributes into extras, until they exceed maxXattrsBytes.
func (v *reader4) readXattrs(ctx context.Context, handle Handle, names []string, extras *Extras) error {
	size := 0
	for _, name := range names {
		args := func(c *compound) { c.String(name) }
		parse := func(d *xdr.Decoder) {
			value := d.Opaque(maxXattrsBytes)
			if d.Err() != nil {
				return
			}
			if extras.Xattrs == nil {
				extras.Xattrs = map[string][]byte{}
			}
			extras.Xattrs[name] = slices.Clone(value)
			size += len(name) + len(value) + 1 // even an empty one counts
		}

		if err := v.doOnFile(ctx, handle, opGetXattr, args, parse); err != nil {
			return err
		}
		if size > maxXattrsBytes {
			extras.XattrsLost = true
			break
		}
	}
	return nil
}

// decodeACLAttr reads a fattr4 that holds either the ACL or nothing.
func decodeACLAttr(d *xdr.Decoder, extras *Extras) {
	const maxACLBytes = 1 << 20
	mask := decodeBitmap(d)
	values := xdr.NewDecoder(d.Opaque(maxACLBytes))
	if len(mask) == 0 || mask[0] != 1<<attrACL {
		return
	}

	extras.ACEs = decodeACEs(values)
	if values.Err() != nil {
		d.Fail(values.Err())
	}
	extras.HasACL = extras.ACEs != nil
}

func decodeACEs(d *xdr.Decoder) (aces []ACE) {
	const minACEBytes = 16
	for range d.Count(maxACLEntries, minACEBytes) {
		var ace ACE
		ace.Type = d.Uint32()
		ace.Flags = d.Uint32()
		ace.Access = d.Uint32()
		ace.Principal = d.String(maxOpaqueLimit)
		aces = append(aces, ace)
	}
	return aces
}
