package nfs4

import (
	"bytes"
	"cmp"
	"math"
	"strconv"

	"holdfast/internal/volume"
	"holdfast/internal/volume/acl"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// Owner is a user or a group as NFSv4 writes it (RFC 8881 section 5.9): a decimal number, or a name
// such as alice@example.org.
type Owner struct {
	Group bool
	Text  string
}

// compare orders users before groups, and each by their text.
func (o Owner) compare(other Owner) int {
	switch {
	case o.Group == other.Group:
		return cmp.Compare(o.Text, other.Text)
	case o.Group:
		return 1
	}
	return -1
}

// Owners holds the number of each name, and the name of each number, that a request needs. It
// travels in the log entry, because nodes may not know the same users.
type Owners struct {
	// LookUp translates an owner that is not known yet, or returns "". It must not block, and is
	// nil in apply.
	LookUp       func(Owner) string
	translations map[Owner]string
	usesNames    bool // the reply has names; see ownerName
}

// translate returns the number of a name or the name of a number, or "" if there is none.
func (m *Owners) translate(o Owner) string {
	other, known := m.translations[o]
	if !known && m.LookUp != nil {
		other = m.LookUp(o)
		if other != "" {
			m.add(o, other)
		}
	}
	return other
}

func (m *Owners) add(o Owner, other string) {
	if m.translations == nil {
		m.translations = map[Owner]string{}
	}
	m.translations[o] = other
}

// attrsOwners are the attributes that have users or groups.
var attrsOwners = bitmapOf(attrACL, attrOwner, attrOwnerGroup)

// maxOwnerBytes limits an owner. A longer one is a name that cannot be mapped anyway.
const maxOwnerBytes = 1024

// parseOwner returns the ID of an owner, which is a number or a name that the leader knows (RFC
// 8881 section 5.9).
func parseOwner(owners *Owners, owner []byte, group bool) (uint32, nfsstatus.Status) {
	if len(owner) == 0 {
		return 0, nfsstatus.ErrInval
	}

	// A special name such as SERVICE@ has no domain, and is not translated.
	text := string(owner)
	at := bytes.LastIndexByte(owner, '@')
	hasNameAndDomain := at > 0 && at < len(owner)-1
	if hasNameAndDomain {
		text = owners.translate(Owner{Group: group, Text: text})
	}

	// With base 10, ParseUint rejects signs and underscores. No client generates leading zeros, and
	// (uid_t)-1 means "unchanged" to every Unix.
	id, err := strconv.ParseUint(text, 10, 32)
	leadingZero := len(text) > 1 && text[0] == '0'
	if err != nil || id == math.MaxUint32 || leadingZero {
		return 0, nfsstatus.ErrBadOwner
	}
	return uint32(id), nfsstatus.OK
}

// ownerName returns the name for an ID in a reply, or "" to send the number. Only with Kerberos may
// a client's IDs differ from the server's.
func ownerName(owners *Owners, id uint32, group bool) string {
	if !owners.usesNames {
		return ""
	}
	return owners.translate(Owner{Group: group, Text: strconv.FormatUint(uint64(id), 10)})
}

// encodeOwner appends a user or a group.
func encodeOwner(e *xdr.Encoder, owners *Owners, id uint32, group bool) {
	if name := ownerName(owners, id, group); name != "" {
		e.String(name)
		return
	}
	var buf [len("4294967295")]byte
	e.Opaque(strconv.AppendUint(buf[:0], uint64(id), 10))
}

// UsesOwners reports whether the compound needs Owners.LookUp.
func (s *Summary) UsesOwners() bool { return len(s.ownerAttrs) > 0 || s.repliesNames }

// MapOwners translates the names that the compound sets, so that its log entry has them.
func (s *Summary) MapOwners() {
	owners := &s.Notes.Owners
	for _, attrs := range s.ownerAttrs {
		eachOwner(attrs, func(owner []byte, group bool) {
			// Parsing stores the translation in owners. Apply reports an invalid owner.
			_, _ = parseOwner(owners, owner, group)
		})
	}
}

// NameOwners looks up the names of the IDs that the reply of a mutating compound may have: those of
// its files, those that it sets, and those that new files get. If another request changes an owner
// before this one is applied, the reply has a number in place of the name.
func (f *Leader) NameOwners(req *volume.Request, sum *Summary) {
	if !sum.repliesNames {
		return
	}

	// The results below are discarded: each lookup stores its translation in owners.
	owners := &sum.Notes.Owners
	for _, attrs := range sum.ownerAttrs {
		eachOwner(attrs, func(owner []byte, group bool) {
			if id, status := parseOwner(owners, owner, group); status == nfsstatus.OK {
				ownerName(owners, id, group)
			}
		})
	}

	f.vol.Peek(func(tx *volume.Tx) {
		f.program.peekFiles(tx, req, func(*compound, uint32) {}, func(c *compound) {
			inode := c.peekFile(&c.cur)
			if inode == nil {
				return
			}

			cred := c.cred(c.cur.rule)
			ownerName(owners, cred.UID, false /* group */)
			ownerName(owners, cred.GID, true /* group */)
			c.encodeAttrs(new(xdr.Encoder), sum.askedAttrs.and(attrsOwners), &object{fh: &c.cur, inode: inode})
		})
	})
}

// recordOwners keeps the attributes to set if they have users or groups.
func (s *Summary) recordOwners(attrs fattr) {
	if !attrs.mask.and(attrsOwners).empty() {
		s.ownerAttrs = append(s.ownerAttrs, attrs)
	}
}

// eachOwner calls fn for the users and groups in the attributes to set.
func eachOwner(attrs fattr, fn func(owner []byte, group bool)) {
	d := xdr.NewDecoder(attrs.vals)

	// The values are in the order of their numbers, and none after owner_group names an owner. The
	// others are read only to skip them.
	for attr := range uint(attrOwnerGroup + 1) {
		if !attrs.mask.has(attr) {
			continue
		}

		switch attr {
		case attrSize:
			d.Uint64()
		case attrMode:
			d.Uint32()
		case attrOwner, attrOwnerGroup:
			fn(d.Opaque(maxOwnerBytes), attr == attrOwnerGroup)
		case attrACL:
			status := readACEs(d, func(ace acl.ACE, name []byte) nfsstatus.Status {
				if ace.Tag.Named() {
					fn(name, ace.Tag == acl.Group)
				}
				return nfsstatus.OK
			})
			if status != nfsstatus.OK {
				return
			}
		default: // nothing else can be set
			return
		}
	}
}
