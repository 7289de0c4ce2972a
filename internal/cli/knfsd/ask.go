package knfsd

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/platform"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/predecessor"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// The exports rarely admit this machine, and the server answers no other. A probe therefore tells
// the kernel that probeAddr belongs to all of their client lists, as mountd does for a client.
var (
	loopback  = netip.AddrFrom4([4]byte{127, 0, 0, 1})
	probeAddr = netip.AddrFrom4([4]byte{127, 20, 4, 9})
)

const (
	// callTimeout limits each question, and with it how long probeAddr is admitted after a crash.
	callTimeout = 30 * time.Second
	progNFS     = 100003
)

// The operations of NFSv4 that a probe uses.
const (
	opGetattr         = 9
	opGetFH           = 10
	opLookup          = 15
	opPutFH           = 22
	opPutRootFH       = 24
	opExchangeID      = 42
	opCreateSession   = 43
	opDestroySession  = 44
	opSequence        = 53
	opDestroyClientID = 57
)

// probe is a client of the server that changes no file.
type probe struct {
	conn     *rpc.Conn
	stop     func()
	domain   string // the kernel's name for a set of client lists
	admitted time.Time
	minor    uint32
	scope    []byte
	clientID uint64
	session  []byte
	sequence uint32
}

func dial(ctx context.Context, entries []Entry) (p *probe, err error) {
	var clients []string
	for _, e := range entries {
		clients = append(clients, e.Client)
	}
	slices.Sort(clients)
	p = &probe{domain: strings.Join(slices.Compact(clients), ",")}
	ports := nfsPorts()
	if len(ports) == 0 {
		return nil, errors.New("it has no TCP port")
	}
	// A server that is bound to some addresses has none on the loopback interface.
	server := netip.AddrPortFrom(loopback, ports[0])
	for _, s := range sockets(unix.BPF_TCP_LISTEN, ports[:1]) {
		if s.Server.Addr().Is4() && !s.Server.Addr().IsUnspecified() {
			server = s.Server
		}
	}
	if p.conn, err = rpc.DialReserved(ctx, probeAddr, server.String(), rpc.ConnConfig{}); err != nil {
		return nil, err
	}
	p.stop = p.conn.Go()
	return p, nil
}

// admit makes the kernel accept probeAddr for a time.
func (p *probe) admit(until time.Time) error {
	return os.WriteFile("/proc/net/rpc/auth.unix.ip/channel", fmt.Appendf(nil, "nfsd %s %d %s\n", probeAddr, until.Unix(), p.domain), 0)
}

func (p *probe) close(ctx context.Context) {
	if session := p.session; session != nil { // the server forgets an abandoned one by itself
		p.session = nil
		_, _ = p.compound(ctx, 1, encode(opDestroySession, fixed(session)))
		_, _ = p.compound(ctx, 1, encode(opDestroyClientID, p.clientID))
	}
	p.conn.Reset()
	p.stop()
	_ = p.admit(time.Now().Add(-time.Second))
}

// fixed is an opaque value without a length.
type fixed []byte

func encode(items ...any) []byte {
	var e xdr.Encoder
	for _, item := range items {
		switch v := item.(type) {
		case int:
			e.Uint32(uint32(v))
		case uint32:
			e.Uint32(v)
		case uint64:
			e.Uint64(v)
		case string:
			e.String(v)
		case fixed:
			e.Fixed(v)
		}
	}
	return e.Bytes()
}

func (p *probe) call(ctx context.Context, version, proc uint32, args []byte) (*xdr.Decoder, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if time.Since(p.admitted) > time.Second {
		p.admitted = time.Now()
		if err := p.admit(p.admitted.Add(callTimeout)); err != nil {
			return nil, err
		}
	}
	reply, err := p.conn.Call(ctx, progNFS, version, proc, &rpc.Auth{Flavor: rpc.AuthSys}, args)
	return xdr.NewDecoder(reply), err
}

// refusal is the status of a failed COMPOUND.
type refusal nfsstatus.Status

func (r refusal) Error() string { return fmt.Sprint("it answers ", nfsstatus.Status(r)) }

// compound sends count operations, and returns a decoder for the result of the first, after its
// status.
func (p *probe) compound(ctx context.Context, count int, ops []byte) (*xdr.Decoder, error) {
	if p.session != nil {
		p.sequence++
		count, ops = count+1, append(encode(opSequence, fixed(p.session), p.sequence, 0, 0, 0), ops...)
	}
	d, err := p.call(ctx, 4, 1, append(encode("", p.minor, count), ops...))
	if err != nil {
		return nil, err
	}
	if status := d.Uint32(); status != 0 {
		return nil, refusal(status)
	}
	d.Fixed(16) // an empty tag, the count, an operation and its status
	if p.session != nil {
		d.Fixed(36 + 8)
	}
	return d, d.Err()
}

