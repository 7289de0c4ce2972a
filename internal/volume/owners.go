package volume

import (
	"cmp"
	"maps"
	"slices"

	"holdfast/internal/wire/xdr"
)

// Owner is a user or a group as NFSv4 writes it (RFC 8881 section 5.9): a decimal number, or a name
// such as alice@example.org.
type Owner struct {
	Group bool
	Text  string
}

// OwnerMap holds the number of each name, and the name of each number, that a request needs. It
// travels in the log entry, because nodes may not know the same users.
type OwnerMap map[Owner]string

// MapOwner returns the number of a name or the name of a number, or "" if there is none.
func (r *Request) MapOwner(o Owner) string {
	other, known := r.Owners[o]
	if known || r.LookUpOwner == nil {
		return other
	}
	if other = r.LookUpOwner(o); other != "" {
		if r.Owners == nil {
			r.Owners = OwnerMap{}
		}
		r.Owners[o] = other
	}
	return other
}

func (m OwnerMap) encode() []byte {
	if len(m) == 0 {
		return nil
	}
	var e xdr.Encoder
	for _, o := range slices.SortedFunc(maps.Keys(m), func(a, b Owner) int {
		return cmp.Or(cmp.Compare(a.Text, b.Text), cmp.Compare(bit(a.Group), bit(b.Group)))
	}) {
		e.Bool(o.Group)
		e.String(o.Text)
		e.String(m[o])
	}
	return e.Bytes()
}

func decodeOwners(b []byte) (OwnerMap, bool) {
	m, d, limit := OwnerMap{}, xdr.NewDecoder(b), uint32(len(b))
	for d.Err() == nil && d.Remaining() > 0 {
		o := Owner{d.Bool(), d.String(limit)}
		m[o] = d.String(limit)
	}
	return m, d.Err() == nil
}
