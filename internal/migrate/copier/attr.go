package copier

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strconv"
	"strings"

	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/nfsclient"
)

// The bits of stamp.losses, in the order of lossReasons.
const (
	lostOwner = 1 << iota
	lostXattrs
	lostACL
	narrowedACL
	hiddenACL
	lostHandle
	// These are reported once for each export.
	unshownACL
	unshownXattrs

	// Each pass tries these again, since an administrator may have helped.
	curable = lostOwner | lostXattrs | lostACL | lostHandle
)

var lossReasons = [...]string{
	"owned by nobody, because the nodes do not know the name of the owner or group; add it to them, or let the old server offer NFSv3",
	"without some extended attributes, which are unreadable or too large",
	"accessible only to its owner, because its ACL has unknown names or cannot be translated",
	"its NFSv4 ACL became a POSIX ACL, which may allow less, and has no separate rights such as to delete",
	"without any ACL that it may have, because the old server offers only NFSv3, and shows no ACLs",
	"stale for some of the mounted clients, because the old server does not show it with each version of NFS and in each export",
}

func (t *tree) report(path string, losses uint64) {
	for i, reason := range lossReasons {
		if losses>>i&1 != 0 {
			t.problem(path, reason)
		}
	}
	if path == t.path && losses&unshownACL != 0 {
		t.problem(path, "without ACLs, because the old server shows none in this export. If its disk has any, their files get only the mode, which may allow more")
	}
	if path == t.path && losses&unshownXattrs != 0 {
		t.warn("the old server shows no extended attributes in %s, so any that its disk has are not copied", path)
	}
}

// attributes returns the attributes that f gets in the volume, and what it loses.
func (t *tree) attributes(ctx context.Context, f *file) (a snapdiff.FileAttr, losses uint64, err error) {
	from := &f.attr
	a = snapdiff.FileAttr{
		Type: schema.FileType(from.Type), Mode: from.Mode & schema.ModeBits, UID: from.UID, GID: from.GID,
		Atime: from.Atime, Mtime: from.Mtime, Ctime: from.Ctime, Btime: cmp.Or(from.Btime, min(from.Mtime, from.Ctime)),
	}
	var v3 nfsclient.Handle
	if i := slices.IndexFunc(t.ways, func(w *way) bool { return w.v3 }); i >= 0 {
		v3 = f.handles[i]
	}
	switch a.Type {
	case schema.TypeFile:
		a.Size = from.Size
	case schema.TypeBlock, schema.TypeChar:
		a.Rdev = from.Rdev
	}
	if a.Type == schema.TypeSymlink {
		a.Target, err = t.reader(t.ways[0]).ReadLink(ctx, from.Handle)
		a.Size = uint64(len(a.Target))
	} else {
		losses, err = t.extras(ctx, f, v3, &a)
	}
	switch {
	case err != nil || (from.Owner == "" && from.Group == ""):
	case v3 != "": // it has the numbers
		var numeric nfsclient.Attr
		numeric, err = t.old.V3.GetAttr(ctx, v3)
		a.UID = numeric.UID
		a.GID = numeric.GID
	default:
		user, group := true, true
		if from.Owner != "" {
			a.UID, user = t.idOf(ctx, from.Owner, false)
		}
		if from.Group != "" {
			a.GID, group = t.idOf(ctx, from.Group, true)
		}
		if !user || !group { // the mode and the ACLs would apply to other users than before
			losses |= lostOwner
			a.Mode = a.Mode & 0o700
			a.ACL = ""
			a.DefaultACL = ""
		}
	}
	return a, losses, err
}

// idOf returns the ID of a name in NFSv4, or that of nobody.
func (t *tree) idOf(ctx context.Context, name string, group bool) (uint32, bool) {
	if id, err := strconv.ParseUint(name, 10, 32); err == nil {
		return uint32(id), true
	}
	if id, ok := t.Owner(ctx, name, group); ok {
		return id, true
	}
	return nfsclient.UnknownID, false
}

