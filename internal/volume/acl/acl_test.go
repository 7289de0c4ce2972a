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
		matches := ace.Tag == Other || (ace.Tag == Owner && uid == owner) || (ace.Tag == User && uid == ace.ID) ||
			(ace.Tag == OwningGroup && groups&1 != 0) || (ace.Tag == Group && groups>>ace.ID&1 != 0)
		switch {
		case !matches || ace.Flags&InheritOnly != 0:
		case ace.Type == Allow:
			want &^= ace.Access
		case want&ace.Access != 0:
			return false
		}
	}
	return want == 0
}

// compare calls fn with the decisions of both kinds of ACL for each owner, user and permission.
func compare(a ACL, aces []ACE, dir bool, fn func(posix, nfs4 bool)) {
	for i := range uint32(ids * (ids + 1) << ids) {
		groups := i % (1 << ids)
		owner := i >> ids % ids
		uid := i >> ids / ids
		grants := a.Grants(uid, 0, func(gid uint32) bool { return groups>>gid&1 != 0 })
		if uid == owner {
			grants = Granting(Perm(a.Mode() >> 6))
		}
		for _, p := range []Perm{Read, Write, Execute} {
			fn(grants.Has(p), aceAllows(aces, p.rights(dir), owner, uid, groups))
		}
	}
}

func randomACL(t *testing.T, r *rand.Rand) ACL {
	entries := []Entry{{Tag: Other}, {Tag: Mask}, {Tag: OwningGroup}, {Tag: Owner}}
	for range r.IntN(6) {
		entries = append(entries, Entry{Tag: []Tag{User, Group}[r.IntN(2)], ID: r.Uint32N(ids)})
	}
	for i := range entries {
		entries[i].Perm = Perm(r.IntN(8))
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
		a, dir := randomACL(t, r), i%2 == 0
		aces := ToNFS4(a, "", dir)
		back, _, err := FromNFS4(aces, dir)
		if err != nil {
			t.Fatal(err)
		}
		for _, list := range []ACL{a, back} {
			compare(list, aces, dir, func(posix, nfs4 bool) {
				if posix != nfs4 {
					t.Fatalf("%v became %+v, and then %v", a, aces, back)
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
		if !a.Valid() || (a.Extended() && a.Mode()&0o070 == 0 && a.Mode()&0o007 != 0) {
			t.Fatalf("%+v became %v, which is invalid or which Linux would ignore", aces, a)
		}
		compare(a, aces, dir, func(posix, nfs4 bool) {
			if posix && !nfs4 {
				t.Fatalf("%+v became %v, which grants more", aces, a)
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

func acesOf(b []byte) (aces []ACE) {
	for ; len(b) >= 3; b = b[3:] {
		ace := ACE{Type: uint32(b[0] & 1), Flags: []uint32{0, 0, 0, 0, 3, 3, 11, 1}[b[0]>>1&7], Access: uint32(b[1] | b[0]>>4&6), Tag: []Tag{Owner, User, OwningGroup, Group, Other}[b[2]%5]}
		if ace.Tag.Named() {
			ace.ID = uint32(b[2] / 5 % ids)
		}
		aces = append(aces, ace)
	}
	return aces
}

func TestFromNFS4NeverWidens(t *testing.T) {
	source := rand.NewChaCha8([32]byte{})
	for i := range 5000 {
		b := make([]byte, 3*(i%9))
		source.Read(b)
		check(t, acesOf(b), i%4 != 0)
	}
}

func FuzzFromNFS4(f *testing.F) {
	f.Add([]byte{1, 1, 1, 0, 0xff, 4}, true)
	f.Fuzz(func(t *testing.T, b []byte, dir bool) { check(t, acesOf(b), dir) })
}

func TestFromNFS4(t *testing.T) {
	const rw = readData | writeData | appendData
	many := make([]ACE, MaxEntries-minimal)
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
		{name: "a denied group", aces: []ACE{{Type: Deny, Tag: Group, ID: 7, Access: rw}, {Tag: Other, Access: readData}}, access: "u::---,g::---,g:7:---,m::r--,o::r--"},
		{
			name: "inherited", aces: []ACE{{Tag: Owner, Access: readData}, {Tag: User, ID: 7, Flags: inherit | InheritOnly, Access: execute}}, dir: true,
			access: "u::r--,g::---,o::---", defaults: "u::r--,u:7:--x,g::---,m::--x,o::---",
		},
		{name: "inherited by files only", aces: []ACE{{Tag: Other, Flags: FileInherit}}, dir: true, err: ErrUnsupported},
		{name: "inherited from a file", aces: []ACE{{Tag: Other, Flags: inherit}}, err: ErrUnsupported},
		{name: "one level only", aces: []ACE{{Tag: Other, Flags: inherit | 4}}, dir: true, err: ErrUnsupported},
		{name: "audit", aces: []ACE{{Type: 2, Tag: Other}}, err: ErrUnsupported},
		{name: "too long", aces: many, err: ErrTooLong},
	} {
		access, defaults, err := FromNFS4(tt.aces, tt.dir)
		if access.String() != tt.access || defaults.String() != tt.defaults || !errors.Is(err, tt.err) {
			t.Errorf("%s: %v; %v; %v", tt.name, access, defaults, err)
		}
	}
}

func FuzzValid(f *testing.F) {
	f.Add(string(FromMode(0o750)), uint32(0o644))
	f.Add(string(pack([]Entry{{Tag: Owner}, {User, Read, 1}, {Tag: OwningGroup}, {Tag: Mask}, {Tag: Other}})), uint32(0o777))
	f.Fuzz(func(t *testing.T, s string, mode uint32) {
		a := ACL(s)
		if !a.Valid() || a == "" {
			return
		}
		if again, err := New(slices.Collect(a.All())); again != a || err != nil {
			t.Errorf("%v became %v, %v", a, again, err)
		}
		if changed := a.WithMode(mode); !changed.Valid() || changed.Mode() != mode&0o777 || changed.WithMode(a.Mode()) != a {
			t.Errorf("%v became %v with mode %o", a, changed, mode)
		}
		if aces := ToNFS4(a, a, true); len(aces) > MaxACEs {
			t.Errorf("%d ACEs", len(aces))
		}
	})
}

func BenchmarkGrants(b *testing.B) {
	a := pack([]Entry{{Tag: Owner}, {User, Read, 1}, {Tag: OwningGroup}, {Group, Read, 2}, {Group, Read, 3}, {Tag: Mask, Perm: all}, {Tag: Other}})
	for b.Loop() {
		a.Grants(9, 0, func(gid uint32) bool { return gid == 3 })
	}
}
