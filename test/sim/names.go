package sim

import (
	"holdfast/internal/wire/xdr"
)

// nameKind is a kind of namespace operation.
type nameKind uint8

const (
	nameLookup nameKind = iota
	nameCreate
	nameRemove
	nameRename
	nameLink
	nameList
)

func (k nameKind) String() string {
	return [...]string{"lookup", "create", "remove", "rename", "link", "list"}[k]
}

// nameOp is a namespace operation and its result. Names are numbered consecutively across
// directories.
type nameOp struct {
	kind           nameKind
	source, target int // names; target is for RENAME and LINK
	status         nfsStatus
	id             string // file handle
	// serial distinguishes CREATEs.
	serial int64
	// list is the result of LIST: the file handle for each name in directory source, or "" for
	// none.
	list [names]string
}

// place returns the directory's handle and the name for a number in a namespace. The numbers run
// through the names a, b and so on of one directory after another.
func (p *clientProcess) place(space, number int) (dir, name string) {
	return p.client.world.oracle.tree.dirs[space*spaceDirs+number/names], string(rune('a' + number%names))
}

// namespace performs a random operation in a namespace. Listing and linking are simulated only in
// NFSv4.
func (p *clientProcess) namespace(space int, then func()) {
	source := p.rng.IntN(spaceDirs * names)
	target := p.rng.IntN(spaceDirs * names)

	switch roll := p.rng.IntN(10); {
	case roll < 1 && !p.client.v3:
		p.list(space, p.rng.IntN(spaceDirs), then)
	case roll < 3:
		p.lookup(space, source, then)
	case roll < 6:
		p.createName(space, source, then)
	case roll < 8:
		p.remove(space, source, then)
	case roll < 9 || p.client.v3:
		p.rename(space, source, target, then)
	default:
		p.link(space, source, target, then)
	}
}

// outcome records the result of a namespace operation in its history, and calls then.
func (p *clientProcess) outcome(pending *record, op nameOp, then func()) {
	switch op.status {
	case stLost:
		// Without a reply, a read tells nothing, but a change may have taken effect.
		if op.kind == nameLookup || op.kind == nameList {
			pending.drop()
		} else {
			pending.lost()
		}
	case stOK, stNoEnt, stExist:
		pending.end(op)
	default:
		p.unexpected(op.kind.String(), op.status)
		return
	}
	then()
}

func (p *clientProcess) lookup(space, number int, then func()) {
	dir, name := p.place(space, number)
	op := nameOp{kind: nameLookup, source: number}
	pending := p.client.world.oracle.begin(p, spaceKey(space), op)

	if p.client.v3 {
		p.call3(proc3Lookup, nameArgs3(dir, name), func(status nfsStatus, d *xdr.Decoder) {
			op.status = status
			if status == stOK {
				op.id = string(d.Opaque(maxHandle3))
			}
			p.outcome(pending, op, then)
		})
		return
	}

	p.compound(noCache, func(args *compound) { args.putFH(dir).named(opLookup, name).op(opGetFH) },
		func(reply *results) {
			reply.skip(opPutFH, opLookup)
			op.id = reply.getFH()
			op.status = reply.check()
			p.outcome(pending, op, then)
		})
}

func (p *clientProcess) createName(space, number int, then func()) {
	dir, name := p.place(space, number)
	op := nameOp{kind: nameCreate, source: number, serial: p.client.world.oracle.stamp}
	pending := p.client.world.oracle.begin(p, spaceKey(space), op)

	if p.client.v3 {
		guarded := p.num%2 == 0
		verifier := p.rng.Uint64()
		p.call3(proc3Create, func(e *xdr.Encoder) {
			e.String(dir)
			e.String(name)
			if !guarded {
				e.Uint32(2) // EXCLUSIVE
				e.Uint64(verifier)
				return
			}

			e.Uint32(1)  // GUARDED
			e.Bool(true) // the mode is set
			e.Uint32(0o666)
			for range 5 { // the other attributes are not
				e.Uint32(0)
			}
		}, func(status nfsStatus, d *xdr.Decoder) {
			op.status = status
			if status == stOK {
				if hasHandle := d.Bool(); hasHandle {
					op.id = string(d.Opaque(maxHandle3))
				}
				if d.Err() != nil {
					op.status = stMalformed
				}
			}
			p.outcome(pending, op, then)
		})
		return
	}

	p.create(dir, name, func(status nfsStatus, fh string) {
		op.status = status
		op.id = fh
		p.outcome(pending, op, then)
	})
}