// extras adds the ACLs and the extended attributes to a. v3 is the file's handle in NFSv3, if any.
func (t *tree) extras(ctx context.Context, f *file, v3 nfsclient.Handle, a *snapdiff.FileAttr) (losses uint64, err error) {
	var x, posix nfsclient.Extras
	isDir := a.Type == schema.TypeDir
	if t.ways[0].v4 {
		if x, err = t.old.V4.Extras(ctx, f.attr.Handle, isDir || a.Type == schema.TypeFile); err != nil {
			return 0, err
		}
	}
	var sum schema.XattrSummary
	for _, name := range slices.Sorted(maps.Keys(x.Xattrs)) {
		value, next := x.Xattrs[name], sum
		next.Add(name, value)
		if name == "" || len(name) > schema.MaxXattrNameBytes || strings.Contains(name, "\x00") ||
			len(value) > schema.MaxXattrBytes || next.Bytes > schema.MaxXattrsBytes || next.List > schema.MaxXattrList {
			x.XattrsLost = true
			continue
		}
		sum = next
		a.Xattrs = append(a.Xattrs, schema.Xattr{Name: name, Value: value})
	}
	if x.XattrsLost {
		losses = lostXattrs
	} else if isDir && t.ways[0].v4 && !x.HasXattrs {
		losses = unshownXattrs
	}
	access, defaults, loss := t.fromNFS4(ctx, x.ACEs, a.Mode, isDir)
	// NFSv4 shows only a translation of a POSIX ACL, and NFSACL only the mode of a native one.
	if v3 != "" && (len(x.ACEs) == 0 || loss != 0 || access.Extended() || defaults != "") {
		if posix, err = t.old.V3.Extras(ctx, v3, false); err != nil {
			return 0, err
		}
		if own, inherited, ok := fromPOSIX(&posix, isDir); !ok {
			loss = lostACL
		} else if own.Extended() || inherited != "" {
			access = own.WithMode(a.Mode)
			defaults = inherited
			loss = 0
		}
	}
	switch {
	case loss == lostACL: // the ACL may have shut out anyone else
		a.Mode &^= 0o077
		return losses | loss, nil
	case !t.ways[0].v4 && !posix.HasACL:
		loss = hiddenACL
	case !x.HasACL && !posix.HasACL:
		loss |= unshownACL
	}
	a.DefaultACL = defaults
	if access != "" {
		a.Mode = a.Mode&^0o777 | access.Mode()
	}
	if access.Extended() {
		a.ACL = access
	}
	return losses | loss, nil
}

// fromPOSIX converts the ACLs of NFSACL.
func fromPOSIX(x *nfsclient.Extras, isDir bool) (access, defaults acl.ACL, ok bool) {
	convert := func(from []nfsclient.POSIXEntry) (acl.ACL, error) {
		var entries []acl.Entry
		for _, e := range from {
			entries = append(entries, acl.Entry{Tag: acl.Tag(min(e.Tag, 255)), Perm: acl.Perm(min(e.Perm, 255)), ID: e.ID})
		}
		a, err := acl.New(entries)
		// The protocol gives every ACL a mask.
		if err == nil && len(entries) == 4 && entries[1].Perm == entries[2].Perm {
			a = acl.FromMode(a.Mode())
		}
		return a, err
	}
	access, err := convert(x.POSIX)
	if err == nil && isDir {
		defaults, err = convert(x.Default)
	}
	return access, defaults, err == nil
}

// Parts of an ACE (RFC 8881 section 6.2.1) that package acl does not export.
const (
	aceWriteData   = 0x02
	aceDeleteChild = 0x40
	aceInherited   = 0x80
)

// fromNFS4 translates an NFSv4 ACL. access is empty if there is none.
func (t *tree) fromNFS4(ctx context.Context, from []nfsclient.ACE, mode uint32, isDir bool) (access, defaults acl.ACL, loss uint64) {
	var aces []acl.ACE
	for _, e := range from {
		if e.Type != acl.Allow && e.Type != acl.Deny { // it only has accesses logged
			loss = narrowedACL
			continue
		}
		ace := acl.ACE{Type: e.Type, Flags: e.Flags &^ (aceInherited | acl.IdentifierGroup), Access: e.Access}
		// The right to add entries implies that to delete them, unless that is denied.
		if isDir && e.Type == acl.Allow && e.Access&aceWriteData != 0 {
			ace.Access |= aceDeleteChild
		}
		switch e.Principal {
		case "OWNER@":
			ace.Tag = acl.Owner
		case "GROUP@":
			ace.Tag = acl.OwningGroup
		case "EVERYONE@":
			ace.Tag = acl.Other
		default:
			group := e.Flags&acl.IdentifierGroup != 0
			ok := false
			if ace.ID, ok = t.idOf(ctx, e.Principal, group); !ok {
				return "", "", lostACL
			}
			ace.Tag = acl.User
			if group {
				ace.Tag = acl.Group
				ace.Flags = ace.Flags | acl.IdentifierGroup
			}
		}
		aces = append(aces, ace)
	}
	if aces == nil {
		return "", "", loss
	}
	access, defaults, err := acl.FromNFS4(aces, isDir)
	switch {
	case err != nil:
		return "", "", lostACL
	case !access.Extended() && defaults == "" && access.Mode() == mode&0o777: // it only restates the mode
	case !slices.Equal(aces, acl.ToNFS4(access, defaults, isDir)):
		loss = narrowedACL
	}
	return access, defaults, loss
}
