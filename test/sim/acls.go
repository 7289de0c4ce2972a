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
func (p *clientProcess) acl(file *simFile, then func()) {
	if p.rng.chance(0.5) {
		p.getACL(file, then)
	} else {
		p.setACL(file, then)
	}
}

// setACL replaces a file's ACL with one that names a new user, which is the register's new value.
func (p *clientProcess) setACL(file *simFile, then func()) {
	oracle := &p.client.world.oracle
	value := oracle.newValue()
	names := []string{"OWNER@", strconv.FormatUint(aclUsers+value, 10), "GROUP@", "EVERYONE@"}
	var aces xdr.Encoder
	aces.Uint32(uint32(len(names)))
	for _, name := range names {
		aces.Uint64(0) // ALLOW, without flags
		aces.Uint32(aclReadWrite)
		aces.String(name)
	}

	pending := oracle.begin(p, "acl "+file.name, registerOp{write: true, value: value})
	p.stateful(cacheReply, func(args *compound) {
		args.putFH(file.fh).op(opSetAttr)
		args.Fixed([]byte(anonymousStateID))
		args.bitmap(attrACL)
		args.Opaque(aces.Bytes())
	}, func(reply *results) {
		switch status := reply.skip(opPutFH, opSetAttr); status {
		case stOK:
			pending.end(registerOp{})
		case stLost:
			pending.lost()
		case stDelay: // a delegation is being recalled
			pending.drop()
		default:
			p.unexpected("SETATTR of the ACL of "+file.name, status)
			return
		}

		then()
	})
}

// getACL reads a file's ACL, and records the user that it names as the register's value.
func (p *clientProcess) getACL(file *simFile, then func()) {
	pending := p.client.world.oracle.begin(p, "acl "+file.name, registerOp{})
	p.compound(noCache, func(args *compound) {
		args.putFH(file.fh).op(opGetAttr)
		args.bitmap(attrACL)
	}, func(reply *results) {
		switch status := reply.skip(opPutFH, opGetAttr); status {
		case stOK:
			reply.skipBitmap()

			d := xdr.NewDecoder(reply.Opaque(maxOpaque))
			value := uint64(0)
			const minACEBytes = 16
			for range d.Count(acl.MaxACEs, minACEBytes) {
				d.Fixed(12) // type, flags and mask
				if user, err := strconv.ParseUint(d.String(100), 10, 32); err == nil {
					value = user - aclUsers
				}
			}
			if d.Err() != nil {
				p.client.world.fail("client %d read a malformed ACL of %s", p.client.num, file.name)
				return
			}

			pending.end(registerOp{value: value})
		case stLost, stDelay:
			pending.drop()
		default:
			p.unexpected("GETATTR of the ACL of "+file.name, status)
			return
		}

		then()
	})
}

// misreadACL returns an entry in which any ACL names another user (MisreadACL). All replicas agree,
// so only the clients can notice.
func misreadACL(entry []byte) []byte {
	// A user's name is an XDR string of ten digits, which begin like those of aclUsers.
	const length = "\x00\x00\x00\x0a"
	return bytes.ReplaceAll(entry, []byte(length+"1234"), []byte(length+"1235"))
}

const opGetAttr = 9
