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
	handleVersion     = 1
	fsidTypeOffset    = 2
	fileTypeOffset    = 3
	handleHeaderBytes = 4
	topFileType       = 0
	uuidBytes         = 16
)

// The types of an fsid.
const (
	fsidNumber    = 1
	fsidDevice    = 3
	fsidUUID      = 6
	fsidInodeUUID = 7
)

// isTop reports whether a handle is that of the top directory of an export.
func isTop(handle []byte) bool {
	return len(handle) > handleHeaderBytes && handle[fileTypeOffset] == topFileType
}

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
	// Lost has the paths whose clients cannot keep their mounts, with the reason for each.
	Lost map[string]string `json:"-"`

	topsByPath map[string][]int // indexes in Tops by path
	isExported map[string]bool  // Exports as a set
	claimSeen  map[uint64]bool  // whether Handles has seen the file of a claim
}

// Ask asks the running server how it identifies the files in dir. entries is the server's table of
// exports, and exports has the paths of the exports of the volume that will take over.
func Ask(ctx context.Context, entries []Entry, dir string, exports []string) (*Identity, error) {
	probe, err := dial(ctx, entries)
	if err != nil {
		return nil, err
	}
	defer probe.close()

	id := &Identity{Exports: exports, Lost: map[string]string{}}
	id.Server.Name = "the kernel's NFS server"
	// Change must be at least any change attribute that the server has reported. The largest of its
	// forms has the seconds in the upper half, so the next second exceeds them all.
	id.Server.Change = uint64(time.Now().Unix()+1) << 32
	if err := id.findMounts(dir); err != nil {
		return nil, err
	}

	asker := asker{probe: probe, id: id, entries: entries, stepsByPath: map[string]step{}}
	if serves("4") {
		if err := asker.walkAll(ctx, append([]string{dir}, exports...)); err != nil {
			return nil, fmt.Errorf("NFSv4: %w", err)
		}
	}

	for i := range entries {
		entry := &entries[i]
		if !slices.Contains(exports, entry.Path) {
			continue
		}
		if err := asker.mount(ctx, entry); err != nil {
			return nil, fmt.Errorf("export %s: %w", entry.Path, err)
		}
	}
	return id, id.Server.Check()
}

// findMounts sets Mounts and Device for a directory.
func (id *Identity) findMounts(dir string) error {
	mounts, err := procfs.GetMounts()
	innermost := ""
	for _, mount := range mounts {
		point := strings.ReplaceAll(mount.MountPoint, `\040`, " ") // the kernel escapes spaces
		if !within(dir, point) {
			continue
		}
		id.Mounts = append(id.Mounts, point)

		// Of several mounts at one point, the last hides the others.
		if len(point) >= len(innermost) {
			innermost = point
			major, minor, _ := strings.Cut(mount.MajorMinorVer, ":")
			id.Device = fmt.Sprintf("%02x:%02x", parseNumber(major), parseNumber(minor))
		}
	}
	return err
}

// asker fills in an Identity.
type asker struct {
	*probe
	v4          nfsclient.Reader
	id          *Identity
	entries     []Entry
	stepsByPath map[string]step // by path
}

// step is a directory that NFSv4 has reached, or not if handle is "".
type step struct {
	handle nfsclient.Handle
	via    uint16 // the position of its export
}

func (s step) isReachable() bool { return s.handle != "" }

// walkAll connects with NFSv4, and walks to each of paths that lies within the root of NFSv4.
func (a *asker) walkAll(ctx context.Context, paths []string) error {
	// The option fsid=0 makes an export the root of NFSv4 (exports(5)).
	root := "/"
	for i := range a.entries {
		if a.entries[i].option("fsid") == "0" {
			root = a.entries[i].Path
		}
	}

	server, err := a.connect(ctx)
	if err != nil {
		return a.noteRefusal(root, err)
	}
	defer server.Close()
	a.v4 = server.V4
	a.id.Server.Scope = server.Scope
	if server.Refusal4 != nil {
		return a.noteRefusal(root, server.Refusal4)
	}

	for _, dir := range paths {
		if !within(dir, root) {
			continue
		}
		if _, err := a.walk(ctx, root, dir); err != nil {
			return err
		}
	}
	return nil
}

