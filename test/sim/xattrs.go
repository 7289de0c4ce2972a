package sim

import "fmt"

// An extended attribute also acts as a register that is set, read and removed whole. The value 0
// means that the attribute does not exist.

const (
	xattrNames = 2 // per file
	// xattrBytes is larger than the reply that a slot can cache.
	xattrBytes = 300
)

func xattrKey(file *simFile, name string) string { return fmt.Sprintf("xattr %s/%s", file.name, name) }

// xattr performs an operation on an extended attribute. Clusters on the older version do not
// support them.
func (p *clientProcess) xattr(file *simFile, then func()) {
	name := string(rune('a' + p.rng.IntN(xattrNames)))
	switch roll := p.rng.IntN(5); {
	case roll < 2:
		p.getXattr(file, name, then)
	case roll < 4:
		p.setXattr(file, name, then)
	default:
		p.removeXattr(file, name, then)
	}
}

func (p *clientProcess) getXattr(file *simFile, name string, then func()) {
	pending := p.client.world.oracle.begin(p, xattrKey(file, name), registerOp{})
	p.compound(noCache, func(args *compound) {
		args.minorVersion(2)
		args.putFH(file.fh).named(opGetXattr, name)
	}, func(reply *results) {
		value := uint64(0)
		switch status := reply.xattr(opGetXattr); status {
		case stOK:
			var ok bool
			value, ok = valueOf(reply.Opaque(maxOpaque), xattrBytes)
			if status := reply.check(); status != stOK || !ok || value == 0 {
				p.client.world.fail("client %d read an extended attribute of %s that was never written (status %d)",
					p.client.num, file.name, status)
				return
			}
		case stNoXattr:
			// The value 0 stands for a missing attribute.
		case stLost, stOpIllegal:
			pending.drop()
			then()
			return
		default:
			p.unexpected("GETXATTR "+file.name, status)
			return
		}

		pending.end(registerOp{value: value})
		then()
	})
}

func (p *clientProcess) setXattr(file *simFile, name string, then func()) {
	oracle := &p.client.world.oracle
	value := oracle.newValue()
	pending := oracle.begin(p, xattrKey(file, name), registerOp{write: true, value: value})

	p.compound(cacheReply, func(args *compound) {
		args.minorVersion(2)
		args.putFH(file.fh).op(opSetXattr)
		args.Uint32(0) // create or replace
		args.String(name)
		args.Opaque(contentOf(value, xattrBytes))
	}, p.xattrChanged(pending, opSetXattr, file, then))
}

func (p *clientProcess) removeXattr(file *simFile, name string, then func()) {
	pending := p.client.world.oracle.begin(p, xattrKey(file, name), registerOp{write: true})
	p.compound(cacheReply, func(args *compound) {
		args.minorVersion(2)
		args.putFH(file.fh).named(opRemoveXattr, name)
	}, p.xattrChanged(pending, opRemoveXattr, file, then))
}

// xattrChanged handles the reply to an operation that modifies an extended attribute.
func (p *clientProcess) xattrChanged(pending *record, op uint32, file *simFile, then func()) func(reply *results) {
	return func(reply *results) {
		switch status := reply.xattr(op); {
		case status == stOK:
			pending.end(registerOp{})
		case status == stNoXattr && op == opRemoveXattr:
			pending.in = registerOp{} // nothing was removed, so this counts as a read of a missing attribute
			pending.end(registerOp{})
		case status == stLost:
			pending.lost()
		case status == stOpIllegal:
			pending.drop()
		default:
			p.unexpected(fmt.Sprintf("operation %d on %s", op, file.name), status)
			return
		}
		then()
	}
}

// xattr reads the header of the result after PUTFH. A server answers an unknown operation with a
// different operation code.
func (r *results) xattr(op uint32) nfsStatus {
	if r.all == stOpIllegal {
		return stOpIllegal
	}
	return r.skip(opPutFH, op)
}
