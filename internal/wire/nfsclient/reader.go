package nfsclient

import (
	"context"
	"errors"
	"fmt"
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
	GetAttr(ctx context.Context, h Handle) (Attr, error)
	Lookup(ctx context.Context, dir Handle, name string) (Handle, Attr, error)
	// List is like Client.ReadDir with attributes. The names are not checked.
	List(ctx context.Context, dir Handle, fn func(DirEntry) error) error
	// ReadAt is like File.Read.
	ReadAt(ctx context.Context, h Handle, p []byte, off uint64) (n int, err error)
	ReadLink(ctx context.Context, h Handle) (string, error)
	// NextData returns the end of the hole at off, which is off if there is none or the server
	// cannot tell, and the largest number if the hole reaches the end of the file.
	NextData(ctx context.Context, h Handle, off uint64) (uint64, error)
	// Extras returns a file's ACLs and, if requested, its extended attributes.
	Extras(ctx context.Context, h Handle, xattrs bool) (Extras, error)
}

// Extras holds the attributes of a file that Attr does not.
type Extras struct {
	// HasACL reports whether the server tells ACLs with this version: ACEs with version 4, and
	// POSIX and Default with version 3. NFS-Ganesha sends empty ones if it cannot tell.
	HasACL         bool
	ACEs           []ACE
	POSIX, Default []POSIXEntry
	Xattrs         map[string][]byte
	// HasXattrs reports whether the server tells them. XattrsLost means that some could not be
	// read, or that there are too many.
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
	// Versions names them, such as "4.2" and "3".
	Versions []string
	// Scope and Lease are zero without version 4.1 and version 4.
	Scope []byte
	Lease time.Duration
	// Mounts are the addresses that the MOUNT program lists, which it does not vouch for.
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
	s := &Server{Close: func() {
		for _, f := range closers {
			f()
		}
	}}
	var err error
	_, s.Source, err = callAlone(ctx, &cfg, cfg.Address, rpc.ProgNFS, 3, 0, nil)
	if err != nil && !isRefusal(err) {
		return nil, err
	}
	if err == nil {
		var mountd string
		if mountd, err = findMountd(ctx, &cfg); err == nil {
			v := &V3{transport: newTransport(ctx, cfg, cfg.Address), mountd: newTransport(ctx, cfg, mountd), slots: make(chan struct{}, cfg.Slots)}
			s.V3 = &reader3{V3: v}
			s.Versions = []string{"3"}
			closers = append(closers, v.close, v.mountd.close)
			const dump = 2
			res, _, _ := callAlone(ctx, &cfg, mountd, rpc.ProgMount, mountVersion, dump, nil)
			s.Mounts = slices.DeleteFunc(decodeMounts(xdr.NewDecoder(res)), func(a netip.Addr) bool { return a == s.Source })
		}
	}
	cfg.Export = "/"
	var refusal error
	for _, minor := range []uint32{2, 1, 0} {
		t := newTransport(ctx, cfg, cfg.Address)
		v, err4 := mountV4(ctx, t, minor)
		if err4 == nil {
			v.attrs = attrsCopy
			s.V4 = &reader4{V4: v}
			s.Scope = v.session.scope
			s.Lease = v.lease
			s.Versions = slices.Insert(s.Versions, 0, fmt.Sprint("4.", minor))
			closers = append(closers, func() {
				ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), probeTimeout)
				defer cancel()
				_ = v.Close(ctx) // the lease will expire
			})
			return s, nil
		}
		t.close()
		if !isRefusal(err4) {
			s.Close()
			return nil, fmt.Errorf("NFSv4.%d: %w", minor, errors.Join(err4, err))
		}
		if refusal == nil || errors.Is(refusal, nfsstatus.ErrMinorVersMismatch) {
			refusal = fmt.Errorf("NFSv4.%d: %w", minor, err4)
		}
	}
	s.Refusal4 = refusal
	if s.V3 == nil {
		return nil, errors.Join(refusal, err)
	}
	return s, nil
}

// decodeMounts returns the addresses in a mountlist, each once.
func decodeMounts(d *xdr.Decoder) (all []netip.Addr) {
	for d.Bool() {
		if addr, err := netip.ParseAddr(d.String(maxOpaqueLimit)); err == nil {
			all = append(all, addr.Unmap())
		}
		d.Opaque(maxOpaqueLimit)
	}
	slices.SortFunc(all, netip.Addr.Compare)
	return slices.Compact(all)
}

// isRefusal reports whether the server has answered that it does not offer something to this
// client.
func isRefusal(err error) bool {
	_, rejected := errors.AsType[*rpc.ReplyError](err)
	status, _ := errors.AsType[nfsstatus.Status](err)
	return rejected || slices.Contains([]nfsstatus.Status{
		nfsstatus.ErrMinorVersMismatch, nfsstatus.ErrNotSupp, nfsstatus.ErrOpIllegal, nfsstatus.ErrPerm, nfsstatus.ErrAccess, nfsstatus.ErrNoEnt, nfsstatus.ErrWrongSec,
	}, status)
}

