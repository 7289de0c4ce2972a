package nfs3

import (
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

var _ volume.Changer = (*Program)(nil)

// Changes implements volume.Changer. It calls fn for each existing file that the call would change.
func (p *Program) Changes(tx *volume.Tx, req *volume.Request, fn func(*schema.Inode)) {
	// A call that will be refused changes nothing.
	export, _ := schema.HandleExport(firstHandle(req))
	if rule, ok := req.Rule(export); !ok || rule.ReadOnly {
		return
	}

	d := xdr.NewDecoder(req.Call.Args)
	reportFile := func(inode *schema.Inode) {
		if inode != nil && inode.Type == schema.TypeFile {
			fn(inode)
		}
	}

	switch req.Call.Proc {
	case procSetAttr, procWrite:
		reportFile(peekHandle(tx, d))
	case procCreate:
		// Linux sends CREATE for each open with O_CREAT, also if the file exists.
		existing := peekName(tx, d)
		if peekTruncates(d) {
			reportFile(existing)
		}
	case procRemove:
		reportFile(peekName(tx, d))
	case procRename:
		reportFile(peekName(tx, d)) // the source
		reportFile(peekName(tx, d)) // the file that it replaces
	case procLink:
		reportFile(peekHandle(tx, d))
	}
}

// peekHandle reads a handle and returns its inode, or nil if there is none. It checks no
// permissions.
func peekHandle(tx *volume.Tx, d *xdr.Decoder) *schema.Inode {
	handle, errno := tx.Handles().Decode(d.Opaque(maxHandleBytes))
	if errno != nfsstatus.OK {
		return nil
	}

	inode, errno := tx.Inode(handle.Ino, handle.Gen)
	if errno != nfsstatus.OK {
		return nil
	}
	return inode
}

// peekName reads a directory's handle and a name, and returns the inode with that name, or nil if
// there is none. It checks no permissions.
func peekName(tx *volume.Tx, d *xdr.Decoder) *schema.Inode {
	dir := peekHandle(tx, d)
	name := d.Opaque(schema.MaxNameBytes)
	if dir == nil || d.Err() != nil || dir.Type != schema.TypeDir {
		return nil
	}

	inode, _ := tx.Tree.Lookup(nil /* cred */, dir, string(name))
	return inode
}

// Preview implements volume.Previewer. It reads the records that the call will need, which brings
// them into the cache, so most results are discarded. It calls fn for a file that may lose its last
// name.
func (p *Program) Preview(tx *volume.Tx, req *volume.Request, fn func(inode *schema.Inode, denies bool)) {
	d := xdr.NewDecoder(req.Call.Args)
	var removed *schema.Inode
	switch req.Call.Proc {
	case procSetAttr:
		peekHandle(tx, d)
	case procWrite:
		if inode := peekHandle(tx, d); inode != nil {
			offset := d.Uint64()
			claimed := d.Uint32()
			// The count is not verified yet, but the data cannot be longer than the call.
			count := min(claimed, uint32(len(req.Call.Args)))
			tx.Files.PreviewWrite(inode, offset, int(count))
		}
	case procLink:
		peekHandle(tx, d)
		peekName(tx, d)
	case procRename:
		peekName(tx, d)
		removed = peekName(tx, d)
	case procRemove:
		removed = peekName(tx, d)
	default: // the other mutating procedures start with a directory and a name
		peekName(tx, d)
	}

	if removed != nil {
		fn(removed, false /* denies */)
	}
}

// peekTruncates decodes the start of a createhow3, and reports whether it sets the size of an
// existing file.
func peekTruncates(d *xdr.Decoder) bool {
	if how := d.Uint32(); how != createUnchecked {
		return false
	}

	for range 3 { // the mode, the owner and the group
		if set := d.Bool(); set {
			d.Uint32()
		}
	}
	return d.Bool()
}

// IsWrite reports whether a call is NFSPROC3_WRITE.
func IsWrite(call *rpc.Call) bool {
	return isProcedure(call, procWrite)
}
