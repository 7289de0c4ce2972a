package nfs3

import (
	"holdfast/internal/volume"
	"holdfast/internal/wire/xdr"
)

var (
	_ volume.Warmer  = (*Program)(nil)
	_ volume.Changer = (*Program)(nil)
)

// Warm implements volume.Warmer: it looks up the inodes and names that the call will touch.
func (p *Program) Warm(tx *volume.Tx, req *volume.Request) {
	p.Changes(tx, req, func(*volume.Inode) {})
}

// Changes implements volume.Changer.
func (p *Program) Changes(tx *volume.Tx, req *volume.Request, fn func(*volume.Inode)) {
	d := xdr.NewDecoder(req.Call.Args)
	changes := func(n *volume.Inode) {
		if n != nil && n.Type == volume.TypeFile {
			fn(n)
		}
	}
	switch req.Call.Proc {
	case procSetAttr, procWrite:
		changes(p.warmHandle(tx, d))
	case procCreate, procRemove:
		changes(p.warmName(tx, d))
	case procMkdir, procSymlink, procMknod, procRmdir:
		p.warmName(tx, d)
	case procRename:
		changes(p.warmName(tx, d))
		changes(p.warmName(tx, d))
	case procLink:
		changes(p.warmHandle(tx, d))
		p.warmName(tx, d)
	}
}

func (p *Program) warmHandle(tx *volume.Tx, d *xdr.Decoder) *volume.Inode {
	h, errno := tx.Handles().Decode(d.Opaque(maxHandleBytes))
	if errno != volume.OK {
		return nil
	}
	n, errno := tx.Inode(h.Ino, h.Gen)
	if errno != volume.OK {
		return nil
	}
	return n
}

func (p *Program) warmName(tx *volume.Tx, d *xdr.Decoder) *volume.Inode {
	dir := p.warmHandle(tx, d)
	name := d.Opaque(volume.MaxNameBytes)
	if dir == nil || d.Err() != nil || dir.Type != volume.TypeDir {
		return nil
	}
	n, _ := tx.Lookup(nil, dir, string(name))
	return n
}
