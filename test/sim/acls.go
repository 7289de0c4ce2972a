package sim

import (
	"bytes"
	"strconv"

	"holdfast/internal/volume/acl"
	"holdfast/internal/wire/xdr"
)

// A file's ACL acts as a register too. Its value is the one user that it names, less aclUsers, or 0
// if it names none.

const (
	attrACL  = 12
	aclUsers = 1_234_000_000
	// aclReadWrite is the mask that stands for the permissions rw-.
	aclReadWrite = 0x120187
)

// usesACLs reports whether clients set ACLs. They would only slow the search for other mutations.
func (w *World) usesACLs() bool { return w.cfg.Mutation == NoMutation || w.cfg.Mutation == MisreadACL }

// acl reads or replaces the ACL of a file.
func (p *process) acl(f *file, then func()) {
	if p.rng.chance(0.5) {
		p.getACL(f, then)
	} else {
		p.setACL(f, then)
	}
}

func (p *process) setACL(f *file, then func()) {
	o := &p.c.w.oracle
	o.values++
	names := []string{"OWNER@", strconv.FormatUint(aclUsers+o.values, 10), "GROUP@", "EVERYONE@"}
	var aces xdr.Encoder
	aces.Uint32(uint32(len(names)))
	for _, name := range names {
		aces.Uint64(0) // ALLOW, without flags
		aces.Uint32(aclReadWrite)
		aces.String(name)
	}
	h := o.begin(p, "acl "+f.name, registerOp{write: true, value: o.values})
	p.stateful(true, func(c *compound) {
		c.putFH(f.fh).op(opSetAttr)
		c.Fixed([]byte(anonymousStateID))
		c.Uint32(1)
		c.Uint32(1 << attrACL)
		c.Opaque(aces.Bytes())
	}, func(r *results) {
		switch st := r.skip(opPutFH, opSetAttr); st {
		case stOK:
			h.end(registerOp{})
		case stLost:
			h.lost()
		case stDelay: // a delegation is being recalled
			h.drop()
		default:
			p.unexpected("SETATTR of the ACL of "+f.name, st)
			return
		}
		then()
	})
}

func (p *process) getACL(f *file, then func()) {
	h := p.c.w.oracle.begin(p, "acl "+f.name, registerOp{})
	p.compound(false, func(c *compound) {
		c.putFH(f.fh).op(opGetAttr)
		c.Uint32(1)
		c.Uint32(1 << attrACL)
	}, func(r *results) {
		switch st := r.skip(opPutFH, opGetAttr); st {
		case stOK:
			for range r.Count(8, 4) {
				r.Uint32()
			}
			d := xdr.NewDecoder(r.Opaque(maxOpaque))
			value := uint64(0)
			for range d.Count(acl.MaxACEs, 16) {
				d.Fixed(12) // type, flags and mask
				if user, err := strconv.ParseUint(d.String(100), 10, 32); err == nil {
					value = user - aclUsers
				}
			}
			if d.Err() != nil {
				p.c.w.fail("client %d read a malformed ACL of %s", p.c.num, f.name)
				return
			}
			h.end(registerOp{value: value})
		case stLost, stDelay:
			h.drop()
		default:
			p.unexpected("GETATTR of the ACL of "+f.name, st)
			return
		}
		then()
	})
}

// misreadACL returns an entry in which any ACL names another user (MisreadACL). All replicas agree,
// so only the clients can notice.
func misreadACL(entry []byte) []byte {
	const length = "\x00\x00\x00\x0a"
	return bytes.ReplaceAll(entry, []byte(length+"1234"), []byte(length+"1235"))
}

const opGetAttr = 9
