package nfs3

import (
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

var _ volume.Changer = (*Program)(nil)

// Changes implements volume.Changer.
func (p *Program) Changes(tx *volume.Tx, req *volume.Request, fn func(*schema.Inode)) {
	export, _ := schema.HandleExport(xdr.NewDecoder(req.Call.Args).Opaque(maxHandleBytes))
	if rule, ok := req.Rule(export); !ok || rule.ReadOnly { // the change will be refused
		return
	}
	d := xdr.NewDecoder(req.Call.Args)
	changes := func(n *schema.Inode) {
		if n != nil && n.Type == schema.TypeFile {
			fn(n)
		}
	}
	switch req.Call.Proc {
	case procSetAttr, procWrite:
		changes(peekHandle(tx, d))
	case procCreate, procRemove:
		changes(peekName(tx, d))
	case procRename:
		changes(peekName(tx, d))
		changes(peekName(tx, d))
	case procLink:
		changes(peekHandle(tx, d))
	}
}

func peekHandle(tx *volume.Tx, d *xdr.Decoder) *schema.Inode {
	h, errno := tx.Handles().Decode(d.Opaque(maxHandleBytes))
	if errno != nfsstatus.OK {
		return nil
	}
	n, errno := tx.Inode(h.Ino, h.Gen)
	if errno != nfsstatus.OK {
		return nil
	}
	return n
}

func peekName(tx *volume.Tx, d *xdr.Decoder) *schema.Inode {
	dir := peekHandle(tx, d)
	name := d.Opaque(schema.MaxNameBytes)
	if dir == nil || d.Err() != nil || dir.Type != schema.TypeDir {
		return nil
	}
	n, _ := tx.Tree.Lookup(nil, dir, string(name))
	return n
}

// Preview implements volume.Previewer.
func (p *Program) Preview(tx *volume.Tx, req *volume.Request, fn func(n *schema.Inode, denies bool)) {
	d := xdr.NewDecoder(req.Call.Args)
	var removed *schema.Inode
	switch req.Call.Proc {
	case procSetAttr:
		peekHandle(tx, d)
	case procWrite:
		if n := peekHandle(tx, d); n != nil {
			tx.Files.PreviewWrite(n, d.Uint64(), int(min(d.Uint32(), uint32(len(req.Call.Args)))))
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
		fn(removed, false)
	}
}
