package adopt

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"testing"
)

type aclEntry struct {
	tag      uint16
	perm, id uint32
}

// aclAllows is the access check algorithm of acl(5), for a user other than the owner.
func aclAllows(entries []aclEntry, mode, uid uint32, groups []uint32, owning, want uint32) bool {
	mask, inGroup := mode>>3&7, false
	for _, e := range entries {
		if e.tag == aclUser && e.id == uid {
			return e.perm&mask&want == want
		}
	}
	for _, e := range entries {
		if e.tag == aclGroup && slices.Contains(groups, e.id) || e.tag == aclOwningGroup && slices.Contains(groups, owning) {
			if inGroup = true; e.perm&mask&want == want {
				return true
			}
		}
	}
	return !inGroup && mode&want == want
}

// TestPermissionsNeverWiden checks for random ACLs that the mode allows nothing that the ACL
// denied, and that it could not allow more.
func TestPermissionsNeverWiden(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	const owner, owning, ids = 0, 0, 4
	for range 3000 {
		entries := []aclEntry{{aclOwningGroup, r.Uint32N(8), 0}}
		for id := range uint32(ids - 1) { // the last ID has no entry
			if r.IntN(3) == 0 {
				entries = append(entries, aclEntry{aclUser, r.Uint32N(8), id})
			}
			if r.IntN(3) == 0 && id != owning {
				entries = append(entries, aclEntry{aclGroup, r.Uint32N(8), id})
			}
		}
		a := attributes{acl: make([]byte, aclHeaderBytes)}
		for _, e := range entries {
			a.acl = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(a.acl, uint32(e.tag)|e.perm<<16), e.id)
		}
		f := file{mode: uint16(0o700 | r.UintN(0o100)), uid: owner, gid: owning}
		widest := uint32(0o777)
		for uid := uint32(owner + 1); uid < ids; uid++ {
			for set := range 1 << ids {
				groups := slices.DeleteFunc([]uint32{0, 1, 2, 3}, func(g uint32) bool { return set>>g&1 == 0 })
				for _, want := range []uint32{1, 2, 4} {
					switch {
					case aclAllows(entries, uint32(f.mode), uid, groups, owning, want):
					case slices.Contains(groups, owning):
						widest &^= want << 3
					default:
						widest &^= want
					}
				}
			}
		}
		if got := f.permissions(&a); got != widest {
			t.Fatalf("mode %o with %+v became %o, want %o", f.mode, entries, got, widest)
		}
	}
}

func TestForeignACL(t *testing.T) {
	f := file{mode: 0o2775}
	if got := f.permissions(&attributes{other: []string{"system.nfs4_acl"}}); got != 0o2700 {
		t.Errorf("the mode is %o", got)
	}
}