// open learns the scope and creates a session, unless the server has no version with sessions.
func (p *probe) open(ctx context.Context) error {
	if serves("4.1") {
		p.minor = 1
	} else if serves("4.2") {
		p.minor = 2
	} else {
		return nil
	}
	d, err := p.compound(ctx, 1, encode(opExchangeID, uint64(0), "holdfast switch "+rand.Text(), 0, 0, 0))
	if err != nil {
		return err
	}
	p.clientID = d.Uint64()
	sequence := d.Uint32()
	d.Fixed(16) // the flags, no state protection, and the owner's minor ID
	d.Opaque(1024)
	if p.scope = d.Opaque(1024); d.Err() != nil {
		return d.Err()
	}
	channel := fixed(encode(0, 8192, 8192, 1024, 8, 1, 0))
	if d, err = p.compound(ctx, 1, encode(opCreateSession, p.clientID, sequence, 0, channel, channel, 0, 1, rpc.AuthNone)); err != nil {
		return err
	}
	p.session = d.Fixed(16)
	return d.Err()
}

// node is a directory as NFSv4 shows it.
type node struct {
	handle            []byte
	fsid              [2]uint64
	number, mountedOn uint64
}

// lookup returns an entry of a directory, or the root if dir is nil.
func (p *probe) lookup(ctx context.Context, dir []byte, name string) (n node, err error) {
	const fsid, fileid, mountedOn = 1 << 8, 1 << 20, 1 << (55 - 32)
	count, ops := 1, encode(opPutRootFH)
	if dir != nil {
		count, ops = 2, encode(opPutFH, string(dir), opLookup, name)
	}
	d, err := p.compound(ctx, count+2, append(ops, encode(opGetFH, opGetattr, 2, fsid|fileid, mountedOn)...))
	if err != nil {
		return n, err
	}
	d.Fixed(8 * count)
	n.handle = d.Opaque(predecessor.MaxHandleBytes)
	d.Fixed(8)
	d.Fixed(4*d.Count(3, 4) + 4) // the bitmap, and the length of the values
	n.fsid, n.number, n.mountedOn = [2]uint64{d.Uint64(), d.Uint64()}, d.Uint64(), d.Uint64()
	return n, d.Err()
}

// mount returns the handle that mountd gives out for an export. The kernel tells it only for an
// export in its cache, so mount first presents another handle that mountd can find the export by.
func (p *probe) mount(ctx context.Context, e *Entry) (top []byte, err error) {
	var st unix.Stat_t
	var fs unix.Statfs_t
	if err := errors.Join(unix.Stat(e.Path, &st), unix.Statfs(e.Path, &fs)); err != nil {
		return nil, err
	}
	finds := func(kind byte, fsid []byte) bool {
		if _, err = p.call(ctx, 3, 1, encode(string(append([]byte{1, 0, kind, 0}, fsid...)))); err == nil {
			top, err = p.handleOf(e.Path)
		}
		return err == nil && len(top) > handleHeader && top[3] == 0
	}
	native := binary.NativeEndian
	findsUUID := func(text string) bool {
		uuid, _ := hex.DecodeString(strings.NewReplacer("-", "", ":", "", "\n", "").Replace(text))
		return finds(fsidInodeUUID, slices.Concat(native.AppendUint64(nil, st.Ino), uuid, make([]byte, 16))[:24])
	}
	// The first form has room for only 32 bits of the inode number.
	if finds(fsidDevice, native.AppendUint32(native.AppendUint32(nil, uint32(st.Dev)), uint32(st.Ino))) ||
		findsUUID(cmp.Or(e.option("fsid"), fmt.Sprintf("%08x%08x", uint32(fs.Fsid.Val[0]), uint32(fs.Fsid.Val[1])))) {
		return top, nil
	}
	uuid, _ := platform.Command(ctx, "findmnt", "--noheadings", "--output", "UUID", "--target", e.Path).Output()
	if findsUUID(string(uuid)) || finds(fsidNumber, native.AppendUint32(nil, uint32(number(e.option("fsid"))))) {
		return top, nil
	}
	return nil, cmp.Or(err, errors.New("the server does not know it: run `exportfs -r`"))
}

// handleOf asks the kernel for the handle of a file in the innermost export that it has cached.
func (p *probe) handleOf(path string) ([]byte, error) {
	fd, err := unix.Open(nfsdDir+"filehandle", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	if _, err := unix.Write(fd, fmt.Appendf(nil, "%s \\x%x 64\n", p.domain, path)); err != nil {
		return nil, err
	}
	reply := make([]byte, 512)
	n, err := unix.Read(fd, reply)
	if err != nil {
		return nil, err
	}
	return hex.DecodeString(strings.Trim(string(reply[:n]), "\\x\n "))
}