func (p *clientProcess) remove(space, number int, then func()) {
	dir, name := p.place(space, number)
	op := nameOp{kind: nameRemove, source: number}
	pending := p.client.world.oracle.begin(p, spaceKey(space), op)

	if p.client.v3 {
		p.call3(proc3Remove, nameArgs3(dir, name), func(status nfsStatus, _ *xdr.Decoder) {
			op.status = status
			p.outcome(pending, op, then)
		})
		return
	}

	p.compound(cacheReply, func(args *compound) { args.putFH(dir).named(opRemove, name) }, func(reply *results) {
		op.status = reply.skip(opPutFH, opRemove)
		p.outcome(pending, op, then)
	})
}

func (p *clientProcess) rename(space, source, target int, then func()) {
	fromDir, from := p.place(space, source)
	toDir, to := p.place(space, target)
	op := nameOp{kind: nameRename, source: source, target: target}
	pending := p.client.world.oracle.begin(p, spaceKey(space), op)

	if p.client.v3 {
		p.call3(proc3Rename, func(e *xdr.Encoder) {
			e.String(fromDir)
			e.String(from)
			e.String(toDir)
			e.String(to)
		}, func(status nfsStatus, _ *xdr.Decoder) {
			op.status = status
			p.outcome(pending, op, then)
		})
		return
	}

	p.compound(cacheReply, func(args *compound) {
		args.putFH(fromDir).op(opSaveFH).putFH(toDir).named(opRename, from)
		args.String(to)
	}, func(reply *results) {
		op.status = reply.skip(opPutFH, opSaveFH, opPutFH, opRename)
		p.outcome(pending, op, then)
	})
}

func (p *clientProcess) link(space, source, target int, then func()) {
	fromDir, from := p.place(space, source)
	toDir, to := p.place(space, target)
	op := nameOp{kind: nameLink, source: source, target: target}
	pending := p.client.world.oracle.begin(p, spaceKey(space), op)

	p.compound(cacheReply, func(args *compound) {
		args.putFH(fromDir).named(opLookup, from).op(opSaveFH).putFH(toDir).named(opLink, to)
	}, func(reply *results) {
		op.status = reply.skip(opPutFH, opLookup, opSaveFH, opPutFH, opLink)
		p.outcome(pending, op, then)
	})
}

// list reads a whole directory, which is small enough for one READDIR.
func (p *clientProcess) list(space, dir int, then func()) {
	op := nameOp{kind: nameList, source: dir}
	pending := p.client.world.oracle.begin(p, spaceKey(space), op)

	p.compound(noCache, func(args *compound) {
		args.putFH(p.client.world.oracle.tree.dirs[space*spaceDirs+dir]).op(opReadDir)
		args.Uint64(0)    // cookie
		args.Uint64(0)    // verifier
		args.Uint32(4096) // dircount
		args.Uint32(8192) // maxcount
		args.bitmap(attrFileHandle)
	}, func(reply *results) {
		if reply.skip(opPutFH, opReadDir) == stOK {
			op.list = p.entries(reply)
		}
		op.status = reply.check()
		p.outcome(pending, op, then)
	})
}

// entries decodes the result of READDIR.
func (p *clientProcess) entries(reply *results) (list [names]string) {
	reply.Uint64()                           // verifier
	for reply.Bool() && reply.Err() == nil { // another entry follows
		reply.Uint64() // cookie
		name := reply.String(255)
		reply.skipBitmap()
		fh := xdr.NewDecoder(reply.Opaque(1024)).Opaque(128) // the only attribute that was requested

		valid := len(name) == 1 && name[0] >= 'a' && name[0] < 'a'+names
		if !valid || list[name[0]-'a'] != "" {
			p.client.world.fail("client %d: READDIR finds %q, twice or never made", p.client.num, name)
			return list
		}
		list[name[0]-'a'] = string(fh)
	}

	if eof := reply.Bool(); !eof && reply.Err() == nil {
		p.client.world.fail("client %d: READDIR of %d names does not come to the end", p.client.num, names)
	}
	return list
}
