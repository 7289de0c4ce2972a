// Package nfsclient is a small user-space NFS client for version 4.1 (RFC 8881) and version 3 (RFC
// 1813) over TCP. The demo, the benchmarks and the tests use it to drive servers, and a node to
// copy the files of another server (Reader). It contains no server code.
//
// After losing a connection it behaves like the Linux client. It reconnects to the same address and
// resends the request, with the same slot and sequence number (4.1) or the same XID (3), until the
// context is done. The failover of a server that preserves its state is therefore only a pause. Any
// sign that the server has lost state (a session, an open, a lock, written data) is returned as an
// error and never repaired.
package nfsclient

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"time"

	"holdfast/internal/wire/rpc"
)

// Handle is a file handle; servers choose its content.
type Handle string

// FileType is nfs_ftype4 (RFC 8881 section 3.2), the same numbers as ftype3.
type FileType uint32

// The types that callers distinguish.
const (
	TypeFile FileType = 1
	TypeDir  FileType = 2
	TypeLink FileType = 5
)

// Attr holds a file's attributes. Times are nanoseconds since the epoch. Attributes that the server
// omits are zero.
type Attr struct {
	Type     FileType
	Mode     uint32
	Nlink    uint32
	UID, GID uint32
	Size     uint64
	Used     uint64
	FileID   uint64
	Change   uint64 // version 4 only
	Atime    int64
	Mtime    int64
	Ctime    int64

	// With version 4, only a Reader asks for the rest.
	Btime     int64     // version 4 only
	MountedOn uint64    // mounted_on_fileid; version 4 only
	Rdev      uint64    // major<<32 | minor
	FSID      [2]uint64 // version 3 has only the first
	// Owner and Group are the names that a version 4 server has given in place of numbers.
	Owner, Group string
	// Handle is set in the entries of a Reader, unless the server has omitted it or the attributes.
	Handle Handle
}

// SetAttr specifies the attributes to change. A nil field leaves the attribute unchanged.
type SetAttr struct {
	Mode *uint32
	Size *uint64
}

// DirEntry is one entry of a directory.
type DirEntry struct {
	Name   string
	Cookie uint64
	FileID uint64
	Attr   Attr // set if requested and returned by the server
}

// CreateMode specifies how Open treats an existing or missing file (RFC 8881 section 18.16.1).
type CreateMode uint8

// The values of CreateMode.
const (
	NoCreate  CreateMode = iota // the file must exist
	Unchecked                   // create the file unless it exists
	Guarded                     // the file must not exist
)

// OpenOptions are the options of Open. Version 3 has no opens and uses only Create and Mode.
type OpenOptions struct {
	Create CreateMode
	Mode   uint32 // mode of a new file; 0 means 0644
	Read   bool   // access mode; setting neither Read nor Write means both
	Write  bool
}

// Client is a mounted export. All methods are safe for concurrent use, and wait for an unreachable
// server until ctx is done. If ctx is done while a call is in flight, it is unknown whether the
// call was executed.
type Client interface {
	// Root is the handle of the export.
	Root() Handle
	// GetAttr returns the attributes of an object.
	GetAttr(ctx context.Context, h Handle) (Attr, error)
	// SetAttr changes the attributes that are specified in set.
	SetAttr(ctx context.Context, h Handle, set SetAttr) error
	// Lookup finds a name in a directory.
	Lookup(ctx context.Context, dir Handle, name string) (Handle, Attr, error)
	// Open opens a file, creating it first if o requests that.
	Open(ctx context.Context, dir Handle, name string, o OpenOptions) (File, error)
	// Mkdir creates a directory with the permission bits of mode.
	Mkdir(ctx context.Context, dir Handle, name string, mode uint32) (Handle, error)
	// Remove removes a file.
	Remove(ctx context.Context, dir Handle, name string) error
	// Rename renames an entry, replacing any existing target.
	Rename(ctx context.Context, from Handle, oldName string, to Handle, newName string) error
	// ReadDir calls fn for each entry except "." and "..". If fn returns an error, ReadDir stops
	// and returns it. If attrs is set, DirEntry.Attr is filled in (READDIRPLUS in version 3).
	ReadDir(ctx context.Context, dir Handle, attrs bool, fn func(DirEntry) error) error
	// Stats returns the client's counters.
	Stats() Stats
	// Close releases the client's state on the server, unless ctx is done first, and closes the
	// connection.
	Close(ctx context.Context) error
}

