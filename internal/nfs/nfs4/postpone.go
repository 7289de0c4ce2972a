package nfs4

import (
	"path"
	"strings"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

var _ volume.Postponer = (*Program)(nil)

// Enters implements volume.Postponer. It reports whether a compound may reach the export target: by
// a handle, through the pseudo file system or from another export.
func (p *Program) Enters(req *volume.Request, exports []schema.Export, target schema.Export) bool {
	enters := false
	var current, saved uint32 // the compound's current export; 0 is the pseudo file system
	walk(req, func(op uint32, _ *opInfo, args *opArgs) bool {
		switch op {
		case opnumPutFH:
			current, _ = schema.HandleExport(args.fh)
			enters = current == target.ID
		case opnumSaveFH:
			saved = current
		case opnumRestoreFH:
			current = saved
		case opnumPutRootFH, opnumPutPubFH:
			current = 0
			enters = target.Path == "/" || target.NFS4Root
		case opnumLookupP: // may lead into the enclosing export
			enters = current != target.ID && current != 0
		case opnumLookup:
			above := current == 0 || volume.Within(exports, current, target)
			enters = above && string(args.name) == decidingComponent(req, exports, target)
		}
		return !enters
	})
	return enters
}

// decidingComponent returns the path component whose lookup depends on the client's access to
// target. This is the first component of target's path that is not shared with an export that the
// client can already use.
func decidingComponent(req *volume.Request, exports []schema.Export, target schema.Export) string {
	if _, ok := req.Rule(target.ID); ok {
		return path.Base(target.Path)
	}

	names := strings.Split(target.Path[1:], "/")
	shared := 0
	if root := schema.NFS4Root(exports); root != pseudoRoot && exportfs.IsBelow(target.Path, root) {
		shared = strings.Count(root, "/") // clients do not look up the components of the root
	}

	for _, export := range exports {
		if _, usable := req.Rule(export.ID); usable {
			shared = max(shared, commonPrefixLen(names, strings.Split(export.Path[1:], "/")))
		}
	}
	return names[min(shared, len(names)-1)]
}

// commonPrefixLen returns the number of leading components that two paths share.
func commonPrefixLen(a, b []string) int {
	n := 0
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return n
}

// Writes implements volume.Postponer. It reports whether a compound needs write access to an
// export.
func (p *Program) Writes(req *volume.Request) bool {
	writes := false
	walk(req, func(op uint32, _ *opInfo, args *opArgs) bool {
		switch op {
		case opnumCreate, opnumLink, opnumRemove, opnumRename, opnumSetattr, opnumWrite, opnumAllocate, opnumDeallocate,
			opnumCopy, opnumClone, opnumSetXattr, opnumRemoveXattr:
			writes = true
		case opnumOpen:
			writes = args.open.access&locks.AccessWrite != 0 || args.open.create
		}
		return !writes
	})
	return writes
}

// Postpone implements volume.Postponer. The first operation fails with NFS4ERR_DELAY, so that the
// session's slot is unchanged.
func (p *Program) Postpone(req *volume.Request, reply *xdr.Encoder) bool {
	if req.Call.Proc != procCompound {
		return false
	}
	d := xdr.NewDecoder(req.Call.Args)
	head, ok := decodeHeader(d)
	if !ok || !servedMinor(head.minor) || head.opCount == 0 {
		return false
	}

	// An operation that is certain to fail is not worth a retry.
	op := d.Uint32()
	info := opOf(op, head.minor)
	if d.Err() != nil || certainToFail(info, op, 0, head.opCount) {
		return false
	}

	failFirstOp(reply, head.tag, op, nfsstatus.ErrDelay)
	return true
}
