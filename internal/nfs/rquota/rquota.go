// Package rquota implements the remote quota protocol, versions 1 and 2, with which quota(1) on a
// client shows a user's usage and limits. The protocol has no RFC; rquota.x defines it. Quotas are
// part of the configuration, so the procedures that set them are refused.
//
// Linux asks the port mapper for version 2 over UDP, and sends the path that it mounted. A reply is
// less than twice as long as its call, so a forged sender gains nothing.
package rquota

import (
	"errors"
	"math"
	"path"
	"slices"
	"strings"

	"holdfast/internal/nfs/mount"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// The versions of the program. The extended one adds groups.
const (
	Version         = 1
	ExtendedVersion = 2
)

const (
	procNull           = 0
	procGetQuota       = 1
	procGetActiveQuota = 2
	procSetQuota       = 3
	procSetActiveQuota = 4
)

// ProcedureNames lists the procedure names by number.
var ProcedureNames = [...]string{"NULL", "GETQUOTA", "GETACTIVEQUOTA", "SETQUOTA", "SETACTIVEQUOTA"}

// The values of gqr_status.
const (
	statusOK      = 1
	statusNoQuota = 2
	statusDenied  = 3
)

// The values of gqa_type.
const typeUser, typeGroup = 0, 1

// maxPathBytes is RQ_PATHLEN.
const maxPathBytes = 1024

// Program executes the calls of one version against a volume. It implements volume.Program.
type Program struct{ Version uint32 }

var _ volume.Program = Program{}

// Number implements volume.Program.
func (p Program) Number() (prog, vers uint32) { return rpc.ProgRquota, p.Version }

// Mutates implements volume.Program: no procedure changes anything.
func (Program) Mutates(*volume.Request) bool { return false }

// Command implements volume.Program.
func (Program) Command(*volume.Tx, []byte) error {
	return errors.New("rquota: the program has no commands of its own")
}

// Load implements volume.Program.
func (Program) Load(*volume.Tx) error { return nil }

// InUse implements volume.Program.
func (Program) InUse(schema.Ino) bool { return false }

// Execute implements volume.Program.
func (p Program) Execute(tx *volume.Tx, req *volume.Request, reply *xdr.Encoder) rpc.AcceptStat {
	switch req.Call.Proc {
	case procNull:
	case procGetQuota, procGetActiveQuota:
		d := xdr.NewDecoder(req.Call.Args)
		dir := d.String(maxPathBytes)
		kind := uint32(typeUser)
		if p.Version == ExtendedVersion {
			kind = d.Uint32()
		}
		id := d.Uint32()
		if d.Err() != nil {
			return rpc.GarbageArgs
		}
		u, status := get(tx, req, dir, kind, id)
		reply.Uint32(status)
		if status == statusOK {
			appendQuota(reply, u)
		}
	case procSetQuota, procSetActiveQuota:
		reply.Uint32(statusDenied)
	default:
		return rpc.ProcUnavail
	}
	return rpc.Success
}

// get returns a user's or group's figures if the caller may see them.
func get(tx *volume.Tx, req *volume.Request, dir string, kind, id uint32) (u schema.OwnerUsage, status uint32) {
	x, ok := exportOf(tx.Exports(), dir)
	listed, admitted := req.Listed(x.ID)
	if !ok || !admitted || (kind != typeUser && kind != typeGroup) {
		return u, statusNoQuota // as for a path that does not exist
	}
	rule, protected := req.Apply(listed)
	if !protected {
		return u, statusDenied
	}
	// Callers that ask about themselves get the figures of the identity that their files have.
	cred := req.Cred(rule)
	claimed := &req.Call.Auth
	switch named := claimed.Flavor == rpc.AuthSys; {
	case kind == typeUser && (id == cred.UID || (named && id == claimed.UID)):
		return tx.OwnerUsage(x, schema.User, cred.UID), statusOK
	case kind == typeGroup && named && id == claimed.GID:
		return tx.OwnerUsage(x, schema.Group, cred.GID), statusOK
	case kind == typeGroup && (cred.UID == 0 || cred.InGroup(id)):
		return tx.OwnerUsage(x, schema.Group, id), statusOK
	case cred.UID == 0:
		return tx.OwnerUsage(x, schema.User, id), statusOK
	case kind == typeGroup && slices.Contains(claimed.Groups, id):
		return u, statusNoQuota // the group is squashed, which is no reason for an error message
	}
	return u, statusDenied
}

// exportOf returns the export that contains a mounted path. The paths of NFSv4 mounts start at the
// NFSv4 root, and some clients omit their first slash.
func exportOf(exports []schema.Export, dir string) (schema.Export, bool) {
	if strings.HasPrefix(dir, "/") {
		if x, _, ok := mount.Find(exports, path.Clean(dir)); ok && x.Path != "/" {
			return x, true
		}
	}
	x, _, ok := mount.Find(exports, path.Join(schema.NFS4Root(exports), path.Clean("/"+dir)))
	return x, ok
}

// appendQuota appends a struct rquota. Its counts have 32 bits, so large figures need large blocks.
// There are no soft limits and no grace periods.
func appendQuota(e *xdr.Encoder, u schema.OwnerUsage) {
	block := uint64(1024)
	for max(u.Usage.Bytes, u.Limit.Bytes)/block >= math.MaxUint32 && block < 1<<30 {
		block *= 2
	}
	blocks := func(bytes uint64) uint64 { return bytes/block + min(bytes%block, 1) }
	const active = 1
	for _, n := range [...]uint64{block, active, blocks(u.Limit.Bytes), 0, blocks(u.Usage.Bytes), u.Limit.Files, 0, u.Usage.Files, 0, 0} {
		e.Uint32(uint32(min(n, math.MaxUint32)))
	}
}
