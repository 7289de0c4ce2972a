package acl

import (
	"errors"
	"math/rand/v2"
	"slices"
	"testing"
)

// ids is the number of users and of groups in the random tests. Files belong to group 0.
const ids = 3

// aceAllows is the algorithm of RFC 8881 section 6.2.1. groups has a bit for each of the user's.
func aceAllows(aces []ACE, want, owner, uid, groups uint32) bool {
	for _, ace := range aces {
		if !aceMatches(ace, owner, uid, groups) || ace.Flags&InheritOnly != 0 {
			continue
		}

		switch {
		case ace.Type == Allow:
			want &^= ace.Access
		case want&ace.Access != 0:
			return false
		}
	}
	return want == 0
}

// aceMatches reports whether an ACE applies to a user.
func aceMatches(ace ACE, owner, uid, groups uint32) bool {
	switch ace.Tag {
	case Owner:
		return uid == owner
	case User:
		return uid == ace.ID
	case OwningGroup:
		return groups&1 != 0
	case Group:
		return groups>>ace.ID&1 != 0
	default:
		return ace.Tag == Other
	}
}

// compare calls fn with the decisions of both kinds of ACL for each owner, user and permission.
func compare(a ACL, aces []ACE, dir bool, fn func(posix, nfs4 bool)) {
	// The loop counts through all combinations. There is one more user than ACLs can name.
	const groupSets, owners, users = 1 << ids, ids, ids + 1
	for i := range uint32(groupSets * owners * users) {
		groups := i % groupSets
		owner := i / groupSets % owners
		uid := i / groupSets / owners

		grants := a.Grants(uid, 0, func(gid uint32) bool { return groups>>gid&1 != 0 })
		if uid == owner {
			grants = Granting(Perm(a.Mode() >> 6))
		}

		for _, p := range []Perm{Read, Write, Execute} {
			fn(grants.Has(p), aceAllows(aces, p.rights(dir), owner, uid, groups))
		}
	}
}

func randomACL(t *testing.T, random *rand.Rand) ACL {
	entries := []Entry{{Tag: Other}, {Tag: Mask}, {Tag: OwningGroup}, {Tag: Owner}}
	for range random.IntN(6) {
		entries = append(entries, Entry{Tag: []Tag{User, Group}[random.IntN(2)], ID: random.Uint32N(ids)})
	}
	for i := range entries {
		entries[i].Perm = Perm(random.IntN(8))
	}

	a, err := New(entries)
	if err != nil {
		t.Fatal(err)
	}
	return a
}

func TestToNFS4IsExact(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for i := range 2000 {
		a := randomACL(t, r)
		dir := i%2 == 0
		aces := ToNFS4(a, "", dir)
		back, _, err := FromNFS4(aces, dir)
		if err != nil {
			t.Fatal(err)
		}

		for _, list := range []ACL{a, back} {
			compare(list, aces, dir, func(posix, nfs4 bool) {
				if posix != nfs4 {
					t.Fatalf("%v became %+v, and then %v: POSIX allows %t and NFSv4 %t, want the same",
						a, aces, back, posix, nfs4)
				}
			})
		}
	}
}

// check verifies that a translation grants no more than the ACEs, now or by inheritance.
func check(t *testing.T, aces []ACE, dir bool) {
	access, defaults, err := FromNFS4(aces, dir)
	if err != nil {
		return
	}

	narrower := func(a ACL, aces []ACE) {
		if !a.Valid() {
			t.Fatalf("%+v became %v, want a valid ACL", aces, a)
		}
		if a.Extended() && a.Mode()&0o070 == 0 && a.Mode()&0o007 != 0 {
			t.Fatalf("%+v became %v, which Linux would ignore; want a mask that is not empty", aces, a)
		}
		compare(a, aces, dir, func(posix, nfs4 bool) {
			if posix && !nfs4 {
				t.Fatalf("%+v became %v, which grants more; want at most the same", aces, a)
			}
		})
	}
	narrower(access, aces)

	if defaults == "" {
		return
	}
	for _, flag := range []uint32{FileInherit, DirectoryInherit} {
		var inherited []ACE
		for _, ace := range aces {
			if ace.Flags&flag != 0 {
				ace.Flags = 0
				inherited = append(inherited, ace)
			}
		}

		inherited = append(inherited, ACE{Tag: Owner, Access: access.at(0).Perm.rights(dir)})
		for _, mode := range []uint32{0o777, 0o666, 0o644} {
			narrower(defaults.WithMode(defaults.Mode()&mode), inherited)
		}
	}
}