// callAlone makes one attempt at a call, on a connection of its own.
func callAlone(ctx context.Context, cfg *Config, address string, prog, vers, proc uint32, args []byte) (results []byte, source netip.Addr, err error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	conn, err := rpc.DialReserved(ctx, cfg.From, address, rpc.ConnConfig{Log: cfg.Log, MaxRecord: 4 << 20})
	if err != nil {
		return nil, source, err
	}
	defer conn.Go()()
	results, err = conn.Call(ctx, prog, vers, proc, cfg.Auth, args)
	return results, conn.LocalAddr().Addr().Unmap(), err
}

// findMountd returns the address of the MOUNT program. It tries the port of NFS first, because the
// portmapper knows only one server of its machine.
func findMountd(ctx context.Context, cfg *Config) (string, error) {
	answers := func(address string) bool {
		_, _, err := callAlone(ctx, cfg, address, rpc.ProgMount, mountVersion, 0, nil)
		return err == nil
	}
	if answers(cfg.Address) {
		return cfg.Address, nil
	}
	host, _, _ := net.SplitHostPort(cfg.Address)
	const getPort, tcp, usualPort = 3, 6, 20048
	e := xdr.NewEncoder(nil)
	for _, word := range [...]uint32{rpc.ProgMount, mountVersion, tcp, 0} {
		e.Uint32(word)
	}
	port := uint32(usualPort)
	if res, _, err := callAlone(ctx, cfg, net.JoinHostPort(host, "111"), rpc.ProgPortmap, 2, getPort, e.Bytes()); err == nil {
		port = xdr.NewDecoder(res).Uint32()
	}
	if address := net.JoinHostPort(host, strconv.Itoa(int(port))); port != 0 && answers(address) {
		return address, nil
	}
	return "", errors.New("the MOUNT program of NFSv3 cannot be reached")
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

// Top must not be called at the same time as other methods.
func (v *reader3) Top(ctx context.Context, path string) (h Handle, err error) {
	if h, err = v.mountd.mnt(ctx, path); err == nil && v.root == "" {
		v.root = h
		err = v.fsInfo(ctx)
	}
	return h, err
}

func (v *reader3) List(ctx context.Context, dir Handle, fn func(DirEntry) error) error {
	err := v.ReadDir(ctx, dir, true, fn)
	if isUnsupported(err) { // as with nordirplus
		return v.ReadDir(ctx, dir, false, fn)
	}
	return err
}

// isUnsupported reports whether the server does not know a procedure or an operation.
func isUnsupported(err error) bool {
	reply, rejected := errors.AsType[*rpc.ReplyError](err)
	return (rejected && !reply.Denied && slices.Contains([]rpc.AcceptStat{rpc.ProgUnavail, rpc.ProgMismatch, rpc.ProcUnavail}, reply.Stat)) ||
		errors.Is(err, nfsstatus.ErrNotSupp) || errors.Is(err, nfsstatus.ErrOpIllegal)
}

func (v *reader3) ReadAt(ctx context.Context, h Handle, p []byte, off uint64) (int, error) {
	n, _, err := (&v3File{v.V3, h}).Read(ctx, p, off)
	return n, err
}

func (v *reader3) ReadLink(ctx context.Context, h Handle) (target string, err error) {
	err = v.call(ctx, proc3ReadLink, 0, func(e *xdr.Encoder) { e.String(string(h)) }, func(d *xdr.Decoder) {
		decodePostAttr(d, new(Attr))
		target = d.String(maxLinkBytes)
	})
	return target, err
}

func (v *reader3) NextData(_ context.Context, _ Handle, off uint64) (uint64, error) { return off, nil }

func (v *reader3) Extras(ctx context.Context, h Handle, _ bool) (x Extras, err error) {
	if v.noACL.Load() {
		return x, nil
	}
	err = v.call(ctx, procGetACL, 0, func(e *xdr.Encoder) {
		e.String(string(h))
		e.Uint32(0xf) // the entries and counts of both ACLs
	}, func(d *xdr.Decoder) {
		decodePostAttr(d, new(Attr))
		d.Uint32()
		x = Extras{POSIX: decodePOSIXACL(d), Default: decodePOSIXACL(d)}
		x.HasACL = x.POSIX != nil
	})
	if isUnsupported(err) {
		v.noACL.Store(!errors.Is(err, nfsstatus.ErrNotSupp)) // which is about one file system
		return Extras{}, nil
	}
	return x, err
}

func decodePOSIXACL(d *xdr.Decoder) (entries []POSIXEntry) {
	const defaultTag = 0x1000
	d.Uint32()
	for range d.Count(maxACLEntries, 12) {
		entries = append(entries, POSIXEntry{d.Uint32() &^ defaultTag, d.Uint32(), d.Uint32()})
	}
	return entries
}

type reader4 struct{ *V4 }

func (v *reader4) Top(context.Context, string) (Handle, error) { return v.root, nil }

// on executes one operation on a file.
func (v *reader4) on(ctx context.Context, h Handle, op uint32, args func(c *compound), parse func(d *xdr.Decoder)) error {
	return v.session.do(ctx, request{build: func(c *compound) {
		c.putFH(h)
		c.op(op)
		args(c)
	}, parse: func(r *results) {
		r.expect(opPutFH, op)
		parse(r.Decoder)
	}})
}

func (v *reader4) List(ctx context.Context, dir Handle, fn func(DirEntry) error) error {
	var verifier [verifierBytes]byte
	return listAll(fn, func(cookie uint64) ([]DirEntry, bool, error) {
		return v.readDirOnce(ctx, dir, attrsCopyList, cookie, &verifier)
	})
}

func (v *reader4) ReadAt(ctx context.Context, h Handle, p []byte, off uint64) (int, error) {
	n, _, err := readAll(p, off, v.readSize, func(part []byte, off uint64) (n int, eof bool, err error) {
		err = v.on(ctx, h, opRead, func(c *compound) {
			stateID{}.encode(c.Encoder) // the anonymous one
			c.Uint64(off)
			c.Uint32(uint32(len(part)))
		}, func(d *xdr.Decoder) { eof, n = d.Bool(), copy(part, d.Opaque(uint32(len(part)))) })
		return n, eof, err
	})
	return n, err
}

func (v *reader4) ReadLink(ctx context.Context, h Handle) (target string, err error) {
	err = v.on(ctx, h, opReadLink, func(*compound) {}, func(d *xdr.Decoder) { target = d.String(maxLinkBytes) })
	return target, err
}

func (v *reader4) NextData(ctx context.Context, h Handle, off uint64) (at uint64, err error) {
	if v.session.minor < 2 {
		return off, nil
	}
	err = v.on(ctx, h, opSeek, func(c *compound) {
		stateID{}.encode(c.Encoder)
		c.Uint64(off)
		c.Uint32(0) // NFS4_CONTENT_DATA
	}, func(d *xdr.Decoder) {
		d.Bool() // servers disagree on what the end of the file means here
		at = d.Uint64()
	})
	switch _, refused := errors.AsType[*Error](err); {
	case errors.Is(err, nfsstatus.ErrNXIO):
		return 1<<64 - 1, nil
	case refused: // READ will tell whether it matters
		return off, nil
	}
	return max(at, off), err
}

func (v *reader4) Extras(ctx context.Context, h Handle, xattrs bool) (x Extras, err error) {
	var names []string
	var cookie uint64
	more, mask := xattrs && v.session.minor >= 2, makeBitmap(attrACL)
	for first := true; err == nil && (first || more); first = false {
		err = v.session.do(ctx, request{build: func(c *compound) {
			c.putFH(h)
			c.getAttr(mask)
			if more {
				c.op(opListXattrs)
				c.Uint64(cookie)
				c.Uint32(xattrListBytes)
			}
		}, parse: func(r *results) {
			r.expect(opPutFH, opGetAttr)
			got := decodeBitmap(r.Decoder)
			values := xdr.NewDecoder(r.Opaque(1 << 20))
			if len(got) > 0 && got[0] == 1<<attrACL {
				x.ACEs = decodeACEs(values)
				if values.Err() != nil {
					r.Fail(values.Err())
				}
				x.HasACL = x.ACEs != nil
			}
			if !more {
				return
			}
			r.expect(opListXattrs)
			if r.Err() == nil {
				cookie = r.Uint64()
				x.HasXattrs = true
				count := r.Count(xattrListBytes, 4)
				for range count {
					names = append(names, r.String(maxOpaqueLimit))
				}
				more = !r.Bool()
				if more && (count == 0 || len(names) > xattrListBytes) {
					x.XattrsLost = true
					more = false
				}
			}
		}})
		if errors.Is(err, nfsstatus.ErrAttrNotSupp) && mask != nil { // it should have omitted the ACL
			mask, err = nil, nil
		}
	}
	size := 0
	for i := 0; err == nil && i < len(names) && size <= maxXattrsBytes; i++ {
		err = v.on(ctx, h, opGetXattr, func(c *compound) { c.String(names[i]) }, func(d *xdr.Decoder) {
			if value := d.Opaque(maxXattrsBytes); d.Err() == nil {
				if x.Xattrs == nil {
					x.Xattrs = map[string][]byte{}
				}
				x.Xattrs[names[i]], size = slices.Clone(value), size+len(names[i])+len(value)+1
			}
		})
	}
	x.XattrsLost = x.XattrsLost || size > maxXattrsBytes
	if failed, ok := errors.AsType[*Error](err); ok && (failed.Op == opNames[opListXattrs] || failed.Op == opNames[opGetXattr]) {
		x.XattrsLost = !isUnsupported(err)
		err = nil
	}
	return x, err
}

func decodeACEs(d *xdr.Decoder) (aces []ACE) {
	for range d.Count(maxACLEntries, 16) {
		aces = append(aces, ACE{d.Uint32(), d.Uint32(), d.Uint32(), d.String(maxOpaqueLimit)})
	}
	return aces
}
