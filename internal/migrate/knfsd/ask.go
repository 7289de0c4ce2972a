package knfsd

import (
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

// The server answers only the clients that its exports admit, and those rarely include this
// machine. A probe therefore tells the kernel that probeAddr belongs to all of their client lists,
// as mountd does for a client.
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

// dial connects a probe that belongs to the client lists of all entries.
func dial(ctx context.Context, entries []Entry) (*probe, error) {
	var clients []string
	for _, entry := range entries {
		clients = append(clients, entry.Client)
	}
	slices.Sort(clients)
	domain := strings.Join(slices.Compact(clients), ",")

	ports := nfsPorts()
	if len(ports) == 0 {
		return nil, errors.New("it has no TCP port")
	}

	// A server that is bound to some addresses has none on the loopback interface.
	server := netip.AddrPortFrom(loopback, ports[0])
	for _, listener := range sockets(unix.BPF_TCP_LISTEN, ports[:1]) {
		if listener.Server.Addr().Is4() && !listener.Server.Addr().IsUnspecified() {
			server = listener.Server
		}
	}

	conn, err := rpc.DialReserved(ctx, probeAddr, server.String(), rpc.ConnConfig{})
	if err != nil {
		return nil, err
	}
	stop := conn.Go()
	return &probe{conn: conn, stop: stop, server: server.String(), domain: domain}, nil
}

// admit makes the kernel accept probeAddr for a time. It adds an entry to the kernel's cache that
// maps addresses to domains, as mountd would.
func (p *probe) admit(until time.Time) error {
	line := fmt.Appendf(nil, "nfsd %s %d %s\n", probeAddr, until.Unix(), p.domain)
	return os.WriteFile("/proc/net/rpc/auth.unix.ip/channel", line, 0)
}

func (p *probe) close() {
	p.conn.Reset()
	p.stop()

	// A time in the past ends the admission. If that fails, it expires within callTimeout.
	_ = p.admit(time.Now().Add(-time.Second))
}

// connect connects with NFSv4. The result must be closed before p.
func (p *probe) connect(ctx context.Context) (*nfsclient.Server, error) {
	if err := p.admit(time.Now().Add(callTimeout)); err != nil {
		return nil, err
	}
	return nfsclient.Connect(ctx, nfsclient.Config{
		Address:     p.server,
		From:        probeAddr,
		Slots:       1,
		CallTimeout: callTimeout,
	})
}

// lookup returns the handle and the attributes of the entry name in dir, or of the server's root if
// dir is "". It first renews the probe's admission, which lasts only for callTimeout.
func (p *probe) lookup(
	ctx context.Context, reader nfsclient.Reader, dir nfsclient.Handle, name string,
) (handle nfsclient.Handle, attr nfsclient.Attr, err error) {
	if err := p.admit(time.Now().Add(callTimeout)); err != nil {
		return handle, attr, err
	}
	if dir != "" {
		return reader.Lookup(ctx, dir, name)
	}

	handle, err = reader.Top(ctx, "/")
	if err != nil {
		return handle, attr, err
	}
	attr, err = reader.GetAttr(ctx, handle)
	return handle, attr, err
}

// presentHandle sends a handle in a GETATTR of NFSv3, which makes the kernel ask mountd for its
// export and cache that. The status does not matter.
func (p *probe) presentHandle(ctx context.Context, handle []byte) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := p.admit(time.Now().Add(callTimeout)); err != nil {
		return err
	}

	const procGetAttr = 1
	var args xdr.Encoder
	args.Opaque(handle)
	_, err := p.conn.Call(ctx, rpc.ProgNFS, 3 /* version */, procGetAttr, &rpc.Auth{Flavor: rpc.AuthSys}, args.Bytes())
	return err
}

// mount returns the handle that mountd gives out for an export. The kernel reveals that handle only
// if the export is in its cache. To get it cached, mount sends the server a handle that it has
// built itself, with an fsid by which mountd can find the export. It tries each kind of fsid in
// turn, and reports only the error of the last.
func (p *probe) mount(ctx context.Context, entry *Entry) ([]byte, error) {
	var stat unix.Stat_t
	var statfs unix.Statfs_t
	if err := errors.Join(unix.Stat(entry.Path, &stat), unix.Statfs(entry.Path, &statfs)); err != nil {
		return nil, err
	}

	// This kind has room for only 32 bits of the inode number.
	byDevice := binary.NativeEndian.AppendUint32(nil, uint32(stat.Dev))
	byDevice = binary.NativeEndian.AppendUint32(byDevice, uint32(stat.Ino))
	if top, err := p.mountBy(ctx, entry.Path, fsidDevice, byDevice); err == nil {
		return top, nil
	}

	// The UUID comes from the option fsid=, from statfs(2), or from the block device.
	uuid := entry.option("fsid")
	if uuid == "" {
		uuid = fmt.Sprintf("%08x%08x", uint32(statfs.Fsid.Val[0]), uint32(statfs.Fsid.Val[1]))
	}
	if top, err := p.mountBy(ctx, entry.Path, fsidInodeUUID, inodeAndUUID(stat.Ino, uuid)); err == nil {
		return top, nil
	}

	diskUUID, _ := platform.Command(ctx, "findmnt", "--noheadings", "--output", "UUID", "--target", entry.Path).Output()
	if top, err := p.mountBy(ctx, entry.Path, fsidInodeUUID, inodeAndUUID(stat.Ino, string(diskUUID))); err == nil {
		return top, nil
	}

	byNumber := binary.NativeEndian.AppendUint32(nil, uint32(parseNumber(entry.option("fsid"))))
	return p.mountBy(ctx, entry.Path, fsidNumber, byNumber)
}

// mountBy presents a handle with the given fsid, and then asks for the handle of path. It fails
// unless the kernel now knows path as the top of an export.
func (p *probe) mountBy(ctx context.Context, path string, fsidType byte, fsid []byte) ([]byte, error) {
	header := []byte{handleVersion, 0, fsidType, topFileType}
	if err := p.presentHandle(ctx, append(header, fsid...)); err != nil {
		return nil, err
	}

	top, err := p.handleOf(path)
	if err != nil {
		return nil, err
	}
	if !isTop(top) {
		return nil, errors.New("the server does not know it: run `exportfs -r`")
	}
	return top, nil
}

// inodeAndUUID returns an fsid of type fsidInodeUUID. It cuts the UUID to size, or pads it with
// zeros.
func inodeAndUUID(inode uint64, uuidText string) []byte {
	digits := strings.NewReplacer("-", "", ":", "", "\n", "").Replace(uuidText)
	decoded, _ := hex.DecodeString(digits) // a wrong UUID only fails to find the export
	uuid := make([]byte, uuidBytes)
	copy(uuid, decoded)
	return append(binary.NativeEndian.AppendUint64(nil, inode), uuid...)
}

// handleOf asks the kernel for the handle of a file in the innermost export that it has cached.
func (p *probe) handleOf(path string) ([]byte, error) {
	fd, err := unix.Open(nfsdDir+"filehandle", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)

	// The request has the domain, the path in hexadecimal, and the largest size of the handle.
	request := fmt.Appendf(nil, "%s \\x%x 64\n", p.domain, path)
	if _, err := unix.Write(fd, request); err != nil {
		return nil, err
	}

	reply := make([]byte, 512)
	n, err := unix.Read(fd, reply)
	if err != nil {
		return nil, err
	}
	// The reply is a line with \x and the handle in hexadecimal.
	return hex.DecodeString(strings.Trim(string(reply[:n]), "\\x\n "))
}