// walk goes from the root of NFSv4 to a directory, and notes each export that it enters.
func (a *asker) walk(ctx context.Context, root, dir string) (step, error) {
	if known, ok := a.stepsByPath[dir]; ok {
		return known, nil
	}

	var parent step
	if dir != root {
		var err error
		parent, err = a.walk(ctx, root, path.Dir(dir))
		if err != nil || !parent.isReachable() {
			return parent, err
		}
	}

	handle, attr, err := a.lookup(ctx, a.v4, parent.handle, path.Base(dir))
	reached := step{handle: handle, via: parent.via}
	if err != nil {
		if err := a.noteRefusal(dir, err); err != nil {
			return parent, err
		}
	} else if isTop([]byte(handle)) {
		export := predecessor.Export{Path: dir, FSID: attr.FSID, Parent: parent.via}
		if attr.MountedOn != attr.FileID {
			export.MountedOn = attr.MountedOn
		}
		// A directory outside all exports belongs to the pseudo file system, which only leads to
		// them. Handles gives it no handle, so that is recorded here.
		inPseudoFS := !slices.ContainsFunc(a.entries, func(entry Entry) bool { return within(dir, entry.Path) })
		if inPseudoFS {
			export.Handle = []byte(handle)
			export.Number = attr.FileID
		}
		reached.via = a.add(export, []byte(handle))
	}

	a.stepsByPath[dir] = reached
	return reached, nil
}

// noteRefusal handles the error with which NFSv4 has failed to reach dir. For an NFS status it
// returns nil, after adding dir to Identity.Lost if clients may have mounts there that cannot be
// kept. It returns any other error unchanged.
func (a *asker) noteRefusal(dir string, err error) error {
	status, ok := errors.AsType[nfsstatus.Status](err)
	if !ok {
		return err
	}
	if status == nfsstatus.ErrNoEnt {
		return nil // no client can get there either
	}

	hasMountPoint := slices.ContainsFunc(a.id.Mounts, func(point string) bool { return within(point, dir) })
	if status == nfsstatus.ErrAccess && !hasMountPoint {
		// Root is squashed, but only a mount point would lead into another export.
		return nil
	}

	a.id.Lost[dir] = "the old server does not show it to NFSv4 clients without Kerberos or TLS, or to root: " +
		"it answers " + status.String()
	return nil
}

// add appends an export to the Identity, unless one with the same handle of its top directory is
// known. It returns the export's position in Server.Exports, which counts from 1.
func (a *asker) add(export predecessor.Export, top []byte) uint16 {
	if i := slices.IndexFunc(a.id.Tops, func(h []byte) bool { return bytes.Equal(h, top) }); i >= 0 {
		return uint16(i + 1)
	}

	// The server derives the fsid attributes of both versions from the fsid in the handle.
	kind := top[fsidTypeOffset]
	rest := top[handleHeaderBytes:]
	hasUUID := kind == fsidUUID || kind == fsidInodeUUID
	var fsid [2]uint64
	switch {
	case kind == fsidNumber && len(rest) == 4:
		export.FSID3 = uint64(binary.NativeEndian.Uint32(rest))
		fsid[0] = export.FSID3
	case hasUUID && len(rest) >= uuidBytes:
		uuid := rest[len(rest)-uuidBytes:]
		export.FSID3 = binary.NativeEndian.Uint64(uuid) ^ binary.NativeEndian.Uint64(uuid[8:])
		fsid = [2]uint64{binary.BigEndian.Uint64(uuid), binary.BigEndian.Uint64(uuid[8:])}
	default:
		a.id.Lost[export.Path] = "the old server identifies it by a device number"
	}
	if export.FSID == [2]uint64{} {
		// NFSv4 has not reported one, as for an export that only MOUNT leads to.
		export.FSID = fsid
	}

	a.id.Server.Exports = append(a.id.Server.Exports, export)
	a.id.Tops = append(a.id.Tops, top)
	return uint16(len(a.id.Tops))
}

// mount notes an export as NFSv3 clients get it. Unlike LOOKUP, MOUNT also leads into an export
// that is nested in another on the same file system.
func (a *asker) mount(ctx context.Context, entry *Entry) error {
	// An export has one entry for each of its clients.
	firstIndex := slices.IndexFunc(a.entries, func(other Entry) bool { return other.Path == entry.Path })
	first := &a.entries[firstIndex]
	switch {
	case slices.Contains(entry.Options, "subtree_check"):
		a.id.Lost[entry.Path] = "with subtree_check, the handle of a file depends on where the client first saw it"
	case slices.Contains(entry.Options, "pnfs") || slices.Contains(entry.Options, "security_label"):
		a.id.Lost[entry.Path] = "a volume has neither pNFS nor security labels"
	case first.option("fsid") != entry.option("fsid"):
		a.id.Lost[entry.Path] = "its clients have different values of fsid="
	case first != entry:
		return nil // the export was noted with its first entry
	}

	if !serves("3") {
		return nil
	}
	top, err := a.probe.mount(ctx, entry)
	if err != nil {
		return err
	}
	a.add(predecessor.Export{Path: entry.Path}, top)
	a.checkHandleForm(entry.Path, top)
	return nil
}