// acesOf makes an ACE of every three random bytes.
func acesOf(input []byte) (aces []ACE) {
	flags := []uint32{0, 0, 0, 0, inheritFlags, inheritFlags, inheritFlags | InheritOnly, FileInherit}
	tags := []Tag{Owner, User, OwningGroup, Group, Other}

	for ; len(input) >= 3; input = input[3:] {
		bits := input[0]
		access := input[1]
		principal := input[2]
		// Writing needs two rights, so each of them gets a second chance.
		access |= (bits >> 4) & (writeData | appendData)

		ace := ACE{Type: uint32(bits & 1), Flags: flags[bits>>1&7], Access: uint32(access), Tag: tags[principal%5]}
		if ace.Tag.Named() {
			ace.ID = uint32(principal / 5 % ids)
		}
		aces = append(aces, ace)
	}
	return aces
}

func TestFromNFS4NeverWidens(t *testing.T) {
	source := rand.NewChaCha8([32]byte{})
	for i := range 5000 {
		b := make([]byte, 3*(i%9))
		_, _ = source.Read(b)
		check(t, acesOf(b), i%4 != 0)
	}
}

func FuzzFromNFS4(f *testing.F) {
	f.Add([]byte{1, 1, 1, 0, 0xff, 4}, true)
	f.Fuzz(func(t *testing.T, b []byte, dir bool) { check(t, acesOf(b), dir) })
}

func TestFromNFS4(t *testing.T) {
	const rw = readData | writeData | appendData
	many := make([]ACE, MaxEntries-minimalEntries)
	for i := range many {
		many[i] = ACE{Tag: User, ID: uint32(i)}
	}

	for _, tt := range []struct {
		name             string
		aces             []ACE
		dir              bool
		access, defaults string
		err              error
	}{
		{name: "empty", access: "u::---,g::---,o::---"},
		{name: "everyone", aces: []ACE{{Tag: Other, Access: rw}}, access: "u::rw-,g::rw-,o::rw-"},
		{name: "appending only", aces: []ACE{{Tag: Other, Access: appendData}}, access: "u::---,g::---,o::---"},
		{
			name:   "a denied group",
			aces:   []ACE{{Type: Deny, Tag: Group, ID: 7, Access: rw}, {Tag: Other, Access: readData}},
			access: "u::---,g::---,g:7:---,m::r--,o::r--",
		},
		{
			name: "inherited",
			aces: []ACE{
				{Tag: Owner, Access: readData},
				{Tag: User, ID: 7, Flags: inheritFlags | InheritOnly, Access: execute},
			},
			dir:      true,
			access:   "u::r--,g::---,o::---",
			defaults: "u::r--,u:7:--x,g::---,m::--x,o::---",
		},
		{
			name: "inherited by files only",
			aces: []ACE{{Tag: Other, Flags: FileInherit}},
			dir:  true,
			err:  ErrUnsupported,
		},
		{name: "inherited from a file", aces: []ACE{{Tag: Other, Flags: inheritFlags}}, err: ErrUnsupported},
		{name: "one level only", aces: []ACE{{Tag: Other, Flags: inheritFlags | 4}}, dir: true, err: ErrUnsupported},
		{name: "audit", aces: []ACE{{Type: 2, Tag: Other}}, err: ErrUnsupported},
		{name: "too long", aces: many, err: ErrTooLong},
	} {
		access, defaults, err := FromNFS4(tt.aces, tt.dir)
		if access.String() != tt.access || defaults.String() != tt.defaults || !errors.Is(err, tt.err) {
			t.Errorf("%s: got %q, defaults %q, %v; want %q, %q, %v",
				tt.name, access, defaults, err, tt.access, tt.defaults, tt.err)
		}
	}
}

func FuzzValid(f *testing.F) {
	f.Add(string(FromMode(0o750)), uint32(0o644))
	extended := pack([]Entry{{Tag: Owner}, {User, Read, 1}, {Tag: OwningGroup}, {Tag: Mask}, {Tag: Other}})
	f.Add(string(extended), uint32(0o777))

	f.Fuzz(func(t *testing.T, s string, mode uint32) {
		list := ACL(s)
		if !list.Valid() || list == "" {
			return
		}

		if again, err := New(slices.Collect(list.All())); again != list || err != nil {
			t.Errorf("%v became %v (error %v), want it unchanged", list, again, err)
		}
		changed := list.WithMode(mode)
		if !changed.Valid() || changed.Mode() != mode&0o777 || changed.WithMode(list.Mode()) != list {
			t.Errorf("%v became %v with mode %o, want a valid ACL of that mode, and a reversible change",
				list, changed, mode)
		}
		if aces := ToNFS4(list, list, true); len(aces) > MaxACEs {
			t.Errorf("got %d ACEs, want at most %d", len(aces), MaxACEs)
		}
	})
}

func BenchmarkGrants(b *testing.B) {
	a := pack([]Entry{
		{Tag: Owner},
		{User, Read, 1},
		{Tag: OwningGroup},
		{Group, Read, 2},
		{Group, Read, 3},
		{Tag: Mask, Perm: allPerms},
		{Tag: Other},
	})
	for b.Loop() {
		a.Grants(9, 0, func(gid uint32) bool { return gid == 3 })
	}
}