// File is an open file. All methods are safe for concurrent use.
type File interface {
	// Handle returns the file's handle.
	Handle() Handle
	// Read fills p from off and returns the number of bytes read, which is less than len(p) only at
	// the end of the file.
	Read(ctx context.Context, p []byte, off uint64) (n int, eof bool, err error)
	// Write writes all of p at off, to stable storage.
	Write(ctx context.Context, p []byte, off uint64) error
	// Close closes the file on the server. In version 3, which has no open state, it does nothing.
	Close(ctx context.Context) error
}

// ErrClosed is returned for calls on a client that was closed.
var ErrClosed = errors.New("nfsclient: client is closed")

// ErrNoAnswer is returned after Config.CallTimeout.
var ErrNoAnswer = errors.New("the server does not answer")

// Config holds the parameters of Mount. Zero values select the defaults.
type Config struct {
	// Address is host:port of the server.
	Address string
	// From is the address of this machine to connect from; the kernel chooses if it is zero.
	From netip.Addr
	// MountAddress is where the MOUNT program listens, for version 3; empty: Address.
	MountAddress string
	// Export is the path to mount.
	Export string
	// Version is "3" or "4.1" (also "4"); empty: 4.1.
	Version string
	// Auth is the credential for calls. The default is root with AUTH_SYS.
	Auth *rpc.Auth
	// TLS, if set, makes every connection use TLS (RFC 9289).
	TLS *tls.Config
	// Name is the client owner (version 4), which must be unique among clients. If it is empty, a
	// unique name is generated.
	Name string
	// Slots is the maximum number of concurrent calls, subject to the server's limit in version 4.
	// Default 32.
	Slots int
	// IOBytes bounds the payload of a READ or WRITE. Default 1 MiB, capped at the server's limit.
	IOBytes int
	// DialTimeout bounds one connection attempt. Default 500 ms, because SYNs are lost while a
	// server's address is moving.
	DialTimeout time.Duration
	// ReplyTimeout is how long to wait for a reply before the connection is considered dead.
	// Default 30 s.
	ReplyTimeout time.Duration
	// CallTimeout, if not 0, limits a call with all its retries, which then fails with ErrNoAnswer.
	CallTimeout time.Duration
	// Log receives connection events. If it is nil, nothing is logged.
	Log *slog.Logger
}

// Defaults of Config.
const (
	DefaultSlots        = 32
	DefaultIOBytes      = 1 << 20
	DefaultDialTimeout  = 500 * time.Millisecond
	DefaultReplyTimeout = 30 * time.Second
	DefaultPort         = "2049"
)

func (cfg *Config) setDefaults() {
	cfg.MountAddress = cmp.Or(cfg.MountAddress, cfg.Address)
	cfg.Auth = cmp.Or(cfg.Auth, &rpc.Auth{Flavor: rpc.AuthSys, Machine: "holdfast"})
	cfg.Slots = cmp.Or(cfg.Slots, DefaultSlots)
	cfg.IOBytes = cmp.Or(cfg.IOBytes, DefaultIOBytes)
	cfg.DialTimeout = cmp.Or(cfg.DialTimeout, DefaultDialTimeout)
	cfg.ReplyTimeout = cmp.Or(cfg.ReplyTimeout, DefaultReplyTimeout)
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
}

// ParseTarget splits "host:/export" or "host:port:/export" (IPv6 hosts in brackets) into an address
// with a port and the path of the export.
func ParseTarget(target string) (address, export string, err error) {
	at := strings.Index(target, ":/")
	if at <= 0 {
		return "", "", fmt.Errorf("nfsclient: %q is not HOST:/EXPORT or HOST:PORT:/EXPORT", target)
	}

	host := target[:at]
	export = target[at+1:]
	if _, _, err := net.SplitHostPort(host); err == nil {
		return host, export, nil
	}
	return net.JoinHostPort(strings.Trim(host, "[]"), DefaultPort), export, nil
}

// Mount connects to a server and mounts an export. It keeps trying to connect until ctx is done.
func Mount(ctx context.Context, cfg Config) (Client, error) {
	switch cfg.Version {
	case "3":
		return MountV3(ctx, cfg)
	case "", "4", "4.1":
		return MountV4(ctx, cfg)
	}
	return nil, fmt.Errorf("nfsclient: version %q: only 3 and 4.1 are supported", cfg.Version)
}