// checkHandleForm compares compose with the kernel for one file of an export, in case this kernel
// builds its handles in another way.
func (a *asker) checkHandleForm(export string, top []byte) {
	entries, _ := os.ReadDir(export)
	i := slices.IndexFunc(entries, func(entry os.DirEntry) bool { return entry.Type().IsRegular() })
	if i < 0 || a.id.Lost[export] != "" {
		return
	}

	file := path.Join(export, entries[i].Name())
	own, _, ownErr := unix.NameToHandleAt(unix.AT_FDCWD, file, 0)
	given, givenErr := a.handleOf(file)
	if ownErr == nil && givenErr == nil && compose(top, own) != string(given) {
		a.id.Lost[export] = "the old server's handles have an unknown form"
	}
}

// compose builds the server's handle for a file from that of its export's top directory and the
// file system's own handle.
func compose(top []byte, own unix.FileHandle) string {
	fileType := []byte{byte(own.Type())}
	fsid := top[handleHeaderBytes:]
	return string(slices.Concat(top[:fileTypeOffset], fileType, fsid, own.Bytes()))
}

// ExportedBy reports whether a table has all the exports that the server had when it was asked.
func (id *Identity) ExportedBy(entries []Entry) bool {
	for i := range id.Server.Exports {
		export := &id.Server.Exports[i]
		if isInPseudoFS(export) || !slices.Contains(id.Exports, export.Path) {
			continue
		}
		if !slices.ContainsFunc(entries, func(entry Entry) bool { return entry.Path == export.Path }) {
			return false
		}
	}
	return true
}

// isInPseudoFS reports whether an export is part of the pseudo file system, and so has no files.
func isInPseudoFS(export *predecessor.Export) bool { return export.Handle != nil }

// index builds the maps that Handles needs, which are not part of the JSON.
func (id *Identity) index() {
	id.topsByPath = map[string][]int{}
	for i := range id.Server.Exports {
		if export := &id.Server.Exports[i]; !isInPseudoFS(export) {
			id.topsByPath[export.Path] = append(id.topsByPath[export.Path], i)
		}
	}

	id.isExported = map[string]bool{}
	for _, dir := range id.Exports {
		id.isExported[dir] = true
	}

	id.claimSeen = map[uint64]bool{}
	for _, claim := range id.Server.Claims {
		id.claimSeen[claim.Number] = false
	}
}

// Handles returns the handles that the server gave out for a file, given the path that it had for
// the server, a path that leads to it now, and its inode number.
func (id *Identity) Handles(name, now string, number uint64) (handles []schema.FormerHandle, err error) {
	if id.topsByPath == nil {
		id.index()
	}
	// Inherited keeps only the claims on files that were seen here.
	if _, ok := id.claimSeen[number]; ok {
		id.claimSeen[number] = true
	}

	// The file has a handle in each of the server's exports at or above it, up to its mount point.
	export := id.innermostExport(name)
	var own *unix.FileHandle // fetched when it is first needed
	for dir := name; ; dir = path.Dir(dir) {
		for _, i := range id.topsByPath[dir] {
			// Via counts from 1. The top of an export has a handle without the file system's part.
			handle := schema.FormerHandle{Via: uint16(i + 1), Export: export, Bytes: string(id.Tops[i])}
			if dir != name {
				if own == nil {
					got, _, err := unix.NameToHandleAt(unix.AT_FDCWD, now, 0)
					if err != nil {
						return nil, &os.PathError{Op: "get the handle of", Path: now, Err: err}
					}
					own = &got
				}
				handle.Bytes = compose(id.Tops[i], *own)
			}
			handles = append(handles, handle)
		}

		if dir == "/" || slices.Contains(id.Mounts, dir) {
			break
		}
	}

	if export == 0 {
		// No export of the volume contains the file, so no client may reach it.
		return nil, nil
	}
	return handles, nil
}

// innermostExport returns the ID of the volume's export whose rules apply to a path, or 0 if there
// is none.
func (id *Identity) innermostExport(name string) uint32 {
	for dir := name; ; dir = path.Dir(dir) {
		if id.isExported[dir] {
			return exportfs.ID(dir)
		}
		if dir == "/" {
			return 0
		}
	}
}

// Inherited returns Server without the locks, share reservations and delegations (its Claims) on
// files that Handles has not been asked about. Those files are in another volume, or have no name
// any more.
func (id *Identity) Inherited() *predecessor.Server {
	unseen := func(claim predecessor.Claim) bool { return !id.claimSeen[claim.Number] }
	server := id.Server
	server.Claims = slices.DeleteFunc(slices.Clone(server.Claims), unseen)
	return &server
}
