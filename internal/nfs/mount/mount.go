// Package mount implements version 3 of the MOUNT protocol (RFC 1813 appendix I), with which an
// NFSv3 client turns an export's path into a file handle. The server keeps no mount table, because
// the table would be wrong as soon as a client crashed. No procedure changes any state.
package mount

import (
	"errors"
	"path"
	"slices"
	"strings"

	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// Version is the version of the MOUNT program that this package speaks.
const Version = 3

// Procedure numbers (RFC 1813 section 5.2).
const (
	procNull    = 0
	procMnt     = 1
	procDump    = 2
	procUmnt    = 3
	procUmntAll = 4
	procExport  = 5
)

// ProcedureNames lists the RFC 1813 procedure names by number.
var ProcedureNames = [...]string{"NULL", "MNT", "DUMP", "UMNT", "UMNTALL", "EXPORT"}

// maxPathBytes is MNTPATHLEN (RFC 1813 section 5.1.4).
const maxPathBytes = 1024

// maxLinks is the number of symbolic links at which the search for a path gives up.
const maxLinks = 8

// maxGroupBytes is MNTNAMLEN.
const maxGroupBytes = 255

// status is mountstat3 (RFC 1813 section 5.1.5).
type status uint32

// The values of mountstat3 that this server returns.
const (
	stOK          status = 0
	stNoEnt       status = 2
	stIO          status = 5
	stAccess      status = 13
	stNotDir      status = 20
	stInval       status = 22
	stNameTooLong status = 63
	stServerFault status = 10006
)

// Program executes MOUNT calls against one volume. It implements volume.Program.
type Program struct {
	clients func(export string) []string
}

var _ volume.Program = (*Program)(nil)

// New returns the MOUNT program of a volume. clients returns the client list that showmount(8)
// displays for an export path. The list comes from this replica's configuration, so it must not be
// consulted while applying a log entry. If clients is nil, the list is empty, which clients display
// as "everyone".
func New(clients func(export string) []string) *Program { return &Program{clients: clients} }

// Number implements volume.Program.
func (p *Program) Number() (prog, vers uint32) { return rpc.ProgMount, Version }

// Mutates implements volume.Program: no procedure changes anything.
func (p *Program) Mutates(*volume.Request) bool { return false }

// Command implements volume.Program.
func (p *Program) Command(*volume.Tx, []byte) error {
	return errors.New("mount: the program has no commands of its own")
}

// Load implements volume.Program.
func (p *Program) Load(*volume.Tx) error { return nil }

// InUse implements volume.Program.
func (p *Program) InUse(schema.Ino) bool { return false }

// Execute implements volume.Program.
func (p *Program) Execute(tx *volume.Tx, req *volume.Request, reply *xdr.Encoder) rpc.AcceptStat {
	d := xdr.NewDecoder(req.Call.Args)
	switch req.Call.Proc {
	case procNull, procUmntAll:
		// These have neither arguments nor results.
	case procMnt:
		dir := d.String(maxPathBytes)
		if d.Err() == nil {
			p.mnt(tx, req, dir, reply)
		}
	case procDump:
		reply.Bool(false) // end of the mount list
	case procUmnt:
		d.Opaque(maxPathBytes) // the path is not needed, because there is no mount table
	case procExport:
		p.exports(tx, req, reply)
	default:
		return rpc.ProcUnavail
	}

	if d.Err() != nil {
		return rpc.GarbageArgs
	}
	return rpc.Success
}

// mnt is MOUNTPROC3_MNT (RFC 1813 section 5.2.1).
func (p *Program) mnt(tx *volume.Tx, req *volume.Request, dir string, reply *xdr.Encoder) {
	handle, stat := p.resolve(tx, req, dir)
	reply.Uint32(uint32(stat))
	if stat != stOK {
		return
	}

	reply.Opaque(tx.Handles().Append(nil, handle))
	rule, _ := req.ListedRule(handle.Export) // resolve has checked that there is one
	flavors := rule.Security.Flavors()
	reply.Uint32(uint32(len(flavors)))
	for _, f := range flavors {
		reply.Uint32(f.Number())
	}
}

// IsMountCall reports whether a call is MNT, in any version.
func IsMountCall(c *rpc.Call) bool { return c.Prog == rpc.ProgMount && c.Proc == procMnt }

// Refused reports whether a reply record denies a mount request, and returns the requested path.
func Refused(req *volume.Request, reply []byte) (dir string, refused bool) {
	if req.Call.Proc != procMnt {
		return "", false
	}
	_, results, err := rpc.ParseReply(reply)
	if err != nil || status(xdr.NewDecoder(results).Uint32()) != stAccess {
		return "", false
	}
	return xdr.NewDecoder(req.Call.Args).String(maxPathBytes), true
}

// resolve returns the handle of dir. The directory must be at or below the root of an export that
// the client may use.
func (p *Program) resolve(tx *volume.Tx, req *volume.Request, dir string) (schema.Handle, status) {
	if !path.IsAbs(dir) || strings.IndexByte(dir, 0) >= 0 {
		return schema.Handle{}, stInval
	}

	// A symbolic link makes the search start over, because its target may be in another export.
	for range maxLinks {
		export, below, ok := Find(tx.Exports(), path.Clean(dir))
		if !ok {
			return schema.Handle{}, stNoEnt
		}

		// Clients send MNT with AUTH_SYS and without TLS whatever the mount uses (RFC 2623 section
		// 2.7). A call without the flavor or transport that the export demands may therefore mount
		// the export's root. It may not mount a path below the root, which would reveal the names
		// there.
		listed, ok := req.ListedRule(export.ID)
		rule, protected := req.EffectiveRule(listed)
		revealsNames := !protected && below != ""
		if !ok || revealsNames {
			req.Denial = volume.Denial{Kind: volume.DeniedEntry, Export: export.ID}
			if audited := tx.AuditsRefusal(export.ID, nfsstatus.ErrAccess); audited {
				root := schema.Handle{Export: export.ID, Ino: export.Root}
				tx.NoteRefusal("mount", nfsstatus.ErrAccess, root, nil /* name */)
			}
			return schema.Handle{}, stAccess
		}

		if export.Traits.Referral.IsSet() {
			// The client would find an empty directory. MNT3ERR_NOTSUPP would fit better, but Linux
			// prints it as "Unknown error 524".
			req.MountsReferral = true
			return schema.Handle{}, stAccess
		}

		inode, linkTarget, stat := walk(tx, req, rule, export, below)
		if stat != stOK {
			return schema.Handle{}, stat
		}
		reachedLink := inode == nil
		if !reachedLink {
			return schema.Handle{Export: export.ID, Ino: inode.Ino, Gen: inode.Gen}, stOK
		}
		dir = linkTarget
	}
	return schema.Handle{}, stInval
}

// Find returns the export that contains dir and the path from its root to dir. With nested exports,
// the innermost export wins.
func Find(exports []schema.Export, dir string) (best schema.Export, below string, ok bool) {
	for _, export := range exports {
		rest, hasPrefix := strings.CutPrefix(dir, strings.TrimSuffix(export.Path, "/"))
		atBoundary := rest == "" || rest[0] == '/'
		if !hasPrefix || !atBoundary {
			continue
		}

		if !ok || len(export.Path) > len(best.Path) {
			best = export
			below = strings.TrimPrefix(rest, "/")
			ok = true
		}
	}
	return best, below, ok
}

// walk follows the relative path below from the root of an export. If it reaches a symbolic link,
// it returns a nil inode and the path to try instead, which may be in another export.
func walk(
	tx *volume.Tx, req *volume.Request, rule exportfs.Rule, export schema.Export, below string,
) (inode *schema.Inode, instead string, stat status) {
	const anyGeneration = 0
	inode, errno := tx.Inode(export.Root, anyGeneration)
	if errno != nfsstatus.OK {
		return inode, "", statusOf(errno)
	}

	for rest := below; rest != ""; {
		passed := strings.TrimSuffix(below, rest)
		var name string
		name, rest, _ = strings.Cut(rest, "/")

		inode, errno = lookup(tx, req, rule, inode, name)
		if errno != nfsstatus.OK {
			return inode, "", statusOf(errno)
		}

		if inode.Type == schema.TypeSymlink {
			if path.IsAbs(inode.Target) {
				return nil, path.Join(inode.Target, rest), stOK
			}
			return nil, path.Join(export.Path, passed, inode.Target, rest), stOK
		}
		if inode.Type != schema.TypeDir {
			return inode, "", stNotDir
		}
		if inner, ok := tx.Handles().Inner(inode.Ino); ok && inner.ID != export.ID {
			// The path leads through a snapshot into a nested export, whose rules were not applied.
			return inode, "", stAccess
		}
	}
	return inode, "", stOK
}

// lookup finds a name in dir. If root on a client is denied, lookup tries again as the owner of
// dir, because root mounts the private directories of its users. That grants no more than NFS
// would: without Kerberos, root can claim to be any user.
func lookup(
	tx *volume.Tx, req *volume.Request, rule exportfs.Rule, dir *schema.Inode, name string,
) (*schema.Inode, nfsstatus.Status) {
	inode, errno := tx.Tree.Lookup(new(req.Cred(rule)), dir, name)
	if errno != nfsstatus.ErrAccess {
		return inode, errno
	}

	auth := &req.Call.Auth
	usesKerberos := auth.Principal != ""
	ordinaryUser := auth.HasUser() && auth.UID != 0
	if usesKerberos || ordinaryUser {
		return inode, errno
	}

	owner := volume.Request{Call: rpc.Call{Auth: rpc.Auth{Flavor: rpc.AuthSys, UID: dir.UID, GID: dir.GID}}}
	return tx.Tree.Lookup(new(owner.Cred(rule)), dir, name)
}

// statusOf converts a volume error to a mountstat3.
func statusOf(errno nfsstatus.Status) status {
	switch errno {
	case nfsstatus.OK:
		return stOK
	case nfsstatus.ErrNoEnt, nfsstatus.ErrStale:
		return stNoEnt
	case nfsstatus.ErrIO:
		return stIO
	case nfsstatus.ErrAccess, nfsstatus.ErrPerm:
		return stAccess
	case nfsstatus.ErrNotDir, nfsstatus.ErrSymlink:
		return stNotDir
	case nfsstatus.ErrInval:
		return stInval
	case nfsstatus.ErrNameTooLong:
		return stNameTooLong
	}
	return stServerFault
}

// exports is MOUNTPROC3_EXPORT (RFC 1813 section 5.2.5). The groups, which are the entries of each
// export's client list, are informational, because access is decided per request.
func (p *Program) exports(tx *volume.Tx, req *volume.Request, reply *xdr.Encoder) {
	for _, export := range tx.Exports() {
		if export.Traits.Referral.IsSet() || isHiddenNested(tx.Exports(), export, req) {
			continue
		}

		reply.Bool(true) // an export follows
		reply.String(export.Path)
		if p.clients != nil {
			groups := p.clients(export.Path)
			if len(groups) == 0 {
				groups = []string{"nobody"} // an empty list would mean everyone
			}
			for _, group := range groups {
				reply.Bool(true) // a group follows
				reply.String(group[:min(len(group), maxGroupBytes)])
			}
		}
		reply.Bool(false) // end of the groups
	}
	reply.Bool(false) // end of the exports
}

// isHiddenNested reports whether the client may not use inner but may use an export that contains
// it. Such an export is not listed, because autofs would put a trigger on its directory, fail to
// look it up, and then abandon the outer export too. exports is sorted by path.
func isHiddenNested(exports []schema.Export, inner schema.Export, req *volume.Request) bool {
	if _, open := req.ListedRule(inner.ID); open {
		return false
	}

	comparePath := func(export schema.Export, dir string) int { return strings.Compare(export.Path, dir) }
	for dir := inner.Path; dir != "/"; {
		dir = path.Dir(dir)
		if i, ok := slices.BinarySearchFunc(exports, dir, comparePath); ok {
			if _, open := req.ListedRule(exports[i].ID); open {
				return true
			}
		}
	}
	return false
}
