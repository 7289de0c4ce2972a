package volume

import (
	"slices"
	"testing"

	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// aclWith returns an ACL for a mode, whose owning group has no permissions.
func aclWith(t testing.TB, mode uint32, named ...acl.Entry) *acl.ACL {
	t.Helper()
	required := []acl.Entry{{Tag: acl.Owner}, {Tag: acl.OwningGroup}, {Tag: acl.Mask}, {Tag: acl.Other}}
	entries := slices.Concat(named, required)
	list, err := acl.New(entries)
	check(t, err)
	return new(list.WithMode(mode))
}

func TestACLAccess(t *testing.T) {
	const changes = namespace.AccessModify | namespace.AccessExtend
	carol := &schema.Cred{UID: 300, GID: 7, Groups: []uint32{8}}
	bob := acl.Entry{Tag: acl.User, ID: 200, Perm: acl.Read | acl.Write}
	split := []acl.Entry{{Tag: acl.Group, ID: 7, Perm: acl.Write}, {Tag: acl.Group, ID: 8, Perm: acl.Execute}}

	for _, tt := range []struct {
		name, path string
		list       *acl.ACL
		cred       *schema.Cred
		want       uint32
	}{
		{"a named user", "open/file", aclWith(t, 0o660, bob), bobCred, namespace.AccessRead | changes},
		{"the mask", "open/file", aclWith(t, 0o647, bob), bobCred, namespace.AccessRead},
		{"an empty mask", "open/file", aclWith(t, 0o601, bob), bobCred, namespace.AccessExecute},
		{"the owning group", "open/file", aclWith(t, 0o674, bob), &schema.Cred{UID: 300, GID: 100}, 0},
		{"others", "open/file", aclWith(t, 0o674, bob), carol, namespace.AccessRead},
		{"two groups", "open/file", aclWith(t, 0o674, split...), carol, changes | namespace.AccessExecute},
		{
			"one group must allow changes in a directory",
			"open/sub",
			aclWith(t, 0o774, split...),
			carol,
			namespace.AccessLookup,
		},
	} {
		tree := newWorld(t)
		tree.run(func(tx *Tx) {
			inode := must(t)(tx.Tree.SetAttr(aliceCred, tree.at(tt.path), namespace.SetAttr{ACL: tt.list},
				false /* canWrite */))
			if got := tx.Tree.Access(tt.cred, inode, namespace.AccessSupported(inode.Type)); got != tt.want {
				t.Errorf("%s: access %#x, want %#x", tt.name, got, tt.want)
			}

			if inode.Type != schema.TypeDir {
				return
			}
			_, status := tx.Tree.Create(tt.cred, inode, "new", schema.TypeFile, namespace.CreateAttr{})
			if status != nfsstatus.ErrAccess {
				t.Errorf("%s: creating a file: got %v, want ErrAccess", tt.name, status)
			}
		})
	}
}

func TestSetACL(t *testing.T) {
	tree := newWorld(t)
	list := aclWith(t, 0o750, acl.Entry{Tag: acl.User, ID: 200, Perm: 7})
	set := func(cred *schema.Cred, path string, attr namespace.SetAttr) func(*Tx) nfsstatus.Status {
		return func(tx *Tx) nfsstatus.Status {
			return second(tx.Tree.SetAttr(cred, tree.at(path), attr, false /* canWrite */))
		}
	}

	tree.run(func(tx *Tx) {
		byOther := set(bobCred, "open/file", namespace.SetAttr{ACL: list})(tx)
		onFile := set(nil, "open/file", namespace.SetAttr{DefaultACL: list})(tx)
		if byOther != nfsstatus.ErrPerm || onFile != nfsstatus.ErrAccess {
			t.Errorf("by another user: got %v, want ErrPerm; a default ACL for a file: got %v, want ErrAccess",
				byOther, onFile)
		}

		dirAttr := namespace.SetAttr{Mode: ptr(uint32(0o777)), Umask: 0o022}
		dir := must(t)(tx.Tree.Mkdir(bobCred, tree.at("shared"), "d", dirAttr))
		after := must(t)(tx.Tree.SetAttr(bobCred, dir, namespace.SetAttr{ACL: list, DefaultACL: list},
			false /* canWrite */))
		if dir.Mode != 0o2755 || after.Mode != 0o750 {
			t.Errorf("a directory of another group has mode %o, and %o with the ACL; want 2755 and 750",
				dir.Mode, after.Mode)
		}

		fileAttr := namespace.CreateAttr{SetAttr: namespace.SetAttr{Mode: ptr(uint32(0o666)), Umask: 0o077}}
		file := must(t)(tx.Tree.Create(bobCred, dir, "f", schema.TypeFile, fileAttr))
		if file.Mode != 0o640 || file.ACL != list.WithMode(0o640) || file.DefaultACL != "" {
			t.Errorf("a new file: got %+v, want mode 640, the inherited ACL and no default ACL", file)
		}
	})

	tree.run(func(tx *Tx) {
		inode := must(t)(tx.datasets.EnsureExportDir(&schema.ExportSpec{Path: "/shared/d/x", Mode: 0o777}))
		if inode.Mode != 0o777 || inode.DefaultACL != *list {
			t.Errorf("a new export: got %+v, want mode 777 and the inherited default ACL", inode)
		}
	})

	used, _ := tree.v.Usage()
	tree.setLimit(used + 1)
	tree.run(func(tx *Tx) {
		grows := set(nil, "open/file", namespace.SetAttr{ACL: list})(tx)
		shrinks := set(nil, "shared/d/f", namespace.SetAttr{ACL: new(acl.ACL)})(tx)
		if grows != nfsstatus.ErrNoSpace || shrinks != nfsstatus.OK {
			t.Errorf("at the limit, adding an ACL: got %v, want ErrNoSpace; removing one: got %v, want OK",
				grows, shrinks)
		}
	})

	tree.v.View(func(tx *Tx) { checkUsage(t, tx) })
}
