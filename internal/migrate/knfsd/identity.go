package knfsd

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/predecessor"
)

// A handle has a version, a zero, the type of its fsid, and the type of the file system's own
// handle. The fsid and that handle follow. The top of an export has type 0, and only the fsid.
const (
	handleHeader  = 4
	fsidNumber    = 1
	fsidDevice    = 3
	fsidUUID      = 6
	fsidInodeUUID = 7
)

// Identity is how the server identifies the files of one directory. Its JSON survives a crash.
type Identity struct {
	Server predecessor.Server `json:"server"`
	// Tops has the handle of the top directory for each of Server.Exports.
	Tops [][]byte `json:"tops"`
	// Mounts are the mount points at and above the directory, at which the exports above end.
	Mounts []string `json:"mounts"`
	// Device is that of the directory's file system, as the kernel's tables of locks write it.
	Device string `json:"device"`
	// Exports are the paths of the volume's exports.
	Exports []string `json:"exports"`
	// Lost explains for each of those, if necessary, why its clients cannot keep their mounts.
	Lost map[string]string `json:"-"`

	views   map[string][]int // positions in Tops by path, with an entry for each of Exports
	claimed map[uint64]bool  // whether Former has seen the file of a claim
}

// Ask returns the Identity of dir for a volume with the given exports.
func Ask(ctx context.Context, entries []Entry, dir string, exports []string) (*Identity, error) {
	p, err := dial(ctx, entries)
	if err != nil {
		return nil, err
	}
	defer p.close()
	id := &Identity{Exports: exports, Lost: map[string]string{}}
	// The largest of the server's forms of the change attribute has the seconds in its upper half.
	id.Server.Name, id.Server.Change = "the kernel's NFS server", uint64(time.Now().Unix()+1)<<32
	if err := id.findMounts(dir); err != nil {
		return nil, err
	}
	a := asker{probe: p, id: id, entries: entries, seen: map[string]step{}}
	if serves("4") {
		if err := a.walkAll(ctx, append([]string{dir}, exports...)); err != nil {
			return nil, fmt.Errorf("NFSv4: %w", err)
		}
	}
	for i := range entries {
		if e := &entries[i]; slices.Contains(exports, e.Path) {
			if err := a.mount(ctx, e); err != nil {
				return nil, fmt.Errorf("export %s: %w", e.Path, err)
			}
		}
	}
	return id, id.Server.Check()
}

func (id *Identity) findMounts(dir string) error {
	mounts, err := procfs.GetMounts()
	innermost := ""
	for _, m := range mounts {
		if at := strings.ReplaceAll(m.MountPoint, `\040`, " "); within(dir, at) {
			id.Mounts = append(id.Mounts, at)
			if major, minor, _ := strings.Cut(m.MajorMinorVer, ":"); len(at) >= len(innermost) {
				innermost, id.Device = at, fmt.Sprintf("%02x:%02x", number(major), number(minor))
			}
		}
	}
	return err
}

// asker fills in an Identity.
type asker struct {
	*probe
	v4      nfsclient.Reader
	id      *Identity
	entries []Entry
	seen    map[string]step // by path
}

// step is a directory that NFSv4 has reached, or not if handle is "".
type step struct {
	handle nfsclient.Handle
	via    uint16 // the position of its export
}

func (a *asker) walkAll(ctx context.Context, paths []string) error {
	root := "/"
	for i := range a.entries {
		if a.entries[i].option("fsid") == "0" {
			root = a.entries[i].Path
		}
	}
	server, err := a.connect(ctx)
	if err == nil {
		defer server.Close()
		a.v4 = server.V4
		a.id.Server.Scope = server.Scope
		err = server.Refusal4
	}
	if err != nil {
		return a.refused(root, err)
	}
	for _, p := range paths {
		if within(p, root) {
			if _, err := a.walk(ctx, root, p); err != nil {
				return err
			}
		}
	}
	return nil
}

// walk goes from the root of NFSv4 to a directory, and notes each export that it enters.
func (a *asker) walk(ctx context.Context, root, dir string) (at step, err error) {
	if at, ok := a.seen[dir]; ok {
		return at, nil
	}
	if dir != root {
		if at, err = a.walk(ctx, root, path.Dir(dir)); err != nil || at.handle == "" {
			return at, err
		}
	}
	handle, n, err := a.lookup(ctx, a.v4, at.handle, path.Base(dir))
	if err != nil {
		if err := a.refused(dir, err); err != nil {
			return at, err
		}
	} else if len(handle) > handleHeader && handle[3] == 0 {
		x := predecessor.Export{Path: dir, FSID: n.FSID, Parent: at.via}
		if n.MountedOn != n.FileID {
			x.MountedOn = n.MountedOn
		}
		if !slices.ContainsFunc(a.entries, func(e Entry) bool { return within(dir, e.Path) }) {
			x.Handle = []byte(handle)
			x.Number = n.FileID
		}
		at.via = a.add(x, []byte(handle))
	}
	at.handle = handle
	a.seen[dir] = at
	return at, nil
}

// refused notes what it means that NFSv4 cannot reach dir. It returns err unless that is a status.
func (a *asker) refused(dir string, err error) error {
	switch status, ok := errors.AsType[nfsstatus.Status](err); {
	case !ok:
		return err
	case status == nfsstatus.ErrNoEnt: // no client can get there either
	case status == nfsstatus.ErrAccess && !slices.ContainsFunc(a.id.Mounts, func(m string) bool { return within(m, dir) }):
		// Root is squashed, but only a mount point would lead into another export.
	default:
		a.id.Lost[dir] = "the old server does not show it to NFSv4 clients without Kerberos or TLS, or to root: it answers " + status.String()
	}
	return nil
}

