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
const (
	typeUser  = 0
	typeGroup = 1
)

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

		usage, status := get(tx, req, dir, kind, id)

		// Samba 4.17 asks with version 1, misreads the figures, and tells its clients that the
		// share is full. Users without limits are spared that, as on a server without quotas.
		unlimited := usage.Limit.Bytes == 0 && usage.Limit.Files == 0
		if p.Version == Version && status == statusOK && unlimited {
			status = statusNoQuota
		}

		reply.Uint32(status)
		if status == statusOK {
			appendQuota(reply, usage)
		}
	case procSetQuota, procSetActiveQuota:
		reply.Uint32(statusDenied)
	default:
		return rpc.ProcUnavail
	}
	return rpc.Success
}

// get returns the usage and limits of the user or group id, depending on kind, in the export that
// contains dir. Callers may see their own figures and those of their groups. Root may see all,
// unless it is squashed.
func get(tx *volume.Tx, req *volume.Request, dir string, kind, id uint32) (_ schema.OwnerUsage, status uint32) {
	export, ok := exportOf(tx.Exports(), dir)
	listed, admitted := req.ListedRule(export.ID)
	knownKind := kind == typeUser || kind == typeGroup
	if !ok || !admitted || !knownKind {
		return schema.OwnerUsage{}, statusNoQuota // as for a path that does not exist
	}
	rule, protected := req.EffectiveRule(listed)
	if !protected {
		return schema.OwnerUsage{}, statusDenied
	}

	// The export may squash the IDs that a call claims. Callers that ask about themselves then get
	// the figures of the squashed identity, because that is what owns their files.
	cred := req.Cred(rule)
	claimed := &req.Call.Auth
	isRoot := cred.UID == 0
	if kind == typeUser {
		claimsUser := claimed.Flavor == rpc.AuthSys && id == claimed.UID
		switch {
		case id == cred.UID || claimsUser:
			return tx.OwnerUsage(export, schema.User, cred.UID), statusOK
		case isRoot:
			return tx.OwnerUsage(export, schema.User, id), statusOK
		default:
			return schema.OwnerUsage{}, statusDenied
		}
	}

	claimsGroup := claimed.Flavor == rpc.AuthSys && id == claimed.GID
	switch {
	case claimsGroup:
		return tx.OwnerUsage(export, schema.Group, cred.GID), statusOK
	case isRoot || cred.InGroup(id):
		return tx.OwnerUsage(export, schema.Group, id), statusOK
	case slices.Contains(claimed.Groups, id):
		// The group is squashed, which is no reason for an error message.
		return schema.OwnerUsage{}, statusNoQuota
	default:
		return schema.OwnerUsage{}, statusDenied
	}
}

// exportOf returns the export that contains a mounted path. The paths of NFSv4 mounts start at the
// NFSv4 root, and some clients omit their first slash.
func exportOf(exports []schema.Export, dir string) (schema.Export, bool) {
	// Try it as the path of an NFSv3 mount first. An export of / proves nothing, because it
	// contains every path.
	if strings.HasPrefix(dir, "/") {
		if export, _, ok := mount.Find(exports, path.Clean(dir)); ok && export.Path != "/" {
			return export, true
		}
	}

	belowRoot := path.Join(schema.NFS4Root(exports), path.Clean("/"+dir))
	export, _, ok := mount.Find(exports, belowRoot)
	return export, ok
}

// appendQuota appends a struct rquota. Its counts have 32 bits, so large figures need large blocks.
// There are no soft limits and no grace periods.
func appendQuota(e *xdr.Encoder, owner schema.OwnerUsage) {
	const maxBlock = 1 << 30
	largest := max(owner.Usage.Bytes, owner.Limit.Bytes)
	block := uint64(1024)
	for largest/block >= math.MaxUint32 && block < maxBlock {
		block *= 2
	}
	blocksRoundedUp := func(bytes uint64) uint64 { return bytes/block + min(bytes%block, 1) }

	fields := [...]uint64{
		block,                              // rq_bsize
		1,                                  // rq_active
		blocksRoundedUp(owner.Limit.Bytes), // rq_bhardlimit
		0,                                  // rq_bsoftlimit
		blocksRoundedUp(owner.Usage.Bytes), // rq_curblocks
		owner.Limit.Files,                  // rq_fhardlimit
		0,                                  // rq_fsoftlimit
		owner.Usage.Files,                  // rq_curfiles
		0,                                  // rq_btimeleft
		0,                                  // rq_ftimeleft
	}
	for _, n := range fields {
		e.Uint32(uint32(min(n, math.MaxUint32)))
	}
}
