package sim

import "fmt"

// An extended attribute also acts as a register that is set, read and removed whole. The value 0
// means that the attribute does not exist.

const (
	xattrNames = 2 // per file
	// xattrBytes is larger than the reply that a slot can cache.
	xattrBytes = 300
)

func xattrKey(f *file, name string) string { return fmt.Sprintf("xattr %s/%s", f.name, name) }

// xattr performs an operation on an extended attribute. Clusters on the older version do not
// support them.
func (p *process) xattr(f *file, then func()) {
	name := string(rune('a' + p.rng.IntN(xattrNames)))
	switch k := p.rng.IntN(5); {
	case k < 2:
		p.getXattr(f, name, then)
	case k < 4:
		p.setXattr(f, name, then)
	default:
		p.removeXattr(f, name, then)
	}
}

func (p *process) getXattr(f *file, name string, then func()) {
	h := p.c.w.oracle.begin(p, xattrKey(f, name), registerOp{})
	p.compound(false, func(c *compound) {
		c.minorVersion(2)
		c.putFH(f.fh).named(opGetXattr, name)
	}, func(r *results) {
		value := uint64(0)
		switch st := r.xattr(opGetXattr); st {
		case stOK:
			var ok bool
			value, ok = valueOf(r.Opaque(maxOpaque), xattrBytes)
			if st := r.check(); st != stOK || !ok || value == 0 {
				p.c.w.fail("client %d read an extended attribute of %s that was never written (status %d)", p.c.num, f.name, st)
				return
			}
		case stNoXattr:
		case stLost, stOpIllegal:
			h.drop()
			then()
			return
		default:
			p.unexpected("GETXATTR "+f.name, st)
			return
		}
		h.end(registerOp{value: value})
		then()
	})
}

func (p *process) setXattr(f *file, name string, then func()) {
	o := &p.c.w.oracle
	o.values++
	value := o.values
	h := o.begin(p, xattrKey(f, name), registerOp{write: true, value: value})
	p.compound(true, func(c *compound) {
		c.minorVersion(2)
		c.putFH(f.fh).op(opSetXattr)
		c.Uint32(0) // create or replace
		c.String(name)
		c.Opaque(contentOf(value, xattrBytes))
	}, p.xattrChanged(h, opSetXattr, f, then))
}

func (p *process) removeXattr(f *file, name string, then func()) {
	h := p.c.w.oracle.begin(p, xattrKey(f, name), registerOp{write: true})
	p.compound(true, func(c *compound) {
		c.minorVersion(2)
		c.putFH(f.fh).named(opRemoveXattr, name)
	}, p.xattrChanged(h, opRemoveXattr, f, then))
}

// xattrChanged handles the reply to an operation that modifies an extended attribute.
func (p *process) xattrChanged(h *record, op uint32, f *file, then func()) func(r *results) {
	return func(r *results) {
		switch st := r.xattr(op); {
		case st == stOK:
			h.end(registerOp{})
		case st == stNoXattr && op == opRemoveXattr:
			h.in = registerOp{} // the reply shows that the attribute does not exist
			h.end(registerOp{})
		case st == stLost:
			h.lost()
		case st == stOpIllegal:
			h.drop()
		default:
			p.unexpected(fmt.Sprintf("operation %d on %s", op, f.name), st)
			return
		}
		then()
	}
}

// xattr reads the header of the result after PUTFH. A server answers an unknown operation with a
// different operation code.
func (r *results) xattr(op uint32) status {
	if r.all == stOpIllegal {
		return stOpIllegal
	}
	return r.skip(opPutFH, op)
}