// add notes an export unless it is known, and returns its position.
func (a *asker) add(x predecessor.Export, top []byte) uint16 {
	if i := slices.IndexFunc(a.id.Tops, func(h []byte) bool { return bytes.Equal(h, top) }); i >= 0 {
		return uint16(i + 1)
	}
	var fsid [2]uint64
	switch kind, rest := top[2], top[handleHeader:]; {
	case kind == fsidNumber && len(rest) == 4:
		x.FSID3 = uint64(binary.NativeEndian.Uint32(rest))
		fsid[0] = x.FSID3
	case (kind == fsidUUID || kind == fsidInodeUUID) && len(rest) >= 16:
		uuid := rest[len(rest)-16:]
		x.FSID3 = binary.NativeEndian.Uint64(uuid) ^ binary.NativeEndian.Uint64(uuid[8:])
		fsid = [2]uint64{binary.BigEndian.Uint64(uuid), binary.BigEndian.Uint64(uuid[8:])}
	default:
		a.id.Lost[x.Path] = "the old server identifies it by a device number"
	}
	if x.FSID == [2]uint64{} {
		x.FSID = fsid
	}
	a.id.Server.Exports = append(a.id.Server.Exports, x)
	a.id.Tops = append(a.id.Tops, top)
	return uint16(len(a.id.Tops))
}

// mount notes an export as NFSv3 clients get it. Unlike LOOKUP, MOUNT also leads into an export
// that is nested in another on the same file system.
func (a *asker) mount(ctx context.Context, e *Entry) error {
	switch first := &a.entries[slices.IndexFunc(a.entries, func(o Entry) bool { return o.Path == e.Path })]; {
	case slices.Contains(e.Options, "subtree_check"):
		a.id.Lost[e.Path] = "with subtree_check, the handle of a file depends on where the client first saw it"
	case slices.Contains(e.Options, "pnfs"), slices.Contains(e.Options, "security_label"):
		a.id.Lost[e.Path] = "a volume has neither pNFS nor security labels"
	case first.option("fsid") != e.option("fsid"):
		a.id.Lost[e.Path] = "its clients have different values of fsid="
	case first != e:
		return nil
	}
	if !serves("3") {
		return nil
	}
	top, err := a.probe.mount(ctx, e)
	if err != nil {
		return err
	}
	a.add(predecessor.Export{Path: e.Path}, top)
	// Compare one file, in case this kernel builds its handles in another way.
	names, _ := os.ReadDir(e.Path)
	for _, name := range names {
		file := path.Join(e.Path, name.Name())
		if name.Type().IsRegular() && a.id.Lost[e.Path] == "" {
			own, _, err := unix.NameToHandleAt(unix.AT_FDCWD, file, 0)
			given, failed := a.handleOf(file)
			if err == nil && failed == nil && compose(top, own) != string(given) {
				a.id.Lost[e.Path] = "the old server's handles have an unknown form"
			}
			break
		}
	}
	return nil
}

func compose(top []byte, own unix.FileHandle) string {
	return string(slices.Concat(top[:3], []byte{byte(own.Type())}, top[handleHeader:], own.Bytes()))
}

// ExportedBy reports whether a table has all the exports that the server had when it was asked.
func (id *Identity) ExportedBy(entries []Entry) bool {
	return !slices.ContainsFunc(id.Server.Exports, func(x predecessor.Export) bool {
		return x.Handle == nil && slices.Contains(id.Exports, x.Path) && !slices.ContainsFunc(entries, func(e Entry) bool { return e.Path == x.Path })
	})
}

func (id *Identity) index() {
	id.views = map[string][]int{}
	id.claimed = map[uint64]bool{}
	for i := range id.Server.Exports {
		if x := &id.Server.Exports[i]; x.Handle == nil {
			id.views[x.Path] = append(id.views[x.Path], i)
		}
	}
	for _, p := range id.Exports {
		id.views[p] = append(id.views[p], -1)
	}
	for _, c := range id.Server.Claims {
		id.claimed[c.Number] = false
	}
}

// Handles returns the handles that the server gave out for a file, given the path that it had for
// the server, a path that leads to it now, and its inode number.
func (id *Identity) Handles(name, now string, number uint64) (handles []schema.FormerHandle, err error) {
	if id.views == nil {
		id.index()
	}
	if _, ok := id.claimed[number]; ok {
		id.claimed[number] = true
	}
	var own *unix.FileHandle
	var export uint32
	for dir, mounted := name, true; ; dir = path.Dir(dir) {
		for _, i := range id.views[dir] {
			if i < 0 && export == 0 {
				export = exportfs.ID(dir)
			}
			if i < 0 || !mounted {
				continue
			}
			h := schema.FormerHandle{Via: uint16(i + 1), Bytes: string(id.Tops[i])}
			if dir != name {
				if own == nil {
					got, _, err := unix.NameToHandleAt(unix.AT_FDCWD, now, 0)
					if err != nil {
						return nil, &os.PathError{Op: "get the handle of", Path: now, Err: err}
					}
					own = &got
				}
				h.Bytes = compose(id.Tops[i], *own)
			}
			handles = append(handles, h)
		}
		mounted = mounted && !slices.Contains(id.Mounts, dir)
		if dir == "/" {
			break
		}
	}
	if export == 0 {
		return nil, nil
	}
	for i := range handles {
		handles[i].Export = export
	}
	return handles, nil
}

// Inherited returns Server without the claims on files that Handles has not been asked about. They
// are in another volume, or have no name any more.
func (id *Identity) Inherited() *predecessor.Server {
	s := id.Server
	s.Claims = slices.DeleteFunc(slices.Clone(s.Claims), func(c predecessor.Claim) bool { return !id.claimed[c.Number] })
	return &s
}
