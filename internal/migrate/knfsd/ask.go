package knfsd

import (
	"cmp"
	"context"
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
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// The exports rarely admit this machine, and the server answers no other. A probe therefore tells
// the kernel that probeAddr belongs to all of their client lists, as mountd does for a client.
var (
	loopback  = netip.AddrFrom4([4]byte{127, 0, 0, 1})
	probeAddr = netip.AddrFrom4([4]byte{127, 20, 4, 9})
)

// callTimeout limits each question, and with it how long probeAddr is admitted after a crash.
const callTimeout = 30 * time.Second

// probe is a client of the server that changes no file.
type probe struct {
	conn   *rpc.Conn
	stop   func()
	server string
	domain string // the kernel's name for a set of client lists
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
	p.server = server.String()
	if p.conn, err = rpc.DialReserved(ctx, probeAddr, p.server, rpc.ConnConfig{}); err != nil {
		return nil, err
	}
	p.stop = p.conn.Go()
	return p, nil
}

// admit makes the kernel accept probeAddr for a time.
func (p *probe) admit(until time.Time) error {
	return os.WriteFile("/proc/net/rpc/auth.unix.ip/channel", fmt.Appendf(nil, "nfsd %s %d %s\n", probeAddr, until.Unix(), p.domain), 0)
}

func (p *probe) close() {
	p.conn.Reset()
	p.stop()
	_ = p.admit(time.Now().Add(-time.Second))
}

// connect connects with NFSv4. The result must be closed before p.
func (p *probe) connect(ctx context.Context) (*nfsclient.Server, error) {
	if err := p.admit(time.Now().Add(callTimeout)); err != nil {
		return nil, err
	}
	return nfsclient.Connect(ctx, nfsclient.Config{Address: p.server, From: probeAddr, Slots: 1, CallTimeout: callTimeout})
}

// lookup returns an entry of a directory, or the root if dir is "".
func (p *probe) lookup(ctx context.Context, v4 nfsclient.Reader, dir nfsclient.Handle, name string) (h nfsclient.Handle, a nfsclient.Attr, err error) {
	if err := p.admit(time.Now().Add(callTimeout)); err != nil {
		return h, a, err
	}
	if dir != "" {
		return v4.Lookup(ctx, dir, name)
	}
	if h, err = v4.Top(ctx, "/"); err == nil {
		a, err = v4.GetAttr(ctx, h)
	}
	return h, a, err
}

// present sends a handle in a GETATTR of NFSv3, and ignores the status.
func (p *probe) present(ctx context.Context, handle []byte) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := p.admit(time.Now().Add(callTimeout)); err != nil {
		return err
	}
	const procGetAttr = 1
	var e xdr.Encoder
	e.Opaque(handle)
	_, err := p.conn.Call(ctx, rpc.ProgNFS, 3, procGetAttr, &rpc.Auth{Flavor: rpc.AuthSys}, e.Bytes())
	return err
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
		if err = p.present(ctx, append([]byte{1, 0, kind, 0}, fsid...)); err == nil {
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
