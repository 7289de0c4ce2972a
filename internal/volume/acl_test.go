package volume

import (
	"testing"

	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// aclWith returns an ACL for a mode, whose owning group has no permissions.
func aclWith(t testing.TB, mode uint32, named ...acl.Entry) *acl.ACL {
	t.Helper()
	a, err := acl.New(append(named, acl.Entry{Tag: acl.Owner}, acl.Entry{Tag: acl.OwningGroup}, acl.Entry{Tag: acl.Mask}, acl.Entry{Tag: acl.Other}))
	check(t, err)
	return new(a.WithMode(mode))
}

func TestACLAccess(t *testing.T) {
	const changes = namespace.AccessModify | namespace.AccessExtend
	carol := &schema.Cred{UID: 300, GID: 7, Groups: []uint32{8}}
	bob := acl.Entry{Tag: acl.User, ID: 200, Perm: acl.Read | acl.Write}
	split := []acl.Entry{{Tag: acl.Group, ID: 7, Perm: acl.Write}, {Tag: acl.Group, ID: 8, Perm: acl.Execute}}
	for _, tt := range []struct {
		name, path string
		list       *acl.ACL
		c          *schema.Cred
		want       uint32
	}{
		{"a named user", "open/file", aclWith(t, 0o660, bob), bobCred, namespace.AccessRead | changes},
		{"the mask", "open/file", aclWith(t, 0o647, bob), bobCred, namespace.AccessRead},
		{"an empty mask", "open/file", aclWith(t, 0o601, bob), bobCred, namespace.AccessExecute},
		{"the owning group", "open/file", aclWith(t, 0o674, bob), &schema.Cred{UID: 300, GID: 100}, 0},
		{"others", "open/file", aclWith(t, 0o674, bob), carol, namespace.AccessRead},
		{"two groups", "open/file", aclWith(t, 0o674, split...), carol, changes | namespace.AccessExecute},
		{"one group must allow changes in a directory", "open/sub", aclWith(t, 0o774, split...), carol, namespace.AccessLookup},
	} {
		w := newWorld(t)
		w.run(func(tx *Tx) {
			n := must(t)(tx.Tree.SetAttr(aliceCred, w.at(tt.path), namespace.SetAttr{ACL: tt.list}, false))
			if got := tx.Tree.Access(tt.c, n, namespace.AccessSupported(n.Type)); got != tt.want {
				t.Errorf("%s: access %#x, want %#x", tt.name, got, tt.want)
			}
			if n.Type == schema.TypeDir && second(tx.Tree.Create(tt.c, n, "new", schema.TypeFile, namespace.CreateAttr{})) != nfsstatus.ErrAccess {
				t.Errorf("%s: a file was created", tt.name)
			}
		})
	}
}

func TestSetACL(t *testing.T) {
	w := newWorld(t)
	list := aclWith(t, 0o750, acl.Entry{Tag: acl.User, ID: 200, Perm: 7})
	set := func(c *schema.Cred, path string, attr namespace.SetAttr) func(*Tx) nfsstatus.Status {
		return func(tx *Tx) nfsstatus.Status { return second(tx.Tree.SetAttr(c, w.at(path), attr, false)) }
	}
	w.run(func(tx *Tx) {
		if other, file := set(bobCred, "open/file", namespace.SetAttr{ACL: list})(tx), set(nil, "open/file", namespace.SetAttr{DefaultACL: list})(tx); other != nfsstatus.ErrPerm || file != nfsstatus.ErrAccess {
			t.Errorf("by another user: %v; a default ACL for a file: %v", other, file)
		}
		dir := must(t)(tx.Tree.Mkdir(bobCred, w.at("shared"), "d", namespace.SetAttr{Mode: ptr(uint32(0o777)), Umask: 0o022}))
		if after := must(t)(tx.Tree.SetAttr(bobCred, dir, namespace.SetAttr{ACL: list, DefaultACL: list}, false)); dir.Mode != 0o2755 || after.Mode != 0o750 {
			t.Errorf("a directory of another group has mode %o, and then %o", dir.Mode, after.Mode)
		}
		f := must(t)(tx.Tree.Create(bobCred, dir, "f", schema.TypeFile, namespace.CreateAttr{SetAttr: namespace.SetAttr{Mode: ptr(uint32(0o666)), Umask: 0o077}}))
		if f.Mode != 0o640 || f.ACL != list.WithMode(0o640) || f.DefaultACL != "" {
			t.Errorf("inherited: %+v", f)
		}
	})
	w.run(func(tx *Tx) {
		if n := must(t)(tx.datasets.ExportDir(&schema.ExportSpec{Path: "/shared/d/x", Mode: 0o777})); n.Mode != 0o777 || n.DefaultACL != *list {
			t.Errorf("a new export: %+v", n)
		}
	})
	used, _ := w.v.Usage()
	w.setLimit(used + 1)
	w.run(func(tx *Tx) {
		if grows, shrinks := set(nil, "open/file", namespace.SetAttr{ACL: list})(tx), set(nil, "shared/d/f", namespace.SetAttr{ACL: new(acl.ACL)})(tx); grows != nfsstatus.ErrNoSpace || shrinks != nfsstatus.OK {
			t.Errorf("at the limit, adding an ACL: %v; removing one: %v", grows, shrinks)
		}
	})
	w.v.View(func(tx *Tx) { checkUsage(t, tx) })
}
